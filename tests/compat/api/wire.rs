//! The public items of `tidewater::wire` at commit 20b9660.

use tidewater::wire as _;

mod client {
    use tidewater::data::op::{Key, Request, RequestError, Response, ScanPage, ScanRequest, Whereabouts};
    use tidewater::ring::layout::Layout;
    use tidewater::wire::client::{ClientMessage, ServerMessage};
    use tidewater::wire::fault::{FaultOrder, FaultStatus};
    use tidewater::wire::status::{KeyStatus, NodeStatus};
    enums! {
        ClientMessage { Request { ticket: u64, request: Request }, Scan { ticket: u64, scan: ScanRequest }, Where {
            ticket: u64, key: Key }, Status { ticket: u64 }, Explain { ticket: u64, key: Key }, Scrub { ticket: u64 },
            Layout { ticket: u64 }, Fault { ticket: u64, order: FaultOrder } };
        ServerMessage { Response { ticket: u64, response: Response }, ScanPage { ticket: u64, page: Result<ScanPage,
            RequestError> }, Where { ticket: u64, whereabouts: Whereabouts }, Status { ticket: u64,
            status: Box<NodeStatus> }, Explained { ticket: u64, known: Result<Box<KeyStatus>, RequestError> }, Layout {
            ticket: u64, layout: Layout, up: Vec<bool> }, Fault { ticket: u64, status: Result<Box<FaultStatus>,
            RequestError> } };
    }
}

mod codec {
    use bytes::Bytes;
    use serde::Serialize;
    use serde::de::DeserializeOwned;
    use tidewater::wire::codec::{DecodeError, MESSAGE_BYTES_MAX, PROTOCOL_VERSION, decode, encode};
    constants! {
        PROTOCOL_VERSION: u8; MESSAGE_BYTES_MAX: usize;
    }
    enums! {
        DecodeError { Empty, WrongVersion { theirs: u8, ours: u8 }, TooLarge { size: usize, limit: usize }, Truncated,
            Oversized, Trailing { left: usize }, Malformed { detail: String } };
    }
    signatures! {
        [T: Serialize] encode(&T) -> Bytes;
        [T: DeserializeOwned] decode(&[u8], usize) -> Result<T, DecodeError>;
    }
}

mod counters {
    use tidewater::wire::counters::{COUNTERS, meaning};
    constants! {
        COUNTERS: &[(&str, &str)];
    }
    signatures! {
        meaning(&str) -> Option<&'static str>;
    }
}

mod fault {
    use tidewater::data::id::NodeId;
    use tidewater::wire::fault::{
        CLOCK_MAX_MS, ClockFault, DELAY_MAX_US, Doom, FAULT_MAX_MS, FaultCounts, FaultOrder, FaultStatus, NetworkFault,
        PAUSE_MAX_MS, PPM_MAX, PeerFault,
    };
    constants! {
        FAULT_MAX_MS: u64; PAUSE_MAX_MS: u64; CLOCK_MAX_MS: i64; DELAY_MAX_US: u32; PPM_MAX: u32;
    }
    structs! {
        FaultStatus { network: Vec<PeerFault>, clock: Option<ClockFault>, soon: Option<Doom>, counts: FaultCounts };
        PeerFault { peer: NodeId, name: String, fault: NetworkFault, left_ms: Option<u64> };
        ClockFault { offset_ms: i64, left_ms: Option<u64> };
        FaultCounts { lost: u64, duplicated: u64, delayed: u64, cut: u64, overflowed: u64 };
    }
    enums! {
        FaultOrder { Network { peers: Vec<NodeId>, faults: Vec<NetworkFault>, for_ms: Option<u64> }, Heal, HealPeers {
            peers: Vec<NodeId> }, Pause { for_ms: u64 }, Kill, Wipe, Clock { offset_ms: i64, for_ms: Option<u64> } };
        NetworkFault { CutOut, CutIn, Loss { ppm: u32 }, Duplicate { ppm: u32 }, Delay { us: u32 }, Jitter { us: u32 }
            };
        Doom { Pause { for_ms: u64 }, Kill, Wipe };
    }
    signatures! {
        [A: IntoIterator<Item = NodeId>] FaultOrder::cut(A, Option<u64>) -> FaultOrder;
        [A: IntoIterator<Item = NodeId>, B: IntoIterator<Item = NetworkFault>] FaultOrder::network(A, B, Option<u64>) ->
            FaultOrder;
        FaultOrder::is_repeatable(&FaultOrder) -> bool;
        FaultStatus::is_healed(&FaultStatus) -> bool;
    }
}

