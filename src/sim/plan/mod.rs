//! The plan of one simulator run: the cluster, the network conditions, the workload and every timed fault. It is drawn
//! from the seed before the run starts.

pub(crate) mod exact;
mod families;
mod levels;
pub(crate) mod tail;

use super::load::KINDS;
use super::random::Random;

/// Defines an enum, its `ALL` and its `name` from one list, so that they cannot disagree.
macro_rules! named_enum {
    ($(#[$meta:meta])* pub enum $enum:ident { $($(#[$attribute:meta])* $variant:ident = $name:literal,)+ }) => {
        $(#[$meta])*
        pub enum $enum { $($(#[$attribute])* $variant),+ }

        impl $enum {
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),+ }
            }
        }
    };
}

named_enum! {
    /// The kinds of fault that the simulator can inject. A plan may use only some of them.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum Kind {
        Kill = "kill",
        PowerCut = "power_cut",
        Blackout = "blackout",
        Restart = "clean_restart",
        Wipe = "wipe",
        Pause = "pause",
        Slow = "slow",
        Cut = "cut",
        CutOneWay = "cut_one_way",
        Isolate = "isolate",
        Split = "split",
        Suspect = "false_suspicion",
        ClockStep = "clock_step",
        Weather = "bad_weather",
        LinkReset = "link_reset",
        CrashLoop = "crash_loop",
        DiskError = "write_error",
        ReadError = "read_error",
        FullDisk = "full_disk",
        OldDisk = "old_disk",
        ClockLeap = "clock_leap",
    }
}

impl Kind {
    /// The kinds of fault that a default plan picks in a separate step, and less often than the other kinds.
    const RARE: [Kind; 5] = [Kind::DiskError, Kind::ReadError, Kind::FullDisk, Kind::OldDisk, Kind::ClockLeap];
}

named_enum! {
    /// A family of simulator plans. The default family has plain requests under every fault; each other family
    /// concentrates on one mechanism. The swarm plan combines them.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
    pub enum Aim {
        /// Any combination of faults and operations.
        #[default]
        Usual = "usual",
        /// Owners fall behind the trimmed logs and receive writes during their full syncs.
        FullSyncs = "full_syncs",
        /// Fallback nodes acknowledge writes alone, get cut off and deliver their hints late.
        Hints = "hints",
        /// Frequent removals, with the shortest log retention and deduplication window.
        Removals = "removals",
        /// A disk is rolled back to before a delete. Its tombstone is garbage-collected, but its log entry still
        /// exists.
        OldDisks = "old_disks",
        /// The source of a full sync loses its own disk during the sync.
        LostSources = "lost_sources",
        /// Counters are incremented, retried, deleted and expired over a slow and lossy network. Some runs have
        /// collections and one lasting cut instead.
        Retries = "retries",
        /// Members, one after another, stay down long enough to be excluded from the cluster (fenced).
        Absences = "absences",
        /// All nodes stall repeatedly at about the same time, as on one overloaded machine, and clients retry on other
        /// nodes.
        Stalls = "stalls",
        /// Counters are repeatedly set to 0.
        Resets = "resets",
        /// Strings get expiry times and overwrite sets.
        Deadlines = "deadlines",
        /// Rate limiters: clients add to a key, and set its TTL when the reply is 1.
        Limiters = "limiters",
        /// One-way or two-way network partitions, some with one node that reaches both sides. Requests with a sloppy
        /// quorum must keep succeeding.
        Partitions = "partitions",
        /// Of the two owners that hold a write, one loses its disk while the other is unreachable.
        LostCopies = "lost_copies",
        /// Chains of layout changes, with competing operators, aborts and evictions of dead members, under all other
        /// faults.
        Moves = "moves",
        /// Transactions and scripts compete with plain commands for a few keys, in a healthy cluster or under faults.
        Units = "units",
        /// Transactions and scripts compete with plain commands for a few keys, during layout changes.
        UnitMoves = "unit_moves",
        /// A backup under faults, the loss of every disk, and a restore.
        Backups = "backups",
        /// Sorted sets and HyperLogLogs, under the faults of the other families.
        SortedSets = "sorted_sets",
        /// Sorted sets and HyperLogLogs, during an upgrade and layout changes.
        SortedSetMoves = "sorted_set_moves",
        /// Nodes return from long outages, some with an empty disk. All keys are in one partition, so it gets every
        /// write.
        Outages = "outages",
        /// Keys are emptied, refilled and given TTLs, while one node at a time is away until many of them have expired.
        Refills = "refills",
        /// After one layout change, members lose their cluster record and work by the first layout for a while.
        LostRecords = "lost_records",
        /// Serial commands and transactions under all faults, or under one fault that a majority must outlast.
        Serial = "serial",
        /// Serial commands and transactions during an upgrade, the addition of policies and layout changes.
        SerialMoves = "serial_moves",
        /// Reads with a maximum age, under all faults and with lagging replicas.
        Staleness = "staleness",
        /// Sessions that change nodes with every request, under all faults and with lagging replicas.
        Sessions = "sessions",
        /// Sessions and reads with a maximum age, during an upgrade and layout changes.
        SessionMoves = "session_moves",
        /// Units on several keys, with computed keys and `WATCH`, in a healthy cluster or under faults. Some runs check the serial
        /// order of a healthy cluster instead.
        Turns = "turns",
        /// Queues and other lists, plain and serial, in a healthy cluster or under all faults.
        Lists = "lists",
        /// Queues and other lists, plain and serial, during an upgrade and layout changes.
        ListMoves = "list_moves",
        /// Fallback levels and policies with levels, in partitions or under all faults.
        Fallbacks = "fallbacks",
        /// One fault in a calm cluster, whose clients time every command.
        Tail = "tail",
        /// Streams and consumer groups, plain and serial, in a healthy cluster or under all faults.
        Streams = "streams",
        /// Streams and consumer groups, during an upgrade and layout changes.
        StreamMoves = "stream_moves",
        /// A consumer of the change feed keeps a mirror, in a healthy cluster or under all faults.
        Feed = "feed",
        /// Short transactions and scripts meet one kill, cut, freeze or restart, and must be whole or absent.
        WholeUnits = "whole_units",
        /// Clients with keys of their own must get Redis's replies through an orderly restart, or a cut that the nodes have noticed.
        LoneClients = "lone_clients",
        /// Clients write on the majority side of a cut, and the heal must change none of their keys.
        Heals = "heals",
        /// Large values fill links of limited bandwidth in a healthy cluster, which must keep its serial order and its first owners.
        Bandwidth = "bandwidth",
        /// Layout changes beside members that are stopped, or cut off with their clients.
        AbsentMembers = "absent_members",
    }
}

/// One planned fault: its start time, kind, affected nodes (numbered from 0) and duration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub at_us: u64,
    pub kind: Kind,
    pub node: usize,
    pub other: usize,
    pub for_us: u64,
    /// A random number for the fault's other parameters, such as the sides of a split or the size of a clock step.
    pub draw: u64,
}

