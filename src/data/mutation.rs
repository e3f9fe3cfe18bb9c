//! Deltas: the effects of a write, in the form that is replicated to the owners.
//!
//! A delta can be applied in any order, twice, or late. That relies on distinguishing two states of a dot:
//!
//! - A **seen** dot is in the causal context. All its effects were applied, so its mutation is skipped.
//! - A **pre-removed** (`dead`) dot was superseded before it arrived. Its entry is not stored, but its own removals
//!   must still be applied.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::clock::{Hlc, Stamp};
use super::id::{Dot, OpId};
use super::op::Key;
use super::path::{Component, Path};
use super::row::{Generation, Put, Row, tally_is_live};
use super::section::Section;

/// The estimated encoded size of a mutation without its effects, for use in [`Delta::bytes`].
const MUTATION_BYTES: usize = 24;
const EFFECT_BYTES: usize = 48;
const DOT_BYTES: usize = 12;
/// The least that writing one member, field or element adds to [`Delta::bytes`].
pub(crate) const ENTRY_BYTES_MIN: usize = MUTATION_BYTES + EFFECT_BYTES;
/// The allowance in [`members_bytes`] for effects that accompany the set members, such as a write of the key's expiry.
const OVERHEAD_BYTES: usize = 1 << 10;

/// The change that a mutation makes to one row.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Effect {
    /// The row within the key.
    pub path: Path,
    /// The dots of the entries that the mutation observed in this row and removes.
    pub removes: Vec<Dot>,
    /// The entry to add, if any.
    pub put: Option<Put>,
}

impl Effect {
    /// Returns the effect that removes all increments that a counter row now holds, or `None` if the row contributes
    /// nothing to the counter's value.
    pub(crate) fn reset(path: &Path, row: &Row) -> Option<Self> {
        let put = match row {
            Row::Counter { tally: Some(tally), floor } if tally_is_live(&Some(*tally), floor) => {
                Put::Floor { upto: tally.dot.counter, total: tally.total }
            }
            Row::Retried(retried) if !retried.removed => Put::RetriedRemoved { amount: retried.amount },
            _ => return None,
        };
        Some(Self { path: path.clone(), removes: Vec::new(), put: Some(put) })
    }
}

/// A set of effects identified by one dot. At most one of them adds an entry that can later be removed by dot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Mutation {
    /// The identity of the mutation, and of the entries that it adds.
    pub dot: Dot,
    /// The changes, one per row.
    pub effects: Vec<Effect>,
}

/// All the mutations that one request makes to one key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Delta {
    /// The key that was written.
    pub key: Key,
    /// The operation ID that deduplicates retries of the request.
    pub op_id: Option<OpId>,
    /// True if replicas must store the operation ID for the whole deduplication window (setting `op_id_window`), not
    /// just for as long as the server that received the request may retry it.
    pub remember: bool,
    /// The coordinator's HLC time when it built the delta.
    pub made: Hlc,
    /// The coordinator's assumption about the key's expiry. Set if the coordinator wrote without reading other
    /// replicas, so that they can check the assumption. It can also carry the write's reply.
    pub basis: Option<Basis>,
    /// The mutations, in the order of their dots.
    pub mutations: Vec<Mutation>,
}

/// The coordinator's knowledge of the expiry that a write will share. Replicas compare it with their own state to
/// detect a write that was put in the wrong TTL generation (the part of a key's history that shares one expiry).
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Basis {
    /// The timestamp of the stored expiry that the write will share, or `None` if the coordinator knew of none.
    pub deadline: Option<Stamp>,
    /// The anchor: the live entry of the key whose expiry the new write adopts. Set only if that entry expires.
    pub beside: Option<Box<Entry>>,
    /// For an increment that extends the coordinator's running total (its sum of its own increments to the counter):
    /// the dot counter of the previous increment in that total. Otherwise `None`.
    pub added: Option<u64>,
}

/// A reference to one live entry of a key, such as its string value, one add of a set member or one write of a field.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The row that holds the entry.
    pub path: Path,
    /// The entry's TTL generation: the part of the key's history with which it expires.
    pub life: Generation,
    /// The mutation that wrote the entry.
    pub dot: Dot,
}

impl Entry {
    /// Returns true if the stored entry `held` is this entry or includes it. For a counter, a later version of the same
    /// node's sum of increments includes the earlier ones.
    pub fn is_in(&self, held: &Entry) -> bool {
        let counts = matches!(self.path.component, Component::Counter | Component::FieldCounter);
        let dot = held.dot == self.dot || counts && held.dot.counter > self.dot.counter;
        dot && held.path == self.path && held.life == self.life
    }
}

impl Mutation {
    /// Returns true if the mutation removes entries by dot, and writes nothing.
    pub(crate) fn is_removal(&self) -> bool {
        self.effects.first().is_some_and(|effect| effect.put.is_none())
    }

