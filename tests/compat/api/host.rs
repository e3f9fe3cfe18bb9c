//! The public items of `tidewater::host` at commit 20b9660.

mod root {
    use tidewater::host::handle::Handle;
    use tidewater::host::options::NodeConfig;
    use tidewater::host::{Host, HostError};
    use tidewater::net::endpoint::NetError;
    use tidewater::net::tls::TlsError;
    use tidewater::storage::StoreError;
    use tidewater::storage::folder::FolderError;
    enums! {
        HostError { Folder(FolderError), Store(StoreError), Tls(TlsError), Net(NetError), Config(String),
            Thread(std::io::Error) };
    }
    signatures! {
        Host::start(&NodeConfig).awaited() -> Result<Host, HostError>;
        Host::handle(&Host) -> &Handle;
        Host::stop(Host).awaited() -> Result<(), HostError>;
    }
}

mod attention {
    use tidewater::host::attention::{Absence, Attention, LOOK_EVERY_US};
    constants! {
        LOOK_EVERY_US: u64;
    }
    structs! {
        Absence { since_us: u64, lasted_us: u64, over_us: u64 };
    }
    signatures! {
        Attention::new(u64) -> Attention;
        Attention::look(&Attention, u64);
        Attention::hear(&Attention, u64);
        Attention::last_away(&Attention, u64) -> Option<Absence>;
    }
}

mod breaker {
    use tidewater::host::breaker::{Backoff, Breaker, Circuit};
    structs! {
        Backoff { first_ms: u64, most_ms: u64 };
    }
    enums! {
        Circuit { Closed, Open, HalfOpen };
    }
    signatures! {
        Backoff::wait_ms(&Backoff, u32, u64) -> u64;
        Breaker::new(u32, Backoff) -> Breaker;
        Breaker::admit(&mut Breaker, u64) -> bool;
        Breaker::succeed(&mut Breaker);
        Breaker::fail(&mut Breaker, u64, u64);
        Breaker::failures(&Breaker) -> u32;
        Breaker::circuit(&Breaker) -> Circuit;
    }
}

mod clock {
    use std::time::Instant;
    use tidewater::data::clock::Now;
    use tidewater::host::clock::{
        boot_us, instant_in, machine_offset_us, machine_wall_ms, mono_us, now, random_bytes, random_u64, wall_ms,
    };
    signatures! {
        mono_us() -> u64;
        boot_us() -> u64;
        instant_in(u64) -> Instant;
        machine_wall_ms() -> u64;
        machine_offset_us() -> i64;
        wall_ms() -> u64;
        now() -> Now;
        [const N: usize] random_bytes() -> [u8; N];
        random_u64() -> u64;
    }
}

mod faults {
    use std::sync::Arc;
    use tidewater::data::op::RequestError;
    use tidewater::host::faults::{Faults, meet};
    use tidewater::host::options::NodeConfig;
    use tidewater::host::peers::Peers;
    use tidewater::net::fault::FaultControl;
    use tidewater::net::link::Link;
    use tidewater::ring::view::View;
    use tidewater::wire::fault::{Doom, FaultOrder, FaultStatus};
    signatures! {
        Faults::start(&NodeConfig, Arc<FaultControl>, Peers) -> Arc<Faults>;
        Faults::take(&Faults, FaultOrder, &str, &View).awaited() -> Result<FaultStatus, RequestError>;
        Faults::status(&Faults, &View) -> FaultStatus;
        meet(Doom, &Link).awaited();
    }
}

mod gossip {
    use bytes::Bytes;
    use std::sync::Arc;
    use tidewater::data::id::NodeId;
    use tidewater::host::gossip::{GossipInput, GossipSender, Timekeeper, channel, run};
    use tidewater::host::handle::Handle;
    use tidewater::host::lane::Common;
    use tidewater::host::peers::Peers;
    use tidewater::node::membership::Membership;
    use tidewater::node::timekeeping::Clocks;
    enums! {
        GossipInput { Datagram { from: NodeId, bytes: Bytes }, LinkUp(NodeId), LinkDown(NodeId),
            Leave(tokio::sync::oneshot::Sender<()>) };
    }
    signatures! {
        std::convert::identity(tokio::sync::mpsc::Sender<GossipInput>) -> GossipSender;
        channel() -> (GossipSender, tokio::sync::mpsc::Receiver<GossipInput>);
        Timekeeper::start(Clocks) -> (Timekeeper, tokio::sync::watch::Receiver<bool>);
        run(Membership, Timekeeper, tokio::sync::mpsc::Receiver<GossipInput>, Handle, Peers, Arc<Common>).awaited();
    }
}

