//! The families of plans for serial commands, bounded staleness, sessions, lists, streams and the change feed.

use super::{Fault, Kind, NetworkConditions, Plan};
use crate::sim::random::Random;

const SERIAL_KINDS: [&[u8]; 4] = [b"SLNCMPWUrx", b"SLNCMPWUrx", b"LLNMM", b"CCPWU"];

impl Plan {
    pub(super) fn of_serial(self, draw: &mut Random) -> Self {
        let plan = Self { kinds: *draw.pick(&SERIAL_KINDS), ..self.with_dense_faults(draw) };
        match draw.below(12) {
            0..=2 => plan.with_lasting_fault(draw),
            // The absent member is fenced.
            3 => Self { horizon_us: 1_000_000, hurt_us: 12_000_000, rest_us: 200_000, ..plan }.with_lasting_fault(draw),
            // The leader often lacks a plain write.
            4 | 5 => Self { kinds: b"WWWU", rest_us: 60_000, ..plan.with_lagging_replicas(draw) },
            6 if draw.chance(500_000) => plan.with_lasting_fault(draw).with_full_disks(),
            6 => plan.with_full_disks(),
            _ => plan,
        }
    }

    pub(super) fn of_serial_moves(self, draw: &mut Random) -> Self {
        Self { kinds: *draw.pick(&SERIAL_KINDS), ..self.with_moves(draw) }
    }

    pub(super) fn of_staleness(self, draw: &mut Random) -> Self {
        let kinds = b"ABBBc";
        match draw.chance(250_000) {
            true => Self { kinds, keys: 2, rest_us: 80_000, ..self.of_lost_copies(draw) },
            false => Self { kinds, ..self.with_dense_faults(draw).with_lagging_replicas(draw) },
        }
    }

    pub(super) fn of_sessions(self, draw: &mut Random) -> Self {
        let kinds = *draw.pick(&[&b"V"[..], b"VGG", b"VVGGc"]);
        Self { kinds, ..self.with_dense_faults(draw).with_lagging_replicas(draw) }
    }

    pub(super) fn of_session_moves(self, draw: &mut Random) -> Self {
        Self { kinds: b"VGGABB", ..self.with_moves(draw) }
    }

    pub(super) fn of_fallbacks(self, draw: &mut Random) -> Self {
        if draw.chance(500_000) {
            return Self { kinds: *draw.pick(&[&b"FFdmigzp"[..], b"FVGAB", b"FQQ"]), ..self.with_dense_faults(draw) };
        }
        let mut plan = Self { kinds: b"F", ..self.of_partitions(draw) };
        // Three nodes have no fallback node, so a node that is cut off depends on the lower level.
        if draw.chance(500_000) {
            plan.nodes = 3;
            plan.faults.retain(|fault| fault.node < 3 && fault.other < 3);
        }
        plan
    }

    pub(super) fn of_lists(self, draw: &mut Random) -> Self {
        let plan = self.with_dense_faults(draw).with_lists(draw);
        match draw.below(8) {
            // A short and busy run in a healthy cluster, where every write to a list has the same coordinator.
            0 => {
                let (faults, weather) = (Vec::new(), NetworkConditions::FAIR);
                Self { faults, weather, crash_at_turn_ppm: 0, hurt_us: 1_500_000, rest_us: 10_000, ..plan }
            }
            1..=3 => plan.with_lagging_replicas(draw),
            4 => {
                let faults = plan
                    .faults
                    .iter()
                    .map(|fault| Fault { kind: Kind::CutOneWay, for_us: 2 * fault.for_us, ..*fault })
                    .collect();
                Self { faults, ..plan }.with_unheard_nodes(draw)
            }
            _ => plan,
        }
    }

    /// Switches to the workload of `sim::list_load`. A low `entries_max` makes short lists take the paths of long ones.
    pub(super) fn with_lists(self, draw: &mut Random) -> Self {
        let kinds = *draw.pick(&[&b"QQQQQQD"[..], b"QQQQQDXXc", b"QQQQDRRRX", b"RRX"]);
        Self { kinds, entries_max: *draw.pick(&[2, 2, 20_000]), ..self }
    }

    pub(super) fn of_streams(self, draw: &mut Random) -> Self {
        if draw.fork("hot").chance(250_000) {
            return self.of_crowded_stream(draw);
        }
        let mut plan = self.of_lists(draw).with_streams(draw);
        if plan.faults.is_empty() && draw.chance(500_000) {
            // Entries overtake each other on their way to the other owners.
            (plan.weather.delay_max_us, plan.rest_us, plan.clients, plan.keys) = (10_000, 2_000, 12, 1);
        }
        plan
    }

