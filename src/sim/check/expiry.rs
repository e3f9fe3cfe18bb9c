//! Checks strings with expiry times, and strings that replace a set: a value stays unless it may have expired or been
//! replaced, and a value that certainly expired or was replaced is gone.
//!
//! The rules apply to the final state and, through `reads`, to earlier reads. They use only operations with a certain
//! order, meaning that their acknowledging owners intersect or that all clocks agree on it. Any other operation may have
//! come last and can explain either outcome.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::history::Call;
use super::super::world::World;
use super::registers::overwrites;
use super::{Look, Objects, must_have_seen};
use crate::data::object::Object;
use crate::data::op::{Key, Op, SetExpiry};
use crate::sim::exemption::Exemption;

/// A value that expires within this many milliseconds of a checked read may be reported as present or as absent.
const SLACK_MS: u64 = 1_000;

type Stories<'a> = BTreeMap<&'a Key, Vec<&'a Call>>;

pub(super) fn stories(world: &World, kind: u8) -> Stories<'_> {
    let mut stories = Stories::new();
    for (_, call) in world.history.mutations(kind).filter(|(_, call)| call.may_have_happened()) {
        stories.entry(&call.request.key).or_default().push(call);
    }
    stories
}

pub fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let now_ms = world.wall_ms(0);
    let nothing = Object::default();
    let look = Look::last(world);
    for (key, story) in stories(world, b'e') {
        let object = objects.get(key).unwrap_or(&nothing);
        may_be(&look, &story, object.text(None, now_ms).as_ref())
            .map_err(|message| format!("{key:?}: {message}; rows {object:?}"))?;
    }
    for (key, story) in stories(world, b'k') {
        let object = objects.get(key).unwrap_or(&nothing);
        for member in object.members(now_ms) {
            may_be_beside(&look, &story, member).map_err(|message| format!("{key:?} {message}; rows {object:?}"))?;
        }
    }
    Ok(())
}

/// Checks that `look` (a read, or the final state) may show `value` for a string that can expire, given the key's
/// writes in `story`. `None` means that the key is absent.
pub(super) fn may_be(look: &Look, story: &[&Call], value: Option<&Bytes>) -> Result<(), String> {
    let Some(value) = value else { return may_be_gone(look, story) };
    let is_writer = |call: &&&Call| matches!(call.op(), Op::Set { value: written, .. } if written == value);
    match story.iter().filter(|call| look.may_meet(call)).find(is_writer) {
        Some(writer) => may_be_live(look, story, writer),
        None => Err(format!("the value is {value:?}, which was never written")),
    }
}

/// Checks that `look` (a read, or the final state) may show `member` in a set, given the key's writes in `story`. The
/// workload also overwrites this key with strings, which removes members.
pub(super) fn may_be_beside(look: &Look, story: &[&Call], member: &Bytes) -> Result<(), String> {
    let met = || story.iter().filter(|call| look.may_meet(call));
    let adds = |call: &&&Call| matches!(call.op(), Op::SetAdd { members } if members.contains(member));
    let replaces = |call: &&&Call| matches!(call.op(), Op::Set { .. });
    // A `SET` that loses to a concurrent one removes no members, because they may have been added after the winner.
    let is_alone = |set: &Call| {
        let beside = |other: &&&Call| other.begun_us <= set.ended_us && set.begun_us <= other.ended_us;
        !look.world.exempts(Exemption::SeveralTypes, set, met().filter(replaces).filter(beside).count() != 1)
    };
    let took = |set: &Call, add: &Call| {
        let takers = met().copied().filter(|call| matches!(call.op(), Op::Delete | Op::Set { .. }));
        add.ended_us < set.begun_us && overwrites(look.world, set, add) && look.missed_none(set, add, takers)
    };
    // A request that may mix types leaves the set in place.
    let replaced = met()
        .filter(replaces)
        .filter(|set| !set.request.mixes && look.must_meet(set) && is_alone(set))
        .find(|set| met().filter(adds).all(|add| took(set, add)));
    replaced.map_or(Ok(()), |set| Err(format!("still has {member:?}, which {set:?} replaced")))
}

