//! Checks strings and hash fields: the visible value was written by a client and not overwritten by a write that
//! started after it was acknowledged.
//!
//! Two writes have a known order if the owners that acknowledged them intersect and no disk lost data in between. The
//! later write must then have the later timestamp. A write that two coordinators executed has a known order only if its
//! read and write quorums intersect and all clocks agree. An absent value must be explained by a delete that may have
//! come last.
//!
//! This module checks the order of all writes and the final state; `reads` applies the same rules to earlier reads.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::history::{Call, End};
use super::super::world::World;
use super::entries::string_path;
use super::sets::may_repeat;
use super::{Look, Objects, has_holder_lost_data, is_intact_owner, must_have_seen};
use crate::data::clock::Hlc;
use crate::data::collect::CollectTree;
use crate::data::consistency::Level;
use crate::data::op::{Key, Op, Reply};
use crate::sim::exemption::Exemption;

/// Each write's timestamp is compared with those of this many preceding writes.
const NEIGHBOURS: usize = 16;

/// A write to a string or hash field, with its value. `None` is a delete.
pub(super) type Write<'a> = (&'a Call, Option<&'a Bytes>);

/// Groups the writes by key and field.
pub(super) fn stories(world: &World) -> BTreeMap<(&Key, Option<&Bytes>), Vec<Write<'_>>> {
    let mut stories: BTreeMap<_, Vec<Write<'_>>> = BTreeMap::new();
    for (_, call) in world.history.mutations(b'r').chain(world.history.mutations(b'h')) {
        if !call.may_have_happened() {
            continue;
        }
        let mut enter = |field, value| stories.entry((&call.request.key, field)).or_default().push((call, value));
        match call.op() {
            Op::Set { value, .. } => enter(None, Some(value)),
            Op::Delete | Op::GetDelete if call.request.key.bytes[0] == b'r' => enter(None, None),
            Op::HashSet { fields, .. } => fields.iter().for_each(|(field, value)| enter(Some(field), Some(value))),
            Op::HashRemove { fields } => fields.iter().for_each(|field| enter(Some(field), None)),
            _ => {}
        }
    }
    for ((key, _), story) in stories.iter_mut().filter(|((_, field), _)| field.is_some()) {
        story.extend(world.history.deletions(key).map(|call| (call, None)));
    }
    stories
}

pub fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let stories = stories(world);
    for ((key, field), story) in &stories {
        order(world, key, *field, story)?;
        if field.is_none() {
            deletions_win(world, key, story)?;
        }
    }
    for ((key, field), story) in stories {
        let value = objects.get(key).and_then(|object| object.text(field.map(|field| &field[..]), world.wall_ms(0)));
        may_show(&Look::last(world), field.is_some(), &story, value.as_ref())
            .map_err(|message| format!("{key:?} {field:?} {message}; rows {:?}", objects.get(key)))?;
    }
    Ok(())
}

/// Checks that the writes in `story` allow the observation `look` to see this value, or no value. `is_field` is true
/// for a hash field and false for a string.
pub(super) fn may_show(look: &Look, is_field: bool, story: &[Write], value: Option<&Bytes>) -> Result<(), String> {
    let world = look.world;
    let met = || story.iter().filter(|(call, _)| look.may_meet(call));
    let removals = || met().filter(|(_, written)| written.is_none()).map(|(call, _)| *call);
    if let Some(value) = value {
        let Some((writer, _)) = met().find(|(_, written)| *written == Some(value)) else {
            return Err(format!("is {value:?}, which was never written"));
        };
        // A field removal deletes only the entries that it observed, so it can uncover an older entry that they hid. An
        // owner may also have missed an earlier removal that this one did not repeat.
        let takers = || met().map(|(call, _)| *call).filter(|call| call.op_id() != writer.op_id());
        let uncovers =
            |removal: &Call| !(must_have_seen(world, removal, writer) && look.missed_none(removal, writer, takers()));
        let is_uncovered = |later: &Call| {
            is_field && removals().any(|removal| removal.ended_us >= later.begun_us && uncovers(removal))
        };
        let overwritten = story.iter().find(|(call, written)| {
            (!is_field || written.is_some())
                && look.must_meet(call)
                && overwrites(world, call, writer)
                && !is_uncovered(call)
        });
        if let Some((later, _)) = overwritten {
            return Err(format!("is {value:?} by {writer:?}, which was overwritten by {later:?}"));
        }
        let removed = removals()
            .filter(|call| is_field && look.must_meet(call))
            .find(|removal| must_have_seen(world, removal, writer) && look.missed_none(removal, writer, takers()));
        return removed
            .map_or(Ok(()), |removal| Err(format!("is {value:?} by {writer:?}, which was removed by {removal:?}")));
    }
    let kept = story.iter().find(|(call, written)| {
        // A string delete is a timestamped write, so a fast clock can make an earlier delete win.
        let may_be_gone = |removal: &Call| {
            removal.ended_us >= call.begun_us
                || if is_field { may_repeat(world, removal, call) } else { !overwrites(world, call, removal) }
        };
        written.is_some() && look.must_meet(call) && !removals().any(may_be_gone)
    });
    kept.map_or(Ok(()), |(kept, _)| Err(format!("is absent but should hold the value of {kept:?} or a later one")))
}

