//! Which life of a key something is put into, and when that ends. A deadline belongs to a life of the value (rule 23), so that what is
//! written after it has passed, or beside it, does not end with it.

use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{OpId, hash64};
use crate::data::mutation::{Basis, Delta, Entry};
use crate::data::object::Object;
use crate::data::op::DeadlineCondition;
use crate::data::path::{Component, Path};
use crate::data::row::{Life, Put, Row};
use crate::node::planted::Planted;

use super::{Facts, Mutations};

/// The life that what strays should have joined.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Joins {
    Life(Life),
    /// One of its own.
    New,
}

/// So many lives of a key may wait for their deadlines with nothing in them. To take one back costs a row that is looked at again and again.
const FREE_LIVES_MAX: usize = 3;

/// The life of a string without a deadline: 0 while that has none, else one in which nothing stands, made never to end. A key that is given a
/// value and then a deadline again and again would otherwise keep the deadlines of them all until they have passed. That it never ends takes
/// the place of just the deadline that was seen: whoever knows a later one says so, and the value is put elsewhere.
pub fn endless_life(out: &mut Mutations, facts: &Facts, replaced: Option<Life>) -> Life {
    let Facts { object, others, joins, lags, wall_ms, .. } = *facts;
    if joins.is_some() || lags {
        return out.new_life();
    }
    if !object.rows.contains_key(&Path::deadline(Life(0))) {
        return Life(0);
    }
    // What has ended must not begin again before it is gone, what never ends is soon forgotten if it is let alone, and of a collection there
    // may be more than is known here.
    let is_free = |(life, at_ms): &(Life, Option<u64>)| {
        others.rows.is_empty() && at_ms.is_some_and(|at_ms| at_ms > wall_ms && Some(*life) != replaced)
    };
    match object.deadlines().filter(is_free).nth(FREE_LIVES_MAX) {
        None => out.new_life(),
        Some((life, _)) => {
            let path = Path::deadline(life);
            let seen = object.rows.get(&path).and_then(Row::stamp).map_or(0, |stamp| stamp.hlc.0);
            let stamp = Stamp { hlc: Hlc(seen + 1), ..out.mint.stamp };
            // Whoever has dropped what was seen needs it as well.
            out.put(path, object, Put::Deadline { stamp, at_ms: None });
            life
        }
    }
}

/// The life that an addition to a collection joins: that of what is there, so that it ends with it. Any other that has not ended may be
/// that of a value deleted before its deadline. Starting one is itself written down, so that it can be given a deadline later. `named`: one that is
/// started is known by this operation, whoever does it.
pub fn collection_life(out: &mut Mutations, facts: &Facts, named: Option<OpId>) -> Life {
    let Facts { object, joins, .. } = *facts;
    match joins {
        Some(Joins::Life(life)) => return life,
        Some(Joins::New) => return begin_life(out, object, out.new_life()),
        // Its owners may know when that ended. A count stays in life 0 all the same: another try of it may stand there, and whoever deletes
        // the one deletes the other only if they are one row.
        None if object.deadlines().next().is_none() && !facts.owner && named.is_none() => {
            return begin_life(out, object, out.new_life());
        }
        None if object.deadlines().next().is_none() => return Life(0),
        None => {}
    }
    let endless = || object.endless_life().filter(|_| !object.will_end(facts.wall_ms));
    match beside(facts).map(|entry| entry.life).or_else(endless) {
        Some(life) => life,
        None => {
            // One that has ended since does not begin again.
            let named = named.map(|op_id| Life(hash64(&op_id.0) | 1));
            match named.filter(|life| !object.rows.contains_key(&Path::deadline(*life))) {
                // Another try may have begun it, and somebody have given it a deadline since: nothing is said of that.
                Some(life) if !facts.fresh => life,
                Some(life) => begin_life(out, object, life),
                None => begin_life(out, object, out.new_life()),
            }
        }
    }
}

/// What an addition stands beside.
pub fn beside(facts: &Facts) -> Option<Entry> {
    let Facts { object, wall_ms, .. } = *facts;
    let elsewhere = || facts.beside.filter(|entry| object.is_alive(entry.life, None, wall_ms)).cloned();
    object.last_visible(wall_ms).or_else(elsewhere)
}

