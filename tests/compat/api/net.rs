//! The public items of `tidewater::net` at commit 20b9660.

use tidewater::net as _;

mod endpoint {
    use quinn::AsyncUdpSocket;
    use std::net::{SocketAddr, UdpSocket};
    use std::sync::Arc;
    use tidewater::net::endpoint::{Arrival, Endpoint, NetError};
    use tidewater::net::fault::FaultControl;
    use tidewater::net::link::{CloseCode, Link, Sink};
    use tidewater::net::options::NetOptions;
    use tidewater::net::stats::NetStats;
    use tidewater::net::tls::{Identity, PeerIdentity, TlsError};
    enums! {
        NetError { Bind { addr: SocketAddr, source: std::io::Error }, Socket { source: std::io::Error }, Tls(TlsError),
            Resolve { addr: String, why: String }, Silent { addr: String, timeout_ms: u64 }, NotTrusted { addr: String,
            expected: String, why: String }, Refused { addr: String, bearer: PeerIdentity, why: String }, Unreachable {
            addr: String, why: String }, Closed };
    }
    signatures! {
        Endpoint::bind(SocketAddr, Identity, NetOptions) -> Result<Endpoint, NetError>;
        Endpoint::bind_socket(UdpSocket, Identity, NetOptions) -> Result<Endpoint, NetError>;
        Endpoint::bind_with_faults(SocketAddr, Identity, NetOptions, Arc<FaultControl>) -> Result<Endpoint, NetError>;
        Endpoint::bind_with_socket(Arc<dyn AsyncUdpSocket>, Identity, NetOptions) -> Result<Endpoint, NetError>;
        Endpoint::client(Identity, NetOptions) -> Result<Endpoint, NetError>;
        Endpoint::dial(&Endpoint, &str, &str, Arc<dyn Sink>).awaited() -> Result<Link, NetError>;
        Endpoint::dial_any(&Endpoint, &str, Arc<dyn Sink>).awaited() -> Result<Link, NetError>;
        Endpoint::accept(&Endpoint).awaited() -> Option<Arrival>;
        Endpoint::misfit(&Endpoint).awaited() -> Option<PeerIdentity>;
        Endpoint::local_addr(&Endpoint) -> Result<SocketAddr, NetError>;
        Endpoint::identity(&Endpoint) -> &Identity;
        Endpoint::stats(&Endpoint) -> &NetStats;
        Endpoint::close(&Endpoint, CloseCode, &str, u64).awaited();
        Arrival::peer(&Arrival) -> &PeerIdentity;
        Arrival::remote(&Arrival) -> SocketAddr;
        Arrival::welcome(Arrival, Arc<dyn Sink>) -> Link;
        Arrival::refuse(Arrival, CloseCode, &str);
    }
}

mod entropy {
    use tidewater::net::entropy::{instant, random_bytes, random_u64, wall_ms};
    use tokio::time::Instant;
    signatures! {
        instant() -> Instant;
        wall_ms() -> u64;
        [const N: usize] random_bytes() -> [u8; N];
        random_u64() -> u64;
    }
}

mod fault {
    use std::net::{SocketAddr, UdpSocket};
    use std::sync::Arc;
    use tidewater::net::fault::{FaultControl, FaultCounts, FaultSocket, Rule};
    structs! {
        Rule { cut_out: bool, cut_in: bool, loss_ppm: u32, duplicate_ppm: u32, delay_us: u32, jitter_us: u32 };
    }
    signatures! {
        FaultControl::new(u64) -> Arc<FaultControl>;
        FaultControl::set_everybody(&FaultControl, Rule);
        FaultControl::set_peer(&FaultControl, SocketAddr, Rule);
        [A: IntoIterator<Item = (SocketAddr, Rule)>] FaultControl::set_peers(&FaultControl, A);
        FaultControl::heal(&FaultControl);
        FaultControl::counts(&FaultControl) -> tidewater::wire::fault::FaultCounts;
        FaultSocket::wrap(UdpSocket, usize, Arc<FaultControl>) -> std::io::Result<Arc<FaultSocket>>;
    }
}

