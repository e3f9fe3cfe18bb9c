//! Plans the change that makes a given list of nodes the cluster's members.

use super::operator::may_pass;
use super::{ChangeError, Edit, LayoutPlan, Operator, Survey};
use crate::admin::format::counted;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::CommandError;

/// The zone of a node whose settings name none.
pub(crate) const DEFAULT_ZONE: &str = "default";

/// The members that a cluster should have.
#[derive(Default)]
pub(crate) struct MemberList {
    /// The QUIC address of each member.
    pub addresses: Vec<String>,
    pub replicas: Option<u8>,
    /// True if present members take the zones in their own settings. New members always do.
    pub adopts_zones: bool,
    /// True if nothing may change until every node has a zone in its own settings.
    pub waits_for_zones: bool,
    /// True if the addresses at which the layout has no member are ignored.
    pub removes_only: bool,
}

impl MemberList {
    /// Returns the layout after `current` that has the members `wanted`, or `None` if `current` has them already.
    fn next_layout(&self, current: &Layout, mut wanted: Vec<Member>) -> Result<Option<Layout>, ChangeError> {
        wanted.sort_by(|a, b| a.name.cmp(&b.name));
        if let Some(pair) = wanted.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(ChangeError::Invalid(format!("two of the addresses lead to a node called {}", pair[0].name)));
        }
        let replicas = self.replicas.unwrap_or(current.replicas);
        if wanted.len() < replicas.into() {
            return Err(ChangeError::Invalid(format!(
                "{replicas} replicas need {replicas} members, but the list has {}; name more nodes, or lower --replicas",
                counted(wanted.len() as u64, "member")
            )));
        }
        let next = Layout { members: wanted, replicas, ..current.successor() };
        if next == current.successor() { Ok(None) } else { Edit::default().next_layout(current, Some(next)).map(Some) }
    }
}

impl Operator {
    /// Returns the plan that gives the surveyed cluster the members in `list`, or `None` if it has them already. Fails if a
    /// member that must leave is down, because it may hold the only copy of a write.
    pub(crate) async fn plan_members(
        &self,
        survey: &Survey,
        list: &MemberList,
    ) -> Result<Option<LayoutPlan>, ChangeError> {
        let (record, mut wanted) = (&survey.record, Vec::new());
        if list.removes_only && record.active().all(|member| list.addresses.contains(&member.quic)) {
            return Ok(None);
        }
        let is_member = |address: &str| record.active().any(|member| member.quic == address);
        for address in list.addresses.iter().filter(|address| !list.removes_only || is_member(address)) {
            wanted.push(self.member_at(survey, address, list.adopts_zones).await?);
        }
        // The first member to leave the default zone would receive a copy of every partition.
        if let Some(member) = wanted.iter().find(|member| list.waits_for_zones && member.zone == DEFAULT_ZONE) {
            return Err(ChangeError::NoZone(member.name.clone()));
        }
        let leavers = record.active().filter(|member| wanted.iter().all(|kept| kept.id != member.id));
        let down: Vec<String> =
            leavers.filter(|member| survey.status(member).is_none()).map(|member| member.name.clone()).collect();
        let next = list.next_layout(&record.layout, wanted)?;
        if !down.is_empty() {
            return Err(ChangeError::LeaversDown(down));
        } else if !record.is_stable() {
            return Err(CommandError::InProgress.into());
        }
        let Some(next) = next else {
            let down = survey.down();
            return if down.is_empty() { Ok(None) } else { Err(CommandError::MembersDown(down).into()) };
        };
        let plan = self.plan(survey, next).await?;
        Self::check(survey, &plan)?;
        Ok(Some(plan))
    }

    /// Returns the entry that the node at `address` should have in the layout.
    async fn member_at(&self, survey: &Survey, address: &str, adopts_zone: bool) -> Result<Member, ChangeError> {
        let record = &survey.record;
        if let Some(member) = record.active().find(|member| member.quic == address && !adopts_zone) {
            return Ok(member.clone());
        }
        let own = self.joiner(record, address).await?.member;
        Ok(match record.active().find(|member| member.id == own.id) {
            Some(member) if adopts_zone => Member { zone: own.zone, ..member.clone() },
            Some(member) => member.clone(),
            None => own,
        })
    }
}

impl ChangeError {
    /// Returns true if the error can end without an operator, as when nodes are still starting.
    pub(crate) fn is_temporary(&self) -> bool {
        use CommandError::{InProgress, Stale, Undecided};
        match self {
            Self::Refused(refusal) => may_pass(refusal) || matches!(refusal, InProgress | Stale { .. } | Undecided),
            Self::NoAnswer(_) | Self::NoReply { .. } | Self::AwaitsMembers(_) | Self::CannotVote { .. } => true,
            Self::JoinerSilent { .. } | Self::NoZone(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::layout;

    #[test]
    fn a_list_is_compared_by_its_members_and_keeps_the_replica_count() {
        let current = layout(3, &["a", "b", "c"]);
        let next = |names: &[&str], replicas| {
            let members = names.iter().flat_map(|name| layout(1, &[name]).members).collect();
            MemberList { replicas, ..MemberList::default() }.next_layout(&current, members)
        };
        assert_eq!(next(&["c", "a", "b"], None), Ok(None));
        let replaced = Layout { members: layout(3, &["a", "b", "d"]).members, ..current.successor() };
        assert_eq!(next(&["d", "a", "b"], None), Ok(Some(replaced)));
        assert!(next(&["a", "b"], None).unwrap_err().to_string().contains("3 replicas need 3 members"));
        assert!(next(&["a", "b"], Some(2)).is_ok_and(|layout| layout.is_some()));
        assert!(next(&["a", "b", "b"], None).unwrap_err().to_string().contains("a node called b"));
    }
}