impl Fault {
    /// Returns true if the fault only makes nodes unreachable: a network cut, or a crash that outlasts `hurt_us`.
    pub(crate) fn only_separates(&self, hurt_us: u64) -> bool {
        matches!(self.kind, Kind::Cut | Kind::CutOneWay | Kind::Split)
            || self.kind == Kind::Kill && self.for_us >= 2 * hurt_us
    }
}

/// The loss, duplication and delay that the simulated network applies to messages. Rates are in parts per million.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NetworkConditions {
    pub loss_ppm: u32,
    /// Rate at which a message is refused by a full send queue, with an error to its sender.
    pub full_ppm: u32,
    pub double_ppm: u32,
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    /// Rate at which a message gets an extra delay of up to `tail_us`.
    pub tail_ppm: u32,
    pub tail_us: u64,
}

impl NetworkConditions {
    pub const FAIR: Self =
        Self { loss_ppm: 0, full_ppm: 0, double_ppm: 0, delay_min_us: 100, delay_max_us: 600, tail_ppm: 0, tail_us: 0 };

    /// Draws the delay of one message.
    pub(crate) fn delay(self, random: &mut Random) -> u64 {
        let tail = if random.chance(self.tail_ppm) { random.below(self.tail_us) } else { 0 };
        random.between(self.delay_min_us, self.delay_max_us) + tail
    }
}

/// A complete simulator scenario: the cluster, its settings, the workload and the faults.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub nodes: usize,
    pub replicas: u8,
    pub partitions: u16,
    /// Number of zones. Members are assigned to them round-robin.
    pub zones: usize,
    /// Maximum number of lanes (tasks that each run one shard) among which a node divides its partitions.
    pub lanes_max: u16,
    pub clients: usize,
    /// The kinds of key that clients use, as the letters defined in `sim::load`.
    pub kinds: &'static [u8],
    /// Number of keys of each kind.
    pub keys: u64,
    /// Maximum number of set members or hash fields that a single request may delete.
    pub entries_max: usize,
    /// Maximum pause of a client between two operations, in microseconds.
    pub rest_us: u64,
    pub hurt_us: u64,
    pub weather: NetworkConditions,
    /// Interval of each node's background fsync, in microseconds.
    pub sync_every_us: u64,
    pub skew_ms: u64,
    /// True if all wall clocks are exact for the whole run.
    pub one_time: bool,
    pub hint_bytes_max: u64,
    /// How long a log entry is kept after every owner has applied it. Short values provoke full syncs.
    pub log_keep_us: u64,
    /// Maximum number of log entries kept for unreachable owners. Small values exercise that limit.
    pub log_entries_max: u64,
    pub page_bytes: usize,
    /// How long an operation ID is remembered. Short values exercise its garbage collection.
    pub op_id_window_ms: u64,
    /// How long garbage collection waits for in-flight messages. It exceeds the longest network delay.
    pub settle_us: u64,
    /// Maximum downtime before a member is fenced (excluded until its disk is wiped), in microseconds. 0 disables
    /// fencing.
    pub horizon_us: u64,
    /// Rate, in parts per million, at which a node crashes between committing a batch and sending its messages.
    pub crash_at_turn_ppm: u32,
    pub faults: Vec<Fault>,
}

