//! The families of plans that concentrate on one mechanism of plain requests. Each reshapes a default plan.

use super::{Fault, Kind, NetworkConditions, Plan};
use crate::sim::load::KINDS;
use crate::sim::random::Random;
use crate::sim::redis::ORDER;
use crate::sim::typed_load;

/// The time that the members need to notice an absence and to agree on a fence, besides the maximum downtime.
const FENCE_DELAY_US: u64 = 2_000_000;

impl Plan {
    /// Turns the plan into a test of write ordering: message loss is the only fault, clocks are far apart, and all
    /// clients write the same few keys.
    pub(super) fn of_skewed_writers(self) -> Self {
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

    pub(super) fn of_full_syncs(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[1_000, 20_000, 100_000]);
        let kinds = [Kind::Wipe, Kind::OldDisk, Kind::Isolate, Kind::Isolate, Kind::Cut, Kind::Kill, Kind::PowerCut];
        Self {
            partitions: *draw.pick(&[1, 2]),
            log_keep_us: 100_000,
            page_bytes: *draw.pick(&[1, 1, 100]),
            ..self.aimed(draw, delay_max_us, &kinds)
        }
    }

    pub(super) fn of_hints(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Isolate, Kind::Cut, Kind::Split, Kind::Kill, Kind::Suspect, Kind::ClockLeap];
        let aimed = self.aimed(draw, 5_000, &kinds);
        let hint_bytes_max = *draw.pick(&[2_000, 1 << 20, 1 << 20]);
        // With few owners, fallback nodes often coordinate requests.
        let replicas = *draw.pick(&[1, 2, aimed.replicas]);
        Self { nodes: aimed.nodes.max(4), hint_bytes_max, replicas, ..aimed }
    }

    pub(super) fn of_removals(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Kill, Kind::Restart, Kind::Suspect];
        let delay_max_us = *draw.pick(&[1_000, 100_000]);
        let plan = Self {
            hurt_us: self.hurt_us.max(16_000_000),
            partitions: *draw.pick(&[1, 2]),
            keys: 1,
            log_keep_us: 100_000,
            op_id_window_ms: 5_000,
            ..self.aimed(draw, delay_max_us, &kinds)
        };
        plan.with_unheard_nodes(draw)
    }

    /// Extends half of the one-way cuts to all links of their node, which then runs forwarded writes that nobody hears of.
    pub(in crate::sim) fn with_unheard_nodes(mut self, draw: &mut Random) -> Self {
        for fault in
            self.faults.clone().into_iter().filter(|fault| fault.kind == Kind::CutOneWay && draw.chance(500_000))
        {
            let others = (0..self.nodes).filter(|other| ![fault.node, fault.other].contains(other));
            self.faults.extend(others.map(|other| Fault { other, ..fault }));
        }
        self.faults.sort_by_key(|fault| fault.at_us);
        self
    }

    pub(super) fn of_old_disks(self, draw: &mut Random) -> Self {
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

    pub(super) fn of_lost_sources(self, draw: &mut Random) -> Self {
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

    pub(super) fn of_retries(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Suspect, Kind::Kill];
        let delay_max_us = *draw.pick(&[5_000, 100_000]);
        let aimed = self.aimed(draw, delay_max_us, &kinds);
        let weather = NetworkConditions { loss_ppm: *draw.pick(&[20_000, 100_000]), ..aimed.weather };
        Self { weather, kinds: b"dxx", keys: 1, partitions: 1, clients: *draw.pick(&[2, 6]), ..aimed }
    }

    /// Makes one node unheard, and in half of the runs deaf too, until the workload ends. No later command can then hide a
    /// revived or lost entry. The clients are many, so that several writes are being forwarded when the cut begins.
    pub(super) fn of_lasting_cut(self, draw: &mut Random) -> Self {
        let (nodes, hurt_us) = (4, 4_000_000);
        let (node, at_us) = (draw.below(nodes as u64) as usize, draw.between(1_000_000, 1_500_000));
        let cut = Fault { at_us, kind: Kind::CutOneWay, node, other: node, for_us: hurt_us, draw: 0 };
        let mut faults: Vec<Fault> =
            (0..nodes).filter(|other| *other != node).map(|other| Fault { other, ..cut }).collect();
        faults.extend(draw.chance(500_000).then_some(Fault { at_us: at_us + 100_000, kind: Kind::Isolate, ..cut }));
        let kinds = *draw.pick(&[&b"p"[..], b"rrv", b"shzv", b"zzy"]);
        Self { nodes, hurt_us, faults, kinds, clients: 24, partitions: 8, ..self.of_partitions(draw) }
    }

    pub(super) fn of_resets(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Isolate, Kind::Cut, Kind::CutOneWay, Kind::Pause, Kind::Suspect, Kind::Kill];
        let delay_max_us = *draw.pick(&[1_000, 5_000, 100_000]);
        let aimed = self.aimed(draw, delay_max_us, &kinds);
        Self { kinds: b"tu", keys: *draw.pick(&[1, 5]), clients: *draw.pick(&[2, 6]), ..aimed }
    }

    pub(super) fn of_deadlines(self, draw: &mut Random) -> Self {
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

    pub(super) fn of_limiters(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[600, 5_000]);
        let mut aimed = self.aimed(draw, delay_max_us, &[Kind::Suspect, Kind::Slow, Kind::CutOneWay]);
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
    /// builds layouts (`world::operator`). Faults delay a change, so most runs keep only some of them.
    pub(in crate::sim) fn of_moves(mut self, draw: &mut Random) -> Self {
        let (nodes, kept_ppm) = (draw.between(4, 6) as usize, *draw.pick(&[0, 200_000, 400_000, 1_000_000]));
        self.faults.retain(|_| draw.chance(kept_ppm));
        for fault in &mut self.faults {
            [fault.node, fault.other] = [0; 2].map(|_: usize| draw.below(nodes as u64) as usize);
        }
        Self { nodes, replicas: 3, ..self }
    }

    /// Lengthens the faults' phase, so that whole layout changes fit into a member's absence.
    pub(in crate::sim) fn with_time_for_absences(self) -> Self {
        Self { hurt_us: self.hurt_us.max(18_000_000), ..self }
    }

    /// Turns the plan into a test of members that lose their cluster record while garbage is collected.
    pub(super) fn of_lost_records(self, draw: &mut Random) -> Self {
        let (plan, weather) = (self.of_moves(draw), NetworkConditions::FAIR);
        let calm = Self { faults: Vec::new(), weather, crash_at_turn_ppm: 0, settle_us: 1_001_000, ..plan };
        Self { kinds: b"rd", keys: 5, partitions: 8, rest_us: 100_000, hurt_us: 12_000_000, horizon_us: 0, ..calm }
    }

    pub(super) fn of_units(self, draw: &mut Random) -> Self {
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
        let aimed = Self { kinds: *draw.pick(&[&b"q"[..], b"qnn"]), ..self.aimed(draw, delay_max_us, &kinds) };
        if draw.chance(650_000) { aimed } else { aimed.without_faults() }
    }

    pub(super) fn of_serial_order(self, draw: &mut Random) -> Self {
        let delay_max_us = *draw.pick(&[600, 5_000]);
        let aimed = self.aimed(draw, delay_max_us, &[Kind::Pause]);
        Self { kinds: &[ORDER], ..aimed.without_faults() }
    }

    /// Makes the cluster healthy, so that its replies must be exact. The run is short and busy. New nodes confirm no copy
    /// during their first second, so it needs a further one.
    fn without_faults(self) -> Self {
        let weather = NetworkConditions { delay_max_us: self.weather.delay_max_us, ..NetworkConditions::FAIR };
        Self { faults: Vec::new(), weather, hurt_us: 2_000_000, rest_us: 2_000, skew_ms: 0, ..self }
    }

    /// Picks a plan in which the nodes hold different data when they are backed up, so that a restore must reconcile
    /// them. They differ through undelivered hints, removals, fenced (excluded) members, or layout changes under
    /// faults.
    pub(super) fn of_backups(self, draw: &mut Random) -> Self {
        let plan = match draw.below(6) {
            0 | 1 => self.of_hints(draw),
            2 => self.of_removals(draw),
            3 => self.of_absences(draw),
            // An owner often learns of a serial write from a repair.
            4 => Self { kinds: b"SLNCMMW", ..self.with_dense_faults(draw).with_lagging_replicas(draw) },
            _ => self.of_moves(draw),
        };
        Self { nodes: plan.nodes.max(4), ..plan }
    }

    pub(super) fn of_sorted_sets(self, draw: &mut Random) -> Self {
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
    pub(super) fn with_sorted_sets(self, draw: &mut Random) -> Self {
        let kinds = *draw.pick(&[typed_load::KINDS, typed_load::KINDS, &b"z"[..], &b"y"[..]]);
        Self { kinds, keys: self.keys.min(2), entries_max: *draw.pick(&[2, 2, 6, 20_000]), ..self }
    }

    pub(super) fn of_lost_copies(self, draw: &mut Random) -> Self {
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

    pub(super) fn of_partitions(self, draw: &mut Random) -> Self {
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

    /// In some runs, kills one node for the rest of the fault phase.
    pub(super) fn with_crash(mut self, draw: &mut Random) -> Self {
        let (node, at_us) = (draw.below(self.nodes as u64) as usize, draw.below(self.hurt_us));
        let crash = Fault { at_us, kind: Kind::Kill, node, other: node, for_us: 2 * self.hurt_us, draw: 0 };
        self.faults.extend(draw.chance(300_000).then_some(crash));
        self.faults.sort_by_key(|fault| fault.at_us);
        self
    }

    /// In some runs, spreads the nodes over zones. In others, makes the cuts of each partition drop only the messages to one of
    /// its nodes, or only those from it, and removes its other cuts.
    pub(super) fn with_zones_or_one_way_cuts(mut self, draw: &mut Random) -> Self {
        self.zones = *draw.pick(&[1, 1, 1, 2, 3]);
        if self.zones == 1 && draw.chance(400_000) {
            let nodes = self.nodes as u64;
            self.faults.retain_mut(|fault| {
                if fault.kind != Kind::Cut {
                    return true;
                }
                let mut partition = draw.fork(&fault.at_us.to_string());
                let (victim, is_deaf) = (partition.below(nodes) as usize, partition.chance(500_000));
                if (fault.node == victim) == is_deaf {
                    std::mem::swap(&mut fault.node, &mut fault.other);
                }
                fault.kind = Kind::CutOneWay;
                [fault.node, fault.other].contains(&victim)
            });
        }
        self
    }

    /// Returns true if a fault can keep a member away for long enough that the cluster record fences it.
    pub(in crate::sim) fn has_fenceable_absence(&self) -> bool {
        self.horizon_us > 0 && self.faults.iter().any(|fault| fault.for_us > self.horizon_us + FENCE_DELAY_US)
    }

    pub(super) fn of_absences(self, draw: &mut Random) -> Self {
        let kinds = [Kind::Kill, Kind::Pause, Kind::Isolate];
        let aimed = Self { hurt_us: self.hurt_us.max(24_000_000), ..self }.aimed(draw, 1_000, &kinds);
        // Space the faults out, so that a majority stays up.
        let spaced = aimed.with_few_long_faults(draw, 200_000, (8_000_000, 16_000_000));
        Self { kinds: b"rdx", rest_us: 100_000, horizon_us: 1_000_000, ..spaced }
    }

    pub(super) fn of_outages(self, draw: &mut Random) -> Self {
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

    pub(super) fn of_refills(self, draw: &mut Random) -> Self {
        let mut aimed = Self { hurt_us: 16_000_000, ..self }.aimed(draw, 2_000, &[Kind::Kill, Kind::Isolate]);
        aimed.faults.truncate(1);
        aimed.faults.iter_mut().for_each(|fault| fault.at_us += 2_000_000);
        let spaced = aimed.with_few_long_faults(draw, 1_000_000, (7_000_000, 12_000_000));
        let keys = *draw.pick(&[1, 30]);
        Self { kinds: b"ev", keys, replicas: 3, rest_us: 60_000, horizon_us: 0, skew_ms: 0, one_time: true, ..spaced }
    }

    pub(super) fn of_stalls(self, draw: &mut Random) -> Self {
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
    pub(super) fn aimed(self, draw: &mut Random, delay_max_us: u64, kinds: &[Kind]) -> Self {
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
