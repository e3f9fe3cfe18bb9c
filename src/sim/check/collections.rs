//! Applies the rules of `fates` to the reads of sets, hashes, sorted sets and flags, with and without a TTL.
//!
//! A read shows no entry that a removal or TTL which it must reflect has ended. It omits no entry that it must reflect,
//! unless some command or TTL may have ended that entry. A length lies between these two bounds, and a page is complete
//! between its cursors.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Look;
use super::attempts::has_one_effect;
use super::entries::{self, Entry, Evidence, path};
use super::sorted_sets::sorted_op;
use crate::data::collect::CollectTree;
use crate::data::op::{Key, Op, Reply};
use crate::data::path::{Component, Path};
use crate::data::sorted::{self, Range, SortedOp};
use crate::sim::history::Call;
use crate::sim::ledger::Change;
use crate::sim::world::World;

const KINDS: &[u8] = b"shzfv";

/// The entries that each row of a key has ever had.
type Rows<'a> = BTreeMap<&'a Path, Vec<Entry<'a>>>;

pub(super) fn reads(world: &World) -> Result<(), String> {
    let (writes, mut keys) = (entries::writes(world), BTreeMap::<&Key, Rows>::new());
    for (_, write) in KINDS.iter().flat_map(|kind| world.history.mutations(*kind)) {
        for entry in Entry::all_of(world, write) {
            keys.entry(&write.request.key).or_default().entry(path(entry.copies[0])).or_default().push(entry);
        }
    }
    for read in KINDS.iter().flat_map(|kind| world.history.reads(*kind)) {
        let Some(rows) = keys.get(&read.request.key) else { continue };
        check_read(&Evidence { look: Look::of(world, read), writes: &writes }, read, rows)
            .map_err(|message| format!("{message}; read: {read:?}"))?;
    }
    Ok(())
}

fn check_read<'a>(evidence: &Evidence<'a>, read: &Call, rows: &Rows<'a>) -> Result<(), String> {
    let is_length = matches!(read.op(), Op::SetLength | Op::HashLength)
        || matches!(sorted_op(read), Some(SortedOp::Count { range }) if range == Range::ALL);
    if is_length && let Some(Reply::Integer(length)) = &read.reply {
        return check_length(evidence, rows, *length as usize);
    }
    for (path, entries) in rows {
        match observe(read, path) {
            Some(Observed::Absent) => {
                if let Some(entry) = entries.iter().find(|entry| must_show(evidence, entry)) {
                    return Err(format!("the reply omits {entry:?}"));
                }
            }
            Some(Observed::Present(value)) => {
                let has_value = |entry: &&Entry| match entry.write.op() {
                    Op::HashSet { fields, .. } => value.is_none_or(|value| fields.iter().any(|(_, it)| it == value)),
                    _ => true,
                };
                let candidates =
                    || entries.iter().rev().filter(has_value).filter(|it| evidence.may_reflect(it.copies[0]));
                if !candidates().any(|entry| may_show(evidence, entry)) {
                    return Err(format!("the reply shows {path:?} after the end of {:?}", candidates().next()));
                }
            }
            None => {}
        }
    }
    Ok(())
}

fn check_length<'a>(evidence: &Evidence<'a>, rows: &Rows<'a>, length: usize) -> Result<(), String> {
    // A field that is a counter has several rows.
    let count = |is_shown: &dyn Fn(&Entry<'a>) -> bool| {
        let shown = rows.iter().filter(|(_, entries)| entries.iter().rev().any(is_shown));
        shown.map(|(path, _)| path.field().unwrap_or_else(|| path.member.clone())).collect_tree::<BTreeSet<_>>().len()
    };
    let (least, most) = (count(&|entry| must_show(evidence, entry)), count(&|entry| may_show(evidence, entry)));
    if (least..=most).contains(&length) { Ok(()) } else { Err(format!("the length must be from {least} to {most}")) }
}

enum Observed<'a> {
    Absent,
    /// A hash field comes with its value.
    Present(Option<&'a Bytes>),
}

/// Returns what the reply to `read` says about a row, if anything.
fn observe<'a>(read: &'a Call, path: &Path) -> Option<Observed<'a>> {
    if !matches!(path.component, Component::Member | Component::Field | Component::Flag) {
        return None;
    }
    let position = |names: &[Bytes]| names.iter().position(|name| *name == path.member);
    let field = |value: Option<&'a Bytes>| Some(value.map_or(Observed::Absent, |_| Observed::Present(value)));
    let is_present = match (read.op(), read.reply.as_ref()?, sorted_op(read)) {
        (_, reply, Some(SortedOp::Scores { members })) => {
            let at = members.iter().position(|member| sorted::field(member) == path.member)?;
            sorted::scores_of(reply)?[at].is_some()
        }
        (.., Some(_)) => return None,
        (Op::HashGet { fields }, Reply::Values(values), _) => return field(values[position(fields)?].as_ref()),
        (Op::HashAll, Reply::Pairs(pairs), _) => {
            return field(pairs.iter().find(|(name, _)| *name == path.member).map(|(_, value)| value));
        }
        (Op::FlagGet, Reply::Bool(on), _) => *on,
        (Op::SetContains { members }, Reply::Bools(found), _) => found[position(members)?],
        (Op::SetMembers, Reply::Members(members), _) => members.contains(&path.member),
        (Op::SetPage { from, .. }, Reply::MemberPage { members, next }, _) => {
            path.place().filter(|place| (*from..next.unwrap_or(u64::MAX)).contains(place))?;
            members.contains(&path.member)
        }
        _ => return None,
    };
    Some(if is_present { Observed::Present(None) } else { Observed::Absent })
}

fn must_show<'a>(evidence: &Evidence<'a>, entry: &Entry<'a>) -> bool {
    let may_be_expired = |copy: &&Change| evidence.may_be_expired(copy, evidence.written_ms(copy));
    evidence.may_reflect(entry.copies[0])
        && !entry.copies.iter().any(|copy| evidence.may_be_removed(copy))
        && evidence.look.must_meet(entry.write)
        && !entry.copies.iter().any(may_be_expired)
}

fn may_show<'a>(evidence: &Evidence<'a>, entry: &Entry<'a>) -> bool {
    let (world, write) = (evidence.look.world, entry.write);
    let is_superseded = |copy: &Change| {
        entry.acknowledged(world).is_some_and(|it| it.dot != copy.dot)
            && evidence.look.must_meet(write)
            && has_one_effect(world, write)
    };
    entry
        .copies
        .iter()
        .any(|copy| evidence.may_reflect(copy) && evidence.certain_end(copy).is_none() && !is_superseded(copy))
}
