//! The voter of one partition: promises ballots, accepts proposals, and applies those that are chosen.

use super::SerialContext;
use super::command::{Command, Origin};
use super::peers::Peers;
use super::time::serial_time_ms;
use crate::data::id::{Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::{Overlay, corrupt, decode, try_scan};
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::serial::{Consent, Objection, Place, Proposal, Question, Report, Round, SerialBody, Task, Vote};

/// The first byte of a vote's key in the `Meta` space. The partition follows. The value is the vote and its trust.
const TAG: u8 = b'v';
/// A voter refuses other candidates for this long after its leader began a round. Two owners that cannot reach each
/// other would otherwise displace each other forever.
pub(super) const LOYALTY_US: u64 = 500_000;
/// A voter that hears no decision about a proposal for this long asks for one.
const SETTLE_US: u64 = 1_500_000;
/// A voter asks for the decision this long after a plain request began to wait for it.
const HURRY_US: u64 = 200_000;
/// The interval at which a voter that lacks earlier positions checks whether they have arrived.
const CATCH_UP_US: u64 = 5_000;

/// How far a voter can rely on its stored vote. Only the difference between `Lost` and the others is stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trust {
    /// The node may have cast a vote that it has forgotten. It must copy the votes of all other owners.
    Lost,
    /// The node has restarted, and first gives the reachable owners a chance to show that its disk is an old copy.
    Unchecked,
    Full,
}

pub(super) struct Voter {
    pub partition: Partition,
    pub vote: Vote,
    pub trust: Trust,
    /// The latest round of an elected leader, and the time at which it first arrived.
    followed: Option<(Round, u64)>,
    /// A proposal that must wait for earlier positions, and the time at which it is dropped.
    offered: Option<(Proposal, u64)>,
    settle_at_us: u64,
    /// True if the stored vote still has deltas that the replica has applied.
    stores_applied: bool,
    /// The number of positions that the replica has got from whole proposals since the start, and not from anti-entropy.
    pub decided_count: u64,
    /// The serial time of the latest of those proposals.
    pub decided_ms: u64,
}

fn key(partition: Partition) -> Vec<u8> {
    [&[TAG][..], &partition.0.to_be_bytes()].concat()
}

/// Decodes a raw `Meta` record into its partition, vote and trust. Returns `None` if the record is not a valid vote.
pub(crate) fn inspect_vote(key: &[u8], value: &[u8]) -> Option<(Partition, Vote, bool)> {
    let partition = Partition(u16::from_be_bytes(key.strip_prefix(&[TAG])?.try_into().ok()?));
    let (vote, is_trusted) = decode(value, "a serial vote").ok()?;
    Some((partition, vote, is_trusted))
}

/// Adds to `batch` the writes that keep an old copy of a store from voting until it has heard from all other owners.
pub(crate) fn distrust_votes(store: &dyn Storage, batch: &mut Batch) -> Result<(), StoreError> {
    for voter in Voter::load_all(&Overlay::new(store), |_| true)? {
        batch.put(Space::Meta, key(voter.partition), codec::encode(&(&voter.vote, false)));
    }
    Ok(())
}

impl Voter {
    pub fn new(partition: Partition) -> Self {
        Self {
            partition,
            vote: Vote::default(),
            trust: Trust::Lost,
            followed: None,
            offered: None,
            settle_at_us: 0,
            stores_applied: false,
            decided_count: 0,
            decided_ms: 0,
        }
    }

    pub fn load_all(overlay: &Overlay, is_mine: impl Fn(Partition) -> bool) -> Result<Vec<Self>, StoreError> {
        let mut voters = Vec::new();
        try_scan(overlay, Space::Meta, &[TAG], &[TAG + 1], |key, value| {
            let (partition, vote, is_trusted) = inspect_vote(key, value).ok_or_else(|| corrupt("a serial vote"))?;
            let trust = if is_trusted { Trust::Full } else { Trust::Lost };
            voters.extend(is_mine(partition).then(|| Self { vote, trust, ..Self::new(partition) }));
            Ok(true)
        })?;
        Ok(voters)
    }

    pub fn store(&mut self, overlay: &mut Overlay) {
        self.stores_applied = false;
        overlay.put(Space::Meta, key(self.partition), codec::encode(&(&self.vote, self.trust != Trust::Lost)));
    }

    pub fn delete(&self, overlay: &mut Overlay) {
        overlay.delete(Space::Meta, key(self.partition));
    }

    pub fn may_vote(&self) -> bool {
        self.trust == Trust::Full
    }

    /// Returns true if another owner's vote shows that this node, `me`, has restarted on an old copy of its disk. A leader
    /// fsyncs its own vote before it asks for others, so no owner can know a later round of this node than the node does.
    pub fn has_forgotten(&self, me: NodeId, theirs: &Vote) -> bool {
        let round = |vote: &Vote| vote.accepted.as_ref().map(|proposal| proposal.round);
        self.trust == Trust::Unchecked
            && (theirs.promised.filter(|ballot| ballot.node == me) > self.vote.promised
                || round(theirs).filter(|round| round.ballot.node == me) > round(&self.vote))
    }