mod handle {
    use std::sync::Arc;
    use tidewater::data::id::{NodeId, OpId};
    use tidewater::data::op::{Key, Request, RequestError, Response, ScanPage, ScanRequest, Whereabouts};
    use tidewater::host::attention::Absence;
    use tidewater::host::handle::{Handle, WeakHandle};
    use tidewater::host::reply::{HungUp, Reply, ScanReplyTo};
    use tidewater::net::link::Link;
    use tidewater::ring::view::View;
    use tidewater::wire::status::{KeyStatus, NodeStatus};
    signatures! {
        Handle::downgrade(&Handle) -> WeakHandle;
        Handle::submit(&Handle, Request).awaited() -> Response;
        Handle::submit_for(&Handle, Request, &Arc<HungUp>).awaited() -> Response;
        Handle::submit_with(&Handle, Request, Reply);
        Handle::left(&Handle);
        Handle::last_away(&Handle) -> Option<Absence>;
        Handle::lost(&Handle, bool) -> Response;
        Handle::submit_to(&Handle, Request, Link, u64);
        Handle::scan(&Handle, ScanRequest).awaited() -> Result<ScanPage, RequestError>;
        Handle::scan_to(&Handle, ScanRequest, ScanReplyTo);
        Handle::view(&Handle) -> Arc<View>;
        Handle::me(&Handle) -> NodeId;
        Handle::name(&Handle) -> &str;
        Handle::whereabouts(&Handle, &Key) -> Whereabouts;
        Handle::op_id(&Handle) -> OpId;
        Handle::fenced(&Handle) -> Option<String>;
        Handle::misfit(&Handle) -> Option<&'static str>;
        Handle::failure(&Handle) -> Option<RequestError>;
        Handle::explain(&Handle, Key).awaited() -> Result<KeyStatus, RequestError>;
        Handle::status(&Handle).awaited() -> NodeStatus;
        WeakHandle::upgrade(&WeakHandle) -> Option<Handle>;
    }
}

mod inbox {
    use std::sync::Arc;
    use tidewater::data::id::NodeId;
    use tidewater::data::op::{Key, Request, ScanRequest};
    use tidewater::host::inbox::{Inbox, LaneInput, LaneSender, queue};
    use tidewater::host::reply::{ReplyTo, ScanReplyTo};
    use tidewater::host::requests::Requests;
    use tidewater::node::shard::ShardStatus;
    use tidewater::ring::view::View;
    use tidewater::wire::message::PeerMessage;
    use tidewater::wire::status::KeyStatus;
    use tokio::sync::mpsc::error::TryRecvError;
    fields! {
        LaneSender { requests: Arc<Requests> };
    }
    enums! {
        LaneInput { Request { request: Request, reply: ReplyTo, bytes: usize }, Left, Scan { scan: ScanRequest,
            reply: ScanReplyTo }, Messages { from: NodeId, messages: Vec<PeerMessage>, bytes: usize }, View(Arc<View>),
            LinkUp(NodeId), LinkDown(NodeId), Status(tokio::sync::oneshot::Sender<ShardStatus>), Scrub, Explain {
            key: Key, reply: tokio::sync::oneshot::Sender<KeyStatus> }, Stop };
    }
    signatures! {
        queue() -> (LaneSender, Inbox);
        LaneSender::try_send(&LaneSender, LaneInput) -> Result<(), LaneInput>;
        LaneSender::tell(&LaneSender, LaneInput);
        LaneSender::waiting_bytes(&LaneSender) -> usize;
        Inbox::is_empty(&Inbox) -> bool;
        Inbox::recv(&mut Inbox).awaited() -> Option<LaneInput>;
        Inbox::try_recv(&mut Inbox) -> Result<LaneInput, TryRecvError>;
    }
}

