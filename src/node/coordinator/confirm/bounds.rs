//! Holds a request to its session token and its maximum age, and builds the proof for its reply.
//!
//! Each read phase first determines whether the local replica suffices. If it does not, a maximum age turns the phase
//! into a strict quorum read, and a token adds a [`Demand`] to the phase's consistency level.

use super::Confirmer;
use crate::data::clock::Hlc;
use crate::data::consistency::Level;
use crate::data::id::{Dot, Incarnation, NodeId, Partition};
use crate::data::mutation::Delta;
use crate::data::op::RequestError;
use crate::data::row::Row;
use crate::data::terms::Proof;
use crate::data::token::{Dots, KeyGroup};
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::next::{Next, Step};
use crate::node::coordinator::read::phase::ReadPhase;
use crate::node::coordinator::request::{InFlightRequest, Payload};
use crate::node::freshness::WATCH_US;
use crate::node::injected_bugs::InjectedBug;
use crate::node::session::{self, Demand, Holders};
use crate::storage::StoreError;
use crate::wire::levels::Bounds;
use crate::wire::message::LogRow;

/// The age that an owner aims for while the floors of session tokens depend on it.
const FLOOR_AGE_MS: u64 = 400;
/// The interval at which a request checks whether a serial write to its key has been decided.
const DECISION_POLL_MS: u64 = 5;

/// The state of a request that has a session token or a maximum age.
pub(in crate::node::coordinator) struct Bounded {
    pub bounds: Bounds,
    /// The greatest age of the read phases so far.
    age_ms: Option<u64>,
    /// The position of a serial write to the key that this owner had accepted, but not applied, when the request began.
    undecided: Option<u64>,
    read: Dots,
    written: Dots,
    /// True once this node has found that it cannot serve the session.
    is_behind: bool,
}

/// The way in which a read phase satisfies a session token.
pub(in crate::node::coordinator) enum Coverage {
    Local,
    Remote(Box<Demand>),
    /// The request waits this many milliseconds: for the decision of a serial write, or because the session may have
    /// seen the key expire by a clock that is ahead.
    Early(u64),
}

impl Bounded {
    pub fn new(bounds: Bounds, undecided: Option<u64>) -> Box<Self> {
        Box::new(Self {
            bounds,
            age_ms: None,
            undecided,
            read: Dots::default(),
            written: Dots::default(),
            is_behind: false,
        })
    }

    /// Gives up the maximum age, so that the proof states no age.
    pub fn drop_max_age(&mut self) {
        (self.bounds.max_age_ms, self.age_ms) = (None, None);
    }
}

impl InFlightRequest {
    pub(in crate::node::coordinator) fn has_max_age(&self) -> bool {
        self.bounded.as_ref().is_some_and(|bounded| bounded.bounds.max_age_ms.is_some())
    }

    /// Returns true if this node has found that it cannot serve the request's session.
    pub(in crate::node::coordinator) fn is_refused_by_bounds(&self) -> bool {
        self.bounded.as_ref().is_some_and(|bounded| bounded.is_behind)
    }

    /// Refuses a valid token that this node cannot serve, although another node may.
    pub(in crate::node::coordinator) fn check_bounds(&mut self, cx: &RequestContext) -> Result<(), RequestError> {
        let Some(token) = self.bounded.as_ref().and_then(|bounded| bounded.bounds.session.as_ref()) else {
            return Ok(());
        };
        // The owners of one epoch still receive the writes of the next, but not necessarily those of later ones.
        let cause = if token.epoch() > cx.view.epoch() + 1 {
            "has an outdated cluster record"
        } else if token.time_ms() > cx.now.wall_ms + cx.options.clock_ahead_max_ms {
            "has a clock that is behind the token's time"
        } else {
            self.timestamping.min = Hlc::from_wall_ms(token.time_ms());
            return Ok(());
        };
        Err(self.refuse_as_behind(format!("{} {cause}", cx.view.name_of(cx.options.me))))
    }

    /// Returns the error for a session that this node cannot serve, and keeps the proof from extending its token.
    fn refuse_as_behind(&mut self, cause: String) -> RequestError {
        if let Some(bounded) = &mut self.bounded {
            bounded.is_behind = true;
        }
        RequestError::Behind(cause)
    }

