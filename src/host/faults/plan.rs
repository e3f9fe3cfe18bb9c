//! The set of active faults. It turns commands and time into packet rules, disk delays and a clock offset, without
//! any I/O.

use std::collections::BTreeMap;

use crate::data::id::NodeId;
use crate::net::fault::Rule;
use crate::wire::fault::{
    BANDWIDTH_BITS_PER_S, CLOCK_MAX_MS, ClockFault, DELAY_MAX_US, DISK_DELAY_MAX_US, DiskDelays, DiskFault, Doom,
    FAULT_MAX_MS, FaultOrder, NetworkFault, PAUSE_MAX_MS, PPM_MAX,
};

/// The most faults that one command may contain. The limit is high enough for one fault of every kind.
const FAULTS_MAX: usize = 16;

/// The active faults: at most one per peer and kind, plus one clock offset and one slow disk.
#[derive(Debug, Default)]
pub struct Plan {
    network: BTreeMap<(NodeId, Kind), Active<NetworkFault>>,
    clock: Option<Active<i64>>,
    disk: Option<Active<DiskDelays>>,
}

#[derive(Clone, Copy, Debug)]
struct Active<T> {
    value: T,
    /// The monotonic expiry time, or `None` if the fault lasts until it is healed.
    until_us: Option<u64>,
}

/// The kind of a network fault. A new fault replaces one of the same kind for the same peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    CutOut,
    CutIn,
    Loss,
    Duplicate,
    Delay,
    Jitter,
    Bandwidth,
}

impl Kind {
    fn of(fault: NetworkFault) -> Self {
        match fault {
            NetworkFault::CutOut => Self::CutOut,
            NetworkFault::CutIn => Self::CutIn,
            NetworkFault::Loss { .. } => Self::Loss,
            NetworkFault::Duplicate { .. } => Self::Duplicate,
            NetworkFault::Delay { .. } => Self::Delay,
            NetworkFault::Jitter { .. } => Self::Jitter,
            NetworkFault::Bandwidth { .. } => Self::Bandwidth,
        }
    }
}

impl Plan {
    /// Applies a command, or rejects it without changing the plan. Returns the process action (pause, kill or wipe) for
    /// the caller to perform, if any. `is_peer` identifies the other members of the layout.
    pub fn take(
        &mut self,
        now_us: u64,
        order: &FaultOrder,
        is_peer: impl Fn(NodeId) -> bool,
    ) -> Result<Option<Doom>, String> {
        match order {
            FaultOrder::Network { peers, faults, for_ms } => {
                let until_us = until_us(now_us, *for_ms)?;
                if peers.is_empty() || faults.is_empty() || faults.len() > FAULTS_MAX {
                    return Err(format!("name at least one peer and 1 to {FAULTS_MAX} faults"));
                }
                if let Some(unknown) = peers.iter().find(|peer| !is_peer(**peer)) {
                    return Err(format!("{unknown} is not a peer in the layout"));
                }
                faults.iter().try_for_each(|fault| validate(*fault))?;
                for peer in peers {
                    for fault in faults {
                        let at = (*peer, Kind::of(*fault));
                        if is_off(*fault) {
                            self.network.remove(&at);
                        } else {
                            self.network.insert(at, Active { value: *fault, until_us });
                        }
                    }
                }
                Ok(None)
            }
            FaultOrder::SlowDisk { delays, for_ms } => {
                let until_us = until_us(now_us, *for_ms)?;
                if delays.read_us.max(delays.write_us) > DISK_DELAY_MAX_US {
                    return Err(format!("a disk read or write is delayed by {DISK_DELAY_MAX_US} us at most"));
                }
                self.disk = (*delays != DiskDelays::default()).then_some(Active { value: *delays, until_us });
                Ok(None)
            }
            FaultOrder::Heal => {
                *self = Self::default();
                Ok(None)
            }
            FaultOrder::HealPeers { peers } => {
                self.network.retain(|(peer, _), _| !peers.contains(peer));
                Ok(None)
            }
            FaultOrder::Clock { offset_ms, for_ms } => {
                let until_us = until_us(now_us, *for_ms)?;
                if offset_ms.unsigned_abs() > CLOCK_MAX_MS.unsigned_abs() {
                    return Err(format!("the clock can be set at most {CLOCK_MAX_MS} ms off, not {offset_ms}"));
                }
                self.clock = (*offset_ms != 0).then_some(Active { value: *offset_ms, until_us });
                Ok(None)
            }
            FaultOrder::Pause { for_ms } if *for_ms == 0 || *for_ms > PAUSE_MAX_MS => {
                Err(format!("a pause lasts 1 to {PAUSE_MAX_MS} ms, not {for_ms}"))
            }
            FaultOrder::Pause { for_ms } => Ok(Some(Doom::Pause { for_ms: *for_ms })),
            FaultOrder::Kill => Ok(Some(Doom::Kill)),
            FaultOrder::Wipe => Ok(Some(Doom::Wipe)),
        }
    }

