//! Runs commands on a fork of the leader's replica, and collects their deltas for a proposal.
//!
//! The fork is the only owner in a cluster of its own, so the ordinary coordinator runs each command to its end in one
//! call. Every operation therefore behaves as it does elsewhere, and sees the draft's earlier writes.

use std::sync::{Arc, OnceLock};

use super::SerialContext;
use super::resend::{self, Attempt};
use super::time::Clocks;
use crate::data::attempt;
use crate::data::clock::{Hlc, Now, Stamp};
use crate::data::consistency::{Consistency, Receipt};
use crate::data::id::{Incarnation, OpId, Partition};
use crate::data::lifetime::is_sealed;
use crate::data::list::End;
use crate::data::mutation::{Delta, Effect, Mutation};
use crate::data::notification::Notice;
use crate::data::object::Object;
use crate::data::op::{DeadlineCondition, Key, Op, Reply, Request, RequestError, Response};
use crate::data::operation::Operation;
use crate::data::path::{Component, Path, key_prefix, lookup_key};
use crate::data::row::{Deadline, Generation, Put, Row};
use crate::data::section::Section;
use crate::data::stream::StreamOp;
use crate::node::coordinator::{Attachment, Coordinator, Origin, ShardState, check_op_id};
use crate::node::effects::Effects;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::Stats;
use crate::node::migrate::replies::row_of_version_7;
use crate::node::replica::garbage::Omit;
use crate::node::replica::gc::agreed;
use crate::node::replica::{Overlay, Replica};
use crate::node::replies::{ReplyRow, StoredReply};
use crate::node::types::group::rows::rewind_to_position;
use crate::ring::layout::{Layout, Member};
use crate::ring::record::Record;
use crate::ring::view::View;
use crate::storage::{Buffered, Space, StoreError};
use crate::wire::carried_reply::CARRIED_BYTES_MAX;
use crate::wire::indexed::expired::Expired;
use crate::wire::indexed::stretch::{Part, Stretch};
use crate::wire::message::PAGE_BYTES;
use crate::wire::message::Scope;
use crate::wire::serial::{Answer, Call, Place};

/// The expiry that marks a TTL generation as ended by every clock.
const ENDED_MS: u64 = 0;
/// A deletion under a policy lists at most this many entries.
const LISTED_ENTRIES_MAX: usize = 4_096;
/// A message has room for a reply of this size even beside the largest write.
const SMALL_REPLY_BYTES: usize = 1_024;

/// The view in which this node is the only member. It is built on its first use in each epoch.
#[derive(Default)]
pub(super) struct SoloView(OnceLock<Arc<View>>);

impl SoloView {
    fn get(&self, cx: &SerialContext) -> Arc<View> {
        let build = || {
            let members =
                cx.view.member(cx.options.me).map(|me| Member { weight: 1, ..me.clone() }).into_iter().collect();
            let mut record = Record::first(Layout { replicas: 1, members, ..*cx.view.layout }).successor();
            (record.version, record.notified) = (cx.view.version(), cx.view.notified());
            Arc::new(View::of_record(&record).all_up())
        };
        self.0.get_or_init(build).clone()
    }
}

pub(super) struct Draft {
    partition: Partition,
    view: Arc<View>,
    fork: Replica,
    writes: Buffered,
    /// The fork's counters, which are discarded.
    stats: Stats,
    pub deltas: Vec<Delta>,
    pub notices: Vec<Notice>,
    /// The approximate size of `deltas`.
    pub bytes: usize,
    position: u64,
    /// The time at which all commands of the draft evaluate expiry.
    pub time_ms: u64,
    /// True if a command was the retry of a write that changed data.
    repeats_write: bool,
}

impl Draft {
    /// Forks the replica, which must hold exactly the positions up to `position`. `time_ms` is the serial time.
    pub fn new(
        cx: &mut SerialContext,
        solo: &SoloView,
        partition: Partition,
        position: u64,
        time_ms: u64,
    ) -> Result<Self, StoreError> {
        debug_assert!(cx.applied(partition)? == position, "a draft builds on exactly the chosen positions");
        Ok(Self {
            partition,
            view: solo.get(cx),
            fork: cx.replica.fork(cx.overlay, partition)?,
            writes: cx.overlay.copy_within(Space::Rows, &partition.0.to_be_bytes()),
            stats: Stats::default(),
            deltas: Vec::new(),
            notices: Vec::new(),
            bytes: 0,
            position,
            time_ms,
            repeats_write: false,
        })
    }

