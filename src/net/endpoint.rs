//! A QUIC endpoint: one UDP socket that dials and accepts links.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quinn::crypto::rustls::HandshakeData;
use quinn::{
    AsyncUdpSocket, ClientConfig, Connecting, Connection, ConnectionError, EndpointConfig, Incoming, RecvStream,
    ServerConfig, TokioRuntime, TransportErrorCode, VarInt,
};
use quinn_proto::HashedConnectionIdGenerator;
use rustls::pki_types::CertificateDer;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::closed_ports::ClosedPorts;
use super::fault::{FaultControl, FaultSocket};
use super::handshake_limit::{Admission, HandshakeLimit};
use super::link::{CloseCode, Link, Negotiated, Sink, WELCOME};
use super::options::NetOptions;
use super::resolve::Resolver;
use super::socket::{self, Segmented};
use super::stats::{NetStats, add};
use super::task;
use super::tls::{Identity, PeerIdentity, Protocol, Role, TlsError, is_admin, user_of};

/// Placeholder for the expected node name when any node of the cluster is acceptable.
const ANY: &str = "(any)";
/// Maximum number of resolved addresses tried per host name.
const ADDRESSES_MAX: usize = 4;
/// The TLS alert with which a peer refuses all offered ALPN strings (RFC 7301, 3.2).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// A failure to open a socket or a link. No half-open link is left behind.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    #[error("cannot listen on {addr} (UDP, setting quic.listen): {source}; is another node running there?")]
    Bind { addr: SocketAddr, source: std::io::Error },
    #[error("cannot use the UDP socket: {source}")]
    Socket { source: std::io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("cannot resolve {addr}: {why}")]
    Resolve { addr: String, why: String },
    #[error("no answer from {addr} within {timeout_ms} ms")]
    Silent { addr: String, timeout_ms: u64 },
    #[error("the peer at {addr} is not {} of this cluster: {why}", describe_expected(.expected))]
    NotTrusted { addr: String, expected: String, why: String },
    #[error("{addr} refuses this {bearer}: {why}")]
    Refused { addr: String, bearer: PeerIdentity, why: String },
    #[error(
        "the node at {addr} runs a release with another protocol; a cluster of 0.4.0 or earlier is upgraded by stopping all \
         its nodes, and its programs and Rust clients are upgraded with it"
    )]
    OtherProtocol { addr: String },
    #[error("cannot reach {addr}: {why}")]
    Unreachable { addr: String, why: String },
    #[error("the endpoint is closed")]
    Closed,
}

fn describe_expected(expected: &str) -> String {
    if expected == ANY { "a node".to_owned() } else { format!("node {expected}") }
}

/// A shared handle to a QUIC endpoint. Dropping the last clone closes the socket and all links.
#[derive(Clone)]
pub struct Endpoint(Arc<Inner>);

struct Inner {
    quinn: quinn::Endpoint,
    identity: Identity,
    /// False if the endpoint only dials.
    listens: bool,
    resolver: Resolver,
    options: NetOptions,
    stats: Arc<NetStats>,
    arrivals: Mutex<mpsc::Receiver<Authenticated>>,
    layout_mismatches: Mutex<mpsc::Receiver<(PeerIdentity, SocketAddr)>>,
    links: AtomicU64,
}

/// An authenticated incoming connection that has not been accepted yet. Dropping it refuses the peer.
pub struct Arrival {
    authenticated: Option<Authenticated>,
    endpoint: Endpoint,
}

/// A connection whose peer has passed the certificate checks.
struct Authenticated {
    connection: Connection,
    negotiated: Negotiated,
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "Endpoint({:?})", self.0.identity)
    }
}

impl Endpoint {
    /// Listens on `addr`, as a node does. Must be called inside a tokio runtime, on which all links will run.
    pub fn bind(addr: SocketAddr, identity: Identity, options: NetOptions) -> Result<Self, NetError> {
        let socket = socket::bind_udp(addr).map_err(|source| NetError::Bind { addr, source })?;
        Self::bind_socket(socket, identity, options)
    }