mod keeper {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU64};
    use std::time::Duration;
    use tidewater::host::gossip::GossipSender;
    use tidewater::host::keeper::{Call, Calls, DiskLook, Keeper, LOOK_EVERY, Patience, end_process, hung};
    use tidewater::host::lane::Common;
    use tidewater::storage::StoreError;
    constants! {
        LOOK_EVERY: Duration;
    }
    structs! {
        DiskLook { store_bytes: AtomicU64, free_bytes: AtomicU64, needed_bytes: AtomicU64, low: AtomicBool };
    }
    signatures! {
        Patience::is_over(&mut Patience, u64) -> bool;
        hung(&'static str) -> StoreError;
        end_process();
        Calls::enter(&Calls) -> Call<'_>;
        Keeper::start(Arc<Common>, GossipSender, u64) -> std::io::Result<Keeper>;
        Keeper::stop(Keeper);
    }
}

mod lane {
    use std::sync::atomic::{AtomicBool, AtomicU64};
    use std::sync::{Arc, Mutex};
    use tidewater::host::attention::Attention;
    use tidewater::host::faults::Faults;
    use tidewater::host::inbox::LaneSender;
    use tidewater::host::keeper::{Calls, DiskLook};
    use tidewater::host::lane::{Common, Lane};
    use tidewater::host::native::TrafficCounts;
    use tidewater::host::peers::Peers;
    use tidewater::node::plight::Shared;
    use tidewater::node::shard::Shard;
    use tidewater::ring::view::View;
    use tidewater::storage::{Fenced, SharedStorage};
    use tokio::task::JoinHandle;
    structs! {
        Common { name: String, store: Arc<Fenced<SharedStorage>>, peers: Peers, faults: Option<Arc<Faults>>,
            traffic: Arc<TrafficCounts>, unsynced: AtomicBool, disk: DiskLook, plights: Mutex<Shared>,
            commits: AtomicU64, commit_inputs: AtomicU64, amnesia: AtomicBool, lane_calls: Vec<Calls>,
            keeper_calls: Calls, came_back: Arc<AtomicBool>, left: Vec<AtomicBool>, attention: Attention };
    }
    signatures! {
        Lane::new(usize, Shard, Arc<View>, Arc<Common>) -> (LaneSender, Lane);
        Lane::start(Lane) -> JoinHandle<()>;
    }
}

mod large {
    use crate::api::any;
    use tidewater::data::id::OpId;
    use tidewater::data::op::{Request, Response};
    use tidewater::host::large::{Steps, delete};
    signatures! {
        [S: Steps] Steps::step(&S, Request).awaited() -> Response;
        [S: Steps] Steps::step_id(&S) -> OpId;
        [S: Steps] Steps::is_given_up(&S) -> bool;
        [A: Steps] delete(&A, Request, u64).awaited() -> Response;
    }
    #[derive(Clone)]
    struct OwnSteps;
    impl Steps for OwnSteps {
        fn step(&self, _: Request) -> impl Future<Output = Response> + Send {
            std::future::pending()
        }
        fn step_id(&self) -> OpId {
            any()
        }
    }
}

mod native {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use tidewater::host::gossip::GossipSender;
    use tidewater::host::handle::Handle;
    use tidewater::host::native::{Reception, TrafficCounts};
    structs! {
        TrafficCounts { foreground_sent_bytes: AtomicU64, background_sent_bytes: AtomicU64, refused: AtomicU64,
            dropped: AtomicU64 };
    }
    signatures! {
        Reception::new(GossipSender, usize, Arc<TrafficCounts>) -> Reception;
        Reception::ready(&Reception, &Handle);
    }
}