    /// Returns true if the mutation adds an increment to a tally (one node's sum of its own increments to a counter).
    /// Retracting an increment does not count.
    pub fn adds_to_a_tally(&self) -> bool {
        self.effects.iter().any(|effect| matches!(effect.put, Some(Put::Tally { added: None, .. })))
    }
}

impl Delta {
    /// Returns true if the delta only removes entries or writes removal markers, such as tombstones or a stream's head.
    pub fn only_removes(&self) -> bool {
        let takes = |effect: &Effect| {
            matches!(
                effect.put,
                None | Some(Put::Register { payload: None, .. } | Put::Floor { .. } | Put::RetriedRemoved { .. })
            ) || effect.closes_generation()
                || Section::HEAD.name_at(&effect.path).is_some()
                || effect.path.is_marker()
        };
        self.mutations.iter().all(|one| one.effects.iter().all(takes))
    }

    /// Returns true if the delta writes the string register (a value or a tombstone), replacing the key's other
    /// contents.
    pub fn puts_a_value(&self) -> bool {
        let mut effects = self.mutations.iter().flat_map(|one| &one.effects);
        effects.any(|effect| matches!(effect.put, Some(Put::Register { .. })))
    }

    /// Returns true if a concurrent write may have set the expiry of the TTL generation that the delta's entries join.
    /// This is so for generation 0, in which keys start, and for a generation whose expiry row this delta also writes.
    pub fn shares_generation(&self) -> bool {
        let mut effects = self.mutations.iter().flat_map(|one| &one.effects);
        self.generation().is_some_and(|generation| {
            generation == Generation(0) || effects.any(|effect| effect.path == Path::deadline(generation))
        })
    }

    /// Returns true if the delta increments a string or a hash field.
    pub fn counts(&self) -> bool {
        self.counts_in(&[Component::Counter, Component::Retry, Component::FieldCounter, Component::FieldRetry])
    }

    /// Returns true if the delta increments a string.
    pub fn counts_a_string(&self) -> bool {
        self.counts_in(&[Component::Counter, Component::Retry])
    }

    fn counts_in(&self, components: &[Component]) -> bool {
        let counts = |effect: &Effect| {
            matches!(effect.put, Some(Put::Tally { .. } | Put::Retried { .. }))
                && components.contains(&effect.path.component)
        };
        self.mutations.iter().any(|one| one.effects.iter().any(counts))
    }

    /// Returns the TTL generation (the part of the key's history that shares one expiry) of the delta's entries. If the
    /// delta moves them to another generation, this is the final one. Returns `None` if the delta holds only removals,
    /// expiry changes and values that bring their own expiry.
    pub fn generation(&self) -> Option<Generation> {
        let effects = self.mutations.iter().rev().flat_map(|one| one.effects.iter().rev());
        effects.into_iter().find_map(|effect| effect.put.as_ref()?.joined(&effect.path))
    }

    /// Returns the key's `rows` without this delta's writes. A counter row is dropped only if its running total
    /// consists solely of this delta's increment; any other total is returned unchanged.
    pub fn left_out(&self, rows: impl IntoIterator<Item = (Path, Row)>) -> impl Iterator<Item = (Path, Row)> {
        let dots: Vec<Dot> = self.mutations.iter().map(|mutation| mutation.dot).collect();
        rows.into_iter().filter_map(move |(path, row)| match row {
            Row::Counter { tally: Some(tally), .. }
                if tally.dot.counter.checked_sub(1) == Some(tally.run) && dots.contains(&tally.dot) =>
            {
                None
            }
            Row::Retried(retried) if retried.dots.iter().all(|dot| dots.contains(dot)) => None,
            row => Some((path, row.without(&dots)?)),
        })
    }

    /// Returns an estimate of the delta's encoded size, for enforcing size limits.
    pub fn bytes(&self) -> usize {
        let effect = |effect: &Effect| {
            EFFECT_BYTES
                + effect.path.member.len()
                + effect.removed().len() * DOT_BYTES
                + match &effect.put {
                    Some(Put::Register { payload: Some(payload), .. } | Put::Field { payload, .. }) => payload.len(),
                    Some(Put::Sibling { payload, .. }) => payload.len(),
                    _ => 0,
                }
        };
        let anchor = self.basis.as_ref().and_then(|basis| basis.beside.as_deref());
        let reply = anchor.filter(|it| it.path.component == Component::Deadline).map_or(0, |it| it.path.member.len());
        self.key.bytes.len()
            + reply
            + self
                .mutations
                .iter()
                .map(|one| MUTATION_BYTES + one.effects.iter().map(effect).sum::<usize>())
                .sum::<usize>()
    }
}

/// Returns an upper bound on [`Delta::bytes`] for adding or removing `members`, of which `held` are already in the set.
/// The bound assumes that each such member has two dots to remove, because concurrent adds leave one dot each.
pub fn members_bytes(key: &Bytes, members: &[Bytes], held: usize) -> usize {
    let names: usize = members.iter().map(Bytes::len).sum();
    key.len() + OVERHEAD_BYTES + names + members.len() * (MUTATION_BYTES + EFFECT_BYTES) + held * 2 * DOT_BYTES
}