impl Plan {
    pub fn draw(random: &Random, hurt_us: u64, aim: Aim) -> Self {
        let mut lasting = random.fork("lasting");
        if aim == Aim::Retries && lasting.chance(300_000) {
            return Self::draw_usual(random, hurt_us).of_lasting_cut(&mut lasting);
        }
        let mut order = random.fork("order");
        if aim == Aim::Turns && order.chance(300_000) {
            return Self::draw_usual(random, hurt_us).of_serial_order(&mut order);
        }
        Self::draw_base(random, hurt_us, aim)
    }

    /// Returns how long nodes keep operation IDs in memory, if the plan shortens that time. As in a real cluster, it exceeds
    /// the lifetime of a request, and is below the window of the IDs on disk.
    pub(crate) fn short_id_cache_us(&self) -> Option<u64> {
        // Only with such a log do the native clients leave some IDs off the disk.
        let has_unstored_ids = self.log_keep_us >= 10_000_000;
        Some(self.settle_us + 6_000_000).filter(|keep_us| has_unstored_ids && *keep_us < self.op_id_window_ms * 1_000)
    }

    /// Like [`Self::draw`], without the lasting cut, whose many clients would make the swarm slow.
    pub(super) fn draw_base(random: &Random, hurt_us: u64, aim: Aim) -> Self {
        let usual = Self::draw_usual(random, hurt_us);
        let mut draw = random.fork("aimed");
        match aim {
            Aim::Usual => usual,
            Aim::FullSyncs => usual.of_full_syncs(&mut draw),
            Aim::Hints => usual.of_hints(&mut draw),
            Aim::Removals => usual.of_removals(&mut draw),
            Aim::OldDisks => usual.of_old_disks(&mut draw),
            Aim::LostSources => usual.of_lost_sources(&mut draw),
            Aim::Retries => usual.of_retries(&mut draw),
            Aim::Absences => usual.of_absences(&mut draw),
            Aim::Stalls => usual.of_stalls(&mut draw),
            Aim::Resets => usual.of_resets(&mut draw),
            Aim::Deadlines => usual.of_deadlines(&mut draw),
            Aim::Limiters => usual.of_limiters(&mut draw),
            Aim::Partitions => {
                usual.of_partitions(&mut draw).with_crash(&mut draw).with_zones_or_one_way_cuts(&mut draw)
            }
            Aim::LostCopies => usual.of_lost_copies(&mut draw),
            Aim::Moves => usual.of_moves(&mut draw),
            Aim::AbsentMembers => usual.of_moves(&mut draw).with_time_for_absences(),
            Aim::Backups => usual.of_backups(&mut draw),
            Aim::SortedSets => usual.of_sorted_sets(&mut draw),
            Aim::SortedSetMoves => usual.of_moves(&mut draw).with_sorted_sets(&mut draw),
            Aim::Outages => usual.of_outages(&mut draw),
            Aim::Refills => usual.of_refills(&mut draw),
            Aim::LostRecords => usual.of_lost_records(&mut draw),
            Aim::Serial => usual.of_serial(&mut draw),
            Aim::SerialMoves => usual.of_serial_moves(&mut draw),
            Aim::Staleness => usual.of_staleness(&mut draw),
            Aim::Sessions => usual.of_sessions(&mut draw),
            Aim::SessionMoves => usual.of_session_moves(&mut draw),
            Aim::Fallbacks => usual.of_fallbacks(&mut draw),
            Aim::Tail => usual.of_tail(&mut draw),
            Aim::Lists => usual.of_lists(&mut draw),
            Aim::ListMoves => usual.with_moves(&mut draw).with_lists(&mut draw),
            Aim::Streams => usual.of_streams(&mut draw),
            Aim::StreamMoves => usual.with_moves(&mut draw).with_streams(&mut draw),
            Aim::Feed => usual.of_feed(&mut draw),
            Aim::WholeUnits => usual.of_whole_units(&mut draw),
            Aim::LoneClients => usual.of_lone_clients(&mut draw),
            Aim::Heals => usual.of_heals(&mut draw),
            Aim::Bandwidth => usual.of_bandwidth(&mut draw),
            Aim::Units => usual.of_units(&mut draw),
            Aim::Turns => Self { kinds: b"q", keys: 4, ..usual.of_units(&mut draw) },
            Aim::UnitMoves => Self { kinds: b"qqnr", ..usual.of_moves(&mut draw) },
        }
    }

