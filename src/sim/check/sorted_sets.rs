//! Checks sorted sets and HyperLogLogs, both in the final state and in the reads made during the fault phase.
//!
//! 1. A written score follows the rules of a hash field (`registers`), and increments those of a counter (`counters`).
//! 2. A range is in order and within its bounds. It omits no member whose every possible score lies in the part of the
//!    range that the reply covers.
//! 3. A popped member was added, and does not return. An added member stays until a pop may have taken it.
//! 4. A HyperLogLog contains every acknowledged element, and no element that was never added.
//! 5. After convergence, every node's score index is the one that its rows imply.
//!
//! Rule 2 checks omissions only for scores that are set, not incremented. A range of a large set may omit a member
//! whose increments are split between the owners that answered, and a range that takes several pages may omit a member
//! that is being written.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::history::{Call, End};
use super::super::world::World;
use super::attempts::{is_removed_whole, may_drop_element};
use super::{Look, Objects, registers};
use crate::data::collect::CollectTree;
use crate::data::hyperloglog::{self, Sketch, SketchOp};
use crate::data::id::Partition;
use crate::data::list::ListOp;
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply};
use crate::data::operation::Operation;
use crate::data::path::{parse_row_key, row_prefix};
use crate::data::row::Row;
use crate::data::sorted::{self, Position, Range, Scored, Selection, SortedOp};
use crate::data::types::Type;
use crate::node::coordinator::plan;
use crate::node::replica::ordered::score_index;
use crate::sim::exemption::Exemption;
use crate::storage::{Space, Storage};
use crate::wire::codec;

/// The largest increment in the workload.
const LARGEST: f64 = 9.0;

/// The writes that may have happened to one member, each with its score or increment. `None` is a removal.
type Story<'a> = Vec<(&'a Call, Option<Bytes>)>;
type Stories<'a> = BTreeMap<(&'a Key, Bytes), Story<'a>>;

pub(super) fn sorted_op(call: &Call) -> Option<SortedOp> {
    let Operation::Sorted(op) = call.op().operation() else { return None };
    Some(op.clone())
}

fn stories(world: &World, kind: u8) -> Stories<'_> {
    let mut stories = Stories::new();
    for (_, call) in world.history.mutations(kind).filter(|(_, call)| call.may_have_happened()) {
        let written: Vec<(Bytes, Option<f64>)> = match sorted_op(call) {
            Some(SortedOp::Add { members, .. }) => members.into_iter().map(|(one, score)| (one, Some(score))).collect(),
            Some(SortedOp::Increment { member, by, .. }) => vec![(member, Some(by))],
            Some(SortedOp::Remove { members }) => members.into_iter().map(|member| (member, None)).collect(),
            _ => Vec::new(),
        };
        for (member, score) in written {
            stories.entry((&call.request.key, member)).or_default().push((call, score.map(sorted::encode_score)));
        }
    }
    for ((key, _), story) in &mut stories {
        story.extend(world.history.deletions(key).map(|call| (call, None)));
        story.sort_by_key(|(call, _)| call.begun_us);
    }
    stories
}

fn number(encoded: &Option<Bytes>) -> Option<f64> {
    Some(f64::from_be_bytes(encoded.as_deref()?.try_into().ok()?))
}

/// Checks that the writes in `story` allow the observation `look` to see this score.
fn may_show_written(look: &Look, story: &Story, score: Option<f64>) -> Result<(), String> {
    let writes: Vec<registers::Write> = story.iter().map(|(call, score)| (*call, score.as_ref())).collect();
    registers::may_show(look, true, &writes, score.map(sorted::encode_score).as_ref())
}

/// Checks that the increments in `story` allow the observation `look` to see this score. `doubted` is the number of
/// retried increments that the read's receipt reports as possibly counted twice.
fn may_show_sum(look: &Look, story: &Story, score: Option<f64>, doubted: u32) -> Result<(), String> {
    let slack = f64::from(doubted) * LARGEST;
    let (mut low, mut high) = (-slack, slack);
    for (call, by) in story.iter().filter(|(call, _)| look.may_meet(call)) {
        let by = number(by).unwrap_or(0.0);
        low += if look.must_meet(call) { by } else { 0.0 };
        high += super::times_counted(look, call) as f64 * by;
    }
    let is_allowed = (low..=high).contains(&score.unwrap_or(0.0));
    if is_allowed { Ok(()) } else { Err(format!("has the score {score:?}, which must be from {low} to {high}")) }
}