    /// Records for the session what a read phase has seen. `reads` is `None` if it has read only a cached string.
    pub(in crate::node::coordinator) fn note_read(
        &mut self,
        cx: &mut RequestContext,
        reads: Option<&ReadPhase>,
    ) -> Result<(), StoreError> {
        let Some(Bounded { bounds: Bounds { session: Some(_), .. }, read, .. }) = self.bounded.as_deref_mut() else {
            return Ok(());
        };
        if cx.options.planted == InjectedBug::ReadsAddNoEntry {
            return Ok(());
        }
        if reads.is_none_or(|reads| reads.local.is_some()) {
            read.join(&cx.replica.dots_behind(cx.overlay, self.partition, &self.request.key)?);
            // A full sync changes the rows before it changes the causal context.
            read.join(&cx.exchange.promised(self.partition).iter().flat_map(|sync| sync.seen.intervals()).collect());
        }
        let Some(reads) = reads else { return Ok(()) };
        read.join(&reads.replies.values().flat_map(|held| held.context.intervals()).collect());
        read.join(&reads.hinted.iter().flat_map(effective_dots).collect());
        // A window of a sorted set consists of index entries, not of stored rows.
        if !self.paging.walk.as_ref().is_some_and(|walk| walk.reads_window()) {
            let is_unsure = cx.replica.state(cx.overlay, self.partition)?.unsure;
            let local = reads.local.iter().filter(|_| is_unsure).map(|local| &local.held);
            let rows = local.chain(reads.replies.values()).flat_map(|held| held.rows.values());
            // The counter 0 belongs to no write.
            read.join(&rows.flat_map(Row::dots).filter(|dot| dot.counter > 0).collect());
        }
        Ok(())
    }

    /// Records for the session what a round of replication sends. Each round contains all that is left of earlier ones.
    pub(in crate::node::coordinator) fn note_written(&mut self, cx: &RequestContext, payload: &Payload) {
        let Some(bounded) = &mut self.bounded else { return };
        if cx.options.planted == InjectedBug::TokenOmitsLaterRounds && !bounded.written.is_empty() {
            return;
        }
        bounded.written = match payload {
            Payload::Delta(delta) => effective_dots(delta).collect(),
            Payload::ExistingState(state) => {
                let rows = state.rows.iter().flat_map(|row| row.row.dots());
                let logged = state.entries.iter().flat_map(LogRow::dots);
                rows.chain(logged).chain(state.note.iter().flat_map(effective_dots)).collect()
            }
        };
    }
}

/// Returns the dots of the mutations that change a row.
fn effective_dots(delta: &Delta) -> impl Iterator<Item = Dot> {
    delta.mutations.iter().filter(|mutation| !mutation.effects.is_empty()).map(|mutation| mutation.dot)
}

pub(in crate::node::coordinator) fn holders<'a>(cx: &'a RequestContext) -> Holders<'a> {
    Holders { me: cx.options.me, view: cx.view, replica: cx.replica, reports: cx.exchange }
}

impl ReadPhase {
    /// Returns true if the replies so far do not satisfy the session's token.
    #[inline]
    pub(in crate::node::coordinator) fn is_behind(&self) -> bool {
        self.demand.as_ref().is_some_and(|demand| self.lacks_owners(demand) || self.lacks_dots(demand))
    }

    fn lacks_owners(&self, demand: &Demand) -> bool {
        self.acks.values().filter(|ack| ack.stand_in_for.is_none()).count() < demand.owners
    }

    fn lacks_dots(&self, demand: &Demand) -> bool {
        let hinted = self.hinted.iter().flat_map(|delta| &delta.mutations).map(|mutation| mutation.dot).collect();
        !self.replies.values().fold(demand.dots.without(&hinted), |dots, held| dots.without(&held.context)).is_empty()
    }

    /// Once no owner is expected to supply the session's dots, chooses all nodes that may hold them as hints, and
    /// records them as asked. Any node that is not an owner may have coordinated a write.
    pub(in crate::node::coordinator) fn choose_hint_holders(
        &mut self,
        cx: &RequestContext,
        partition: Partition,
    ) -> Vec<NodeId> {
        let lacks_dots = self.demand.as_ref().is_some_and(|demand| self.lacks_dots(demand));
        if !lacks_dots || self.expected().next().is_some() {
            return Vec::new();
        }
        let place = cx.view.owners(partition).min_by_key(|owner| self.acks.contains(*owner));
        let is_free = |node: &NodeId| *node != cx.options.me && cx.view.is_up(*node) && !self.asked.contains(*node);
        let chosen: Vec<NodeId> = cx.view.stand_ins(partition).filter(is_free).collect();
        self.asked.extend(chosen.iter().map(|node| (*node, place)));
        chosen
    }
}

impl Confirmer {
    /// Returns the proof for a request that this node has coordinated.
    pub(in crate::node::coordinator) fn prove(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        Bounded { bounds: Bounds { mut session, .. }, age_ms, read, written, is_behind, .. }: Bounded,
        failure: Option<&RequestError>,
    ) -> Result<Proof, StoreError> {
        // An error such as a wrong type reveals the key's state too.
        let has_answer = !is_behind && !failure.is_some_and(RequestError::retryable);
        if let Some(token) = session.as_mut().filter(|_| has_answer && running.is_command()) {
            let key = (running.partition, &running.request.key);
            holders(cx).extend(cx.overlay, token, key, (read, written), cx.now.wall_ms)?;
            token.fold_to(self.session_entries_max.unwrap_or(usize::MAX));
            if cx.options.planted == InjectedBug::EvictionWithoutFloor {
                token.drop_floor();
            }
        }
        Ok(Proof { age_ms: age_ms.filter(|_| has_answer), session, ..Proof::default() })
    }
}

