//! Checks that serial commands are linearizable, by replaying them in the order of their positions on a sequential model.
//!
//! 1. An acknowledged write is chosen exactly once, at the position of its proof. A refused write is never chosen.
//! 2. A command that began after another had ended has no lower position, and a higher one if it writes.
//! 3. Every reply equals the model's. A key that one command saw expired stays expired for all later ones.
//! 4. A serial command sees a plain write that a majority had acknowledged, unless one of those owners has lost data since.
//! 5. An expiry that a write stores is as far from the serial time as the requested one is from the client's clock.
//!
//! A write with an unknown outcome is replayed if it was chosen, which `votes` knows from the disks.

use std::collections::BTreeMap;

use super::model::Model;
use super::proofs::DRIFT_MS;
use super::votes::Decided;
use super::{Reader, has_clock_leapt, may_loss_hide};
use crate::data::id::{OpId, Partition};
use crate::data::op::{Key, Op, Reply, RequestError, SetExpiry};
use crate::data::row::Put;
use crate::sim::exemption::Exemption;
use crate::sim::history::End;
use crate::sim::level_load::SERIAL_KEYS;
use crate::sim::world::World;

/// The positions that carry each operation ID.
type Chosen<'a> = BTreeMap<OpId, Vec<(u64, &'a Decided)>>;

/// A command that has a place in its partition's order.
#[derive(Clone, Debug)]
struct Event {
    call: usize,
    position: u64,
    writes: bool,
    time_ms: u64,
    /// The expiry that the command's own mutations store, if the simulator has seen one.
    expiry_ms: Option<u64>,
    /// The interval in which the command must appear to have run.
    begun_us: u64,
    ended_us: u64,
    /// `None` if no node has answered.
    result: Option<Result<Reply, RequestError>>,
}

impl Event {
    /// A write precedes the commands that only observe its position.
    fn rank(&self) -> (u64, bool) {
        (self.position, !self.writes)
    }
}

pub(crate) fn check(world: &World) -> Result<(), String> {
    let mut chosen = Chosen::new();
    for ((_, position), decided) in &world.levels.votes.decided {
        decided.op_id.into_iter().for_each(|op_id| chosen.entry(op_id).or_default().push((*position, decided)));
    }
    let mut events = Vec::new();
    for (number, _) in world.levels.calls.iter().filter(|(_, level)| level.is_serial) {
        events.extend(event(world, &chosen, *number)?);
    }
    events.sort_by_key(|event| (event.rank(), event.time_ms));
    let mut partitions = BTreeMap::<Partition, Vec<&Event>>::new();
    let mut keys = BTreeMap::<&Key, Vec<&Event>>::new();
    for event in &events {
        let request = &world.history.calls[event.call].request;
        partitions.entry(world.partition_of(&request.key)).or_default().push(event);
        // The final removal of an absent member ignores the key's type.
        if SERIAL_KEYS.contains(&request.key.bytes[0]) && (request.is_read() || !request.mixes) {
            keys.entry(&request.key).or_default().push(event);
        }
    }
    partitions.values().try_for_each(|events| follows_real_time(events))?;
    keys.into_iter().try_for_each(|(key, events)| {
        replay(world, key, &events)
            .or_else(|error| replay(world, key, &without_lost_sets(world, key, &events)).or(Err(error)))
    })
}

/// Checks that a backup whose replicas reach the position `last` has all earlier ones, and the rest of that position's
/// proposal. `is_held` is true for the positions in a restored replica or vote.
pub(crate) fn is_restored_whole(
    world: &World,
    partition: Partition,
    last: u64,
    is_held: impl Fn(u64) -> bool,
) -> Result<(), String> {
    let votes = &world.levels.votes;
    let round = votes.decided.get(&(partition, last)).and_then(|decided| decided.round);
    let is_due = |(position, decided): &(u64, &Decided)| *position <= last || round.is_some() && decided.round == round;
    match votes.after(partition, 0).take_while(is_due).find(|(position, _)| !is_held(*position)) {
        Some(lacking) => Err(format!("the backup has position {last} of {partition:?}, but lacks {lacking:?}")),
        None => Ok(()),
    }
}

/// Omits the unanswered `SET`s that directly follow a plain write. Such a `SET` can be chosen with an older timestamp than
/// that write. It then has no effect, which its unknown outcome allows.
fn without_lost_sets<'a>(world: &World, key: &Key, events: &[&'a Event]) -> Vec<&'a Event> {
    let is_unanswered_set =
        |event: &Event| event.result.is_none() && matches!(world.history.calls[event.call].op(), Op::Set { .. });
    events.iter().copied().skip_while(|event| key.bytes[0] == b'W' && is_unanswered_set(event)).collect()
}