mod fingerprint {
    use tidewater::net::fingerprint::Fingerprint;
    signatures! {
        Fingerprint::parse(&str) -> Option<Fingerprint>;
    }
}

mod link {
    use crate::api::any;
    use bytes::Bytes;
    use tidewater::net::link::{CloseCode, EndedBy, Link, LinkCounts, LinkEnd, PathCounts, SendError, Sink};
    use tidewater::net::tls::PeerIdentity;
    use tidewater::wire::frame::{Class, FrameError};
    structs! {
        LinkEnd { by: EndedBy, code: Option<u64>, text: String };
        LinkCounts { frames_sent: u64, bytes_sent: u64, frames_received: u64, bytes_received: u64, reads: u64 };
        PathCounts { round_trip_us: u64, packets_sent: u64, packets_received: u64, bytes_received: u64,
            packets_lost: u64, slowdowns: u64, packet_bytes: u16 };
    }
    enums! {
        CloseCode { Done, Shutdown, BadFrame, NotMember, Replaced, Overloaded, Internal };
        EndedBy { Us, Peer, Network };
        SendError { Full, Closed, Unframeable(FrameError), DatagramTooLarge { len: usize, max: usize } };
    }
    signatures! {
        [S: Sink] Sink::on_frames(&S, &Link, Class, Vec<Bytes>);
        [S: Sink] Sink::on_datagram(&S, &Link, Bytes);
        [S: Sink] Sink::on_closed(&S, &Link, &LinkEnd);
        Link::id(&Link) -> u64;
        Link::peer(&Link) -> &PeerIdentity;
        Link::dialled(&Link) -> bool;
        Link::remote(&Link) -> std::net::SocketAddr;
        Link::path(&Link) -> PathCounts;
        Link::send(&Link, Class, &Bytes) -> Result<(), SendError>;
        Link::send_all(&Link, Class, &[Bytes]) -> (usize, Result<(), SendError>);
        Link::waiting(&Link, Class) -> (usize, usize);
        Link::send_datagram(&Link, Bytes) -> Result<(), SendError>;
        Link::datagram_bytes_max(&Link) -> usize;
        Link::close(&Link, CloseCode, &str);
        Link::closed(&Link).awaited() -> LinkEnd;
        Link::end(&Link) -> Option<&LinkEnd>;
        Link::counts(&Link) -> LinkCounts;
    }
    #[derive(Clone)]
    struct OwnSink;
    impl Sink for OwnSink {
        fn on_frames(&self, _: &Link, _: Class, _: Vec<Bytes>) {}
        fn on_datagram(&self, _: &Link, _: Bytes) {}
        fn on_closed(&self, _: &Link, _: &LinkEnd) {}
    }
}

mod options {
    use tidewater::net::options::NetOptions;
    structs! {
        NetOptions { frame_bytes_max: usize, queue_bytes_max: usize, queue_frames_max: usize, dial_timeout_ms: u64,
            handshakes_max: usize, keep_alive_ms: u64, idle_timeout_ms: u64, stream_window_bytes: u32,
            udp_bytes_max: u16, ack_packets: u32, ack_delay_ms: u64, socket_buffer_bytes: usize };
    }
    signatures! {
        NetOptions::for_frames(usize) -> NetOptions;
        NetOptions::clamped(NetOptions) -> NetOptions;
    }
}

mod socket {
    use tidewater::net::socket::keep_alive;
    use tokio::net::TcpStream;
    signatures! {
        keep_alive(&TcpStream);
    }
}