    /// Removes expired faults. Returns true if any was removed.
    pub fn expire(&mut self, now_us: u64) -> bool {
        let before = (self.network.len(), self.clock.is_some(), self.disk.is_some());
        self.network.retain(|_, active| active.until_us.is_none_or(|until_us| until_us > now_us));
        self.clock = self.clock.filter(|active| active.until_us.is_none_or(|until_us| until_us > now_us));
        self.disk = self.disk.filter(|active| active.until_us.is_none_or(|until_us| until_us > now_us));
        before != (self.network.len(), self.clock.is_some(), self.disk.is_some())
    }

    /// The monotonic time at which the next fault expires.
    pub fn poll_timeout(&self) -> Option<u64> {
        let network = self.network.values().filter_map(|active| active.until_us);
        let disk = self.disk.and_then(|active| active.until_us);
        network.chain(self.clock.and_then(|active| active.until_us)).chain(disk).min()
    }

    /// The packet rules for each affected peer. A peer with only a bandwidth limit has the default rule.
    pub fn rules(&self) -> BTreeMap<NodeId, Rule> {
        let mut rules: BTreeMap<NodeId, Rule> = BTreeMap::new();
        for ((peer, _), active) in &self.network {
            let rule = rules.entry(*peer).or_default();
            match active.value {
                NetworkFault::CutOut => rule.cut_out = true,
                NetworkFault::CutIn => rule.cut_in = true,
                NetworkFault::Loss { ppm } => rule.loss_ppm = ppm,
                NetworkFault::Duplicate { ppm } => rule.duplicate_ppm = ppm,
                NetworkFault::Delay { us } => rule.delay_us = us,
                NetworkFault::Jitter { us } => rule.jitter_us = us,
                NetworkFault::Bandwidth { .. } => {}
            }
        }
        rules
    }

    /// Each peer with a bandwidth limit, and its rate in bytes per second.
    pub fn bandwidths(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.network.iter().filter_map(|((peer, _), active)| match active.value {
            NetworkFault::Bandwidth { bits_per_s } => Some((*peer, bits_per_s / 8)),
            _ => None,
        })
    }

    pub fn disk(&self, now_us: u64) -> Option<DiskFault> {
        let active = self.disk?;
        let DiskDelays { read_us, write_us } = active.value;
        Some(DiskFault { read_us, write_us, left_ms: active.left_ms(now_us) })
    }

    pub fn disk_delays(&self) -> DiskDelays {
        self.disk.map(|active| active.value).unwrap_or_default()
    }

    /// Each active network fault, with its peer and its remaining milliseconds.
    pub fn network(&self, now_us: u64) -> impl Iterator<Item = (NodeId, NetworkFault, Option<u64>)> {
        self.network.iter().map(move |((peer, _), active)| (*peer, active.value, active.left_ms(now_us)))
    }

    pub fn clock(&self, now_us: u64) -> Option<ClockFault> {
        self.clock.map(|active| ClockFault { offset_ms: active.value, left_ms: active.left_ms(now_us) })
    }

    pub fn clock_offset_ms(&self) -> i64 {
        self.clock.map_or(0, |active| active.value)
    }
}

impl<T> Active<T> {
    fn left_ms(&self, now_us: u64) -> Option<u64> {
        self.until_us.map(|until_us| until_us.saturating_sub(now_us).div_ceil(1_000))
    }
}

fn until_us(now_us: u64, for_ms: Option<u64>) -> Result<Option<u64>, String> {
    match for_ms {
        Some(for_ms) if for_ms == 0 || for_ms > FAULT_MAX_MS => Err(format!(
            "a fault lasts 1 to {FAULT_MAX_MS} ms, or until it is healed if no duration is given; not {for_ms}"
        )),
        for_ms => Ok(for_ms.map(|for_ms| now_us + for_ms * 1_000)),
    }
}