    /// Returns true if the draft's answers hold only once a majority has accepted it.
    pub fn must_be_chosen(&self) -> bool {
        self.repeats_write || !self.deltas.is_empty()
    }

    fn place(&self) -> Place {
        Place { position: self.position, time_ms: self.time_ms }
    }

    /// Returns the answer to a step that runs no operation.
    pub fn verdict(&self, verdict: bool) -> Answer {
        self.answer(
            StoredReply {
                result: Ok(Reply::Bool(verdict)),
                unchanged: self.deltas.is_empty() && !self.repeats_write,
                place: None,
            },
            false,
        )
    }

    fn answer(&self, StoredReply { result, unchanged, place }: StoredReply, duplicate: bool) -> Answer {
        let receipt = Receipt { unchanged, duplicate, ..Receipt::default() };
        Answer { response: Response { result, receipt }, place: place.or(Some(self.place())) }
    }

    /// Runs a client's command, unless it is the retry of one that has run. `sender_ms` is the time from which its sender
    /// counts TTLs.
    pub fn run(&mut self, cx: &mut SerialContext, call: &Call, sender_ms: u64) -> Result<Answer, StoreError> {
        self.run_attempt(cx, call, sender_ms, Attempt::Ordinary)
    }

    /// Returns true if the draft or the replica has a write with this ID.
    fn knows(&self, cx: &SerialContext, op_id: OpId) -> Result<bool, StoreError> {
        Ok(self.deltas.iter().any(|delta| delta.op_id == Some(op_id))
            || cx.replica.known_op(cx.overlay, self.partition, op_id)?.is_some())
    }

    /// Returns true if a resent attempt may have overtaken this first one. It costs one lookup.
    fn is_overtaken(&mut self, cx: &mut SerialContext, request: &Request) -> Result<bool, StoreError> {
        let Some((key, op_id)) = ReplyRow::key_of(request, cx.view).zip(request.op_id) else { return Ok(false) };
        let at = lookup_key(&key_prefix(self.partition, &key), &Path::new(Component::Register, ""));
        let mut is_known = cx.replica.knows_recent(op_id) || self.fork.knows_recent(op_id);
        self.with_fork(cx, |_, overlay, _| {
            is_known |= overlay.get(Space::Rows, &at)?.is_some();
            Ok(())
        })?;
        Ok(is_known && !cx.has_bug(InjectedBug::OvertakenAttemptsRun))
    }

    /// Returns the result of an earlier attempt of `request`, whose stored reply would be in `row`.
    fn earlier_result(
        &mut self,
        cx: &mut SerialContext,
        request: &Request,
        row: &ReplyRow,
        attempt: Attempt,
    ) -> Result<Option<StoredReply>, StoreError> {
        let mut first = row.read(&self.execute(cx, Request::new(row.key.clone(), Op::Get))?);
        let Some(op_id) = request.op_id.filter(|_| first.is_none()) else { return Ok(first) };
        let unknown = || StoredReply { result: Err(RequestError::ReplyLost), unchanged: true, place: None };
        // An attempt that changed nothing has left a stored reply, but no operation ID.
        if let Some(old) = row_of_version_7(request) {
            first = old.read(&self.execute(cx, Request::new(old.key.clone(), Op::Get))?);
        }
        if first.is_none() && !self.knows(cx, op_id)? {
            let Attempt::Resent { since_us } = attempt else { return Ok(None) };
            return Ok((!cx.replica.knows_serial_ids(self.partition, since_us)).then(unknown));
        }
        let recorded = Replica::recorded_reply(cx.overlay, self.partition, op_id)?;
        first = first.or_else(|| StoredReply::decode(&recorded?.1, row.fingerprint));
        let drafted = self.deltas.iter().filter(|delta| delta.op_id == Some(op_id)).find_map(Delta::carried_reply);
        if first.is_none()
            && let Some((stamp, value)) = drafted.or_else(|| cx.replica.recent.replies.get(op_id))
            && stamp.incarnation == Incarnation::SERIAL
        {
            first = resend::decode_reply(cx, self.partition, &request.key, &value)?;
        }
        Ok(Some(first.unwrap_or_else(unknown)))
    }

