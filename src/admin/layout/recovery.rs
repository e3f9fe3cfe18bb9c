//! Plans a recovery from a survey: the members that answer survive, and the others are lost.

use super::{ChangeError, PlanHash, Survey};
use crate::data::id::hash64;
use crate::ring::layout::Member;
use crate::ring::record::{Command, Record};
use crate::ring::recovery::Recovery;
use crate::wire::codec;

/// The consequences of continuing with only the members that answer.
#[derive(Clone, Debug)]
pub(crate) struct RecoveryPlan {
    /// Covers the cluster's identity, its epoch, the lost members and the new addresses.
    pub hash: PlanHash,
    pub recovery: Recovery,
    /// The recovered record.
    pub after: Record,
    /// The names of the survivors that started with an empty or restored store, and have not met every member since.
    pub new_stores: Vec<String>,
    /// True if the recovery abandons the layout change in progress.
    pub aborts_change: bool,
}

impl RecoveryPlan {
    pub(crate) fn of(survey: &Survey) -> Result<Self, ChangeError> {
        let record = &survey.record;
        let mut recovery = Recovery { epoch: record.epoch, lost: [].into(), moved: Vec::new() };
        for member in record.active() {
            match survey.reached(member).filter(|(_, status)| !status.is_retired) {
                None => drop(recovery.lost.insert(member.id)),
                Some((address, status)) if address != member.quic && status.member.quic != member.quic => {
                    recovery.moved.push(status.member.clone());
                }
                Some(_) => {}
            }
        }
        if !record.is_founded() {
            return Err(ChangeError::RecoveryNeedsRecord);
        } else if recovery.lost.is_empty() {
            return Err(ChangeError::NothingToRecover);
        }
        let after = record.after(&Command::Recover(recovery.clone()), |_| false)?;
        Ok(Self {
            hash: PlanHash(hash64(&codec::encode(&(record.origin, &recovery)))),
            new_stores: survey.without_vote(),
            aborts_change: after.phase() != record.phase(),
            recovery,
            after,
        })
    }

    pub(crate) fn lost(&self) -> impl Iterator<Item = &Member> {
        self.after.members().filter(|member| self.recovery.lost.contains(&member.id))
    }

    pub(crate) fn has_moved(&self, member: &Member) -> bool {
        self.recovery.moved.iter().any(|moved| moved.id == member.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::finalized;
    use crate::ring::recovery::Losses;

    fn survey(replicas: u8, silent: &[&str]) -> Survey {
        let mut survey = Survey::sample(&finalized(replicas, &["a", "b", "c"]), |_| ());
        survey.replies.retain(|address, _| !silent.contains(&&address[..1]));
        survey
    }

    #[test]
    fn a_plan_counts_the_partitions_by_their_lost_owners() {
        let losses = |replicas, silent| RecoveryPlan::of(&survey(replicas, silent)).map(|plan| plan.after.losses());
        assert_eq!(losses(3, &[]), Err(ChangeError::NothingToRecover));
        assert_eq!(losses(3, &["c"]), Ok(Losses { minority: 8, quorum: 0, all: 0 }));
        assert_eq!(losses(3, &["b", "c"]), Ok(Losses { minority: 0, quorum: 8, all: 0 }));
        assert_eq!(losses(1, &["a"]).unwrap().all + losses(1, &["b", "c"]).unwrap().all, 8);
    }

    #[test]
    fn a_survivor_at_another_address_gets_that_address_and_changes_the_hash() {
        let mut survey = survey(3, &["c"]);
        let before = RecoveryPlan::of(&survey).unwrap();
        let mut status = survey.replies.remove("b:1").unwrap().unwrap();
        status.member.quic = "new:1".into();
        survey.replies.insert("new:1".into(), Ok(status));
        let plan = RecoveryPlan::of(&survey).unwrap();
        assert_eq!((plan.after.layout.version, &plan.after.layout.members[1].quic[..]), (2, "new:1"));
        assert_ne!(plan.hash, before.hash);
    }
}