    /// Listens on a socket that is already bound.
    pub fn bind_socket(socket: UdpSocket, identity: Identity, options: NetOptions) -> Result<Self, NetError> {
        let socket = socket::wrap(socket, options.socket_buffer_bytes).map_err(|source| NetError::Socket { source })?;
        Self::bind_with_socket(socket, identity, options)
    }

    /// Like [`bind`](Self::bind), but packets are dropped, duplicated or delayed according to the rules in `control`.
    pub fn bind_with_faults(
        addr: SocketAddr,
        identity: Identity,
        options: NetOptions,
        control: Arc<FaultControl>,
    ) -> Result<Self, NetError> {
        let socket = socket::bind_udp(addr).map_err(|source| NetError::Bind { addr, source })?;
        let socket = FaultSocket::wrap(socket, options.socket_buffer_bytes, control)
            .map_err(|source| NetError::Socket { source })?;
        Self::bind_with_socket(socket, identity, options)
    }

    /// Like [`bind`](Self::bind), with the faults of `control` if there is one. Also reports the closed ports of peers.
    pub(crate) fn bind_node(
        addr: SocketAddr,
        identity: Identity,
        options: NetOptions,
        control: Option<Arc<FaultControl>>,
    ) -> Result<(Self, ClosedPorts), NetError> {
        let unusable = |source| NetError::Socket { source };
        let socket = socket::bind_udp(addr).map_err(|source| NetError::Bind { addr, source })?;
        let closed_ports = ClosedPorts::of(&socket).map_err(unusable)?;
        let Some(control) = control else { return Ok((Self::bind_socket(socket, identity, options)?, closed_ports)) };
        let socket = FaultSocket::wrap(socket, options.socket_buffer_bytes, control).map_err(unusable)?;
        Ok((Self::bind_with_socket(socket, identity, options)?, closed_ports))
    }

    /// Listens on a socket implementation supplied by the caller.
    pub fn bind_with_socket(
        socket: Arc<dyn AsyncUdpSocket>,
        identity: Identity,
        options: NetOptions,
    ) -> Result<Self, NetError> {
        let options = options.clamped();
        let mut server = ServerConfig::with_crypto(Arc::new(identity.quic_server()?));
        server.transport_config(Arc::new(options.transport()));
        server.max_incoming(options.handshakes_max * 4);
        Self::open(socket, Some(server), identity, options, Resolver::system())
    }

    /// Opens a dial-only endpoint on an ephemeral port, as clients use.
    pub fn client(identity: Identity, options: NetOptions) -> Result<Self, NetError> {
        let options = options.clamped();
        let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
        let any_v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let socket = socket::bind_udp(any)
            .or_else(|_| socket::bind_udp(any_v4))
            .and_then(|socket| socket::wrap(socket, options.socket_buffer_bytes))
            .map_err(|source| NetError::Socket { source })?;
        Self::open(socket, None, identity, options, Resolver::system())
    }