/// Prepares a read phase: chooses the read level for a maximum age, and compares the token with the local replica.
pub(in crate::node::coordinator) fn apply_bounds(
    cx: &mut RequestContext,
    running: &mut InFlightRequest,
) -> Result<Coverage, StoreError> {
    let InFlightRequest { bounded: Some(bounded), request, partition, .. } = running else {
        return Ok(Coverage::Local);
    };
    let (now, me, partition) = (cx.now, cx.options.me, *partition);
    let is_owner = cx.view.is_owner(partition, me);
    let is_in_sync = is_owner && !cx.replica.is_bootstrapping(cx.overlay, partition)?;
    let state = cx.replica.loaded(partition).filter(|_| is_owner);
    let age_ms = state.and_then(|state| cx.freshness.age_ms(now, cx.view, partition, state));
    let is_undecided = state.is_some_and(|state| bounded.undecided > Some(state.seen.upto(Incarnation::SERIAL)));
    if let Some(bound_ms) = bounded.bounds.max_age_ms {
        let age_ms = age_ms.filter(|age_ms| *age_ms <= bound_ms && bound_ms > 0);
        request.consistency.read = if age_ms.is_some() { Level::Count(1) } else { Level::Quorum };
        request.consistency.owners_only = true;
        if age_ms.is_none() && bounded.age_ms.is_none() {
            cx.stats.add("max_age_quorum_reads_total", 1);
        }
        bounded.age_ms = bounded.age_ms.max(age_ms.or(Some(0)));
        if is_owner && bound_ms > 0 {
            cx.freshness.watch(now, partition, bound_ms);
        }
        if age_ms.is_none() && is_undecided {
            return Ok(Coverage::Early(DECISION_POLL_MS));
        }
    }
    let Some(token) = bounded.bounds.session.as_ref().filter(|token| !token.is_new()) else {
        return Ok(Coverage::Local);
    };
    let keys = KeyGroup::of(partition, &request.key);
    let routes = if is_in_sync && token.floor_ms() > 0 { session::routes(cx.view, partition, me) } else { 0 };
    let floor_ms = token.floor_for(keys, routes, cx.view.epoch());
    // The floor was read from another node's clock.
    let needed_ms = floor_ms + cx.options.clock_ahead_max_ms;
    let is_above_floor = floor_ms == 0 || age_ms.is_some_and(|age_ms| now.wall_ms > needed_ms + age_ms);
    if is_owner && (!is_above_floor || floor_ms > now.wall_ms.saturating_sub(WATCH_US / 1_000)) {
        cx.freshness.watch(now, partition, FLOOR_AGE_MS);
    }
    if !is_above_floor && is_undecided {
        return Ok(Coverage::Early(DECISION_POLL_MS));
    }
    let owners = if is_above_floor { 1 } else { cx.view.owner_count() / 2 + 1 };
    let dots = token.dots_for(keys);
    let dots = state.map(|state| dots.without(&state.seen)).unwrap_or(dots);
    let is_local = is_in_sync && owners == 1 && dots.is_empty();
    let unreached_ms = now.wall_ms + 1..=token.time_ms();
    if !unreached_ms.is_empty() && (!is_local || cx.replica.expires_in(cx.overlay, &request.key, unreached_ms)?) {
        return Ok(Coverage::Early(token.time_ms() - now.wall_ms));
    }
    if is_local {
        return Ok(Coverage::Local);
    }
    cx.stats.add("session_reads_widened_total", 1);
    Ok(Coverage::Remote(Box::new(Demand { owners, dots })))
}

/// Fails a request whose token the replies do not satisfy.
pub(in crate::node::coordinator) fn fail_behind(
    cx: &mut RequestContext,
    mut running: Box<InFlightRequest>,
    reads: &ReadPhase,
) -> Step {
    let lacks_dots = reads.demand.as_ref().is_some_and(|demand| reads.lacks_dots(demand));
    let nodes = cx.view.owners(running.partition).chain(cx.view.stand_ins(running.partition).filter(|_| lacks_dots));
    let has_replied = |node| [&reads.acks, &reads.bootstrapping, &reads.empty].iter().any(|acks| acks.contains(node));
    let silent = nodes.filter(|node| *node != cx.options.me && !has_replied(*node));
    let cause = match silent.map(|node| cx.view.name_of(node)).collect::<Vec<_>>().join(", ") {
        names if names.is_empty() => {
            "all nodes answered, so a write is still in transit or was lost with its only copy".to_string()
        }
        names => format!("{names} did not answer"),
    };
    cx.stats.add("sessions_behind_total", 1);
    running.receipt.acks = reads.acks.values().cloned().collect();
    let error = running.refuse_as_behind(cause);
    Ok(Next::Finish(running, Err(error)))
}