    /// Shortens the wait for the decision about the accepted proposal, and returns its end.
    pub fn hurry(&mut self, now_us: u64) -> u64 {
        self.settle_at_us = self.settle_at_us.min(now_us + HURRY_US);
        self.settle_at_us
    }

    /// Ends a shortened wait for the decision, if the proposal is from `leader`, which has become unresponsive.
    pub fn stop_awaiting(&mut self, leader: NodeId, now_us: u64) {
        let is_proposer = self.vote.accepted.as_ref().is_some_and(|proposal| proposal.round.ballot.node == leader);
        if is_proposer && self.settle_at_us <= now_us + HURRY_US {
            self.settle_at_us = now_us;
        }
    }

    /// Raises this vote to `vote` wherever that is higher, and has it fsynced before any serial message leaves.
    pub fn raise(&mut self, cx: &mut SerialContext, vote: Vote) {
        let round = |vote: &Vote| vote.accepted.as_ref().map(|proposal| proposal.round);
        self.vote.promised = self.vote.promised.max(vote.promised);
        if round(&vote) > round(&self.vote) {
            (self.vote.accepted, self.settle_at_us) = (vote.accepted, cx.now.mono_us + SETTLE_US);
        }
        debug_assert!(round(&self.vote).map(|it| it.ballot) <= self.vote.promised, "an acceptance implies a promise");
        self.store(cx.overlay);
        cx.out.sync_if(!cx.has_bug(InjectedBug::SerialVotesNotSynced));
    }

    /// Returns the accepted writes that the replica does not have.
    pub fn undecided(&self) -> &[Delta] {
        self.vote.accepted.as_ref().map_or(&[], |proposal| &proposal.deltas)
    }

    /// Returns the partition's leader, if it has recently been active.
    pub fn leader(&self, cx: &SerialContext, peers: &Peers) -> Option<NodeId> {
        let (Round { ballot, .. }, since_us) = self.followed?;
        let is_able = cx.responds(ballot.node)
            && !cx.steps_aside(self.partition, ballot.node)
            && !peers.spares(cx, self.partition, ballot.node);
        (cx.now.mono_us < since_us + LOYALTY_US && is_able).then_some(ballot.node)
    }

    pub fn forget_leader(&mut self, node: NodeId) {
        self.followed.take_if(|(round, _)| round.ballot.node == node);
    }

    pub fn forget_any_leader(&mut self) {
        (self.followed, self.offered) = (None, None);
    }

    /// Answers another node's question.
    pub fn handle(
        &mut self,
        cx: &mut SerialContext,
        peers: &Peers,
        round: Round,
        question: Question,
    ) -> Result<(), StoreError> {
        let (partition, asker) = (self.partition, round.ballot.node);
        let result = match self.objection(cx, peers, round, &question) {
            Some(objection) => Err(objection),
            None => {
                if let Question::Accept { proposal, seen } = &question {
                    if self.vote.accepted.as_ref().is_some_and(|accepted| accepted.round > round) {
                        return Ok(());
                    }
                    // A vote holds one proposal, so the replicas of a majority must hold all earlier ones.
                    if cx.applied(partition)? < proposal.base && !cx.has_bug(InjectedBug::GapsAccepted) {
                        self.follow(cx, round);
                        self.offered = Some((proposal.clone(), cx.now.mono_us + SETTLE_US));
                        cx.pull(asker, partition);
                        return cx.note_context(asker, partition, seen);
                    }
                }
                Ok(self.consent(cx, round, &question)?)
            }
        };
        cx.send(asker, partition, SerialBody::Reply { round, result });
        Ok(())
    }

    fn objection(&self, cx: &SerialContext, peers: &Peers, round: Round, question: &Question) -> Option<Objection> {
        let has_other_leader = self.leader(cx, peers).is_some_and(|leader| leader != round.ballot.node);
        let higher = self.vote.promised.filter(|promised| *promised > round.ballot);
        if !self.may_vote() {
            Some(Objection::Recovering)
        } else if has_other_leader && (higher.is_some() || *question == Question::Prepare) {
            Some(Objection::HasLeader)
        } else {
            higher.map(Objection::Outbid)
        }
    }

    /// Casts a vote. The caller has checked that the round's ballot is not below the promised one.
    pub fn consent(
        &mut self,
        cx: &mut SerialContext,
        round: Round,
        question: &Question,
    ) -> Result<Consent, StoreError> {
        let (promised, mut accepted) = (Some(round.ballot), None);
        debug_assert!(self.may_vote(), "an owner votes only while it can rely on its stored vote");
        debug_assert!(self.vote.promised <= promised, "a voter never consents to a ballot below its promise");
        match question {
            Question::Prepare => {
                // Even the former leader is a mere candidate again, and may give up.
                self.followed = None;
                self.raise(cx, Vote { promised, accepted: None });
                accepted = self.vote.accepted.clone();
            }
            Question::Confirm => self.follow(cx, round),
            Question::Accept { proposal, .. } => {
                self.follow(cx, round);
                self.raise(cx, Vote { promised, accepted: Some(proposal.clone()) });
            }
        }
        Ok(Consent { accepted, ..self.plain_consent(cx)? })
    }