    /// Opens an endpoint, which accepts links if `server` is given. `options` must be clamped.
    pub(super) fn open(
        socket: Arc<dyn AsyncUdpSocket>,
        server: Option<ServerConfig>,
        identity: Identity,
        options: NetOptions,
        resolver: Resolver,
    ) -> Result<Self, NetError> {
        // Both keys survive a restart. A restarted node therefore recognizes its old connection IDs and answers with a
        // stateless reset that the peer accepts. Without them the peer would wait for the idle timeout.
        let mut config = EndpointConfig::new(identity.reset_key());
        let connection_id_key = identity.connection_id_key();
        config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_id_key)));
        config.max_udp_payload_size(options.udp_bytes_max.max(1_472)).expect("clamped far below QUIC's own limit");
        let socket = Arc::new(Segmented::new(socket, options.udp_bytes_max));
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, server.clone(), socket, Arc::new(TokioRuntime))
            .map_err(|source| NetError::Socket { source })?;

        let stats = Arc::new(NetStats::default());
        let (authenticated, arrivals) = mpsc::channel(options.handshakes_max);
        let (mismatch, layout_mismatches) = mpsc::channel(options.handshakes_max);
        let listens = server.is_some();
        if let Some(server) = server {
            task::spawn(accept(
                quinn.clone(),
                server,
                identity.clone(),
                options.clone(),
                stats.clone(),
                authenticated,
                mismatch,
            ));
        }
        let (arrivals, layout_mismatches, links) =
            (Mutex::new(arrivals), Mutex::new(layout_mismatches), AtomicU64::new(0));
        Ok(Self(Arc::new(Inner {
            quinn,
            identity,
            listens,
            resolver,
            options,
            stats,
            arrivals,
            layout_mismatches,
            links,
        })))
    }

    /// Opens a link to the node named `expect` at `addr` (`host:port`). On success the peer has also verified this
    /// side's certificate and accepted the link.
    pub async fn dial(&self, addr: &str, expect: &str, sink: Arc<dyn Sink>) -> Result<Link, NetError> {
        self.dial_expecting(addr, Some(expect), None, sink).await
    }

    /// Opens a link to any node of this cluster at `addr`. Clients use this for seed addresses, before they know node
    /// names.
    pub async fn dial_any(&self, addr: &str, sink: Arc<dyn Sink>) -> Result<Link, NetError> {
        self.dial_expecting(addr, None, None, sink).await
    }

    /// Opens a link. With `repeat`, a new handshake begins at that interval until the peer answers one, because QUIC repeats
    /// its first packet ever more rarely.
    pub(crate) async fn dial_expecting(
        &self,
        addr: &str,
        expect: Option<&str>,
        repeat: Option<Duration>,
        sink: Arc<dyn Sink>,
    ) -> Result<Link, NetError> {
        match self.try_addresses(addr, expect, repeat).await {
            Ok((authenticated, foreground)) => {
                add(&self.0.stats.links_dialled, 1);
                Ok(self.start(authenticated, Some(foreground), sink))
            }
            Err(error) => {
                add(&self.0.stats.dials_failed, 1);
                Err(error)
            }
        }
    }

    /// Waits for the next authenticated incoming connection. Returns `None` if the endpoint is closed or dial-only.
    pub async fn accept(&self) -> Option<Arrival> {
        let authenticated = self.0.arrivals.lock().await.recv().await?;
        Some(Arrival { authenticated: Some(authenticated), endpoint: self.clone() })
    }

    /// Waits for the next node that was refused because its layout differs. Returns `None` if the endpoint is closed or
    /// dial-only.
    pub async fn layout_mismatch(&self) -> Option<PeerIdentity> {
        self.mismatched_node().await.map(|(node, _)| node)
    }

    /// Like [`layout_mismatch`](Self::layout_mismatch), with the address from which the node dialled.
    pub(crate) async fn mismatched_node(&self) -> Option<(PeerIdentity, SocketAddr)> {
        self.0.layout_mismatches.lock().await.recv().await
    }

    /// Returns the addresses of `addr` (`host:port`), or none if the lookup fails.
    pub(crate) async fn resolve(&self, addr: &str) -> Vec<SocketAddr> {
        self.0.resolver.resolve(addr).await.unwrap_or_default()
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn local_addr(&self) -> Result<SocketAddr, NetError> {
        self.0.quinn.local_addr().map_err(|source| NetError::Socket { source })
    }

    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    pub fn stats(&self) -> &NetStats {
        &self.0.stats
    }

    /// Closes all links with the given reason, and waits up to `wait_ms` for the close to reach the peers.
    pub async fn close(&self, code: CloseCode, text: &str, wait_ms: u64) {
        self.0.quinn.close(VarInt::from_u32(code as u32), text.as_bytes());
        // A peer that misses the close notices at its idle timeout.
        let _ = timeout(Duration::from_millis(wait_ms), self.0.quinn.wait_idle()).await;
    }

    fn start(&self, authenticated: Authenticated, welcomed: Option<RecvStream>, sink: Arc<dyn Sink>) -> Link {
        let id = self.0.links.fetch_add(1, Ordering::Relaxed);
        let Authenticated { connection, negotiated } = authenticated;
        Link::start(id, connection, negotiated, welcomed, sink, &self.0.options, self.0.stats.clone())
    }

    /// Tries each address of the host name in turn. If all fail, returns the last error. The addresses share the
    /// dial timeout, which starts after the name lookup.
    async fn try_addresses(
        &self,
        addr: &str,
        expect: Option<&str>,
        repeat: Option<Duration>,
    ) -> Result<(Authenticated, RecvStream), NetError> {
        let resolve = |why: String| NetError::Resolve { addr: addr.to_owned(), why };
        let own = self.local_addr()?;
        let mut addresses = self.0.resolver.resolve(addr).await.map_err(resolve)?;
        addresses.retain(|address| address.is_ipv4() || own.is_ipv6());
        addresses.truncate(ADDRESSES_MAX);
        // IPv4 first: `localhost` often has both kinds of address, and nodes usually listen on 127.0.0.1.
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let share_ms = self.0.options.dial_timeout_ms / (addresses.len().max(1) as u64);
        let mut failed = resolve(match self.0.listens {
            true => format!("it has only IPv6 addresses; set quic.listen to [::]:{}", own.port()),
            false => "it has only IPv6 addresses, and this machine has no IPv6".to_owned(),
        });
        for address in addresses {
            match timeout(Duration::from_millis(share_ms), self.try_address(addr, address, expect, repeat)).await {
                Ok(Ok(link)) => return Ok(link),
                // The right node answered. A timeout at one of its other addresses must not hide the mismatch.
                Ok(Err(error @ (NetError::Tls(TlsError::OtherLayout { .. }) | NetError::OtherProtocol { .. }))) => {
                    return Err(error);
                }
                Ok(Err(error)) => failed = error,
                Err(_) => failed = NetError::Silent { addr: addr.to_owned(), timeout_ms: share_ms },
            }
        }
        Err(failed)
    }

    async fn try_address(
        &self,
        addr: &str,
        address: SocketAddr,
        expect: Option<&str>,
        repeat: Option<Duration>,
    ) -> Result<(Authenticated, RecvStream), NetError> {
        let unreachable = |why: String| NetError::Unreachable { addr: addr.to_owned(), why };
        let (identity, listens) = (&self.0.identity, self.0.listens);
        let tls = if expect.is_some() {
            identity.quic_client(listens)?
        } else {
            identity.quic_client_of_any_node(listens)?
        };
        let mut config = ClientConfig::new(Arc::new(tls));
        config.transport_config(Arc::new(self.0.options.transport()));
        // TLS requires a server name even where the any-node verifier ignores it.
        let server_name = identity.server_name(expect.unwrap_or("any"))?;
        let connect = || self.0.quinn.connect_with(config.clone(), address, &server_name);
        let mut connecting = connect().map_err(|error| unreachable(error.to_string()))?;
        if let Some(interval) = repeat {
            connecting = first_answered(connecting, interval, || connect().ok()).await;
        }
        let expected = expect.unwrap_or(ANY);
        let lost = |error: ConnectionError| self.dial_error(addr, expected, error);
        let connection = connecting.await.map_err(lost)?;
        let negotiated = identify(&connection, &self.0.identity)?;
        let peer = &negotiated.peer;
        // webpki compares names case-insensitively, like DNS, but node names are case-sensitive.
        if peer.role() != Role::Node || expect.is_some_and(|name| name != peer.name()) {
            let (addr, expected, why) = (addr.to_owned(), expected.to_owned(), format!("it is {peer}"));
            return Err(NetError::NotTrusted { addr, expected, why });
        }
        let mut foreground = connection.accept_uni().await.map_err(lost)?;
        let mut welcome = [0; WELCOME.len()];
        match foreground.read_exact(&mut welcome).await {
            Ok(()) if &welcome == WELCOME => Ok((Authenticated { connection, negotiated }, foreground)),
            Ok(()) => Err(unreachable("the peer did not send the welcome message".to_owned())),
            Err(error) => Err(connection.close_reason().map_or_else(|| unreachable(error.to_string()), lost)),
        }
    }

    fn dial_error(&self, addr: &str, expect: &str, error: ConnectionError) -> NetError {
        let addr = addr.to_owned();
        let refused =
            |why: String| NetError::Refused { addr: addr.clone(), bearer: self.0.identity.bearer().clone(), why };
        match error {
            ConnectionError::TimedOut => NetError::Silent { addr, timeout_ms: self.0.options.dial_timeout_ms },
            // The local TLS stack rejected the peer's certificate.
            ConnectionError::TransportError(error) if alert(error.code).is_some() => {
                let why = if ["UnknownIssuer", "BadSignature"].iter().any(|sign| error.reason.contains(sign)) {
                    "another authority issued its certificate".to_owned()
                } else if expect == ANY && error.reason.ends_with("NotValidForName") {
                    "its certificate belongs to another cluster".to_owned()
                } else {
                    error.reason
                };
                NetError::NotTrusted { addr, expected: expect.to_owned(), why }
            }
            ConnectionError::ConnectionClosed(close) if alert(close.error_code) == Some(NO_APPLICATION_PROTOCOL) => {
                NetError::OtherProtocol { addr }
            }
            ConnectionError::ConnectionClosed(close) if alert(close.error_code).is_some() => {
                refused(describe_alert(alert(close.error_code).unwrap_or_default()).to_owned())
            }
            ConnectionError::ConnectionClosed(close) if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                refused("it accepts no links now (too many handshakes in progress, or shutting down)".to_owned())
            }
            ConnectionError::ApplicationClosed(close) => refused(String::from_utf8_lossy(&close.reason).into_owned()),
            ConnectionError::LocallyClosed => NetError::Closed,
            error => NetError::Unreachable { addr, why: error.to_string() },
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.quinn.close(VarInt::from_u32(CloseCode::Done as u32), b"endpoint dropped");
    }
}