    fn draw_usual(random: &Random, hurt_us: u64) -> Self {
        let mut draw = random.fork("plan");
        // Some runs are long enough for garbage collection to overlap with writes.
        let hurt_us = hurt_us * *random.fork("length").pick(&[1, 1, 1, 3]);
        let nodes = draw.between(3, 9).min(draw.between(3, 9)) as usize;
        let replicas = if draw.chance(850_000) { 3 } else { draw.between(2, 5).min(nodes as u64) as u8 };
        let everything = draw.chance(500_000);
        let common = Kind::ALL.into_iter().filter(|kind| !Kind::RARE.contains(kind));
        let on: Vec<Kind> = common.filter(|_| everything || draw.chance(400_000)).collect();
        let harsh = NetworkConditions {
            loss_ppm: draw.below(60_000) as u32,
            full_ppm: {
                let mut full = random.fork("full");
                if full.chance(300_000) { full.below(200_000) as u32 } else { 0 }
            },
            double_ppm: draw.below(100_000) as u32,
            delay_min_us: 200,
            delay_max_us: draw.between(1_000, 20_000),
            tail_ppm: draw.below(50_000) as u32,
            tail_us: draw.between(10_000, 3_000_000),
        };
        let weather = if on.contains(&Kind::Weather) { harsh } else { NetworkConditions::FAIR };
        let gap_us = draw.between(200_000, 3_000_000);
        let mut faults = Vec::new();
        let mut at_us = draw.between(50_000, gap_us);
        while at_us < hurt_us && !on.is_empty() {
            let kind = *draw.pick(&on);
            let for_us =
                if draw.chance(700_000) { draw.between(50_000, 2_000_000) } else { draw.between(1_000_000, 8_000_000) };
            faults.push(Fault {
                at_us,
                kind,
                node: draw.below(nodes as u64) as usize,
                other: draw.below(nodes as u64) as usize,
                for_us,
                draw: draw.draw(),
            });
            at_us += draw.between(20_000, gap_us);
        }
        let mut rare = random.fork("rare");
        if rare.chance(400_000) {
            for _ in 0..rare.between(1, 4) {
                faults.push(Fault {
                    at_us: rare.below(hurt_us),
                    kind: *rare.pick(&Kind::RARE),
                    node: rare.below(nodes as u64) as usize,
                    other: 0,
                    for_us: rare.between(200_000, 5_000_000),
                    draw: rare.draw(),
                });
            }
            faults.sort_by_key(|fault| fault.at_us);
        }
        let mut pages = random.fork("pages");
        let mut windows = random.fork("windows");
        let plan = Self {
            nodes,
            replicas,
            log_keep_us: *pages.pick(&[100_000, 1_000_000, 10_000_000]),
            log_entries_max: *random.fork("log").pick(&[20, 200, u64::MAX, u64::MAX]),
            page_bytes: *pages.pick(&[1, 100, 1_000, 256 << 10]),
            settle_us: 1_000_000
                + weather.delay_max_us
                + weather.tail_us
                + if weather.double_ppm > 0 { 2_000_000 } else { 0 },
            horizon_us: *random.fork("horizon").pick(&[0, 0, 1_000_000, 2_500_000]),
            op_id_window_ms: *windows.pick(&[5_000, 20_000, 600_000]),
            partitions: *draw.pick(&[1, 2, 4, 8]),
            zones: *random.fork("zones").pick(&[1, 1, 2, 3]),
            lanes_max: *random.fork("lanes").pick(&[1, 1, 2, 3]),
            clients: draw.between(2, 6) as usize,
            kinds: KINDS,
            keys: *draw.pick(&[1, 2, 2, 5]),
            entries_max: *random.fork("entries").pick(&[2, 20_000, 20_000]),
            rest_us: *draw.pick(&[5_000, 30_000, 100_000]),
            hurt_us,
            weather,
            sync_every_us: *draw.pick(&[5_000, 50_000, 1_000_000]),
            skew_ms: if on.contains(&Kind::ClockStep) { draw.between(0, 300) } else { 0 },
            one_time: false,
            hint_bytes_max: if draw.chance(100_000) { draw.between(200, 5_000) } else { 1 << 20 },
            crash_at_turn_ppm: if on.contains(&Kind::Kill) && draw.chance(500_000) {
                draw.below(300) as u32
            } else {
                0
            },
            faults,
        };
        if random.fork("aim").chance(60_000) { plan.of_skewed_writers() } else { plan }
    }
}