    /// Puts the reply to a first attempt into its delta. Returns false if the reply is too large.
    fn carry(
        &mut self,
        cx: &mut SerialContext,
        request: &Request,
        reply: &StoredReply,
        is_checked: bool,
    ) -> Result<bool, StoreError> {
        let value = resend::encode_reply(reply, (!is_checked).then_some(cx.seen(self.partition)?));
        let own = self.deltas.iter_mut().rfind(|delta| delta.op_id == request.op_id);
        let Some(delta) = own.filter(|_| value.len() <= CARRIED_BYTES_MAX) else { return Ok(false) };
        self.bytes += value.len();
        let stamp = Stamp { hlc: delta.made, incarnation: Incarnation::SERIAL };
        delta.carry_reply((stamp, value));
        Ok(true)
    }

    /// Like [`Draft::run`], for a command that a node may send twice.
    pub fn run_attempt(
        &mut self,
        cx: &mut SerialContext,
        call: &Call,
        sender_ms: u64,
        attempt: Attempt,
    ) -> Result<Answer, StoreError> {
        let (request, view) = (&call.request, cx.view);
        let reply_row = || ReplyRow::of(request, call.if_equal.as_ref(), view);
        let is_retry = call.stores_reply || attempt != Attempt::Ordinary && self.is_overtaken(cx, request)?;
        let mut row = if is_retry { reply_row() } else { None };
        if let Some(row) = &row
            && let Some(first) = self.earlier_result(cx, request, row, attempt)?
        {
            cx.stats.add("duplicates_total", 1);
            // Each voter of the next proposal has fsynced the first attempt, which lets the retry meet its level.
            self.repeats_write |= !first.unchanged;
            return Ok(self.answer(first, true));
        }
        // This refusal depends on the leader's clock, so it must not become the stored reply.
        if let Err(error) = check_op_id(cx.options, request, self.time_ms) {
            let receipt = Receipt { unchanged: true, ..Receipt::default() };
            return Ok(Answer { response: Response { result: Err(error), receipt }, place: None });
        }
        self.rewind_groups(cx, request)?;
        let (before, bytes_before) = (self.position, self.bytes);
        let clocks = Clocks::new(cx, sender_ms, self.time_ms);
        let mut result = self.execute_if_equal(cx, call, clocks)?;
        result.iter_mut().for_each(|reply| clocks.to_sender(reply));
        let unchanged = self.position == before && !request.is_read();
        self.review_expiry(cx, &request.key, self.position > before)?;
        let reply = StoredReply { result, unchanged, place: Some(self.place()) };
        if let Attempt::First { is_checked } = attempt {
            let must_store = !unchanged && !self.carry(cx, request, &reply, is_checked)? && is_checked;
            row = if must_store { reply_row() } else { None };
        }
        // A key that is too large is deleted in pages, of which the last may carry the same ID.
        if let Some(row) = row.filter(|_| !matches!(reply.result, Err(RequestError::CollectionTooLarge { .. }))) {
            // If the reply is too large for a value or for the proposal, a retry is still recognized by its operation ID.
            let store = row.store(&reply, request, cx.options, self.time_ms);
            let room = cx.proposal_bytes_max().saturating_sub(self.bytes - bytes_before).max(SMALL_REPLY_BYTES);
            if matches!(&store, Op::Set { value, .. } if value.len() <= room) {
                let _ = self.execute(cx, Request::new(row.key, store))?;
            }
        }
        Ok(self.answer(reply, false))
    }

    pub fn exists(&mut self, cx: &mut SerialContext, key: &Key) -> Result<bool, StoreError> {
        self.review_expiry(cx, key, false)?;
        Ok(self.execute(cx, Request::new(key.clone(), Op::Exists))? == Ok(Reply::Bool(true)))
    }