impl Arrival {
    pub fn peer(&self) -> &PeerIdentity {
        &self.authenticated().negotiated.peer
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.authenticated().negotiated.protocol
    }

    pub fn remote(&self) -> SocketAddr {
        self.authenticated().connection.remote_address()
    }

    /// Accepts the connection and starts the link. Incoming frames go to `sink`.
    pub fn welcome(mut self, sink: Arc<dyn Sink>) -> Link {
        let authenticated = self.authenticated.take().expect("taken only by the methods that consume the arrival");
        add(&self.endpoint.0.stats.links_accepted, 1);
        self.endpoint.start(authenticated, None, sink)
    }

    /// Closes the connection and sends the peer the reason.
    pub fn refuse(mut self, code: CloseCode, text: &str) {
        if let Some(authenticated) = self.authenticated.take() {
            authenticated.connection.close(VarInt::from_u32(code as u32), text.as_bytes());
        }
    }

    fn authenticated(&self) -> &Authenticated {
        self.authenticated.as_ref().expect("taken only by the methods that consume the arrival")
    }
}

/// Returns the handshake that the peer answers or refuses first. Each further one is abandoned after `interval`, but `first`
/// stays, so that a peer that needs longer is reached too.
async fn first_answered(
    mut first: Connecting,
    interval: Duration,
    connect: impl Fn() -> Option<Connecting>,
) -> Connecting {
    let further = async {
        tokio::time::sleep(interval).await;
        loop {
            let mut next = connect()?;
            if timeout(interval, await_answer(&mut next)).await.is_ok() {
                break Some(next);
            }
        }
    };
    let answered = tokio::select! {
        biased;
        () = await_answer(&mut first) => None,
        next = further => next,
    };
    answered.unwrap_or(first)
}