/// The result of applying one effect to a row.
#[derive(Debug, PartialEq)]
pub struct Applied {
    /// The new row, or `None` if no entry remains.
    pub row: Option<Row>,
    /// The row's timestamp, if it is later than the applied write's. The applied write has then lost, under
    /// last-writer-wins, to a write that its coordinator had not observed.
    pub newer: Option<Stamp>,
}

/// Applies one effect to one row. If `dead` is set, `dot` was superseded before it arrived, so only its removals apply.
pub fn apply(effect: &Effect, dot: Dot, row: Option<Row>, dead: bool) -> Applied {
    let kept = if effect.removed().is_empty() { row } else { row.and_then(|row| row.without(effect.removed())) };
    let Some(put) = effect.put.as_ref().filter(|_| !dead) else {
        return Applied { row: kept, newer: None };
    };
    let newer = match (kept.as_ref().and_then(Row::stamp), put.stamp()) {
        (Some(held), Some(brought)) if held > brought => Some(held),
        _ => None,
    };
    let born = Row::born(put.clone(), dot, &effect.removes);
    let row = match kept {
        Some(kept) => kept.joined(born),
        None => born,
    };
    Applied { row: Some(row), newer }
}

/// Encodes the dots of the siblings that a client has read as an opaque token, with a checksum that binds it to `key`.
pub fn context_token(key: &Key, dots: &[Dot]) -> Bytes {
    let mut token = Vec::with_capacity(9 + dots.len() * 16);
    token.push(1);
    for dot in dots {
        token.extend_from_slice(&dot.incarnation.0.to_be_bytes());
        token.extend_from_slice(&dot.counter.to_be_bytes());
    }
    let check = token_check(key, &token);
    token.extend_from_slice(&check.to_be_bytes());
    token.into()
}

/// Decodes a [`context_token`]. Returns `None` if the token is malformed, damaged or belongs to another key.
pub fn parse_context_token(key: &Key, token: &[u8]) -> Option<Vec<Dot>> {
    let (body, check) = token.split_at_checked(token.len().checked_sub(8)?)?;
    if body.first() != Some(&1) || token_check(key, body).to_be_bytes() != check || (body.len() - 1) % 16 != 0 {
        return None;
    }
    let word = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("chunks of sixteen split in two"));
    Some(
        body[1..]
            .chunks(16)
            .map(|dot| Dot { incarnation: super::id::Incarnation(word(&dot[..8])), counter: word(&dot[8..]) })
            .collect(),
    )
}

fn token_check(key: &Key, body: &[u8]) -> u64 {
    let mut hash = super::path::key_hash(key);
    hash = super::id::mix64(hash ^ super::id::hash64(&key.bytes).rotate_left(17));
    super::id::mix64(hash ^ super::id::hash64(body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    #[test]
    fn members_bytes_bounds_the_size_of_the_delta() {
        let members: Vec<Bytes> = (0..9_000).map(|number| format!("member {number}").into()).collect();
        let dot = Dot { incarnation: Incarnation(5), counter: 2 };
        let effect = |member: &Bytes, put| Effect {
            path: Path::new(Component::Member, member.clone()),
            removes: vec![dot; 2],
            put,
        };
        let bytes = |mutations| {
            let key = Key::new("key");
            Delta { key, op_id: None, remember: false, made: Hlc(0), basis: None, mutations }.bytes()
        };
        let add = |member| Mutation { dot, effects: vec![effect(member, Some(Put::Birth { life: Generation(0) }))] };
        let added = bytes(members.iter().map(add).collect());
        let remove =
            |some: &[Bytes]| Mutation { dot, effects: some.iter().map(|member| effect(member, None)).collect() };
        let removed = bytes(members.chunks(4_096).map(remove).collect());
        let key = Bytes::from("key");
        assert_eq!(members_bytes(&key, &members, members.len()), added + OVERHEAD_BYTES);
        assert!((removed..removed + OVERHEAD_BYTES).contains(&members_bytes(&key, &members, 0)));
    }

    #[test]
    fn a_context_belongs_to_its_key() {
        let dots = [Dot { incarnation: Incarnation(5), counter: 2 }, Dot { incarnation: Incarnation(6), counter: 9 }];
        let token = context_token(&Key::new("a"), &dots);
        assert_eq!(parse_context_token(&Key::new("a"), &token), Some(dots.to_vec()));
        assert_eq!(parse_context_token(&Key::new("b"), &token), None);
        for at in 0..token.len() {
            let mut damaged = token.to_vec();
            damaged[at] ^= 1;
            assert_eq!(parse_context_token(&Key::new("a"), &damaged), None);
            assert_eq!(parse_context_token(&Key::new("a"), &token[..at]), None);
        }
    }
}