mod stats {
    use tidewater::net::stats::{NetCounts, NetStats};
    structs! {
        NetCounts { links_dialled: u64, links_accepted: u64, links_closed: u64, dials_failed: u64,
            handshakes_failed: u64, handshakes_refused: u64, bad_frames: u64, frames_sent: u64, bytes_sent: u64,
            frames_received: u64, bytes_received: u64, queue_full: u64 };
    }
    signatures! {
        NetStats::counts(&NetStats) -> NetCounts;
    }
}

mod tls {
    use std::path::{Path, PathBuf};
    use tidewater::net::fingerprint::Fingerprint;
    use tidewater::net::tls::{
        ClusterAuthority, Identity, IssuedCertificate, PROTOCOL, PeerIdentity, Role, TlsAcceptor, TlsError, TlsStream,
        hosts_of, resp_server_config, write_certificate, write_key,
    };
    constants! {
        PROTOCOL: u32;
    }
    structs! {
        IssuedCertificate { certificate_pem: String, key_pem: String };
    }
    enums! {
        Role { Node, Client };
        PeerIdentity { Node(String), Client(String) };
        TlsError { Unreadable { what: &'static str, path: PathBuf, source: std::io::Error }, Unwritable { path: PathBuf,
            source: std::io::Error }, Exists { path: PathBuf }, NotPem { what: &'static str, origin: String, why: String
            }, BadCertificate { origin: String, why: String }, NotAuthority { origin: String, why: &'static str },
            NoBearer { origin: String, found: Vec<String> }, KeyMismatch { key: String, certificate: String }, BadKey {
            origin: String, why: String }, Expired { origin: String, days: i64 }, NotValidYet { origin: String },
            ForeignAuthority { origin: String, authority: String, why: String }, OtherLayout { one: PeerIdentity,
            other: PeerIdentity }, Refused { bearer: PeerIdentity }, BadName { what: &'static str, name: String },
            BadHost { host: String }, BadValidity { days: u32 }, Making { why: String }, Setup { why: String } };
    }
    signatures! {
        PeerIdentity::name(&PeerIdentity) -> &str;
        PeerIdentity::role(&PeerIdentity) -> Role;
        ClusterAuthority::create(&str, u32, u64) -> Result<ClusterAuthority, TlsError>;
        ClusterAuthority::from_pem(&str, &str) -> Result<ClusterAuthority, TlsError>;
        ClusterAuthority::load(&Path, &Path) -> Result<ClusterAuthority, TlsError>;
        ClusterAuthority::cluster(&ClusterAuthority) -> &str;
        ClusterAuthority::certificate_pem(&ClusterAuthority) -> &str;
        ClusterAuthority::key_pem(&ClusterAuthority) -> String;
        ClusterAuthority::issue(&ClusterAuthority, &str, Role, &[String], u32, u64) -> Result<IssuedCertificate,
            TlsError>;
        Identity::from_pem(&str, &str, &str, u64) -> Result<Identity, TlsError>;
        Identity::load(&Path, &Path, &Path, u64) -> Result<Identity, TlsError>;
        Identity::with_layout(Identity, u64) -> Identity;
        Identity::refusing(Identity, &[Fingerprint]) -> Result<Identity, TlsError>;
        Identity::fingerprint(&Identity) -> Fingerprint;
        Identity::bearer(&Identity) -> &PeerIdentity;
        Identity::cluster(&Identity) -> &str;
        Identity::days_left(&Identity, u64) -> i64;
        TlsAcceptor::accept(&TlsAcceptor, tokio::net::TcpStream).awaited() -> std::io::Result<TlsStream>;
        std::convert::identity(tokio_rustls::server::TlsStream<tokio::net::TcpStream>) -> TlsStream;
        resp_server_config(&Identity, bool) -> Result<TlsAcceptor, TlsError>;
        hosts_of(&Path) -> Result<Vec<String>, TlsError>;
        write_certificate(&Path, &str) -> Result<(), TlsError>;
        write_key(&Path, &str) -> Result<(), TlsError>;
    }
}