fn stored_score(world: &World, objects: &Objects, key: &Key, member: &[u8]) -> Option<f64> {
    sorted::score(objects.get(key)?, &sorted::field(member), world.wall_ms(0))
}

/// Checks the final state.
pub(crate) fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let look = Look::last(world);
    for kind in *b"zw" {
        for ((key, member), story) in stories(world, kind) {
            let score = stored_score(world, objects, key, &member);
            let result = if kind == b'z' {
                may_show_written(&look, &story, score)
            } else {
                may_show_sum(&look, &story, score, 0)
            };
            result.map_err(|message| format!("{key:?} {member:?} {message}; rows {:?}", objects.get(key)))?;
        }
    }
    queues(world, objects)?;
    for key in world.history.mutations(b'g').map(|(_, call)| &call.request.key).collect_tree::<BTreeSet<_>>() {
        let stored = objects.get(key).and_then(|object| Sketch::stored(object, world.wall_ms(0)));
        may_show_sketch(&look, key, &stored.unwrap_or_default())?;
    }
    indexes(world)
}

/// Checks the reads made during the fault phase.
pub(crate) fn reads(world: &World) -> Result<(), String> {
    for kind in *b"zw" {
        let stories = stories(world, kind);
        for read in world.history.reads(kind) {
            scores_read(world, &stories, read, kind == b'z').map_err(|message| format!("{message}; read: {read:?}"))?;
        }
    }
    for read in world.history.reads(b'g') {
        let sketch = read.reply.as_ref().and_then(Sketch::of_reply).unwrap_or_default();
        may_show_sketch(&Look::of(world, read), &read.request.key, &sketch)
            .map_err(|message| format!("{message}; read: {:?}", Call { reply: None, ..read.clone() }))?;
    }
    Ok(())
}