mod frame {
    use bytes::{Bytes, BytesMut};
    use tidewater::wire::frame::{
        Class, FRAME_BYTES_MAX_DEFAULT, FRAME_HEADER_BYTES, FrameError, FrameReader, FrameWriter, Gathered,
    };
    constants! {
        FRAME_HEADER_BYTES: usize; FRAME_BYTES_MAX_DEFAULT: usize; Class::COUNT: usize;
        Class::ALL: [Class; Class::COUNT];
    }
    structs! {
        Gathered { pieces: Vec<Bytes>, bytes: usize, frames: usize };
    }
    enums! {
        Class { Foreground, Background, Transfer };
        FrameError { TooLarge { len: usize, max: usize }, Empty };
    }
    signatures! {
        Class::index(Class) -> usize;
        FrameWriter::new(usize) -> FrameWriter;
        FrameWriter::push(&mut FrameWriter, &Bytes) -> Result<(), FrameError>;
        FrameWriter::take(&mut FrameWriter) -> Gathered;
        FrameWriter::bytes(&FrameWriter) -> usize;
        FrameWriter::frames(&FrameWriter) -> usize;
        FrameWriter::is_empty(&FrameWriter) -> bool;
        FrameReader::new(usize) -> FrameReader;
        FrameReader::push(&mut FrameReader, &[u8]);
        FrameReader::space(&mut FrameReader) -> &mut BytesMut;
        FrameReader::next_frame(&mut FrameReader) -> Result<Option<Bytes>, FrameError>;
        FrameReader::bytes_held(&FrameReader) -> usize;
    }
}

