//! Extends a removal or a change of the TTL to the attempts of an addition that its pre-read may have missed.
//!
//! For example, n4 forwards `SADD k a` to n1, which stores it just as the network splits. n4 repeats the command, and acknowledges
//! that attempt with n5. `SREM k a` at n1 then finds only the first attempt, and the second would bring `a` back after the heal.
//!
//! A repeated attempt therefore uses names that follow from its operation: its entries have an [`EntryTag`], and a generation
//! that it starts is [`OperationTag::generation`]. A coordinator that finds an entry of the first attempt can derive those names.
//! It writes to them only if that entry was written as a split began, so other writes pay nothing.

use std::collections::{BTreeSet, VecDeque};

use super::Retries;
use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{Dot, Incarnation, NodeId};
use crate::data::mutation::{Delta, ENTRY_BYTES_MIN, Effect, Mutation};
use crate::data::object::Object;
use crate::data::path::{Component, Path};
use crate::data::provenance::{EntryTag, OperationTag, Written};
use crate::data::row::Put;
use crate::node::coordinator::context::RequestContext;
use crate::node::coordinator::request::InFlightRequest;
use crate::node::injected_bugs::InjectedBug;
use crate::node::replica::gc::agreed;
use crate::node::types::needs::Handling;
use crate::storage::StoreError;

/// The allowance for the nodes' clocks, and for the time that a peer needs to notice the same split.
const MARGIN_MS: u64 = 1_000;
/// The allowance for the time that the failure detector needs to report a member as down.
const DETECTION_MS: u64 = 10_000;
/// A shard remembers this many splits.
const SPLITS_MAX: usize = 64;
/// A removal writes no further removal marker to a key that has this many, because every read of the key returns them.
const REMOVAL_MARKERS_MAX: usize = 256;
/// A change of the TTL adds no further expiry row to a key that has this many unexpired ones.
const GENERATIONS_MAX: usize = 8;

/// The periods, in Unix milliseconds, around the times at which this node lost contact with enough members for a sloppy quorum.
#[derive(Default)]
pub(super) struct Splits(VecDeque<(u64, u64)>);

impl Splits {
    /// Notes that a peer went away at most `ago_ms` ago.
    fn note_loss(&mut self, cx: &RequestContext, ago_ms: u64) {
        let lost = cx.view.peers_of(cx.options.me).filter(|member| !cx.hears(member.id)).count();
        if lost * 2 > cx.view.owner_count() {
            self.add(cx.now.wall_ms.saturating_sub(ago_ms + MARGIN_MS), cx.now.wall_ms + MARGIN_MS);
        }
    }

    fn add(&mut self, from_ms: u64, until_ms: u64) {
        match self.0.back_mut() {
            Some(last) if from_ms <= last.1 && last.0 <= until_ms => {
                *last = (last.0.min(from_ms), last.1.max(until_ms))
            }
            _ => self.0.push_back((from_ms, until_ms)),
        }
        self.0.drain(..self.0.len().saturating_sub(SPLITS_MAX));
    }

    /// Returns the operation of `entry`, if another attempt of it may be missing. The owners have all attempts that precede
    /// the GC `watermark`.
    fn doubt(&self, entry: Written, watermark: Hlc) -> Option<OperationTag> {
        let provenance = entry.provenance?;
        let mut open = self.0.iter().filter(|(_, until_ms)| *until_ms >= watermark.wall_ms());
        provenance.operation.filter(|_| open.any(|(from, until)| (from..=until).contains(&&provenance.written_ms)))
    }
}

impl Retries {
    pub(in crate::node::coordinator) fn note_unresponsive(&mut self, cx: &RequestContext, peer: NodeId) {
        let since_us = cx.peers.silent_since_us(peer).unwrap_or(cx.now.mono_us);
        self.splits.note_loss(cx, cx.now.mono_us.saturating_sub(since_us) / 1_000);
    }

    /// Notes that the failure detector reports a member as down. Only this finds a split that no request has met.
    pub(crate) fn note_down(&mut self, cx: &RequestContext, peer: NodeId) {
        if !cx.peers.is_unresponsive(peer) {
            self.splits.note_loss(cx, DETECTION_MS);
        }
    }

