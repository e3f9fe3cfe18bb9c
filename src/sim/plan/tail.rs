//! The family `tail`: a calm cluster with one outage, around which `check::latency` times every command.
//!
//! ```text
//! 0 s ── idle ── 3 s ── setup ── 4.5 s ── load ── 5 s ── outage, up to 4 s ── 1 s of load ── healing
//! ```

use std::fmt;

use super::{Fault, Kind, NetworkConditions, Plan};
use crate::sim::random::Random;

/// The letter of a plan whose clients time their commands.
pub(crate) const TIMED: u8 = b'T';
/// The time from which clients create the keys that their commands need. The new nodes have caught up by then.
pub(crate) const SETUP_US: u64 = 3_000_000;
pub(crate) const LOAD_US: u64 = 4_500_000;
pub(super) const OUTAGE_US: u64 = 5_000_000;
pub(super) const AFTERMATH_US: u64 = 1_000_000;
/// The delay in each direction on the links of a slow node.
pub(crate) const SLOW_LINK_US: u64 = 100_000;
/// The time that the failure detector of a calm plan needs to declare a member down.
pub(crate) const DETECTION_US: u64 = 3_000_000;
/// A shorter silence must cause no takeover.
const TAKEOVER_US: u64 = 500_000;
/// The most by which the nodes of a busy machine differ in the start of their stall.
const STAGGER_US: u64 = 20_000;
/// The time for which a node yields before the outage of its restart. [`Kind::Restart`] yields only for an odd time.
pub(crate) const STOPPING_US: u64 = 199_999;

/// What happens to a node. The released [`Kind`] cannot grow, so a plan spells each shape as one or more faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    Healthy,
    /// All nodes pause together, as on a busy machine.
    Stall,
    ShortPause,
    Freeze,
    Kill,
    /// The node yields, and then stops cleanly.
    Restart,
    Isolation,
    /// The node's messages are lost, but it receives those of its peers.
    Mute,
    Deaf,
    /// Only the link between the node and this peer is cut, in one direction or in both.
    Link(usize),
    Slow,
}

/// The one outage of a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Outage {
    pub shape: Shape,
    pub node: usize,
    pub from_us: u64,
    pub until_us: u64,
}

impl Outage {
    /// Returns true if the node reaches no peer, but still its clients.
    pub fn cuts_off(&self) -> bool {
        matches!(self.shape, Shape::Isolation | Shape::Mute | Shape::Deaf)
    }

    /// Returns true if the node answers no peer for so long that the next owner takes over.
    pub fn removes_node(&self) -> bool {
        self.cuts_off() || matches!(self.shape, Shape::Freeze | Shape::Kill | Shape::Restart)
    }

    /// Returns true if the node `at` is healthy, so that its clients must not notice the outage.
    pub fn spares(&self, at: usize) -> bool {
        at != self.node || matches!(self.shape, Shape::Healthy | Shape::Stall | Shape::Link(_))
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shape, node, from_us, until_us } = *self;
        match shape {
            Shape::Healthy => return f.write_str("no fault"),
            Shape::Stall => f.write_str("all nodes stalled"),
            Shape::ShortPause => write!(f, "n{node} paused briefly"),
            Shape::Freeze => write!(f, "n{node} frozen"),
            Shape::Kill => write!(f, "n{node} killed"),
            Shape::Restart => write!(f, "n{node} stopped"),
            Shape::Isolation => write!(f, "n{node} cut off"),
            Shape::Mute => write!(f, "all links from n{node} cut one way"),
            Shape::Deaf => write!(f, "all links to n{node} cut one way"),
            Shape::Link(peer) => write!(f, "the link between n{node} and n{peer} cut"),
            Shape::Slow => write!(f, "n{node} slow by {} ms", 2 * SLOW_LINK_US / 1_000),
        }?;
        write!(f, " from {from_us} to {until_us} us")
    }
}

impl Plan {
    pub(super) fn of_tail(self, draw: &mut Random) -> Self {
        use Shape::{Deaf, Freeze, Healthy, Isolation, Kill, Link, Mute, ShortPause, Slow, Stall};
        let nodes = *draw.pick(&[3, 5]);
        let node = draw.below(nodes as u64) as usize;
        let link = Link((node + draw.between(1, nodes as u64 - 1) as usize) % nodes);
        let shape =
            *draw.pick(&[Healthy, Stall, ShortPause, Freeze, Freeze, Kill, Isolation, Mute, Deaf, link, link, Slow]);
        let for_us = match shape {
            Healthy => 0,
            Stall => draw.between(100_000, 500_000),
            ShortPause => draw.between(50_000, 450_000),
            Slow => 4_000_000,
            // Only the longer outage reaches the failure detector.
            _ => *draw.pick(&[1_600_000, 1_600_000, 3_400_000]) + draw.below(200_000),
        };
        let distance_us = match shape {
            Healthy if draw.chance(700_000) => draw.between(15_000, 100_000),
            Freeze | Kill | Isolation | Link(_) if draw.chance(100_000) => draw.between(5_000, 15_000),
            _ => 0,
        };
        let from_us = OUTAGE_US + draw.below(100_000);
        let outage = Outage { shape, node, from_us, until_us: from_us + for_us };
        let mut weather = NetworkConditions::FAIR;
        weather.delay_min_us += distance_us;
        weather.delay_max_us += distance_us;
        Self {
            nodes,
            replicas: 3,
            partitions: 8,
            zones: 1,
            clients: 0,
            kinds: &[TIMED],
            // In a distant cluster, the commands on one key would queue up.
            keys: if distance_us == 0 && shape != Slow { *draw.pick(&[1, 1_000]) } else { 1_000 },
            entries_max: 20_000,
            hurt_us: outage.until_us + AFTERMATH_US,
            weather,
            sync_every_us: 50_000,
            skew_ms: 0,
            one_time: true,
            hint_bytes_max: 1 << 20,
            log_keep_us: 10_000_000,
            log_entries_max: u64::MAX,
            page_bytes: 256 << 10,
            op_id_window_ms: 600_000,
            settle_us: 1_200_000,
            horizon_us: 0,
            crash_at_turn_ppm: 0,
            faults: faults_of(outage, nodes, draw),
            ..self
        }
    }

