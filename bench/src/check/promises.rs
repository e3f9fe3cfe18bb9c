//! Derives from a run's consistency options what the checker may demand.

use tidewater::data::consistency::{Consistency, Level};

use super::anomalies::Promise;
use crate::args::Protocol;
use crate::load::workload::{Kind, Workload};
use crate::options::Options;
use crate::results::Health;
use crate::system_under_test::SystemUnderTest;

pub(crate) struct Promises {
    /// Whether a read must see all writes acknowledged before it. `None` if that cannot be determined.
    pub fresh_reads: Option<bool>,
    /// See [`World::majority_while`](crate::load::world::World::majority_while).
    pub majority_while: Option<Health>,
    pub contended: Promise,
}

impl Promises {
    pub fn of(options: &Options, workload: &Workload, subject: &SystemUnderTest) -> Self {
        let guarantees = options.guarantees();
        if guarantees.serial || !subject.is_tidewater {
            // One leader or Redis primary orders all commands on a key.
            return Self {
                fresh_reads: Some(guarantees.serial),
                majority_while: Some(Health::Hurt),
                contended: Promise::Serial,
            };
        }
        if guarantees.fallback.is_some() {
            return Self { fresh_reads: Some(false), majority_while: None, contended: Promise::Weak };
        }
        let (consistency, replicas) = (options.args.consistency(), subject.replicas);
        let (nodes, zones) = (subject.nodes.len(), subject.zones);
        let fresh_reads = match guarantees.max_age {
            Some(_) => Some(false),
            None => is_promised(consistency, replicas, nodes, zones, options.args.protocol() == Protocol::Native),
        };
        let deletes = workload.kinds().any(|kind| kind == Kind::Delete);
        let majority_while = majority_while(consistency, replicas, nodes, zones, deletes);
        let is_strict = fresh_reads == Some(true) && majority_while == Some(Health::Hurt);
        Self { fresh_reads, majority_while, contended: if is_strict { Promise::Majority } else { Promise::Weak } }
    }
}

/// Returns whether a read must see every write acknowledged before it.
///
/// That requires R + W > N and no fallback node in either quorum, so either receipts must reveal fallback nodes or none
/// may count. `nodes` and `zones` are 0 if unknown; the result is `None` if it depends on an unknown number.
fn is_promised(consistency: Consistency, replicas: u8, nodes: usize, zones: usize, has_receipts: bool) -> Option<bool> {
    let levels = [consistency.read, consistency.write];
    let needed: u16 = levels.iter().map(|level| u16::from(level.needed(replicas))).sum();
    if needed <= u16::from(replicas) {
        return Some(false);
    }
    // Local quorums of different zones do not intersect.
    let meets_all_zones = levels.iter().any(|level| matches!(level, Level::All | Level::EachQuorum));
    if levels.contains(&Level::LocalQuorum) && !meets_all_zones && zones != 1 {
        return if zones == 0 { None } else { Some(false) };
    }
    if has_receipts || consistency.owners_only {
        return Some(true);
    }
    (nodes > 0).then_some(nodes <= usize::from(replicas))
}

/// Returns the worst cluster state in which a write acknowledged without a receipt is certain to be on a majority of
/// its owners, or `None` if the consistency level never ensures that. `nodes` and `zones` are 0 if unknown.
fn majority_while(consistency: Consistency, replicas: u8, nodes: usize, zones: usize, deletes: bool) -> Option<Health> {
    let [read, write] = [consistency.read, consistency.write].map(|level| u16::from(level.needed(replicas)));
    // A delete first reads at the read level, and writes nothing if it finds nothing.
    let least = if deletes { read.min(write) } else { write };
    let is_majority = write * 2 > u16::from(replicas) && least + write > u16::from(replicas);
    if !is_majority || consistency.write == Level::LocalQuorum && zones != 1 {
        return None;
    }
    let has_stand_ins = !consistency.owners_only && !(1..=usize::from(replicas)).contains(&nodes);
    // Fallback nodes take part only while an owner is unreachable.
    Some(if has_stand_ins { Health::Calm } else { Health::Hurt })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_guarantee_if_fallback_nodes_may_count_unseen() {
        let quorum = Consistency::default();
        let is_promised = |consistency, replicas, nodes: usize, has_receipts| {
            super::is_promised(consistency, replicas, nodes, nodes.min(1), has_receipts)
        };
        assert_eq!(is_promised(quorum, 3, 3, false), Some(true), "all are owners");
        assert_eq!(is_promised(quorum, 3, 5, true), Some(true), "receipts reveal fallback nodes");
        assert_eq!(is_promised(quorum, 3, 5, false), Some(false));
        assert_eq!(is_promised(quorum, 3, 0, false), None, "there may be more nodes than owners");
        let owners_only = Consistency { owners_only: true, ..quorum };
        assert_eq!(is_promised(owners_only, 3, 5, false), Some(true));
        assert_eq!(is_promised(owners_only, 3, 0, false), Some(true), "however many there are");
        let one = Consistency { read: Level::Count(1), ..quorum };
        assert_eq!(is_promised(one, 3, 3, true), Some(false), "the quorums do not intersect");
    }

    #[test]
    fn local_quorums_of_different_zones_do_not_intersect() {
        use Level::{All, EachQuorum, LocalQuorum, Quorum};
        let promised =
            |read, write, zones| is_promised(Consistency { read, write, ..Consistency::default() }, 3, 3, zones, true);
        for (read, write) in [(LocalQuorum, LocalQuorum), (LocalQuorum, Quorum), (Quorum, LocalQuorum)] {
            assert_eq!(promised(read, write, 1), Some(true), "{read} {write}");
            assert_eq!(promised(read, write, 2), Some(false), "{read} {write}");
            assert_eq!(promised(read, write, 0), None, "{read} {write}: it is not known how many zones there are");
        }
        for (read, write) in [(LocalQuorum, EachQuorum), (LocalQuorum, All), (All, LocalQuorum), (Quorum, Quorum)] {
            assert_eq!(promised(read, write, 2), Some(true), "{read} {write}");
        }
    }

    #[test]
    fn fallback_nodes_and_weak_levels_ensure_no_majority() {
        let quorum = Consistency::default();
        let sure = |consistency, nodes, zones| majority_while(consistency, 3, nodes, zones, true);
        assert_eq!(sure(quorum, 3, 1), Some(Health::Hurt), "all are owners");
        assert_eq!(sure(quorum, 5, 1), Some(Health::Calm), "fallback nodes may count during a fault");
        assert_eq!(sure(quorum, 0, 0), Some(Health::Calm), "there may be more nodes than owners");
        assert_eq!(sure(Consistency { owners_only: true, ..quorum }, 5, 1), Some(Health::Hurt));
        for write in [Level::Any, Level::Count(1)] {
            assert_eq!(sure(Consistency { write, ..quorum }, 3, 1), None, "{write}");
        }
        let local = Consistency { write: Level::LocalQuorum, ..quorum };
        assert_eq!([1, 2].map(|zones| sure(local, 3, zones)), [Some(Health::Hurt), None]);
        let blind = Consistency { read: Level::Count(1), ..quorum };
        assert_eq!(sure(blind, 3, 1), None, "a deletion may find nothing");
        assert_eq!(majority_while(blind, 3, 3, 1, false), Some(Health::Hurt));
    }
}
