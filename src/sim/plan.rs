//! The plan of one simulator run: the cluster, the network conditions, the workload and every timed fault. It is drawn
//! from the seed before the run starts.

use super::load::KINDS;
use super::random::Random;
use super::typed_load;

/// The key letters (see `sim::load`) of a run with transactions and scripts. A repeated letter is drawn more often.
const UNIT_KINDS: &[u8] = b"qqqnncdtsrhixzwg";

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
    /// A family of simulator plans. The default family covers everything, some of it rarely; each other family
    /// concentrates on one mechanism.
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
        /// Counters are incremented, retried, deleted and expired over a slow and lossy network.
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
        /// Two-way network partitions, some with one node that reaches both sides. Requests with a sloppy quorum must
        /// keep succeeding.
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
}

// The former name, kept so that existing programs still compile.
#[doc(hidden)]
pub use NetworkConditions as Weather;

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
            Aim::Partitions => usual.of_partitions(&mut draw),
            Aim::LostCopies => usual.of_lost_copies(&mut draw),
            Aim::Moves => usual.of_moves(&mut draw),
            Aim::Backups => usual.of_backups(&mut draw),
            Aim::SortedSets => usual.of_sorted_sets(&mut draw),
            Aim::SortedSetMoves => usual.of_moves(&mut draw).with_sorted_sets(&mut draw),
            Aim::Outages => usual.of_outages(&mut draw),
            Aim::Refills => usual.of_refills(&mut draw),
            Aim::Units => usual.of_units(&mut draw),
            Aim::UnitMoves => Self { kinds: UNIT_KINDS, ..usual.of_moves(&mut draw) },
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

    /// Turns the plan into a test of write ordering: message loss is the only fault, clocks are far apart, and all
    /// clients write the same few keys.
    fn of_skewed_writers(self) -> Self {
        let weather =
            NetworkConditions { loss_ppm: 150_000, delay_min_us: 100, delay_max_us: 2_000, ..NetworkConditions::FAIR };
        Self {
            weather,
            faults: Vec::new(),
            crash_at_turn_ppm: 0,
            skew_ms: 300,
            keys: 1,
            clients: 6,
            rest_us: 5_000,
            settle_us: 1_100_000,
            ..self
        }
    }

    fn of_full_syncs(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[1_000, 20_000, 100_000]);
        let kinds = [Kind::Wipe, Kind::OldDisk, Kind::Isolate, Kind::Isolate, Kind::Cut, Kind::Kill, Kind::PowerCut];
        Self {
            partitions: *draw.pick(&[1, 2]),
            log_keep_us: 100_000,
            page_bytes: *draw.pick(&[1, 1, 100]),
            ..self.aimed(draw, delay_max_us, &kinds)
        }
    }

    fn of_hints(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Isolate, Kind::Cut, Kind::Split, Kind::Kill, Kind::Suspect, Kind::ClockLeap];
        let aimed = self.aimed(draw, 5_000, &kinds);
        let hint_bytes_max = *draw.pick(&[2_000, 1 << 20, 1 << 20]);
        // With few owners, fallback nodes often coordinate requests.
        let replicas = *draw.pick(&[1, 2, aimed.replicas]);
        Self { nodes: aimed.nodes.max(4), hint_bytes_max, replicas, ..aimed }
    }

    fn of_removals(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Kill, Kind::Restart, Kind::Suspect];
        let delay_max_us = *draw.pick(&[1_000, 100_000]);
        Self {
            hurt_us: self.hurt_us.max(16_000_000),
            partitions: *draw.pick(&[1, 2]),
            keys: 1,
            log_keep_us: 100_000,
            op_id_window_ms: 5_000,
            ..self.aimed(draw, delay_max_us, &kinds)
        }
    }

    fn of_old_disks(self, draw: &mut Random) -> Self {
        let aimed = Self { hurt_us: self.hurt_us.max(16_000_000), ..self }.aimed(draw, 1_000, &[Kind::OldDisk]);
        // Space the faults out, because a newer backup overwrites an older one.
        let spaced = aimed.with_few_long_faults(draw, 400_000, (3_000_000, 6_000_000));
        Self { kinds: b"rrx", keys: 20, rest_us: 300_000, log_keep_us: 10_000_000, horizon_us: 0, ..spaced }
    }

    /// Keeps each fault with a probability of `kept_ppm` parts per million, and gives it a duration in the range
    /// `for_us`. Also turns off long message delays, so that garbage collection need not wait long.
    fn with_few_long_faults(mut self, draw: &mut Random, kept_ppm: u32, for_us: (u64, u64)) -> Self {
        self.faults.retain(|_| draw.chance(kept_ppm));
        for fault in &mut self.faults {
            fault.for_us = draw.between(for_us.0, for_us.1);
        }
        self.weather.tail_ppm = 0;
        Self { settle_us: 1_001_000, partitions: *draw.pick(&[1, 2]), clients: 3, ..self }
    }

    fn of_lost_sources(self, draw: &mut Random) -> Self {
        let aimed = Self { hurt_us: self.hurt_us.max(16_000_000), ..self }.aimed(draw, 50_000, &[Kind::Wipe]);
        let mut faults = Vec::new();
        // Start late, so that there is data to lose.
        let mut at_us = draw.between(4_000_000, 6_000_000);
        while at_us < aimed.hurt_us {
            let node = draw.below(aimed.nodes as u64) as usize;
            let other = (node + draw.between(1, aimed.nodes as u64 - 1) as usize) % aimed.nodes;
            for node in [node, other] {
                let for_us = draw.between(2_000, 50_000);
                faults.push(Fault { at_us, kind: Kind::Wipe, node, other: node, for_us, draw: 0 });
                at_us += draw.between(100_000, 3_000_000);
            }
            at_us += draw.between(3_000_000, 6_000_000);
        }
        Self { faults, partitions: 1, keys: 5, clients: 3, rest_us: 200_000, page_bytes: 1, horizon_us: 0, ..aimed }
    }

    fn of_retries(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Suspect, Kind::Kill];
        let delay_max_us = *draw.pick(&[5_000, 100_000]);
        let aimed = self.aimed(draw, delay_max_us, &kinds);
        let weather = NetworkConditions { loss_ppm: *draw.pick(&[20_000, 100_000]), ..aimed.weather };
        Self { weather, kinds: b"dxx", keys: 1, partitions: 1, clients: *draw.pick(&[2, 6]), ..aimed }
    }

    fn of_resets(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Suspect, Kind::Kill];
        let delay_max_us = *draw.pick(&[1_000, 5_000, 100_000]);
        let aimed = self.aimed(draw, delay_max_us, &kinds);
        Self { kinds: b"tu", keys: *draw.pick(&[1, 5]), clients: *draw.pick(&[2, 6]), ..aimed }
    }

    fn of_deadlines(self, draw: &mut Random) -> Self {
        let kinds = [
            Kind::Isolate,
            Kind::Cut,
            Kind::CutOneWay,
            Kind::Pause,
            Kind::Suspect,
            Kind::Kill,
            Kind::Restart,
            Kind::Split,
        ];
        let delay_max_us = *draw.pick(&[1_000, 5_000, 100_000]);
        let aimed = self.aimed(draw, delay_max_us, &kinds);
        // The checker mainly verifies each key's last operations, so some plans use many keys.
        let (keys, clients) = (*draw.pick(&[2, 50]), *draw.pick(&[2, 6]));
        let weather = NetworkConditions { loss_ppm: *draw.pick(&[20_000, 150_000]), ..aimed.weather };
        // Use exact clocks, so that the checker knows when a value has expired.
        Self { kinds: *draw.pick(&[&b"e"[..], b"eek"]), keys, clients, weather, skew_ms: 0, one_time: true, ..aimed }
    }

    fn of_limiters(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[600, 5_000]);
        let mut aimed = self.aimed(draw, delay_max_us, &[Kind::Suspect, Kind::Slow]);
        // The run is short and busy, so that clients race to start each window.
        aimed.faults.truncate(draw.below(2) as usize);
        aimed.faults.iter_mut().for_each(|fault| fault.at_us %= 600_000);
        let weather = NetworkConditions { delay_max_us, ..NetworkConditions::FAIR };
        let (keys, skew_ms) = (*draw.pick(&[1, 1, 4]), *draw.pick(&[0, 0, 10]));
        Self {
            kinds: b"l",
            hurt_us: 600_000,
            clients: 4,
            rest_us: 2_000,
            keys,
            replicas: 3,
            weather,
            skew_ms,
            hint_bytes_max: 1 << 20,
            ..aimed
        }
    }

    /// Turns the plan into a test of layout changes. Its nodes are the machines from which the simulated operator
    /// builds layouts (`world::operator`). A change waits for every member, so most runs keep only some of their
    /// faults.
    fn of_moves(mut self, draw: &mut Random) -> Self {
        let (nodes, kept_ppm) = (draw.between(4, 6) as usize, *draw.pick(&[0, 200_000, 400_000, 1_000_000]));
        self.faults.retain(|_| draw.chance(kept_ppm));
        for fault in &mut self.faults {
            [fault.node, fault.other] = [0; 2].map(|_: usize| draw.below(nodes as u64) as usize);
        }
        Self { nodes, replicas: 3, ..self }
    }

    fn of_units(self, draw: &mut Random) -> Self {
        let kinds = [
            Kind::Isolate,
            Kind::Cut,
            Kind::CutOneWay,
            Kind::Split,
            Kind::Pause,
            Kind::Suspect,
            Kind::Kill,
            Kind::Restart,
            Kind::PowerCut,
            Kind::LinkReset,
        ];
        let delay_max_us = *draw.pick(&[600, 5_000]);
        let aimed = Self { kinds: UNIT_KINDS, ..self.aimed(draw, delay_max_us, &kinds) };
        if draw.chance(650_000) {
            return aimed;
        }
        // A healthy cluster, in which units must be exact. The run is short and busy.
        Self {
            kinds: *draw.pick(&[&b"q"[..], b"qnn", UNIT_KINDS]),
            faults: Vec::new(),
            weather: NetworkConditions { delay_max_us, ..NetworkConditions::FAIR },
            hurt_us: 1_000_000,
            rest_us: 2_000,
            skew_ms: 0,
            ..aimed
        }
    }

    /// Picks a plan in which the nodes hold different data when they are backed up, so that a restore must reconcile
    /// them. They differ through undelivered hints, removals, fenced (excluded) members, or layout changes under
    /// faults.
    fn of_backups(self, draw: &mut Random) -> Self {
        let plan = match draw.below(6) {
            0 | 1 => self.of_hints(draw),
            2 => self.of_removals(draw),
            3 => self.of_absences(draw),
            _ => self.of_moves(draw),
        };
        Self { nodes: plan.nodes.max(4), ..plan }
    }

    fn of_sorted_sets(self, draw: &mut Random) -> Self {
        let plan = match draw.below(6) {
            0 => self.of_full_syncs(draw),
            1 => self.of_hints(draw),
            2 => self.of_removals(draw),
            3 => self.of_retries(draw),
            _ => self,
        };
        plan.with_sorted_sets(draw)
    }

    /// Switches to the sorted-set workload. A set with more than `entries_max` rows is read through its score index.
    fn with_sorted_sets(self, draw: &mut Random) -> Self {
        let kinds = *draw.pick(&[typed_load::KINDS, typed_load::KINDS, &b"z"[..], &b"y"[..]]);
        Self { kinds, keys: self.keys.min(2), entries_max: *draw.pick(&[2, 2, 6, 20_000]), ..self }
    }

    fn of_lost_copies(self, draw: &mut Random) -> Self {
        let wiped = draw.below(3) as usize;
        let (lagging, holder) = ((wiped + 1) % 3, (wiped + 2) % 3);
        let fault = |at_us, kind, node, for_us| Fault { at_us, kind, node, other: node, for_us, draw: 0 };
        let faults = vec![
            fault(2_000_000, Kind::Isolate, lagging, 2_000_000),
            fault(4_000_000, Kind::Isolate, holder, 3_000_000),
            fault(4_000_000, Kind::Wipe, wiped, 20_000),
        ];
        Self {
            nodes: 3,
            kinds: b"rs",
            keys: 20,
            rest_us: 30_000,
            hurt_us: 8_000_000,
            faults,
            ..self.of_partitions(draw)
        }
    }

    fn of_partitions(self, draw: &mut Random) -> Self {
        let nodes = draw.between(4, 7) as usize;
        let hurt_us = self.hurt_us.max(16_000_000);
        let mut faults = Vec::new();
        let mut at_us = draw.between(100_000, 1_000_000);
        while at_us < hurt_us {
            let for_us = draw.between(3_000_000, 8_000_000);
            // Each node is on one of two sides. In a bridge, one node reaches both sides.
            let sides = draw.draw();
            let bridge = draw.chance(500_000).then(|| draw.below(nodes as u64) as usize);
            for (node, other) in (0..nodes).flat_map(|node| (0..node).map(move |other| (node, other))) {
                if (sides >> node) & 1 != (sides >> other) & 1 && bridge != Some(node) && bridge != Some(other) {
                    faults.push(Fault { at_us, kind: Kind::Cut, node, other, for_us, draw: 0 });
                }
            }
            at_us += for_us + draw.between(50_000, 1_000_000);
        }
        Self {
            nodes,
            replicas: 3,
            zones: 1,
            clients: 6,
            kinds: b"crsh",
            keys: 5,
            entries_max: 20_000,
            rest_us: 100_000,
            hurt_us,
            weather: NetworkConditions::FAIR,
            skew_ms: 0,
            one_time: true,
            hint_bytes_max: 1 << 20,
            op_id_window_ms: 600_000,
            settle_us: 2_500_000,
            horizon_us: 0,
            crash_at_turn_ppm: 0,
            faults,
            ..self
        }
    }

    fn of_absences(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Kill, Kind::Pause, Kind::Isolate];
        let aimed = Self { hurt_us: self.hurt_us.max(24_000_000), ..self }.aimed(draw, 1_000, &kinds);
        // Space the faults out, so that a majority stays up.
        let spaced = aimed.with_few_long_faults(draw, 200_000, (8_000_000, 16_000_000));
        Self { kinds: b"rdx", rest_us: 100_000, horizon_us: 1_000_000, ..spaced }
    }

    fn of_outages(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Kill, Kind::PowerCut, Kind::Isolate, Kind::Wipe, Kind::Wipe];
        let aimed = Self { hurt_us: self.hurt_us.max(12_000_000), ..self }.aimed(draw, 2_000, &kinds);
        let (mut faults, mut free_us) = (aimed.faults, 0);
        // One node is away at a time, and the clients keep writing while it catches up.
        faults.retain_mut(|fault| {
            let is_kept = fault.at_us >= free_us;
            if is_kept {
                fault.for_us = draw.between(1_000_000, 6_000_000);
                free_us = fault.at_us + fault.for_us + draw.below(2_000_000);
            }
            is_kept
        });
        let kinds = *draw.pick(&[KINDS, KINDS, typed_load::KINDS]);
        Self { faults, kinds, partitions: 1, replicas: 3, rest_us: 20_000, horizon_us: 0, ..aimed }
    }

    fn of_refills(self, draw: &mut Random) -> Self {
        let mut aimed = Self { hurt_us: 16_000_000, ..self }.aimed(draw, 2_000, &[Kind::Kill, Kind::Isolate]);
        aimed.faults.truncate(1);
        aimed.faults.iter_mut().for_each(|fault| fault.at_us += 2_000_000);
        let spaced = aimed.with_few_long_faults(draw, 1_000_000, (7_000_000, 12_000_000));
        let keys = *draw.pick(&[1, 30]);
        Self { kinds: b"ev", keys, replicas: 3, rest_us: 60_000, horizon_us: 0, skew_ms: 0, one_time: true, ..spaced }
    }

    fn of_stalls(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[1_000, 30_000]);
        let aimed = self.aimed(draw, delay_max_us, &[Kind::Pause]);
        let hurt_us = aimed.hurt_us.min(8_000_000);
        let mut faults = Vec::new();
        let mut at_us = draw.between(100_000, 500_000);
        while at_us < hurt_us {
            // Stall for long enough that clients time out.
            let held_us = draw.between(200_000, 900_000);
            for node in 0..aimed.nodes {
                let mut at_us = at_us + draw.below(80_000);
                let mut for_us = held_us * draw.between(70, 130) / 100;
                loop {
                    faults.push(Fault { at_us, kind: Kind::Pause, node, other: node, for_us, draw: 0 });
                    if draw.chance(600_000) {
                        break;
                    }
                    // Stall again just after the node has started on its backlog.
                    at_us += for_us + draw.between(200, 10_000);
                    for_us = draw.between(5_000, 80_000);
                }
            }
            at_us += held_us + draw.between(150_000, 800_000);
        }
        faults.sort_by_key(|fault| fault.at_us);
        Self {
            hurt_us,
            faults,
            weather: NetworkConditions { tail_ppm: 0, ..aimed.weather },
            settle_us: 1_000_000 + delay_max_us,
            kinds: *draw.pick(&[&b"r"[..], b"rhsdx", b"x"]),
            keys: 1,
            // Use exact clocks, because a slow clock is indistinguishable from a delayed request.
            skew_ms: 0,
            one_time: true,
            ..aimed
        }
    }

    /// Returns the common base of the focused plans: busy clients and a sequence of faults of the given kinds.
    fn aimed(self, draw: &mut Random, delay_max_us: u64, kinds: &[Kind]) -> Self {
        let weather = NetworkConditions {
            loss_ppm: *draw.pick(&[0, 20_000]),
            delay_min_us: 100,
            delay_max_us,
            tail_ppm: *draw.pick(&[0, 20_000]),
            tail_us: 1_000_000,
            ..NetworkConditions::FAIR
        };
        let nodes = draw.between(3, 5) as usize;
        let mut faults = Vec::new();
        let mut at_us = draw.between(100_000, 2_000_000);
        while at_us < self.hurt_us {
            let [node, other] = [0; 2].map(|_: usize| draw.below(nodes as u64) as usize);
            let for_us = draw.between(200_000, 3_000_000);
            faults.push(Fault { at_us, kind: *draw.pick(kinds), node, other, for_us, draw: draw.draw() });
            at_us += draw.between(200_000, 2_000_000);
        }
        Self {
            nodes,
            replicas: self.replicas.min(3),
            clients: 6,
            keys: *draw.pick(&[1, 2]),
            rest_us: *draw.pick(&[5_000, 30_000]),
            settle_us: 1_000_000 + delay_max_us + weather.tail_us,
            weather,
            crash_at_turn_ppm: 0,
            faults,
            ..self
        }
    }
}