mod options {
    use std::net::SocketAddr;
    use std::path::PathBuf;
    use tidewater::data::consistency::Consistency;
    use tidewater::data::id::NodeId;
    use tidewater::host::options::{
        FRAME_OVERHEAD_BYTES, Fault, HttpConfig, Limits, LogConfig, NodeConfig, Password, QuicConfig, RespConfig,
        TlsConfig,
    };
    use tidewater::net::fingerprint::Fingerprint;
    use tidewater::node::membership::SwimOptions;
    use tidewater::ring::layout::{Layout, Member};
    constants! {
        FRAME_OVERHEAD_BYTES: u64;
    }
    structs! {
        NodeConfig { cluster: String, name: String, data: PathBuf, memory_bytes: u64, threads: u16, lanes: u16,
            fsync_interval_ms: u64, exchange_interval_ms: u64, clock_ahead_max_ms: u64, op_id_window_ms: u64,
            scrub_interval_ms: u64, horizon_ms: u64, sync_bytes_per_second: u64, allow_faults: bool, quic: QuicConfig,
            resp: RespConfig, http: HttpConfig, tls: TlsConfig, layout: Layout, limits: Limits,
            consistency: Consistency, timeout_ms: u64, swim: SwimOptions, log: LogConfig };
        QuicConfig { listen: SocketAddr, frame_bytes_max: u64 };
        RespConfig { listen: SocketAddr, tls: bool, passwords: Vec<Password>, open: bool, connections_max: u32,
            pipeline_max: u32 };
        HttpConfig { listen: SocketAddr };
        TlsConfig { authority: PathBuf, certificate: PathBuf, key: PathBuf, refused: Vec<Fingerprint> };
        Limits { key_bytes_max: u64, value_bytes_max: u64, command_bytes_max: u64, siblings_max: u32,
            hint_bytes_max: u64, requests_max: u32 };
        LogConfig { filter: String };
        Fault { field: String, message: String };
    }
    signatures! {
        NodeConfig::thread_count(&NodeConfig) -> u16;
        NodeConfig::message_bytes_max(&NodeConfig) -> usize;
        NodeConfig::new(String, String, PathBuf, TlsConfig, Layout) -> NodeConfig;
        NodeConfig::id(&NodeConfig) -> NodeId;
        NodeConfig::member(&NodeConfig) -> Option<&Member>;
        NodeConfig::faults(&NodeConfig) -> Vec<Fault>;
        Password(String) -> Password;
    }
}

mod peers {
    use crate::api::any;
    use bytes::Bytes;
    use std::net::SocketAddr;
    use std::sync::Arc;
    use tidewater::data::id::NodeId;
    use tidewater::host::breaker::{Backoff, Circuit};
    use tidewater::host::peers::{Dropped, Inbound, PeerMember, PeerReport, Peers, PeersOptions, SendError};
    use tidewater::net::endpoint::Endpoint;
    use tidewater::net::link::Link;
    use tidewater::net::stats::NetCounts;
    use tidewater::wire::frame::{Class, FrameError};
    structs! {
        PeerMember { id: NodeId, name: String, addr: String };
        PeersOptions { backoff: Backoff, failures_max: u32, stalled_ms: u64, courtesy_ms: u64, settle_ms: u64,
            clients_max: usize };
        PeerReport { id: NodeId, name: String, addr: String, connected: bool, circuit: Circuit, sent_frames: u64,
            sent_bytes: u64, dropped: Dropped, reconnects: u64, dials_failed: u64, round_trip_us: u64, trouble: String
            };
        Dropped { not_connected: u64, circuit_open: u64, full: u64, unframeable: u64 };
    }
    enums! {
        SendError { NotMember, NotConnected, CircuitOpen, Full, Unframeable(FrameError), DatagramTooLarge { len: usize,
            max: usize } };
    }
    signatures! {
        [S: Inbound] Inbound::on_frames(&S, NodeId, Class, Vec<Bytes>);
        [S: Inbound] Inbound::on_datagram(&S, NodeId, Bytes);
        [S: Inbound] Inbound::on_up(&S, NodeId);
        [S: Inbound] Inbound::on_down(&S, NodeId, &str);
        [S: Inbound] Inbound::on_client_frames(&S, &Link, Vec<Bytes>);
        [S: Inbound] Inbound::on_client_gone(&S, &Link);
        Peers::start(NodeId, Endpoint, Arc<dyn Inbound>, PeersOptions) -> Peers;
        [A: IntoIterator<Item = PeerMember>] Peers::set_members(&Peers, A);
        Peers::send(&Peers, NodeId, Class, &Bytes) -> Result<(), SendError>;
        Peers::send_all(&Peers, NodeId, Class, &[Bytes]) -> (usize, Result<(), SendError>);
        Peers::send_datagram(&Peers, NodeId, Bytes) -> Result<(), SendError>;
        Peers::connected(&Peers, NodeId) -> bool;
        Peers::is_outvoted(&Peers) -> bool;
        Peers::remotes(&Peers, NodeId) -> Vec<SocketAddr>;
        Peers::kick(&Peers, NodeId);
        Peers::report(&Peers) -> Vec<PeerReport>;
        Peers::clients(&Peers) -> usize;
        Peers::refused(&Peers) -> (u64, u64);
        Peers::certificate_days(&Peers) -> u64;
        Peers::net_counts(&Peers) -> NetCounts;
        Peers::shutdown(&Peers, u64).awaited();
    }
    #[derive(Clone)]
    struct OwnInbound;
    impl Inbound for OwnInbound {
        fn on_frames(&self, _: NodeId, _: Class, _: Vec<Bytes>) {}
        fn on_datagram(&self, _: NodeId, _: Bytes) {}
        fn on_up(&self, _: NodeId) {}
        fn on_down(&self, _: NodeId, _: &str) {}
        fn on_client_frames(&self, _: &Link, _: Vec<Bytes>) {}
        fn on_client_gone(&self, _: &Link) {}
    }
}