fn validate(fault: NetworkFault) -> Result<(), String> {
    match fault {
        NetworkFault::Bandwidth { bits_per_s: rate @ 1.. } if !BANDWIDTH_BITS_PER_S.contains(&rate) => {
            Err("a link can be limited to between 100 kbit/s and 100 Gbit/s".into())
        }
        NetworkFault::Loss { ppm } | NetworkFault::Duplicate { ppm } if ppm > PPM_MAX => {
            Err(format!("{ppm} of a million packets is more than all"))
        }
        NetworkFault::Delay { us } | NetworkFault::Jitter { us } if us > DELAY_MAX_US => {
            Err(format!("a packet is delayed by {DELAY_MAX_US} us at most, not {us}"))
        }
        _ => Ok(()),
    }
}

/// Returns true if `fault` has a zero rate or delay, which removes the active fault of that kind.
fn is_off(fault: NetworkFault) -> bool {
    match fault {
        NetworkFault::CutOut | NetworkFault::CutIn => false,
        NetworkFault::Loss { ppm } | NetworkFault::Duplicate { ppm } => ppm == 0,
        NetworkFault::Delay { us } | NetworkFault::Jitter { us } => us == 0,
        NetworkFault::Bandwidth { bits_per_s } => bits_per_s == 0,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const PEER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);

    fn take(plan: &mut Plan, now_us: u64, order: FaultOrder) -> Result<Option<Doom>, String> {
        plan.take(now_us, &order, |node| [PEER, OTHER].contains(&node))
    }

    fn network(faults: impl IntoIterator<Item = NetworkFault>, for_ms: Option<u64>) -> FaultOrder {
        FaultOrder::network([PEER], faults, for_ms)
    }

    #[test]
    fn fault_kinds_are_independent_and_a_later_fault_replaces_its_kind() {
        let mut plan = Plan::default();
        take(&mut plan, 0, network([NetworkFault::Loss { ppm: 10 }, NetworkFault::Delay { us: 5 }], None)).unwrap();
        take(&mut plan, 0, network([NetworkFault::Loss { ppm: 20 }], None)).unwrap();
        take(&mut plan, 0, FaultOrder::cut([OTHER], None)).unwrap();
        let rules = plan.rules();
        assert_eq!(rules[&PEER], Rule { loss_ppm: 20, delay_us: 5, ..Rule::default() });
        assert_eq!(rules[&OTHER], Rule { cut_out: true, cut_in: true, ..Rule::default() });
        take(&mut plan, 0, network([NetworkFault::Loss { ppm: 0 }, NetworkFault::Delay { us: 0 }], None)).unwrap();
        assert_eq!(plan.rules().keys().collect::<Vec<_>>(), [&OTHER]);
        take(&mut plan, 0, FaultOrder::cut([PEER], None)).unwrap();
        take(&mut plan, 0, FaultOrder::HealPeers { peers: vec![OTHER] }).unwrap();
        assert_eq!(plan.rules().keys().collect::<Vec<_>>(), [&PEER]);
        take(&mut plan, 0, FaultOrder::Heal).unwrap();
        assert!(plan.rules().is_empty());
    }

    #[test]
    fn only_faults_with_a_duration_expire() {
        let mut plan = Plan::default();
        take(&mut plan, 1_000, FaultOrder::cut([PEER], Some(20))).unwrap();
        take(&mut plan, 1_000, network([NetworkFault::Loss { ppm: 7 }], None)).unwrap();
        take(&mut plan, 1_000, FaultOrder::Clock { offset_ms: -5_000, for_ms: Some(10) }).unwrap();
        assert_eq!(plan.poll_timeout(), Some(11_000));
        assert_eq!(plan.clock(6_000), Some(ClockFault { offset_ms: -5_000, left_ms: Some(5) }));
        assert!(!plan.expire(10_999));
        assert!(plan.expire(11_000));
        assert_eq!((plan.clock_offset_ms(), plan.poll_timeout()), (0, Some(21_000)));
        assert!(plan.expire(21_000));
        assert_eq!(plan.rules()[&PEER], Rule { loss_ppm: 7, ..Rule::default() });
        assert_eq!(plan.poll_timeout(), None);
        assert_eq!(plan.network(99).collect::<Vec<_>>(), [(PEER, NetworkFault::Loss { ppm: 7 }, None)]);
    }

    #[test]
    fn an_invalid_command_is_explained_and_changes_nothing() {
        let mut plan = Plan::default();
        take(&mut plan, 0, FaultOrder::cut([PEER], None)).unwrap();
        let before = plan.rules();
        for (order, expected) in [
            (FaultOrder::cut([], None), "at least one peer"),
            (network([], None), "at least one peer"),
            (FaultOrder::cut([NodeId(1)], None), "not a peer"),
            (FaultOrder::cut([OTHER], Some(0)), "a fault lasts 1 to 86400000 ms"),
            (FaultOrder::cut([OTHER], Some(FAULT_MAX_MS + 1)), "a fault lasts 1 to 86400000 ms"),
            (network([NetworkFault::Loss { ppm: PPM_MAX + 1 }], None), "more than all"),
            (network([NetworkFault::Delay { us: DELAY_MAX_US + 1 }], None), "delayed by 10000000 us at most"),
            (FaultOrder::Pause { for_ms: 0 }, "a pause lasts 1 to 600000 ms"),
            (FaultOrder::Pause { for_ms: PAUSE_MAX_MS + 1 }, "a pause lasts"),
            (FaultOrder::Clock { offset_ms: CLOCK_MAX_MS + 1, for_ms: None }, "at most 86400000 ms off"),
            (FaultOrder::Clock { offset_ms: i64::MIN, for_ms: None }, "at most 86400000 ms off"),
            (FaultOrder::Clock { offset_ms: 1, for_ms: Some(0) }, "a fault lasts"),
        ] {
            let error = take(&mut plan, 0, order.clone()).expect_err(&format!("{order:?}"));
            assert!(error.contains(expected), "{order:?}: {error}");
            assert_eq!((plan.rules(), plan.clock_offset_ms()), (before.clone(), 0), "{order:?}");
        }
    }

    #[test]
    fn process_faults_are_returned_and_leave_no_state() {
        let mut plan = Plan::default();
        assert_eq!(take(&mut plan, 0, FaultOrder::Pause { for_ms: 9 }), Ok(Some(Doom::Pause { for_ms: 9 })));
        assert_eq!(take(&mut plan, 0, FaultOrder::Kill), Ok(Some(Doom::Kill)));
        assert_eq!(take(&mut plan, 0, FaultOrder::Wipe), Ok(Some(Doom::Wipe)));
        assert!(plan.rules().is_empty() && plan.clock(0).is_none());
    }

    #[test]
    fn a_bandwidth_limit_is_independent_of_packet_loss() {
        let mut plan = Plan::default();
        take(&mut plan, 0, network([NetworkFault::Loss { ppm: 7 }], None)).unwrap();
        take(&mut plan, 0, FaultOrder::bandwidth([PEER, OTHER], 8_000_000, Some(5))).unwrap();
        take(&mut plan, 0, FaultOrder::bandwidth([OTHER], 0, None)).unwrap();
        for rate in [1, 99_000, 100_000_001_000, u64::MAX] {
            assert!(take(&mut plan, 0, FaultOrder::bandwidth([PEER], rate, None)).unwrap_err().contains("100 kbit/s"));
        }
        assert_eq!(plan.bandwidths().collect::<Vec<_>>(), [(PEER, 1_000_000)]);
        assert_eq!(plan.rules(), [(PEER, Rule { loss_ppm: 7, ..Rule::default() })].into());
        assert!(plan.expire(5_000));
        assert_eq!((plan.bandwidths().count(), plan.rules().len()), (0, 1));
    }

    #[test]
    fn a_slow_disk_ends_by_expiry_healing_or_zero_delays() {
        let slow = |ms, for_ms| FaultOrder::slow_disk(Duration::from_millis(ms), Duration::ZERO, for_ms);
        let mut plan = Plan::default();
        for end in [FaultOrder::Heal, slow(0, None)] {
            take(&mut plan, 0, slow(2, None)).unwrap();
            take(&mut plan, 0, FaultOrder::HealPeers { peers: vec![PEER] }).unwrap();
            assert!(take(&mut plan, 0, slow(1_001, None)).unwrap_err().contains("1000000 us at most"));
            assert_eq!(plan.disk_delays(), DiskDelays { read_us: 2_000, write_us: 0 });
            take(&mut plan, 0, end).unwrap();
            assert_eq!(plan.disk(0), None);
        }
        take(&mut plan, 0, slow(2, Some(9))).unwrap();
        assert_eq!((plan.poll_timeout(), plan.disk(4_000).unwrap().left_ms), (Some(9_000), Some(5)));
        assert!(plan.expire(9_000) && plan.disk(9_000).is_none());
    }
}