/// Returns the place of a call, if it has one (rule 1).
fn event(world: &World, chosen: &Chosen, number: usize) -> Result<Option<Event>, String> {
    let (call, level) = (&world.history.calls[number], &world.levels.calls[&number]);
    let positions = chosen.get(&call.op_id()).map_or(&[][..], Vec::as_slice);
    let fail = |what: &str| Err(format!("call {number} {what}: {positions:?} of {call:?}, {level:?}"));
    if positions.windows(2).any(|pair| pair[0].0 + 1 != pair[1].0 || pair[0].1.time_ms != pair[1].1.time_ms) {
        return fail("is chosen twice");
    }
    let (writes, last) = (!positions.is_empty(), positions.last().map(|(position, held)| (*position, held.ran_ms)));
    if writes && call.end == End::NotApplied {
        return fail("was refused, but is chosen");
    }
    let answer = level.answer.as_ref().or(level.first.as_ref().filter(|first| !first.unchanged));
    let claimed = answer.and_then(|answer| answer.proof.position.zip(answer.proof.time_ms));
    let Some((position, time_ms)) = claimed.or(last) else { return Ok(None) };
    // Only mutations without an operation ID may follow the write's own up to its position.
    let is_at_position = last.is_some_and(|(last, _)| {
        let mut later = world.levels.votes.after(world.partition_of(&call.request.key), last);
        last <= position && later.find(|(_, held)| held.op_id.is_some()).is_none_or(|(next, _)| next > position)
    });
    let claims_write = answer.map_or(writes, |answer| !answer.unchanged && !call.op().is_read());
    if claims_write != writes || writes && !is_at_position {
        return fail("is not chosen as its answer claims");
    }
    let (result, ended_us) = answer.map_or((None, u64::MAX), |answer| (Some(answer.result.clone()), answer.at_us));
    let effects = positions.iter().flat_map(|(_, held)| &held.mutation).flat_map(|mutation| &mutation.effects);
    let expiry_ms = effects.fold(None, |found, effect| match effect.put {
        Some(Put::Register { deadline_ms: at_ms, .. } | Put::Deadline { at_ms, .. }) => found.or(at_ms),
        _ => found,
    });
    // The operation ID of a first attempt shows the client's clock.
    if let Some((asked_ms, stored_ms)) = expiry_of(&mut call.op().clone()).copied().zip(expiry_ms)
        && call.tries == 1
        && !call.request.is_unmarked()
    {
        let ttl_ms = asked_ms.saturating_sub(call.op_id().wall_ms());
        if stored_ms.saturating_sub(time_ms).abs_diff(ttl_ms) > ttl_ms / 100 {
            return fail(&format!("has a TTL of {ttl_ms} ms, but stores the expiry {stored_ms} at {time_ms}"));
        }
    }
    Ok(Some(Event { call: number, position, writes, time_ms, expiry_ms, begun_us: call.begun_us, ended_us, result }))
}

fn expiry_of(op: &mut Op) -> Option<&mut u64> {
    match op {
        Op::Set { expiry: SetExpiry::At(at_ms), .. } | Op::SetDeadline { at_ms: Some(at_ms), .. } => Some(at_ms),
        _ => None,
    }
}

/// Returns true if `event` gives the model's reply. A reported expiry may have moved to the clock of the client's node.
fn agrees(world: &World, event: &Event, expected: &Result<Reply, RequestError>) -> bool {
    match (&event.result, expected) {
        (Some(Ok(Reply::Deadline(Some(Some(got_ms))))), Ok(Reply::Deadline(Some(Some(at_ms))))) => {
            let moved_ms_max = (event.ended_us - event.begun_us) / 1_000 + 2 * world.plan.skew_ms + DRIFT_MS;
            got_ms.abs_diff(*at_ms) <= moved_ms_max || has_clock_leapt(world, world.now_us)
        }
        (result, _) => result.as_ref().is_none_or(|result| result == expected),
    }
}

/// Checks rule 2 for the ordered events of one partition.
fn follows_real_time(events: &[&Event]) -> Result<(), String> {
    let mut latest: Option<&Event> = None;
    for group in events.chunk_by(|one, two| one.rank() == two.rank()) {
        if let Some(early) = group.iter().find(|event| latest.is_some_and(|latest| event.ended_us < latest.begun_us)) {
            return Err(format!("{early:?} had ended before {latest:?} began, but is ordered after it"));
        }
        latest = group.iter().copied().chain(latest).max_by_key(|event| event.begun_us);
    }
    Ok(())
}

/// Checks rules 3 and 4 for the ordered events of one key.
fn replay(world: &World, key: &Key, events: &[&Event]) -> Result<(), String> {
    let mut model = Model::default();
    let plain = world.history.calls.iter().find(|call| call.request.key == *key).filter(|_| key.bytes[0] == b'W');
    if let Some(plain) = plain {
        let is_strict = plain.owner_acks() * 2 > world.plan.replicas.into() && world.ghost.is_single(plain.op_id());
        if !is_strict || !matches!(plain.op(), Op::Set { .. }) || model.run(plain.op(), None, 0).is_err() {
            return Ok(());
        }
    }
    // The latest beginning among all events so far, and among those before the latest expiry.
    let (mut begun_us, mut unexpired_us) = (0, 0);
    for event in events {
        if plain.is_some_and(|plain| {
            let is_hidden = may_loss_hide(world, plain, Reader::AnyMajority, (plain.begun_us, event.ended_us));
            world.exempts(Exemption::CopyLost, plain, is_hidden)
        }) {
            break;
        }
        if model.expire(event.time_ms) {
            unexpired_us = begun_us;
        }
        begun_us = begun_us.max(event.begun_us);
        if event.ended_us < unexpired_us {
            return Err(format!("{key:?} had expired for {event:?}, but not for a call that began at {unexpired_us}"));
        }
        let (before, mut op) = (model.clone(), world.history.calls[event.call].op().clone());
        if let Some(at_ms) = expiry_of(&mut op).filter(|_| event.writes) {
            // The only owner of a partition sends no proposal that would show the stored expiry.
            let Some(stored_ms) = event.expiry_ms else { break };
            *at_ms = stored_ms;
        }
        let expected = model.run(&op, world.levels.calls[&event.call].terms.if_equal.as_ref(), event.time_ms);
        if !agrees(world, event, &expected) || !event.writes && model != before {
            return Err(format!("{key:?} is {before:?}, so {op:?} must give {expected:?} and {model:?}: {event:?}"));
        }
    }
    Ok(())
}