async fn await_answer(connecting: &mut Connecting) {
    // The rest of the handshake reports any error again.
    let _ = connecting.handshake_data().await;
}

/// Runs incoming handshakes, a bounded number at a time, until the endpoint is closed.
async fn accept(
    quinn: quinn::Endpoint,
    server: ServerConfig,
    identity: Identity,
    options: NetOptions,
    stats: Arc<NetStats>,
    arrivals: mpsc::Sender<Authenticated>,
    layout_mismatches: mpsc::Sender<(PeerIdentity, SocketAddr)>,
) {
    let handshakes = HandshakeLimit::new(options.handshakes_max);
    let limit = Duration::from_millis(options.dial_timeout_ms);
    while let Some(incoming) = quinn.accept().await {
        let slot = match handshakes.admit(incoming.remote_address().ip(), incoming.remote_address_validated()) {
            Admission::Begin(slot) => slot,
            Admission::ValidateAddress => {
                // A QUIC Retry keeps no state here. A peer that owns its address comes back with the token.
                drop(incoming.retry());
                continue;
            }
            Admission::Refuse => {
                add(&stats.handshakes_refused, 1);
                incoming.refuse();
                continue;
            }
        };
        let (identity, stats, arrivals) = (identity.clone(), stats.clone(), arrivals.clone());
        let (server, layout_mismatches) = (server.clone(), layout_mismatches.clone());
        task::spawn(async move {
            let _slot = slot;
            let remote = incoming.remote_address();
            let outcome = match timeout(limit, handshake(incoming, server, &identity, &layout_mismatches)).await {
                Ok(Ok(authenticated)) => timeout(limit, arrivals.send(authenticated))
                    .await
                    .map(|_| ())
                    .map_err(|_| "this node was too busy to accept the connection".to_owned()),
                Ok(Err(why)) => Err(why),
                Err(_) => Err(format!("the handshake took longer than {} ms", limit.as_millis())),
            };
            if let Err(why) = outcome {
                add(&stats.handshakes_failed, 1);
                let failed = stats.handshakes_failed.load(Ordering::Relaxed);
                // Any host that reaches the port can cause this, so only the 1st, 2nd, 4th, 8th ... failure is logged.
                if failed.is_power_of_two() {
                    tracing::warn!(%remote, failed, "no link: {why}");
                }
            }
        });
    }
}