/// What a delta goes by that was made of these facts.
pub fn basis(facts: &Facts, delta: &Delta) -> Basis {
    let object = facts.object;
    let stamp_of = |life| match object.rows.get(&Path::deadline(life)) {
        Some(Row::Deadline(deadline)) => Some(deadline.stamp),
        _ => None,
    };
    let beside = || beside(facts).filter(|entry| object.deadline_of(entry.life, None).is_some());
    let counted = || delta.mutations.iter().flat_map(|one| &one.effects).find(|effect| effect.put.is_some());
    let added = match counted().and_then(|effect| object.rows.get(&effect.path)) {
        Some(Row::Counter { tally, .. }) if delta.counts() => tally.map(|tally| tally.added),
        _ => None,
    };
    let Some(life) = delta.life().filter(|_| object.deadlines().next().is_some()) else {
        return Basis { added, ..Basis::default() };
    };
    Basis { deadline: stamp_of(life), beside: beside().filter(|entry| entry.life == life).map(Box::new), added }
}

fn begin_life(out: &mut Mutations, object: &Object, life: Life) -> Life {
    let stamp = out.mint.stamp;
    out.put(Path::deadline(life), object, Put::Deadline { stamp, at_ms: None });
    life
}

pub fn set_deadline(out: &mut Mutations, facts: &Facts, at_ms: Option<u64>, condition: DeadlineCondition) -> bool {
    let Facts { object, wall_ms, .. } = *facts;
    let current = deadline(object, wall_ms);
    let holds = match condition {
        DeadlineCondition::Always => at_ms.is_some() || current.is_some(),
        DeadlineCondition::None => current.is_none(),
        DeadlineCondition::Some => current.is_some(),
        // No deadline counts as later than any.
        DeadlineCondition::Greater => current.is_some_and(|current| at_ms.is_some_and(|at_ms| at_ms > current)),
        DeadlineCondition::Less => current.is_none_or(|current| at_ms.is_some_and(|at_ms| at_ms < current)),
    };
    if holds {
        let stamp = out.mint.stamp;
        let mut lives = lives(object, wall_ms);
        // A bounded probe may have been filled by expired rows, and so may have missed the rows of a live generation.
        if facts.is_short && facts.planted != Planted::GenerationsUnordered {
            let unseen = object.deadlines().filter(|(life, at_ms)| at_ms.is_none() && !lives.contains(life));
            let unseen: Vec<Life> = unseen.map(|(life, _)| life).collect();
            lives.extend(unseen);
        }
        // What was deleted before its deadline ends by that. Were it put off with every new one, none would ever pass.
        if !facts.is_short {
            let stands = |life| object.visible_entries(wall_ms).any(|entry| entry.life == life);
            let is_sooner = |ends_ms| at_ms.is_some_and(|at_ms| at_ms < ends_ms);
            lives.retain(|life| stands(*life) || object.deadline_of(*life, None).is_none_or(is_sooner));
        }
        for life in lives {
            out.put(Path::deadline(life), object, Put::Deadline { stamp, at_ms });
        }
    }
    holds
}

/// The lives that are visible now: the register's and the tallies', and of collections every life that may have members.
fn lives(object: &Object, wall_ms: u64) -> Vec<Life> {
    let mut lives: Vec<Life> = object.visible_entries(wall_ms).map(|entry| entry.life).collect();
    let alone = [Component::Register, Component::Counter, Component::Retry];
    let collection = object.visible_entries(wall_ms).any(|entry| !alone.contains(&entry.path.component));
    if collection {
        lives.push(Life(0));
        lives.extend(object.deadlines().map(|(life, _)| life));
    }
    lives.sort_unstable();
    lives.dedup();
    lives.retain(|life| object.is_alive(*life, None, wall_ms));
    lives
}

/// When the key ends: the latest deadline of what is visible, `None` when some of it never does.
pub fn deadline(object: &Object, wall_ms: u64) -> Option<u64> {
    let mut latest = None;
    let is_visible = |life| object.visible_entries(wall_ms).any(|entry| entry.life == life);
    for life in lives(object, wall_ms) {
        match object.deadline_of(life, None) {
            // A life of a collection may have no members left, or never had any: life 0 most of all.
            None if object.deadlines().next().is_some() && !is_visible(life) => {}
            None => return None,
            Some(at_ms) => latest = latest.max(Some(at_ms)),
        }
    }
    latest
}