    /// Returns true if the clients time their commands.
    pub(crate) fn is_timed(&self) -> bool {
        self.kinds.contains(&TIMED)
    }

    /// Returns the outage of a timed plan.
    pub(crate) fn outage(&self) -> Option<Outage> {
        self.sole_outage().filter(|_| self.is_timed())
    }

    /// Returns the outage of a calm plan, unless the shrinker has left only a part of it.
    pub(crate) fn sole_outage(&self) -> Option<Outage> {
        if !self.is_calm() {
            return None;
        }
        let Some((first, last)) = self.faults.first().zip(self.faults.last()) else {
            return Some(Outage { shape: Shape::Healthy, node: 0, from_us: OUTAGE_US, until_us: OUTAGE_US });
        };
        let hits_all_links = self.faults.len() + 1 == self.nodes;
        let (shape, node) = match (first.kind, self.faults.len()) {
            (Kind::Pause, 1) if first.for_us < TAKEOVER_US => (Shape::ShortPause, first.node),
            (Kind::Pause, 1) => (Shape::Freeze, first.node),
            (Kind::Pause, count) if count == self.nodes => (Shape::Stall, first.node),
            (Kind::Kill, 1) => (Shape::Kill, first.node),
            (Kind::Restart, 1) => {
                let from_us = first.at_us + STOPPING_US;
                let until_us = from_us + first.for_us / 2;
                return Some(Outage { shape: Shape::Restart, node: first.node, from_us, until_us });
            }
            (Kind::Isolate, 1) => (Shape::Isolation, first.node),
            (Kind::Slow, 1) => (Shape::Slow, first.node),
            // Either end of a one-way cut can be the node whose keys the clients prefer.
            (Kind::CutOneWay, 1) if first.draw == 1 => (Shape::Link(first.node), first.other),
            (Kind::Cut | Kind::CutOneWay, 1) => (Shape::Link(first.other), first.node),
            (Kind::CutOneWay, _) if hits_all_links && first.node == last.node => (Shape::Mute, first.node),
            (Kind::CutOneWay, _) if hits_all_links => (Shape::Deaf, first.other),
            _ => return None,
        };
        let for_us = if shape == Shape::Kill { last.for_us / 2 } else { last.for_us };
        Some(Outage { shape, node, from_us: first.at_us, until_us: last.at_us + for_us })
    }
}

/// Returns the faults from which [`Plan::sole_outage`] reads this outage.
pub(super) fn faults_of(
    Outage { shape, node, from_us, until_us }: Outage,
    nodes: usize,
    draw: &mut Random,
) -> Vec<Fault> {
    let for_us = until_us - from_us;
    let fault = |kind, node, other| Fault { at_us: from_us, kind, node, other, for_us, draw: 0 };
    let peers = (0..nodes).filter(|peer| *peer != node);
    match shape {
        Shape::Healthy => Vec::new(),
        Shape::Stall => {
            let step_us = draw.below(STAGGER_US / nodes as u64);
            let pause = |at: usize| Fault { at_us: from_us + at as u64 * step_us, ..fault(Kind::Pause, at, at) };
            (0..nodes).map(pause).collect()
        }
        Shape::ShortPause | Shape::Freeze => vec![fault(Kind::Pause, node, node)],
        // A killed node starts again after half of its fault's time.
        Shape::Kill => vec![Fault { for_us: 2 * for_us, ..fault(Kind::Kill, node, node) }],
        Shape::Restart => {
            let at_us = from_us - STOPPING_US;
            vec![Fault { at_us, for_us: 2 * for_us, draw: STOPPING_US, ..fault(Kind::Restart, node, node) }]
        }
        Shape::Isolation => vec![fault(Kind::Isolate, node, node)],
        Shape::Mute => peers.map(|peer| fault(Kind::CutOneWay, node, peer)).collect(),
        Shape::Deaf => peers.map(|peer| fault(Kind::CutOneWay, peer, node)).collect(),
        Shape::Link(peer) => vec![match draw.below(4) {
            0 => fault(Kind::CutOneWay, node, peer),
            1 => Fault { draw: 1, ..fault(Kind::CutOneWay, peer, node) },
            _ => fault(Kind::Cut, node, peer),
        }],
        Shape::Slow => vec![fault(Kind::Slow, node, node)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::plan::Aim;

    #[test]
    fn a_plan_reads_back_the_outage_that_it_spells() {
        for seed in 0..100 {
            let mut random = Random::new(seed);
            let mut plan = Plan::draw(&random, 0, Aim::Tail);
            assert!(plan.outage().is_some(), "seed {seed} would time no command");
            for shape in [
                Shape::Freeze,
                Shape::Kill,
                Shape::Restart,
                Shape::Isolation,
                Shape::Mute,
                Shape::Deaf,
                Shape::Link(2),
                Shape::Slow,
            ] {
                let outage = Outage { shape, node: 1, from_us: 5_000_000, until_us: 7_000_000 };
                plan.faults = faults_of(outage, plan.nodes, &mut random);
                assert_eq!(plan.outage(), Some(outage));
            }
        }
    }
}