    /// Answers a survey. The voter promises nothing, and stores nothing.
    pub fn report(&self, cx: &mut SerialContext) -> Result<Option<Report>, StoreError> {
        let consent = self.plain_consent(cx)?;
        let (last, time_ms) =
            self.vote.accepted.as_ref().map_or((0, 0), |proposal| (proposal.last(), proposal.time_ms));
        let place = Place {
            position: last.max(consent.seen.greatest(Incarnation::SERIAL)),
            time_ms: serial_time_ms(cx, time_ms),
        };
        Ok(self.may_vote().then_some(Report { place, consent }))
    }

    /// Returns a consent that tells only which writes the replica has.
    fn plain_consent(&self, cx: &mut SerialContext) -> Result<Consent, StoreError> {
        // A restarted owner catches up only once all others respond. Until then, a leader must not wait for the plain
        // writes that the owner may have lost with its power, or a majority could not serve.
        let can_catch_up = cx.view.owners(self.partition).all(|node| cx.responds(node));
        let state = cx.replica.state(cx.overlay, self.partition)?;
        let is_bootstrapping = state.novice || state.tail_lost && can_catch_up;
        Ok(Consent { seen: cx.seen(self.partition)?.clone(), is_bootstrapping, accepted: None })
    }

    /// Renews the loyalty to a leader. A repeated question does not count, because its leader may hear no answers.
    fn follow(&mut self, cx: &SerialContext, round: Round) {
        if self.followed.is_none_or(|(latest, _)| latest < round) {
            self.followed = Some((round, cx.now.mono_us));
        }
    }

    /// Applies the chosen proposal of `round`, if this voter has it. Otherwise anti-entropy delivers the writes.
    pub fn apply(&mut self, cx: &mut SerialContext, round: Round) -> Result<(), StoreError> {
        let offered = self.offered.take_if(|(proposal, _)| proposal.round == round).map(|(proposal, _)| proposal);
        let before = cx.applied(self.partition)?;
        // A checkpoint must not have a proposal without the earlier ones.
        let offered = offered.filter(|_| !cx.awaits_checkpoint());
        let chosen = offered.iter().chain(&self.vote.accepted).find(|proposal| proposal.round == round);
        for delta in chosen.iter().flat_map(|proposal| proposal.deltas.iter()) {
            let seen = &cx.replica.state(cx.overlay, self.partition)?.seen;
            if !cx.exchange.is_to_bring(self.partition, seen, delta.mutations.iter().map(|mutation| mutation.dot)) {
                cx.apply_chosen(delta)?;
            }
        }
        let after = cx.applied(self.partition)?;
        if let Some(proposal) = chosen.filter(|proposal| (proposal.base, proposal.last()) == (before, after)) {
            (self.decided_count, self.decided_ms) = (self.decided_count + after - before, proposal.time_ms);
        }
        Ok(())
    }

    /// Acts on the positions that have reached the replica. Returns a command if a proposal has stayed undecided.
    pub fn advance(&mut self, cx: &mut SerialContext, peers: &Peers) -> Result<Option<Command>, StoreError> {
        let (now_us, applied) = (cx.now.mono_us, cx.applied(self.partition)?);
        self.offered.take_if(|(_, until_us)| *until_us <= now_us);
        if let Some((proposal, _)) = self.offered.take_if(|(proposal, _)| proposal.base <= applied) {
            self.handle(cx, peers, proposal.round, Question::Accept { proposal, seen: Default::default() })?;
        }
        // On a busy partition, the next vote comes first and saves this write.
        if self.stores_applied && now_us >= self.settle_at_us {
            self.store(cx.overlay);
        }
        let Some(accepted) = self.vote.accepted.as_mut().filter(|one| !one.deltas.is_empty()) else { return Ok(None) };
        if accepted.last() <= applied {
            // The replica has these writes, or those of a later proposal that has taken their positions.
            (accepted.base, accepted.deltas) = (accepted.last(), Default::default());
            self.stores_applied = true;
        } else if now_us >= self.settle_at_us {
            self.settle_at_us = now_us + SETTLE_US;
            return Ok(Some(Command::new(cx, Origin::Voter, self.partition, Task::Settle, SETTLE_US)));
        }
        Ok(None)
    }

    pub fn due_us(&self, cx: &SerialContext) -> u64 {
        match self.offered {
            Some(_) => cx.now.mono_us + CATCH_UP_US,
            None if self.undecided().is_empty() && !self.stores_applied => u64::MAX,
            None => self.settle_at_us,
        }
    }
}