mod peers_layouts {
    use tidewater::data::id::NodeId;
    use tidewater::host::peers::layouts::{Layouts, OUTVOTED_TEXT};
    constants! {
        OUTVOTED_TEXT: &str;
    }
    signatures! {
        Layouts::meet(&Layouts, NodeId, bool);
        Layouts::is_outvoted(&Layouts) -> bool;
    }
}

mod reply {
    use crate::api::any;
    use std::sync::Arc;
    use tidewater::data::op::{Request, RequestError, Response, ScanPage};
    use tidewater::host::handle::Handle;
    use tidewater::host::reply::{
        ANSWER_BYTES_MAX, Answered, Awaited, HungUp, Reply, ReplyTo, ScanReplyTo, reply_bytes, say,
    };
    use tidewater::host::requests::UnderWay;
    use tidewater::net::link::Link;
    use tidewater::wire::client::ServerMessage;
    constants! {
        ANSWER_BYTES_MAX: usize;
    }
    structs! {
        Awaited { answer: tokio::sync::oneshot::Sender<Response>, hung_up: Arc<HungUp> };
    }
    enums! {
        ReplyTo { Door { reply: Reply, under_way: UnderWay, sole: bool }, Native { link: Link, ticket: u64,
            under_way: UnderWay }, Delete { request: Box<Request>, handle: Handle, reply: Box<ReplyTo> } };
        ScanReplyTo { Door(tokio::sync::oneshot::Sender<Result<ScanPage, RequestError>>), Native { link: Link,
            ticket: u64 } };
    }
    signatures! {
        [S: Answered] Answered::answer(Box<S>, Response);
        [S: Answered] Answered::hung_up_us(&S) -> Option<u64>;
        std::convert::identity(Box<dyn Answered>) -> Reply;
        HungUp::begin(&HungUp, Option<u64>) -> bool;
        HungUp::give_up(&HungUp);
        HungUp::has_begun(&HungUp) -> bool;
        HungUp::at_us(&HungUp) -> Option<u64>;
        HungUp::has_given_up(&HungUp) -> bool;
        ReplyTo::answer(ReplyTo, Response, u64);
        ReplyTo::is_sole(&ReplyTo) -> bool;
        ReplyTo::is_given_up(&ReplyTo) -> bool;
        ReplyTo::waited_us(&ReplyTo, u64) -> u64;
        ScanReplyTo::answer(ScanReplyTo, Result<ScanPage, RequestError>);
        say(&Link, &ServerMessage);
        reply_bytes(&tidewater::data::op::Reply) -> usize;
    }
    #[derive(Clone)]
    struct OwnAnswered;
    impl Answered for OwnAnswered {
        fn answer(self: Box<Self>, _: Response) {}
        fn hung_up_us(&self) -> Option<u64> {
            any()
        }
    }
}

mod requests {
    use std::sync::Arc;
    use tidewater::data::op::{Reply, RequestError};
    use tidewater::host::requests::{Requests, UnderWay};
    use tidewater::wire::status::RequestStatus;
    signatures! {
        Requests::begin(&Arc<Requests>, u64) -> UnderWay;
        Requests::under_way(&Requests) -> usize;
        Requests::tell(&Requests, &mut RequestStatus);
        UnderWay::end(UnderWay, &Result<Reply, RequestError>, u64);
        UnderWay::waited_us(&UnderWay, u64) -> u64;
    }
}