/// Checks that if write B started after write A was acknowledged, B has the later timestamp, even with skewed clocks. A
/// hash field is exempt if its earlier value was removed in between.
fn order(world: &World, key: &Key, field: Option<&Bytes>, story: &[Write]) -> Result<(), String> {
    let mut writes: Vec<&Call> = story
        .iter()
        .filter(|(call, written)| call.end == End::Acked && (field.is_none() || written.is_some()))
        .map(|(call, _)| *call)
        .collect();
    writes.sort_by_key(|call| call.begun_us);
    let removed_between = |earlier: &Call, later: &Call| {
        story.iter().any(|(call, written)| {
            written.is_none() && call.ended_us >= earlier.begun_us && call.begun_us <= later.ended_us
        })
    };
    for (at, later) in writes.iter().enumerate() {
        let Some(stamp) = world.ghost.stamp(later.op_id()) else { continue };
        let before = &writes[at.saturating_sub(NEIGHBOURS)..at];
        let wrong = before.iter().find(|earlier| {
            world.ghost.stamp(earlier.op_id()).is_some_and(|other| other > stamp)
                && overwrites(world, later, earlier)
                && (field.is_none() || !removed_between(earlier, later))
        });
        if let Some(earlier) = wrong {
            let other = world.ghost.stamp(earlier.op_id());
            return Err(format!(
                "{key:?} {field:?}: {later:?} has timestamp {stamp:?}, below {other:?} of {earlier:?}, which was acknowledged before"
            ));
        }
    }
    Ok(())
}

/// Checks that a `DEL` outranks every value that was stored before it began, even if it has not read that value. A `DEL`
/// without a tombstone has read every node that could hold the value, so it misses one only after a loss of data.
fn deletions_win(world: &World, key: &Key, story: &[Write]) -> Result<(), String> {
    let ledger = &world.ghost.ledger;
    let values: BTreeSet<_> =
        story.iter().filter(|(_, value)| value.is_some()).map(|(call, _)| call.request.op_id).collect_tree();
    let stored: Vec<_> = ledger.writes_to(key, &string_path()).map(|change| (ledger.stamp(change), change)).collect();
    for (deletion, _) in story.iter().filter(|(call, _)| *call.op() == Op::Delete) {
        let Some(receipt) = &deletion.receipt else { continue };
        let before = stored.iter().take_while(|(_, change)| change.at_us <= deletion.ended_us);
        let Some((stamp, latest)) = before.max_by_key(|(stamp, _)| *stamp) else { continue };
        let (asks, owners) = (deletion.request.consistency, world.fewest_owners_around(receipt.layout));
        let is_majority = [asks.read, asks.write].iter().all(|level| level.needed(owners) > owners / 2);
        let has_lost_copy = || {
            stored
                .iter()
                .all(|(_, change)| change.at_us > deletion.ended_us || change.log.op_id != deletion.request.op_id)
                && has_holder_lost_data(world, key, latest.at_us, deletion.ended_us)
                && !is_intact_owner(world, latest.node, key, (latest.at_us, deletion.ended_us))
        };
        // A weak `DEL` has only its timestamp to rely on, which is exact to the microsecond.
        let slowest_ms = world.wall_at(deletion.begun_us) - world.clock_error_ms(deletion.ended_us);
        let is_just_later = !is_majority
            && latest.at_us < deletion.begun_us
            && stamp.hlc < Hlc::from_wall_us(slowest_ms * 1_000 + deletion.begun_us % 1_000);
        if values.contains(&latest.log.op_id)
            && (is_just_later || world.is_later_by_all_clocks(deletion.begun_us, latest.at_us))
            && !world.exempts(Exemption::AllCopiesLost, deletion, world.ghost.is_dot_lost(latest.dot))
            && !world.exempts(Exemption::CopyLost, deletion, has_lost_copy())
        {
            return Err(format!("{key:?}: {deletion:?} has left the earlier value of {latest:?}"));
        }
    }
    Ok(())
}

/// Returns true if `later` certainly overwrote `earlier`.
pub(super) fn overwrites(world: &World, later: &Call, earlier: &Call) -> bool {
    // `deletions_win` checks a deletion that has written nothing.
    let wrote = || world.ghost.minted(later.op_id()).next().is_some();
    // A stalled coordinator can execute an operation again long after its client got a reply.
    let settled_us = || later.ended_us.max(world.ghost.last_minted_us(earlier.op_id()));
    // `GETDEL` removes only the value that it returns, not a newer one that it did not see.
    let took_another = || match (later.op(), &later.reply) {
        (Op::GetDelete, Some(Reply::Value(returned))) => {
            !matches!(earlier.op(), Op::Set { value, .. } if returned.as_ref() == Some(value))
        }
        _ => false,
    };
    later.end == End::Acked
        && earlier.end == End::Acked
        && earlier.ended_us < later.begun_us
        && wrote()
        && super::intersect(world, earlier, later)
        && !took_another()
        && is_ordered(world, later)
        && is_ordered(world, earlier)
        && later.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate)
        && earlier.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate)
        && !super::has_lost_copy(world, earlier, settled_us())
}

/// Returns true if the write's order relative to other writes is guaranteed.
pub(super) fn is_ordered(world: &World, call: &Call) -> bool {
    let asks = call.request.consistency;
    let replicas = world.plan.replicas;
    let is_local = asks.read == Level::LocalQuorum || asks.write == Level::LocalQuorum;
    let meets = asks.owners_only && !is_local && asks.read.needed(replicas) + asks.write.needed(replicas) > replicas;
    world.ghost.is_plain(call.op_id())
        || !super::is_lost(world, call)
            && !world.exempts(Exemption::RepeatedWrite, call, !(meets && world.plan.one_time))
}