    /// Puts many clients on one stream, so that entries overtake each other, or two coordinators add in one millisecond.
    fn of_crowded_stream(self, draw: &mut Random) -> Self {
        let plan = Self { kinds: b"E", clients: 12, keys: 1, ..self.with_dense_faults(draw) };
        if draw.chance(500_000) {
            return Self { keys: 1, rest_us: 20_000, ..plan.with_lagging_replicas(draw) };
        }
        let weather = NetworkConditions { delay_max_us: 10_000, ..NetworkConditions::FAIR };
        Self { faults: Vec::new(), weather, crash_at_turn_ppm: 0, hurt_us: 1_500_000, rest_us: 2_000, ..plan }
    }

    /// Switches to the workload of `sim::stream_load`.
    pub(super) fn with_streams(self, draw: &mut Random) -> Self {
        let kinds = *draw.pick(&[&b"E"[..], b"EEIJ", b"EIIYc", b"EHHYJ", b"HYYF", b"HJK"]);
        Self { kinds, entries_max: *draw.pick(&[2, 20_000]), ..self }
    }

    pub(super) fn of_feed(self, draw: &mut Random) -> Self {
        if draw.fork("partitioned").chance(250_000) {
            // The consumer has time to ask a minority for changes, and then to read them on the other side.
            return Self { kinds: b"K", clients: 1, ..self.with_dense_faults(draw).of_partitions(draw) };
        }
        let (hurt_us, kinds) = (self.hurt_us.min(8_000_000), *draw.pick(&[&b"K"[..], b"Kr", b"KW"]));
        Self { kinds, hurt_us, clients: 1, ..self.of_lists(draw) }
    }

    /// Returns a short plan with brief faults of every kind, so that the cluster often recovers from one.
    pub(in crate::sim) fn with_dense_faults(self, draw: &mut Random) -> Self {
        let (hurt_us, delay_max_us) = (self.hurt_us.min(8_000_000), *draw.pick(&[600, 2_000, 10_000]));
        let kinds = [&Kind::ALL[..], &[Kind::Cut, Kind::Isolate, Kind::Wipe, Kind::ClockStep]].concat();
        let mut plan = Self { hurt_us, ..self }.aimed(draw, delay_max_us, &kinds);
        plan.faults.iter_mut().for_each(|fault| fault.for_us /= 2);
        plan.weather.double_ppm = *draw.pick(&[0, 0, 30_000]);
        Self {
            replicas: (*draw.pick(&[2, 3, 3, 3, 3, 3, 4, 5])).min(plan.nodes as u8),
            rest_us: *draw.pick(&[20_000, 60_000]),
            skew_ms: *draw.pick(&[0, 20, 200]),
            entries_max: 20_000,
            page_bytes: plan.page_bytes.max(1_000),
            horizon_us: 0,
            settle_us: plan.settle_us + if plan.weather.double_ppm > 0 { 2_000_000 } else { 0 },
            crash_at_turn_ppm: *draw.pick(&[0, 10, 10]),
            ..plan
        }
    }

    /// Leaves one fault, which lasts until the end. The nodes on the majority side must then keep answering.
    fn with_lasting_fault(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Kill, Kind::Pause, Kind::Isolate, Kind::Cut, Kind::CutOneWay];
        let kind = *draw.pick(&kinds[..if self.horizon_us > 0 { 1 } else { kinds.len() }]);
        let node = draw.below(self.nodes as u64) as usize;
        let other = (node + draw.between(1, self.nodes as u64 - 1) as usize) % self.nodes;
        let (at_us, for_us) = (draw.between(2_000_000, 3_000_000), 2 * self.hurt_us);
        Self {
            faults: vec![Fault { at_us, kind, node, other, for_us, draw: 0 }],
            replicas: 3,
            rest_us: self.rest_us.max(60_000),
            weather: NetworkConditions::FAIR,
            crash_at_turn_ppm: 0,
            ..self
        }
    }

    /// Turns the first fault, and every second one after it, into a nearly full disk.
    fn with_full_disks(mut self) -> Self {
        for fault in self.faults.iter_mut().step_by(2) {
            (fault.kind, fault.for_us) = (Kind::FullDisk, fault.for_us.max(3_000_000));
        }
        self
    }

    /// Loses and delays many messages, so that a single replica is often stale.
    pub(in crate::sim) fn with_lagging_replicas(mut self, draw: &mut Random) -> Self {
        self.weather.loss_ppm = *draw.pick(&[20_000, 100_000]);
        (self.weather.tail_ppm, self.weather.tail_us) = (*draw.pick(&[0, 150_000]), 200_000);
        Self { keys: *draw.pick(&[1, 1, 3]), ..self }
    }

    pub(super) fn with_moves(self, draw: &mut Random) -> Self {
        let plan = self.with_dense_faults(draw).of_moves(draw);
        Self { hurt_us: plan.hurt_us * 3 / 2, rest_us: *draw.pick(&[60_000, 200_000]), ..plan }
    }
}