mod message {
    use bytes::Bytes;
    use std::sync::Arc;
    use tidewater::data::clock::{Hlc, Stamp};
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, NodeId, OpId, Partition, StoreId};
    use tidewater::data::mutation::{Delta, Effect, Entry};
    use tidewater::data::op::{Key, Request, RequestError, Response, ScanPage, ScanRequest};
    use tidewater::data::path::{Component, Path};
    use tidewater::data::row::Row;
    use tidewater::wire::message::{
        Answer, BESIDE_MAX, Body, COUNTED_BYTES_MAX, COUNTED_MAX, Collection, Count, Counted, Fence, GLANCE, Kept,
        LogRow, PAGE_BYTES, PAGE_PLACES, PeerMessage, Question, Reading, Refusal, RepairRow, Role, Rows, Scope, Strays,
        Ticket, ToldPage, row_bytes,
    };
    use tidewater::wire::packed_log::PackedLog;
    constants! {
        COUNTED_MAX: usize; COUNTED_BYTES_MAX: usize; BESIDE_MAX: usize; PAGE_PLACES: u32; PAGE_BYTES: usize;
        GLANCE: usize;
    }
    structs! {
        PeerMessage { partition: Partition, body: Body };
        Fence { node: NodeId, store: StoreId };
        Kept { fsynced: bool, newer: Option<Stamp>, strays: Option<Box<Strays>>, counted: Option<Counted> };
        Counted { incarnation: Incarnation, counts: Vec<Count>, more: bool };
        ToldPage { page: ScanPage, novice: bool };
        Count { dot: Dot, later: bool, floor: Effect };
        Strays { news: Option<Stamp>, ended: bool, beside: Vec<Entry>, apart: bool, gone: bool, seen: Context };
        Reading { rows: Rows, op_known: Option<Vec<LogRow>>, novice: bool, mixed: bool };
        RepairRow { path: Path, row: Row };
        LogRow { dot: Dot, key: Key, rows: Vec<(Path, Option<Row>)>, removes: Vec<Dot>, puts: bool, tally: bool,
            op_id: Option<OpId>, remember: bool, made: Hlc };
    }
    enums! {
        Body { Replicate { ticket: Ticket, delta: Arc<Delta>, role: Role, sync: bool }, ReplicateAck { ticket: Ticket,
            result: Result<Kept, Refusal> }, Read { ticket: Ticket, key: Key, scope: Scope, digest: Option<u128>,
            op_id: Option<OpId> }, ReadReply { ticket: Ticket, result: Result<Reading, Refusal> }, Forward {
            ticket: Ticket, request: Request }, ForwardReply { ticket: Ticket, response: Box<Response> }, Repair {
            ticket: Option<Ticket>, key: Key, rows: Vec<RepairRow>, entries: Vec<LogRow>, note: Option<Delta>,
            sync: bool }, ReportDigest { digest: u128, answer: bool }, Report { seen: Context, answer: bool }, Pull {
            have: Context }, PullReply { entries: PackedLog, more: bool, trimmed: bool }, SyncPull {
            after: Option<Bytes> }, SyncPage { seen: Context, dead: Vec<Dot>, after: Option<Bytes>, rows: Vec<(Bytes,
            Row)>, next: Option<Bytes> }, Ask { number: Ticket, question: Question }, Answered { number: Ticket,
            answer: Answer }, Compare { number: Ticket, seen: Context, from: Bytes, to: Option<Bytes>, standing: u64,
            wall_ms: u64 }, Compared { number: Ticket, digest: Option<u128> }, Fenced { store: StoreId }, Scan {
            ticket: Ticket, scan: ScanRequest }, ScanReply { ticket: Ticket, page: Result<ToldPage, RequestError> },
            AskTallied { ticket: Ticket, op_ids: Vec<OpId> }, Tallied { ticket: Ticket, dots: Option<Vec<(OpId, Dot)>>
            }, Fences { fences: Vec<Fence> } };
        Question { Floor { without: Vec<Fence>, upto: Hlc }, Away { members: Vec<Fence> }, Hints { floor: Hlc }, Seen };
        Answer { Floor(Option<Hlc>), Away(bool), Hints(bool), Seen(Context) };
        Refusal { NotOwner { layout: u64 }, ClockAhead { bound_ms: u64 }, HintsFull, Syncing, Ended(Box<Strays>),
            StoreFailed { cause: String }, Busy { cause: String }, TooLarge { bytes_max: u64 } };
        Role { Owner, StandInFor(NodeId), OwnerOfHint };
        Scope { Text, Flag, Siblings, Fields(Vec<Bytes>), AllFields, Members(Vec<Bytes>), AllMembers, Page {
            of: Collection, from: u64, upto: Option<u64>, limit: u32 }, Glance, Everything, Rest };
        Collection { Members, Fields };
        Rows { Same, Held { rows: Vec<(Path, Row)>, context: Context }, Hinted { deltas: Vec<Delta> } };
    }
    signatures! {
        std::convert::identity(u64) -> Ticket;
        PeerMessage::too_large(&PeerMessage, usize) -> Option<PeerMessage>;
        PeerMessage::refused(PeerMessage, &str, Refusal) -> Option<PeerMessage>;
        Body::grows(&Body) -> bool;
        Counted::nothing(Incarnation) -> Counted;
        Counted::is_nothing(&Counted) -> bool;
        Counted::leave_counts(&mut Counted);
        Counted::leave_kinds(&mut Counted);
        Scope::covers(&Scope, &Path) -> bool;
        Scope::cut(&Scope, &mut Vec<(Path, Row)>);
        Scope::up_to(&mut Scope, Option<u64>);
        [A: Iterator<Item = (&'static Path, &'static Row)> + 'static] Scope::end(&Scope, A) -> Option<u64>;
        row_bytes(&Path, &Row) -> usize;
        Collection::components(Collection) -> &'static [Component];
        LogRow::dots(&LogRow) -> Vec<Dot>;
    }
}