    /// Appends to `delta` the rows that apply it to other attempts of the entries in `object`.
    #[inline]
    pub(in crate::node::coordinator) fn cover_unseen_attempts(
        &self,
        cx: &RequestContext,
        running: &InFlightRequest,
        delta: &mut Delta,
        object: &Object,
    ) -> Result<(), StoreError> {
        let sets_expiry = matches!(running.needs.handling, Handling::SetsExpiry { .. });
        // A write that replaces an entry gets no marker, because a repair could deliver the marker without the new entry.
        let applies = !self.splits.0.is_empty()
            && (sets_expiry || delta.only_removes())
            && cx.replica.incarnation != Incarnation::SERIAL
            && cx.options.planted != InjectedBug::AttemptsAllKept;
        let Some(last) = delta.mutations.last().map(|mutation| mutation.dot).filter(|_| applies) else { return Ok(()) };
        // Without fallback nodes, two majorities intersect.
        let may_miss = cx.view.stand_ins(running.partition).next().is_some() || !running.writes_to_majority(cx);
        // The further rows must not make a large removal exceed its limit of half a message.
        if !may_miss || delta.bytes() + REMOVAL_MARKERS_MAX * ENTRY_BYTES_MIN > cx.options.message_bytes_max / 4 {
            return Ok(());
        }
        let watermark = agreed(cx.overlay, running.partition)?;
        let doubt = |entry| self.splits.doubt(entry, watermark).filter(|_| !object.is_superseded(entry));
        let rows = match sets_expiry {
            true => expiry_rows(delta, object, cx.now.wall_ms, doubt),
            false => removal_markers(delta, object, last.incarnation, doubt),
        };
        for ((path, put), counter) in rows.into_iter().zip(last.counter + 1..) {
            let effect = Effect { path, removes: Vec::new(), put: Some(put) };
            delta.mutations.push(Mutation { dot: Dot { counter, ..last }, effects: vec![effect] });
        }
        Ok(())
    }
}

/// Gives the entries of a repeated attempt their tags, unless no removal marker may supersede them.
///
/// A marker must not take an entry that stands for the increments which it has reset. It must also not take one that is
/// older than the `promised` GC watermark, because some owners may have collected that marker.
pub(in crate::node::coordinator) fn tag_entries(cx: &RequestContext, delta: &mut Delta, promised: Hlc) {
    let resets = delta.mutations.iter().flat_map(|mutation| &mutation.effects).any(|it| it.path.component.counts());
    if !resets && cx.now.wall_ms >= promised.wall_ms() {
        EntryTag::record(&mut delta.mutations);
    }
}

/// Returns the removal markers for the entries whose operation is in `doubt`, among those that the last removal in `delta`
/// takes. That mutation makes a replica update its indexes of these rows, so the markers need no scan of the key.
///
/// The markers cover an attempt that has replaced the same entries, or none. Any other attempt also stands for a write that
/// this removal has not read, and so must stay.
fn removal_markers(
    delta: &Delta,
    object: &Object,
    incarnation: Incarnation,
    doubt: impl Fn(Written) -> Option<OperationTag>,
) -> Vec<(Path, Put)> {
    let mut tags = Vec::new();
    for effect in delta.mutations.iter().rfind(|mutation| mutation.is_removal()).iter().flat_map(|it| &it.effects) {
        let Some(row) = object.rows.get(&effect.path) else { continue };
        for entry in row.entries(&effect.path).filter(|entry| effect.removes.contains(&entry.dot)) {
            let Some(operation) = doubt(entry) else { continue };
            tags.extend(
                [row.removed_by(entry.dot), &[]].into_iter().filter_map(|it| EntryTag::of(operation, &effect.path, it)),
            );
        }
    }
    tags.dedup();
    let stored = object.of(Component::Deadline).filter(|(path, _)| path.marked_entry().is_some()).count();
    tags.truncate(REMOVAL_MARKERS_MAX.saturating_sub(stored));
    let put =
        Put::Deadline { stamp: Stamp { hlc: delta.made, incarnation }, at_ms: Some(delta.made.wall_ms() + MARGIN_MS) };
    BTreeSet::from_iter(tags).into_iter().map(|tag| (tag.marker(), put.clone())).collect()
}

/// Returns the rows that give the TTL in `delta` to the generations that other attempts of the operations in `doubt` may have
/// started. Later changes of the TTL find those rows, and update them.
fn expiry_rows(
    delta: &Delta,
    object: &Object,
    wall_ms: u64,
    doubt: impl Fn(Written) -> Option<OperationTag>,
) -> Vec<(Path, Put)> {
    let puts = delta.mutations.iter().flat_map(|mutation| &mutation.effects).find_map(|effect| effect.put.as_ref());
    let Some(put @ Put::Deadline { at_ms: Some(_), .. }) = puts else { return Vec::new() };
    let entries = object.rows.iter().flat_map(|(path, row)| row.entries(path));
    let named =
        entries.filter(|entry| object.shows(*entry, None, wall_ms)).filter_map(doubt).map(OperationTag::generation);
    let missing =
        BTreeSet::from_iter(named.filter(|generation| object.expiry(*generation).is_none()).map(Path::deadline));
    let is_planned = |path: &Path| delta.mutations.iter().flat_map(|it| &it.effects).any(|it| it.path == *path);
    let unexpired = object.deadlines().filter(|(generation, _)| object.is_alive(*generation, None, wall_ms)).count();
    let room = GENERATIONS_MAX.saturating_sub(unexpired);
    missing.into_iter().filter(|path| !is_planned(path)).take(room).map(|path| (path, put.clone())).collect()
}
