//! Follows every write to the final state, for every data type and consistency level.
//!
//! 1. An acknowledged entry is present, unless another client's command has removed or replaced it, or a TTL that it
//!    preceded has passed. Garbage collection is never the first to remove any other entry.
//! 2. An entry that a command has read and removed, or whose TTL has passed, is gone. No other attempt of its write brings
//!    it back, and no element is present twice.
//! 3. A member that only pops have removed is in the reply to one of them.
//! 4. The latest TTL of a generation is stored until it passes.
//!
//! The checkers of the data types decide from the history alone which entries a command must remove, and which it may.
//!
//! The fate of a write counts as checked if these rules allow only one outcome for each entry that it wrote or removed. A
//! write that changed nothing has no fate, and is not counted at all.

use std::collections::BTreeSet;

use super::attempts::{has_declined, has_one_effect, is_acknowledged, may_drop_element};
use super::entries::{self, Entry, Evidence, is_element, path};
use super::inheritance::Inheritance;
use super::{Look, Objects, is_lost};
use crate::data::collect::CollectTree;
use crate::data::id::{Dot, OpId};
use crate::data::object::Object;
use crate::data::op::{Key, Op, Reply};
use crate::data::path::Component;
use crate::data::types::Type;
use crate::sim::exemption::Exemption;
use crate::sim::history::End;
use crate::sim::ledger::{Change, is_marker};
use crate::sim::level_load::SERIAL_KEYS;
use crate::sim::world::World;

/// The numbers of acknowledged writes and removals, and of those whose fate was checked.
#[derive(Default)]
pub(crate) struct Share {
    pub acknowledged: u64,
    pub checked: u64,
}

struct Checker<'a> {
    world: &'a World,
    evidence: Evidence<'a>,
    objects: &'a Objects,
    visible: BTreeSet<(&'a Key, Dot)>,
    inheritance: Inheritance<'a>,
}

/// The operations for which an exemption allows either outcome.
type Unchecked = BTreeSet<OpId>;

pub(crate) fn check(world: &World, objects: &Objects) -> Result<Share, String> {
    let (writes, ledger) = (entries::writes(world), &world.ghost.ledger);
    let visible = objects
        .iter()
        .flat_map(|(key, object)| object.visible_entries(world.wall_ms(0)).map(move |it| (key, it.dot)))
        .collect_tree();
    let evidence = Evidence { look: Look::last(world), writes: &writes };
    let inheritance = Inheritance::new(&evidence);
    let (checker, mut unchecked) = (Checker { world, evidence, objects, visible, inheritance }, Unchecked::new());
    for write in writes.values().copied() {
        let key = &write.request.key;
        if ledger.serial_keys.contains(key) {
            unchecked.insert(write.op_id());
            continue;
        }
        for entry in Entry::all_of(world, write) {
            checker
                .follow(&entry, &mut unchecked)
                .map_err(|message| format!("{key:?}: {message}: {entry:?}; rows {:?}", objects.get(key)))?;
        }
        ledger.changes_of(write.op_id()).try_for_each(|change| checker.keeps_expiry(change))?;
    }
    let mut share = serial_share(world, &writes);
    for write in writes.values().filter(|write| write.end == End::Acked) {
        if ledger.changes_of(write.op_id()).any(|change| !change.log.paths.is_empty() && !is_marker(&change.log)) {
            share.acknowledged += 1;
            share.checked += u64::from(!unchecked.contains(&write.op_id()) && !is_lost(world, write));
        }
    }
    Ok(share)
}

/// Counts the serial writes. `serial` replays those of most keys on a model, and `redis` follows those of the frontends.
fn serial_share(world: &World, writes: &entries::Writes) -> Share {
    let chosen: BTreeSet<OpId> = world.levels.votes.decided.values().filter_map(|it| it.op_id).collect_tree();
    let mut share = Share::default();
    for write in
        writes.values().filter(|write| write.end == End::Acked && world.levels.serial_writes.contains(&write.op_id()))
    {
        let kind = write.request.key.bytes[0];
        let is_followed = SERIAL_KEYS.contains(&kind) || kind == b'j' && !world.was_restored;
        let is_undone = world.was_restored && !chosen.contains(&write.op_id());
        share.acknowledged += 1;
        share.checked += u64::from(!world.exempts(Exemption::Restore, write, is_undone) && is_followed);
    }
    share
}