fn scores_read(world: &World, stories: &Stories, read: &Call, are_written: bool) -> Result<(), String> {
    let (key, look, nothing) = (&read.request.key, Look::of(world, read), Story::new());
    let doubted = super::doubted(world, read);
    let judge = |member: &Bytes, score: Option<f64>| {
        let story = stories.get(&(key, member.clone())).unwrap_or(&nothing);
        let result = if are_written {
            may_show_written(&look, story, score)
        } else {
            may_show_sum(&look, story, score, doubted)
        };
        result.map_err(|message| format!("{key:?} {member:?} {message}"))
    };
    match (sorted_op(read), &read.reply) {
        (Some(SortedOp::Scores { members }), Some(reply)) => {
            let scores = sorted::scores_of(reply).ok_or("the reply holds no scores")?;
            members.iter().zip(scores).try_for_each(|(member, score)| judge(member, score))
        }
        (Some(SortedOp::Range { selection }), Some(reply)) => {
            let members = sorted::members_of(reply).ok_or("the reply holds no members")?;
            members.iter().try_for_each(|(member, score)| judge(member, Some(*score)))?;
            let positions = in_order(&selection, &members)?;
            let is_omitted = |((of, member), _): &(&(&Key, Bytes), &Story)| {
                are_written && *of == key && !members.iter().any(|(listed, _)| listed == member)
            };
            let mut omitted = stories.iter().filter(is_omitted);
            match omitted.find(|((_, member), story)| !may_omit(&look, &selection, &positions, member, story)) {
                Some(((_, member), story)) => {
                    Err(format!("{selection:?} is {members:?}, without {member:?} {story:?}"))
                }
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// Checks that `members` are distinct, in order, and within the selection's bounds. Returns them as (score, name) keys.
fn in_order(selection: &Selection, members: &[Scored]) -> Result<Vec<Position>, String> {
    let positions: Vec<Position> =
        members.iter().map(|(member, score)| Position::new(*score, member.clone())).collect();
    let is_valid = positions.is_sorted_by(|one, two| one.precedes(two, selection.reverse))
        && positions.iter().all(|position| selection.range.admits(position))
        && selection.limit.is_none_or(|limit| members.len() as u64 <= limit)
        && members.iter().map(|(member, _)| member).collect_tree::<BTreeSet<_>>().len() == members.len();
    if is_valid { Ok(positions) } else { Err(format!("{members:?} is no valid reply to {selection:?}")) }
}

/// Returns true if the writes in `story` allow `member` to be missing from `listed`, the reply to `selection`.
fn may_omit(look: &Look, selection: &Selection, listed: &[Position], member: &Bytes, story: &Story) -> bool {
    let has_ranks = matches!(selection.range, Range::Rank(..)) && selection.range != Range::ALL;
    let (has_start, has_end) =
        (has_ranks || selection.offset > 0, has_ranks || selection.limit == Some(listed.len() as u64));
    let is_covered = |position: Position| {
        selection.range.admits(&position)
            && (!has_start || listed.first().is_some_and(|first| first.precedes(&position, selection.reverse)))
            && (!has_end || listed.last().is_some_and(|last| position.precedes(last, selection.reverse)))
    };
    let met = || story.iter().rev().filter(|(call, _)| look.may_meet(call));
    let is_being_written = met().next().is_some_and(|(latest, _)| {
        met().any(|(call, _)| !look.must_meet(call) && call.ended_us >= latest.begun_us && call.end == End::Acked)
            || !look.must_meet(latest)
    });
    let mut outside =
        met().filter_map(|(_, score)| number(score)).filter(|score| !is_covered(Position::new(*score, member.clone())));
    may_show_written(look, story, None).is_ok()
        || outside.any(|score| may_show_written(look, story, Some(score)).is_ok())
        || look.read.is_some_and(|read| look.world.exempts(Exemption::InexactRange, read, is_being_written))
}

fn queues(world: &World, objects: &Objects) -> Result<(), String> {
    let (added, look) = (stories(world, b'p'), Look::last(world));
    let is_pop =
        |call: &&Call| call.may_have_happened() && matches!(sorted_op(call), Some(SortedOp::RemoveRange { .. }));
    let pops: Vec<&Call> = world.history.mutations(b'p').map(|(_, call)| call).filter(is_pop).collect();
    let mut popped: BTreeMap<(&Key, Bytes), &Call> = BTreeMap::new();
    for pop in pops.iter().copied() {
        for (member, score) in pop.reply.as_ref().and_then(sorted::members_of).unwrap_or_default() {
            let entry = (&pop.request.key, member);
            if !added.get(&entry).is_some_and(|story| number(&story[0].1) == Some(score)) {
                return Err(format!("{entry:?} was never added with the score {score}: {pop:?}"));
            }
            popped.insert(entry, pop);
        }
    }
    for (entry, story) in &added {
        let ((key, member), add) = (entry, story[0].0);
        let is_present = stored_score(world, objects, key, member).is_some();
        let may_have_taken = |pop: &&Call| {
            let ledger = &world.ghost.ledger;
            let mut removals = ledger.changes_of(add.op_id()).flat_map(|change| ledger.removals_of(change.dot));
            removals.any(|removal| removal.log.op_id == pop.request.op_id) && may_drop_element(world, pop)
        };
        returns_what_it_took(world, &pops, add, member)?;
        match popped.get(entry) {
            Some(pop) if is_present && look.must_meet(pop) && is_removed_whole(&look, add, pop) => {
                return Err(format!("{entry:?} is present although {pop:?} returned it"));
            }
            None if !is_present && look.must_meet(add) && !pops.iter().any(may_have_taken) => {
                return Err(format!("{entry:?} is missing although no pop took it: {add:?}"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Checks that the first pop to remove `member` has returned it. Otherwise the member survives only by the luck that a
/// pop on the other side of a partition takes it too. A slow clock can let an abandoned attempt run late.
///
/// A retry that finds the set empty needs no such luck, if another pop has taken the member meanwhile and returns it.
fn returns_what_it_took(world: &World, pops: &[&Call], add: &Call, member: &Bytes) -> Result<(), String> {
    let ledger = &world.ghost.ledger;
    let Some(first) = ledger.changes_of(add.op_id()).flat_map(|change| ledger.removals_of(change.dot)).next() else {
        return Ok(());
    };
    let Some(pop) = pops.iter().find(|pop| pop.request.op_id == first.log.op_id) else { return Ok(()) };
    let returned = pop.reply.as_ref().and_then(sorted::members_of).unwrap_or_default();
    let has_returned = |other: &&Call| {
        let members = other.reply.as_ref().and_then(sorted::members_of).unwrap_or_default();
        let is_before = other.request.key == pop.request.key && other.begun_us < pop.ended_us;
        is_before && members.iter().any(|(name, _)| name == member)
    };
    let is_empty_retry = pop.tries > 1 && returned.is_empty();
    if world.ghost.is_single(add.op_id())
        && returned.iter().all(|(name, _)| name != member)
        && !may_drop_element(world, pop)
        && !world.exempts(Exemption::WrongClock, pop, world.clock_error_ms(first.at_us) > 0)
        && !world.exempts(Exemption::PoppedTwice, pop, is_empty_retry && pops.iter().any(has_returned))
    {
        return Err(format!("{pop:?} has removed {member:?} without returning it"));
    }
    Ok(())
}

/// Checks that the additions to the HyperLogLog `key` allow the observation `look` to see the registers `seen`.
fn may_show_sketch(look: &Look, key: &Key, seen: &Sketch) -> Result<(), String> {
    let mut possible = BTreeMap::new();
    for (_, call) in look.world.history.mutations(b'g') {
        if call.request.key != *key || !call.may_have_happened() || !look.may_meet(call) {
            continue;
        }
        let Operation::HyperLogLog(SketchOp::Merge(added)) = call.op().operation() else { continue };
        let is_certain = look.must_meet(call);
        for number in added.numbers() {
            let (block, held) = (added.block(number), seen.block(number));
            if is_certain && hyperloglog::maximum(block, &held) != held {
                return Err(format!("{key:?} lacks the element of {call:?}"));
            }
            possible.entry(number).and_modify(|all| *all = hyperloglog::maximum(*all, &block)).or_insert(block);
        }
    }
    let is_explained =
        |number: &u8| possible.get(number).is_some_and(|all| hyperloglog::maximum(seen.block(*number), all) == *all);
    match seen.numbers().into_iter().find(|number| !is_explained(number)) {
        Some(number) => Err(format!("block {number} of {key:?} holds an element that was never added")),
        None => Ok(()),
    }
}

fn indexes(world: &World) -> Result<(), String> {
    for (at, node) in world.nodes.iter().enumerate() {
        let mut objects: BTreeMap<Vec<u8>, Object> = BTreeMap::new();
        for (key, value) in (0..world.plan.partitions).flat_map(|number| super::rows(world, at, Partition(number))) {
            if let (Some(prefix), Some((.., path))) = (row_prefix(&key), parse_row_key(&key))
                && let Ok(row) = codec::decode::<Row>(&value, 1 << 20)
            {
                objects.entry(prefix.to_vec()).or_default().rows.insert(path, row);
            }
        }
        let implied: BTreeMap<Vec<u8>, Vec<u8>> =
            objects.iter().flat_map(|(prefix, object)| score_index::implied_by(prefix, object)).collect_tree();
        let mut stored: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        let scanned = node.disk.scan(Space::Meta, &[score_index::TAG], &[score_index::TAG + 1], &mut |key, value| {
            stored.insert(key.to_vec(), value.to_vec());
            true
        });
        scanned.map_err(|error| error.to_string())?;
        if let Some(key) = stored.keys().chain(implied.keys()).find(|key| stored.get(*key) != implied.get(*key)) {
            let (held, wanted) = (stored.get(key), implied.get(key));
            return Err(format!(
                "node {at} has {held:?} instead of {wanted:?} at the index key {}",
                key.escape_ascii()
            ));
        }
    }
    Ok(())
}

/// Returns read operations for a converged key with reserved fields, each with the reply expected from the key's rows.
/// An operation is left out if the expected reply differs between the two times in `wall_ms`, because of an expiry.
pub(crate) fn final_reads(key: &Key, object: &Object, wall_ms: [u64; 2]) -> Vec<(Op, Reply)> {
    let holds = |wanted: Type| {
        let types = |wall_ms| Type::of_reply(&plan::answer(&Op::Kinds, key, object, None, wall_ms));
        wall_ms.into_iter().all(|wall_ms| types(wall_ms).is_some_and(|types| types == [wanted]))
    };
    if holds(Type::Stream) {
        let [before, after] = wall_ms.map(|wall_ms| super::streams::final_reads(object, wall_ms));
        return before.into_iter().filter(|read| after.contains(read)).collect();
    }
    let mut ops = Vec::new();
    if holds(Type::SortedSet) {
        let selections = [Selection::highest(2), Selection::new(Range::Rank(1, -2))];
        ops.extend(selections.map(|selection| Op::from(SortedOp::Range { selection })));
        ops.push(Op::from(SortedOp::Count { range: Range::ALL }));
        ops.push(Op::from(SortedOp::Rank { member: "m1".into(), reverse: true }));
    }
    if holds(Type::List) {
        let reads = [ListOp::Length, ListOp::Range { start: 0, stop: -1 }, ListOp::Index { index: -4 }];
        ops.extend(reads.map(Op::from));
    }
    ops.extend(holds(Type::HyperLogLog).then(|| Op::from(SketchOp::Count)));
    let expected = |op: Op| {
        let [before, after] = wall_ms.map(|wall_ms| plan::answer(&op, key, object, None, wall_ms));
        (before == after).then_some((op, before))
    };
    ops.into_iter().filter_map(expected).collect()
}