/// Runs one incoming handshake with the identity's current credentials.
async fn handshake(
    incoming: Incoming,
    mut server: ServerConfig,
    identity: &Identity,
    layout_mismatches: &mpsc::Sender<(PeerIdentity, SocketAddr)>,
) -> Result<Authenticated, String> {
    server.crypto = Arc::new(identity.quic_server().map_err(|error| error.to_string())?);
    let connecting = incoming.accept_with(Arc::new(server)).map_err(|error| error.to_string())?;
    let connection = connecting.await.map_err(|error| match &error {
        ConnectionError::TransportError(inner) if alert(inner.code).is_some() => inner.reason.clone(),
        _ => error.to_string(),
    })?;
    let negotiated = identify(&connection, identity).map_err(|error| {
        if let TlsError::OtherLayout { other, .. } = &error {
            // The peer will dial again, so a report dropped on a full channel is only delayed.
            let _ = layout_mismatches.try_send((other.clone(), connection.remote_address()));
        }
        error.to_string()
    })?;
    Ok(Authenticated { connection, negotiated })
}

/// Identifies the peer by its certificate, and the protocol by ALPN. If the peer is not allowed, closes the connection
/// with the reason.
fn identify(connection: &Connection, identity: &Identity) -> Result<Negotiated, TlsError> {
    let chain = connection.peer_identity().and_then(|chain| chain.downcast::<Vec<CertificateDer<'static>>>().ok());
    let agreed = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    let selected = agreed.as_ref().and_then(|agreed| agreed.protocol.as_deref()).unwrap_or_default();
    let negotiated = match chain.as_deref().and_then(|chain| chain.first()) {
        Some(certificate) => identity.identify(certificate).and_then(|peer| {
            let protocol = identity.negotiated(&peer, selected)?;
            Ok(Negotiated { protocol, is_admin: is_admin(certificate), user: user_of(certificate), peer })
        }),
        None => Err(TlsError::Setup { why: "the handshake ended without the peer's certificate".to_owned() }),
    };
    negotiated.inspect_err(|error| {
        connection.close(VarInt::from_u32(CloseCode::NotMember as u32), error.to_string().as_bytes());
    })
}

/// Extracts the TLS alert from a QUIC transport error code (RFC 9001, 4.8).
fn alert(code: TransportErrorCode) -> Option<u8> {
    let code = u64::from(code);
    (0x100..0x200).contains(&code).then_some((code & 0xff) as u8)
}

/// Describes a TLS alert received from the peer (RFC 8446, 6.2).
fn describe_alert(alert: u8) -> &'static str {
    match alert {
        42 | 43 | 46 | 49 => "it does not accept our certificate",
        44 => "our certificate has been revoked",
        45 => "our certificate has expired (or its clock is wrong)",
        48 | 51 => "our certificate is not from its cluster (another authority issued it)",
        112 | 116 => "it requires a different kind of certificate",
        _ => "the TLS handshake failed on its side",
    }
}
