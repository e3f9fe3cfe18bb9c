//! Checks that reads with a maximum age or a session token include the writes that those guarantees promise.
//!
//! 1. A read includes every write that a majority of the owners had acknowledged its reported age before it was sent.
//! 2. A session's read includes all that the session has written or read, removals included.
//! 3. A session's write to a string has a later timestamp than the values that the session has written or read.
//!
//! Every value and member is written once, so a reply identifies its writes. A write is exempt once two nodes that may
//! have held its key have lost data, or a node has answered for its partition by a layout that the cluster had left.
//! After a token has folded an entry, that entry protects only writes that a majority had acknowledged.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Look;
use super::attempts::is_removed_whole;
use crate::data::clock::Stamp;
use crate::data::op::{Key, Op, Reply};
use crate::sim::exemption::Exemption;
use crate::sim::history::{Call, End};
use crate::sim::level_load::has_clock_leap;
use crate::sim::world::World;
use crate::sim::world::level_clients::LevelCall;

/// Something that a later read must reflect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fact<'a> {
    /// The string has this value or one with a later timestamp.
    Value(&'a Bytes, Stamp),
    Added(&'a Bytes),
    Removed(&'a Bytes),
}

/// The calls of one key.
#[derive(Default)]
struct Story<'a> {
    answered: Vec<(usize, &'a Call, &'a LevelCall)>,
    writers: BTreeMap<&'a Bytes, &'a Call>,
    removers: BTreeMap<&'a Bytes, Vec<&'a Call>>,
}

pub(crate) fn check(world: &World) -> Result<(), (&'static str, String)> {
    let mut stories = BTreeMap::<&Key, Story>::new();
    for (number, level) in &world.levels.calls {
        let call = &world.history.calls[*number];
        if !b"ABVGU".contains(&call.request.key.bytes[0]) || !call.may_have_happened() {
            continue;
        }
        let story = stories.entry(&call.request.key).or_default();
        match call.op() {
            Op::Set { value, .. } => story.writers.extend([(value, call)]),
            Op::SetAdd { members } => story.writers.extend([(&members[0], call)]),
            Op::SetRemove { members } => story.removers.entry(&members[0]).or_default().push(call),
            _ => {}
        }
        story.answered.extend((call.end == End::Acked).then_some((*number, call, level)));
    }
    stories.values().try_for_each(|story| {
        story.check_origins().map_err(|message| ("reads", message))?;
        story.check_ages(world).map_err(|message| ("staleness", message))?;
        story.check_sessions(world).map_err(|message| ("sessions", message))
    })
}

/// Returns the value or the members that a read returned.
fn returned(call: &Call) -> &[Bytes] {
    match &call.reply {
        Some(Reply::Value(value)) => value.as_slice(),
        Some(Reply::Members(members)) => members,
        _ => &[],
    }
}

/// Returns true if a majority of the owners has acknowledged a plain write itself, and not as a retry.
fn has_majority(world: &World, write: &Call) -> bool {
    write.owner_acks() * 2 > world.plan.replicas.into()
        && write.receipt.as_ref().is_some_and(|receipt| !receipt.duplicate && !receipt.unchanged)
        && world.ghost.is_plain(write.op_id())
        && !super::has_lost_copy(world, write, write.ended_us)
}

impl<'a> Story<'a> {
    fn check_origins(&self) -> Result<(), String> {
        for (number, read, _) in &self.answered {
            let is_written = |value: &&Bytes| self.writers.get(value).is_some_and(|it| it.begun_us <= read.ended_us);
            if let Some(value) = returned(read).iter().find(|value| !is_written(value)) {
                return Err(format!("call {number} returns {value:?}, which was not written: {read:?}"));
            }
        }
        Ok(())
    }

    /// Returns the fact that an acknowledged write establishes, if that is certain.
    fn written(&self, world: &World, call: &'a Call) -> Option<Fact<'a>> {
        match call.op() {
            Op::Set { value, .. } => {
                // An abandoned attempt may have timestamped the value again without the client's knowledge.
                let (first, last) = world.ghost.stamp_range(call.op_id())?;
                let is_final = call.tries == 1
                    && world.ghost.is_plain(call.op_id())
                    && world.ghost.last_minted_us(call.op_id()) <= call.ended_us;
                Some(Fact::Value(value, if is_final { last } else { first }))
            }
            Op::SetAdd { members } => Some(Fact::Added(&members[0])),
            Op::SetRemove { members } => (call.reply == Some(Reply::Integer(1))).then(|| Fact::Removed(&members[0])),
            _ => None,
        }
    }

    /// Returns true if the read `call` certainly omits `fact`, or the `SET` `call` is ordered before it.
    fn contradicts(&self, world: &World, call: &Call, fact: Fact) -> bool {
        let is_older =
            |write: &Call, stamp| world.ghost.stamp_range(write.op_id()).is_some_and(|(_, last)| last < stamp);
        let is_listed = |member| returned(call).binary_search(member).is_ok();
        let (Fact::Value(subject, _) | Fact::Added(subject) | Fact::Removed(subject)) = fact;
        let Some(writer) = self.writers.get(subject) else { return false };
        let is_omitted = match (fact, call.op()) {
            (Fact::Value(_, stamp), Op::Get) => {
                returned(call).first().is_none_or(|it| is_older(self.writers[it], stamp))
            }
            (Fact::Value(_, stamp), Op::Set { .. }) => is_older(call, stamp),
            (Fact::Added(member), Op::SetMembers) => {
                !is_listed(member) && self.removers.get(member).is_none_or(|all| all[0].begun_us > call.ended_us)
            }
            (Fact::Removed(member), Op::SetMembers) => {
                let is_whole = |removal: &&Call| is_removed_whole(&Look::last(world), writer, removal);
                is_listed(member)
                    && (world.ghost.minted(writer.op_id()).count() <= 1
                        || self.removers.get(member).is_some_and(|all| all.iter().all(is_whole)))
            }
            _ => false,
        };
        let (key, from_us, to_us) = (&writer.request.key, writer.begun_us, call.ended_us);
        let mut losers = world.ghost.losses.iter().filter(|(at_us, node)| {
            (from_us..=to_us).contains(at_us) && super::may_have_held(world, *node, key, from_us, to_us)
        });
        let mut is_kept = || {
            losers.next().is_none_or(|(at_us, first)| {
                let layout = world.moves.as_ref().map_or(0, |moves| moves.at(*at_us).record.layout.version);
                world.fewest_owners_around(layout) > 1 && losers.all(|(_, other)| other == first)
            })
        };
        let is_stale = || super::has_stale_reply(world, world.partition_of(key), from_us, to_us);
        is_omitted && !world.exempts(Exemption::CopyLost, writer, !is_kept() || is_stale())
    }

    fn check_ages(&self, world: &World) -> Result<(), String> {
        let writes = self.answered.iter().filter(|(_, call, _)| has_majority(world, call));
        let facts: Vec<_> = writes.filter_map(|(_, call, _)| Some((self.written(world, call)?, *call))).collect();
        for (number, read, level) in &self.answered {
            let Some(age_ms) = level.answer.as_ref().and_then(|answer| answer.proof.age_ms) else { continue };
            let mut due = facts.iter().filter(|(_, write)| write.ended_us + age_ms * 1_000 < level.sent_us);
            if let Some((fact, write)) = due.find(|(fact, _)| self.contradicts(world, read, *fact)) {
                return Err(format!(
                    "call {number} claims an age of {age_ms} ms, but omits {fact:?} of {write:?}: {read:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_sessions(&self, world: &World) -> Result<(), String> {
        // For each session, its facts with the call that established each and that call's token time.
        let mut sessions = BTreeMap::<(usize, u64), BTreeMap<Fact, (usize, u64)>>::new();
        for &(number, call, level) in &self.answered {
            let answered = level.answer.as_ref().and_then(|answer| answer.proof.session.as_ref());
            let Some((before, after)) = level.terms.session.as_ref().zip(answered) else { continue };
            let facts = sessions.entry((call.client, level.session)).or_default();
            for (fact, (source, time_ms)) in facts.iter().filter(|(fact, _)| self.contradicts(world, call, **fact)) {
                let is_folded = *time_ms <= before.floor_ms();
                let is_dropped = is_folded && !self.survives_folding(world, *fact, &world.history.calls[*source]);
                if !world.exempts(Exemption::FoldedToken, call, is_dropped)
                    && !world.exempts(Exemption::WrongClock, call, is_folded && has_clock_leap(&world.plan))
                {
                    return Err(format!(
                        "call {number} ignores {fact:?} of its session's call {source}: {call:?}, {before:?}"
                    ));
                }
            }
            let mut learned = Vec::from_iter(self.written(world, call));
            for value in returned(call) {
                learned.extend(match call.op() {
                    Op::Get => world.ghost.stamp_range(self.writers[value].op_id()).map(|it| Fact::Value(value, it.0)),
                    _ => Some(Fact::Added(value)),
                });
            }
            // A member that the session knows, and that it removes or finds absent, is gone for good.
            for (fact, (source, _)) in facts.iter().filter(|(_, (_, time_ms))| *time_ms > before.floor_ms()) {
                let Fact::Added(member) = *fact else { continue };
                let is_gone = match call.op() {
                    Op::SetMembers => returned(call).binary_search(member).is_err(),
                    op => matches!(op, Op::SetRemove { members } if members.contains(member)),
                };
                let is_certain = || !super::has_lost_copy(world, &world.history.calls[*source], call.ended_us);
                learned.extend((is_gone && is_certain()).then_some(Fact::Removed(member)));
            }
            for fact in learned {
                facts.entry(fact).or_insert((number, after.time_ms()));
            }
        }
        Ok(())
    }

    /// Returns true if a majority held `fact` when the session's call `source` established it.
    fn survives_folding(&self, world: &World, fact: Fact, source: &Call) -> bool {
        let holds = |write: &&'a Call| {
            let is_earlier = write.op_id() == source.op_id() || write.ended_us < source.begun_us;
            is_earlier && has_majority(world, write) && self.written(world, write).is_some()
        };
        match fact {
            Fact::Value(value, _) | Fact::Added(value) => self.writers.get(value).is_some_and(holds),
            Fact::Removed(member) => self.removers.get(member).is_some_and(|all| all.iter().any(holds)),
        }
    }
}
