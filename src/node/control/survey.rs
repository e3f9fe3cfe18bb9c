//! Polls the members for their votes and versions, which restores the vote of a node with an empty store.

use std::collections::BTreeMap;

use super::{Control, ControlOutbox, paxos};
use crate::data::id::NodeId;
use crate::node::in_turn::in_turn;
use crate::wire::control::{ControlBody, SurveyRoute, Vote};

/// A poll of all members that are not evicted, for their Paxos votes and the newest cluster version they support.
pub(super) struct MemberPoll {
    nonce: u64,
    /// For each member that has answered, the newest cluster version that it supports.
    versions: BTreeMap<NodeId, u16>,
}

impl Control {
    /// Starts a survey, unless one is running: asks all members that are not evicted for their Paxos votes and the
    /// newest cluster version they support.
    pub(super) fn start_survey(&mut self, out: &mut ControlOutbox) {
        if self.survey.is_none() {
            let nonce = self.draw();
            self.survey = Some(MemberPoll { nonce, versions: BTreeMap::new() });
            self.take_survey_answer(self.me, nonce, self.newest_version, Vote::default(), out);
            self.repeat_survey(out);
        }
    }

    /// Returns the names of the members that have not reported, in the current survey, that they support `version`.
    pub(super) fn members_below(&self, version: u16) -> Vec<String> {
        let reported = |node| self.survey.as_ref().and_then(|survey| survey.versions.get(&node).copied());
        let below = self.state.record.active().filter(|member| reported(member.id) < Some(version));
        below.map(|member| member.name.clone()).collect()
    }

    pub(super) fn repeat_survey(&self, out: &mut ControlOutbox) {
        let Some(survey) = &self.survey else { return };
        for member in self.members_to_ask(survey) {
            self.send(member, ControlBody::Survey { nonce: survey.nonce }, out);
        }
    }

    /// Returns the members that have not answered. The founders of a cluster all survey at once and at every tick, so each
    /// asks only a few at a time.
    fn members_to_ask(&self, survey: &MemberPoll) -> Vec<NodeId> {
        let members = self.state.record.active().map(|member| member.id);
        let silent: Vec<NodeId> = members.filter(|member| !survey.versions.contains_key(member)).collect();
        if self.is_founding() { in_turn(&silent, self.me.0.wrapping_add(self.ticks)).collect() } else { silent }
    }

    /// Records a member's answer to this node's request for Paxos votes and supported versions. A node with an empty
    /// store may have voted before it was wiped, so it votes only after it has copied the votes of all members that are
    /// not evicted.
    pub(super) fn take_survey_answer(
        &mut self,
        from: NodeId,
        nonce: u64,
        version: u16,
        vote: Vote,
        out: &mut ControlOutbox,
    ) {
        let Some(survey) = self.survey.as_mut().filter(|survey| survey.nonce == nonce) else { return };
        survey.versions.insert(from, version);
        if !self.state.may_vote {
            paxos::merge(&mut self.state.vote, vote);
            self.state.may_vote = self.state.record.active().all(|member| survey.versions.contains_key(&member.id));
            out.must_store |= self.state.may_vote;
        }
    }

    /// Repeats the unanswered questions through a member that has answered. Two replaced machines know only each other's
    /// old addresses, and changing those takes their votes.
    pub(super) fn repeat_survey_indirectly(&self, out: &mut ControlOutbox) {
        let Some(survey) = self.survey.as_ref().filter(|_| !self.state.may_vote) else { return };
        let relays: Vec<NodeId> = survey.versions.keys().copied().filter(|node| *node != self.me).collect();
        let Some(at) = self.reports_sent.checked_rem(relays.len()) else { return };
        for target in self.members_to_ask(survey) {
            let route = SurveyRoute { asker: self.me, target, nonce: survey.nonce };
            self.send(relays[at], ControlBody::RelayedSurvey(route), out);
        }
    }

    /// Answers a relayed survey if this node is its target, and otherwise passes it on.
    pub(super) fn take_relayed_survey(&self, from: NodeId, route: SurveyRoute, out: &mut ControlOutbox) {
        if route.target == self.me {
            let vote = Box::new(self.state.vote.clone());
            self.send(from, ControlBody::RelayedAnswer { route, version: self.newest_version, vote }, out);
        } else {
            self.send(route.target, ControlBody::RelayedSurvey(route), out);
        }
    }
}