impl<'a> Checker<'a> {
    fn is_visible(&self, copy: &'a Change) -> bool {
        let (key, path) = (&copy.log.key, path(copy));
        if path.generation().is_none() {
            return self.visible.contains(&(key, copy.dot.1));
        }
        let counts = |object: &Object| {
            object.rows.get(path).is_some_and(|row| {
                (!copy.log.tally || row.holds(copy.dot.1)) && object.path_is_visible(path, row, self.world.wall_ms(0))
            })
        };
        self.objects.get(key).is_some_and(counts)
    }

    fn follow(&self, entry: &Entry<'a>, unchecked: &mut Unchecked) -> Result<(), String> {
        let shown: Vec<&Change> = entry.copies.iter().copied().filter(|copy| self.is_visible(copy)).collect();
        if let Some(end) = shown.iter().find_map(|copy| self.evidence.certain_end(copy)) {
            return Err(format!("an entry is present after {end:?}"));
        }
        if self.evidence.look.must_meet(entry.write) {
            let is_checked = if shown.is_empty() {
                self.explain_absence(entry)?
            } else {
                self.explain_presence(entry, &shown, unchecked)?
            };
            unchecked.extend((!is_checked).then(|| entry.write.op_id()));
        }
        Ok(())
    }

    /// Checks rule 2 for an entry of which the copies `shown` are present. Returns false if it needs an exemption.
    fn explain_presence(
        &self,
        entry: &Entry<'a>,
        shown: &[&'a Change],
        unchecked: &mut Unchecked,
    ) -> Result<bool, String> {
        let (world, write, evidence) = (self.world, entry.write, &self.evidence);
        let ended = entry.acknowledged(world).and_then(|copy| evidence.certain_end(copy));
        let is_doubled = shown.iter().any(|copy| is_element(path(copy)) && path(copy) != path(shown[0]));
        if (ended.is_some() || is_doubled) && has_one_effect(world, write) {
            return Err(format!("another attempt is present, and the acknowledged one has ended by {ended:?}"));
        }
        // These commands have removed another copy than the one that stays.
        let removals = entry.copies.iter().flat_map(|copy| evidence.removals_by_others(copy));
        let undone: Vec<OpId> = removals.filter(|it| evidence.must_reflect(it)).filter_map(|it| it.log.op_id).collect();
        unchecked.extend(undone.iter().copied());
        let may_be_expired = |written_ms| evidence.may_be_expired(shown[0], written_ms);
        let is_exempt = ended.is_some()
            || is_doubled
            || world.exempts(Exemption::RepeatedWrite, write, !undone.is_empty())
            || world.exempts(Exemption::RewrittenSketch, write, self.keeps_deleted_block(shown[0]))
            || may_be_expired(shown[0].wall_ms)
                && (world.exempts(
                    Exemption::SurvivingTotal,
                    write,
                    !may_be_expired(evidence.last_written_ms(shown[0])),
                ) || world.exempts(Exemption::ConcurrentExpiry, write, true));
        Ok(!is_exempt)
    }

    fn keeps_deleted_block(&self, copy: &Change) -> bool {
        let is_deleted = |dot: &Dot| self.world.ghost.ledger.removals_of((copy.dot.0, *dot)).any(|it| !it.log.puts);
        Type::of_path(path(copy)) == Some(Type::HyperLogLog) && copy.log.removes.iter().any(is_deleted)
    }

    /// Checks rules 1 and 3 for an entry that is gone. Returns false if it needs an exemption, or could also be present.
    fn explain_absence(&self, entry: &Entry<'a>) -> Result<bool, String> {
        let (world, write, evidence) = (self.world, entry.write, &self.evidence);
        let acknowledged = entry.acknowledged(world);
        let copy = acknowledged.unwrap_or(entry.copies[entry.copies.len() - 1]);
        if acknowledged.is_none() && has_declined(evidence, write, copy) {
            return Ok(true);
        }
        let is_collected = entry.copies.len() == 1
            && path(copy).component != Component::Register
            && world.ghost.ledger.removals_of(copy.dot).next().is_some_and(|first| first.log.op_id.is_none());
        let mut removals = entry.copies.iter().flat_map(|copy| evidence.removals_by_others(copy)).peekable();
        let is_dropped = removals.peek().is_some() && removals.all(|removal| self.is_silent_pop(removal, copy));
        if !is_collected && !is_dropped && entry.copies.iter().any(|copy| evidence.may_be_removed(copy)) {
            return Ok(entry.copies.iter().all(|copy| evidence.certain_end(copy).is_some())
                || evidence.certain_end(copy).is_some() && has_one_effect(world, write));
        }
        if let Some(expiry) = evidence.certain_expiry(copy) {
            return self.inheritance.check(evidence, write, copy, expiry);
        }
        let any_copy = |is_expired: &dyn Fn(&Change) -> bool| entry.copies.iter().any(|copy| is_expired(copy));
        let is_exempt = world.exempts(
            Exemption::ConcurrentExpiry,
            write,
            any_copy(&|copy| evidence.may_be_expired(copy, evidence.written_ms(copy))),
        ) || is_dropped
            && entry
                .copies
                .iter()
                .flat_map(|copy| evidence.removals_by_others(copy))
                .filter_map(|it| evidence.writer(it))
                .any(|pop| may_drop_element(world, pop));
        // One attempt of an `XADD` with a trim can write its entry, and another only the head.
        let has_other_rows = acknowledged.is_none()
            && Type::of_path(path(copy)) == Some(Type::Stream)
            && world
                .ghost
                .ledger
                .changes_of(write.op_id())
                .any(|it| it.log.puts && !is_marker(&it.log) && is_acknowledged(world, write, it));
        if is_exempt || world.exempts(Exemption::RepeatedWrite, write, has_other_rows) {
            return Ok(false);
        }
        let removals = Vec::from_iter(entry.copies.iter().flat_map(|copy| world.ghost.ledger.removals_of(copy.dot)));
        Err(format!("an acknowledged entry is lost, with the removals {removals:?}"))
    }

    /// Returns true if `removal` belongs to an `SPOP` whose client has not received the member of `copy`.
    fn is_silent_pop(&self, removal: &Change, copy: &Change) -> bool {
        self.evidence.writer(removal).is_some_and(|pop| {
            matches!(pop.op(), Op::SetPick { .. })
                && !matches!(&pop.reply, Some(Reply::Members(members)) if members.contains(&path(copy).member))
        })
    }

    /// Checks rule 4 for one mutation.
    fn keeps_expiry(&self, change: &Change) -> Result<(), String> {
        let (world, ledger) = (self.world, &self.world.ghost.ledger);
        let Some(at_ms) = ledger.content(change).and_then(|content| content.expiry_ms) else { return Ok(()) };
        let (key, path) = (&change.log.key, path(change));
        let is_due = path.component == Component::Deadline
            && path.generation().is_some()
            && at_ms > world.true_ms() + world.clock_error_ms(world.now_us)
            && self.evidence.must_reflect(change)
            && ledger
                .writes_to(key, path)
                .rev()
                .all(|other| other.dot == change.dot || ledger.stamp(other) < ledger.stamp(change));
        let row = self.objects.get(key).and_then(|object| object.rows.get(path));
        if is_due && !row.is_some_and(|row| row.holds(change.dot.1)) {
            return Err(format!("{key:?} has {row:?} instead of the expiry of {change:?}"));
        }
        Ok(())
    }
}