    fn execute_if_equal(
        &mut self,
        cx: &mut SerialContext,
        call: &Call,
        clocks: Clocks,
    ) -> Result<Result<Reply, RequestError>, StoreError> {
        if let (Some(_), Op::Set { old, .. }) = (&call.if_equal, &call.request.op) {
            match self.execute(cx, Request::new(call.request.key.clone(), Op::Get))? {
                Ok(Reply::Value(value)) if value == call.if_equal => {}
                Ok(Reply::Value(value)) if *old => return Ok(Ok(Reply::Old { written: false, value })),
                other => return Ok(other.map(|_| Reply::Bool(false))),
            }
        }
        let mut request = call.request.clone();
        clocks.to_serial(&mut request.op);
        // The expiry removes all entries at one position, and garbage collection frees their space. It would also hide a
        // concurrent plain write, which only a policy rules out.
        let is_delete = request.op == Op::Delete && request.is_plain();
        if is_delete && cx.view.is_serial(&request.key) && self.is_large(cx, &request.key)? {
            request.op = Op::SetDeadline { at_ms: Some(ENDED_MS), condition: DeadlineCondition::Always };
        }
        self.execute(cx, request)
    }

    /// Returns true if the key has too many entries to list in one proposal without delaying other commands.
    fn is_large(&mut self, cx: &mut SerialContext, key: &Key) -> Result<bool, StoreError> {
        let (most, mut is_large) = (LISTED_ENTRIES_MAX.min(cx.options.entries_max), false);
        self.with_fork(cx, |draft, overlay, _| {
            is_large = !draft.fork.is_plain_text(overlay, key)?
                && draft.fork.has_more_entries(overlay, key, most, PAGE_BYTES)?;
            Ok(())
        })?;
        Ok(is_large)
    }

    fn execute(&mut self, cx: &mut SerialContext, request: Request) -> Result<Result<Reply, RequestError>, StoreError> {
        let request = Request { consistency: Consistency::ONE, attempt: attempt::Attempt::First, ..request };
        let (mut out, options) = (Effects::default(), cx.options);
        self.with_fork(cx, |draft, overlay, now| {
            let solo = ShardState {
                now,
                view: &draft.view,
                options,
                replica: &mut draft.fork,
                hints: &mut Default::default(),
                repairs: &mut Default::default(),
                exchange: &Default::default(),
                overlay,
                out: &mut out,
                stats: &mut draft.stats,
            };
            let mut coordinator = Coordinator::new(0);
            let (life, mut cx) = coordinator.lend(solo);
            life.start(&mut cx, Origin::Door { ticket: 0, sole: true }, request, Attachment::None, None)
        })?;
        self.notices.append(&mut out.notices);
        let unfinished = || Err(RequestError::Protocol("a serial command waited for another node".into()));
        Ok(out.replies.pop().map_or_else(unfinished, |reply| reply.response.result))
    }

    /// Makes sure that the entries which `request` adds to a stream are new to its groups. A restore can discard serial
    /// positions, and keep a plain delivery whose cursor has passed them. A policy rules out plain deliveries.
    fn rewind_groups(&mut self, cx: &mut SerialContext, Request { key, op, .. }: &Request) -> Result<(), StoreError> {
        let adds = matches!(op.operation(), Operation::Stream(StreamOp::Add { .. } | StreamOp::Import { .. }));
        if !adds || cx.view.is_serial(key) {
            return Ok(());
        }
        let (part, expired) = (Part { section: Section::GROUPS, ..Part::default() }, Expired::default());
        let groups = Stretch {
            from: End::Left,
            after: None,
            limit: LISTED_ENTRIES_MAX as u32,
            counts_only: false,
            expired,
            since: None,
            part,
        };
        self.with_fork(cx, |draft, overlay, now| {
            let object = Object::new(draft.fork.read(overlay, key, &groups.scope())?);
            let position = draft.position;
            let rewind = |stamp| rewind_to_position(&object, position, stamp, now.wall_ms);
            if let Some(latest) = object.rows.values().filter_map(Row::stamp).max()
                && !rewind(latest).is_empty()
            {
                draft.fork.build_and_apply(overlay, now, key, None, false, latest.hlc, |mint| {
                    let effects = rewind(mint.stamp).into_iter();
                    effects.map(|effect| Mutation { dot: mint.dot(), effects: vec![effect] }).collect()
                })?;
            }
            Ok(())
        })
    }