mod packed_log {
    use tidewater::wire::message::LogRow;
    use tidewater::wire::packed_log::PackedLog;
    signatures! {
        PackedLog::pack(Vec<LogRow>) -> PackedLog;
        PackedLog::unpack(PackedLog) -> Vec<LogRow>;
        PackedLog::len(&PackedLog) -> usize;
        PackedLog::is_empty(&PackedLog) -> bool;
    }
}

mod status {
    use std::collections::BTreeMap;
    use tidewater::data::context::Context;
    use tidewater::data::id::{Dot, Incarnation, NodeId, Partition};
    use tidewater::data::path::Path;
    use tidewater::data::row::Row;
    use tidewater::wire::fault::FaultStatus;
    use tidewater::wire::status::{
        AbsenceStatus, CERTIFICATE_DAYS, CERTIFICATE_DAYS_TOLD, DISK_FREE, DISK_LOW, DISK_NEEDED, HINT_BYTES_MAX,
        HINTS_FULLEST, HeldStatus, KeyStatus, LANES_SILENT, LAYOUT_HASH, NodeStatus, OUTVOTED, PeerStatus,
        RequestStatus, ScrubStatus, SyncStatus, TIME, TOOK_US, WALL_CLOCK,
    };
    constants! {
        WALL_CLOCK: &str; TIME: &str; LAYOUT_HASH: &str; OUTVOTED: &str; CERTIFICATE_DAYS: &str; DISK_LOW: &str;
        DISK_FREE: &str; DISK_NEEDED: &str; HINT_BYTES_MAX: &str; HINTS_FULLEST: &str; LANES_SILENT: &str;
        CERTIFICATE_DAYS_TOLD: u64; TOOK_US: [u64; 14];
    }
    structs! {
        RequestStatus { under_way: u64, answers: BTreeMap<String, u64>, took: Vec<u64>, took_us: u64 };
        NodeStatus { node: NodeId, name: String, version: String, incarnation: Incarnation, uptime_ms: u64, layout: u64,
            partitions_owned: u32, partitions: u32, hints: u64, hint_bytes: u64, hints_for: BTreeMap<String, u64>,
            log_entries: u64, peer_lag: BTreeMap<String, u64>, behind: u64, unheard: u64, garbage: u64,
            held: Option<HeldStatus>, scrub: ScrubStatus, sync: SyncStatus, requests: RequestStatus, store_bytes: u64,
            fenced: Option<String>, faults: Option<FaultStatus>, peers: Vec<PeerStatus>, counters: BTreeMap<String, u64>
            };
        PeerStatus { node: NodeId, name: String, zone: String, quic: String, up: bool, connected: bool,
            absence: Option<AbsenceStatus> };
        AbsenceStatus { for_ms: u64, left_ms: Option<u64>, fenced: bool };
        SyncStatus { under_way: u64, permille: u64, waiting: u64, done: u64, rows: u64 };
        HeldStatus { partition: Partition, for_ms: u64, by: Vec<String>, told: bool };
        ScrubStatus { running: bool, partitions: u64, partitions_done: u64, skipped: u64, rows: u64, findings: u64 };
        KeyStatus { name: String, partition: Partition, owner: bool, rows: Vec<(Path, Row)>, more: bool, seen: Context,
            dead: Vec<Dot>, hints: BTreeMap<String, u64>, garbage: u64, held: Option<HeldStatus>, syncing: bool,
            wall_ms: u64 };
    }
    signatures! {
        SyncStatus::add(&mut SyncStatus, &SyncStatus);
        ScrubStatus::add(&mut ScrubStatus, &ScrubStatus);
    }
}