/// Checks that an absent string can be explained by a delete or an expiry.
fn may_be_gone(look: &Look, story: &[&Call]) -> Result<(), String> {
    let (world, now_ms) = (look.world, look.wall_ms().1 + 2 * look.clock_error_ms());
    let ends = |call: &&&Call| match call.op() {
        Op::Delete => true,
        Op::Set { expiry: SetExpiry::At(at_ms), .. } | Op::SetDeadline { at_ms: Some(at_ms), .. } => *at_ms <= now_ms,
        _ => false,
    };
    let lasts = |call: &&&Call| matches!(call.op(), Op::Set { expiry: SetExpiry::Never, .. });
    let met = || story.iter().filter(|call| look.may_meet(call));
    let kept = met().filter(lasts).find(|call| {
        let may_end = |end: &&Call| !follows_by_clocks(world, call, end) && !overwrites(world, call, end);
        // An earlier value from a faster clock may have won, and then expired.
        let may_win = |other: &&Call| {
            matches!(other.op(), Op::Set { .. }) && world.ghost.stamp(other.op_id()) > world.ghost.stamp(call.op_id())
        };
        look.must_meet(call)
            && !met().rev().filter(ends).any(may_end)
            && (world.plan.one_time && look.clock_error_ms() == 0 || !met().any(may_win))
    });
    kept.map_or(Ok(()), |kept| {
        Err(format!("the key is absent, but the value of {kept:?} was neither deleted nor expired"))
    })
}

/// Returns true if `write` began after the last attempt of `end`, and after the expiry that `end` has set.
fn follows_by_clocks(world: &World, write: &Call, end: &Call) -> bool {
    let follows = |at_us| world.is_later_by_all_clocks(write.begun_us, at_us);
    follows(end.begun_us.max(world.ghost.last_minted_us(end.op_id())))
        && match end.op() {
            Op::SetDeadline { at_ms: Some(at_ms), .. } | Op::Set { expiry: SetExpiry::At(at_ms), .. } => {
                follows(at_ms.saturating_sub(world.wall_at(0)) * 1_000)
            }
            _ => true,
        }
}

/// Checks that the visible value, which `writer` wrote, has not certainly expired or been replaced.
fn may_be_live(look: &Look, story: &[&Call], writer: &Call) -> Result<(), String> {
    let (world, now_ms) = (look.world, look.wall_ms().0 - look.clock_error_ms());
    // Only a change of the TTL that has written a row, and that may have the later timestamp, can replace that of `earlier`.
    let is_prolonged = |earlier: &Call| {
        story.iter().any(|call| {
            let is_later = |(_, _, at_us): (_, _, u64)| !world.is_later_by_all_clocks(earlier.begun_us, at_us);
            matches!(call.op(), Op::SetDeadline { at_ms, .. } if at_ms.is_none_or(|at_ms| at_ms + SLACK_MS > now_ms))
                && look.may_meet(call)
                && world.ghost.rows_changed_by(call.op_id()).any(is_later)
        })
    };
    if let Op::Set { expiry: SetExpiry::At(at_ms), .. } = writer.op()
        && at_ms + SLACK_MS <= now_ms
        && !is_prolonged(writer)
    {
        return Err(format!("the value of {writer:?} is visible after its expiry"));
    }
    let ended = story.iter().filter(|call| look.must_meet(call)).find(|call| match call.op() {
        Op::Delete | Op::Set { .. } => overwrites(look.world, call, writer),
        Op::SetDeadline { at_ms: Some(at_ms), .. } => {
            at_ms + SLACK_MS <= now_ms
                && must_have_seen(look.world, call, writer)
                && (look.clock_error_ms() == 0 || world.is_later_by_all_clocks(call.begun_us, writer.ended_us))
                && !relies_on_lost_write(look.world, call, writer)
                && look.missed_none(call, writer, story.iter().copied().filter(|call| !call.op().is_read()))
                && !is_prolonged(call)
        }
        _ => false,
    });
    ended.map_or(Ok(()), |ended| Err(format!("the value of {writer:?} is visible, although {ended:?} ended it")))
}

/// Returns true if `expire` may have missed the value of `writer` behind a write that was lost afterwards.
fn relies_on_lost_write(world: &World, expire: &Call, writer: &Call) -> bool {
    let mut earlier = world
        .ghost
        .ledger
        .changes()
        .iter()
        .filter(|it| it.log.key == writer.request.key && it.at_us <= expire.ended_us);
    world.exempts(Exemption::EarlierRemovalLost, writer, earlier.any(|change| world.ghost.is_dot_lost(change.dot)))
}