    /// Makes sure that all later commands agree with the current command about whether `key` has expired.
    fn review_expiry(&mut self, cx: &mut SerialContext, key: &Key, has_written: bool) -> Result<(), StoreError> {
        if self.fork.loaded(self.partition).is_none_or(|state| !state.ends) {
            return Ok(());
        }
        let uses_local_clock = cx.has_bug(InjectedBug::ExpiryByLocalClock);
        self.with_fork(cx, |draft, overlay, now| {
            let object = Object::new(draft.fork.read_live(overlay, key, &Scope::Text, (Omit::Expired, now.wall_ms))?);
            for (generation, stamp, at_ms) in expiries(&object) {
                let (at_ms, keeps_place) = match at_ms {
                    // A slower clock would revive the generation.
                    Some(at_ms) if !is_sealed(stamp, at_ms) && at_ms <= now.wall_ms => {
                        // The GC watermark keeps it expired too, and garbage collection may be reopening it.
                        let is_closing = generation.can_restart() && {
                            let floor = agreed(overlay, draft.partition)?;
                            stamp.hlc < floor && at_ms < floor.wall_ms()
                        };
                        if is_closing || uses_local_clock {
                            continue;
                        }
                        // The length of the TTL still shows which plain writes have followed the expiry.
                        let ttl_ms = at_ms.saturating_sub(stamp.hlc.wall_ms());
                        (Some(ttl_ms), true)
                    }
                    // Garbage collection has reopened the generation by a plain write. A leader that lacked that write
                    // would take the new entries for expired, so the draft repeats it.
                    None if has_written && generation.can_restart() && stamp.incarnation != Incarnation::SERIAL => {
                        // Survivors may have a later TTL that this leader has missed.
                        (None, generation != Generation(0))
                    }
                    _ => continue,
                };
                draft.fork.build_and_apply(overlay, now, key, None, false, stamp.hlc, |mint| {
                    // The end replaces only the expiry that has passed, and not a later one that a plain write has set.
                    let stamp =
                        if keeps_place { Stamp { hlc: Hlc(stamp.hlc.0 + 1), ..mint.stamp } } else { mint.stamp };
                    let (path, put) = (Path::deadline(generation), Some(Put::Deadline { stamp, at_ms }));
                    vec![Mutation { dot: mint.dot(), effects: vec![Effect { path, removes: Vec::new(), put }] }]
                })?;
            }
            Ok(())
        })
    }

    /// Calls `run` with the fork's overlay and time, and collects the deltas that it builds.
    fn with_fork(
        &mut self,
        cx: &mut SerialContext,
        run: impl FnOnce(&mut Self, &mut Overlay, Now) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut overlay = Overlay::resume(cx.overlay.store(), std::mem::take(&mut self.writes));
        let now = Now { wall_ms: self.time_ms, ..cx.now };
        cx.replica.swap_clutter(&mut self.fork);
        let result = run(self, &mut overlay, now);
        cx.replica.swap_clutter(&mut self.fork);
        result?;
        self.writes = overlay.suspend();
        for delta in self.fork.take_journal() {
            self.position += delta.mutations.len() as u64;
            self.bytes += delta.bytes();
            self.deltas.push(Delta { basis: None, ..delta });
        }
        debug_assert!(
            self.fork.loaded(self.partition).is_some_and(|state| state.seen.upto(Incarnation::SERIAL) == self.position),
            "a draft's mutations must have consecutive positions"
        );
        Ok(())
    }
}

/// Returns each TTL generation whose expiry `object` stores, with the timestamp and the value of that expiry.
fn expiries(object: &Object) -> impl Iterator<Item = (Generation, Stamp, Option<u64>)> {
    object.rows.iter().filter_map(|(path, row)| match row {
        Row::Deadline(Deadline { stamp, at_ms, .. }) => Some((path.generation()?, *stamp, *at_ms)),
        Row::Register(register) if !object.rows.contains_key(&Path::deadline(register.life)) => {
            let at_ms = object.deadline_of(register.life, register.deadline_ms)?;
            Some((register.life, register.stamp, Some(at_ms)))
        }
        _ => None,
    })
}
