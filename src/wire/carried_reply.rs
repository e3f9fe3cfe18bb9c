//! Stores and sends the reply to a write wherever its operation ID travels, so that a retry gets that reply.
//!
//! Hints and serial votes store deltas, and a replica that installs a snapshot stores its log entries and pages of operation IDs
//! (`node::replica::sync::own_writes`). The reply therefore lies in the existing fields of these types, and these forms are part of
//! the store format.
//!
//! | In | The reply is |
//! |---|---|
//! | a delta | the name of an anchor among the expiry rows, where no entry lies. The real anchor follows it. |
//! | a log entry | the name of a last, missing string row. A real string row has no name. |
//! | a page of operation IDs | further items after its ID, with 16 bytes each and the dot counter 0 |

use std::borrow::Cow;

use bytes::Bytes;

use crate::data::clock::{Hlc, Stamp};
use crate::data::id::{Dot, Incarnation, OpId};
use crate::data::mutation::{Basis, Delta, Entry};
use crate::data::path::{Component, Path};
use crate::data::row::Generation;
use crate::wire::codec::{self, MESSAGE_BYTES_MAX};
use crate::wire::message::LogRow;

/// An encoded reply, with a timestamp. Of two copies, the later one counts.
pub(crate) type ReplyCopy = (Stamp, Bytes);
/// An operation ID, its dot, and whether the operation is an increment that a tally contains.
pub(crate) type Operation = (OpId, Dot, bool);

/// The most bytes of a reply that travels with its write.
pub(crate) const CARRIED_BYTES_MAX: usize = 4 << 10;

impl Delta {
    /// Returns the carrier and the length of its reply. The lowest bit of its generation is set if the delta has a real basis.
    #[inline]
    fn carrier(&self) -> Option<(&Entry, usize)> {
        let entry = self.basis.as_ref()?.beside.as_deref().filter(|it| it.path.component == Component::Deadline)?;
        Some((entry, ((entry.life.0 >> 1) as usize).min(entry.path.member.len())))
    }

    /// Makes the delta carry a reply, in place of any earlier one.
    pub(crate) fn carry_reply(&mut self, (stamp, reply): ReplyCopy) {
        let basis = self.expiry_basis().map(Cow::into_owned);
        let life = Generation(2 * reply.len() as u64 + u64::from(basis.is_some()));
        let basis = basis.unwrap_or_default();
        let name: Bytes = match &basis.beside {
            Some(anchor) => [&reply[..], &codec::encode(anchor)[..]].concat().into(),
            None => reply,
        };
        let dot = Dot { incarnation: stamp.incarnation, counter: stamp.hlc.0 };
        let carrier = Entry { path: Path::new(Component::Deadline, name), life, dot };
        self.basis = Some(Basis { beside: Some(Box::new(carrier)), ..basis });
    }

    #[inline]
    pub(crate) fn carried_reply(&self) -> Option<ReplyCopy> {
        let (Entry { path, dot, .. }, length) = self.carrier()?;
        Some((Stamp { hlc: Hlc(dot.counter), incarnation: dot.incarnation }, path.member.slice(..length)))
    }

    /// Returns true if the owners must check the expiry that the write has assumed.
    #[inline]
    pub(crate) fn has_basis(&self) -> bool {
        self.basis.is_some() && self.carrier().is_none_or(|(entry, _)| entry.life.0 & 1 == 1)
    }

    /// Returns the basis without a carried reply.
    #[inline]
    pub(crate) fn expiry_basis(&self) -> Option<Cow<'_, Basis>> {
        let basis = self.basis.as_ref().filter(|_| self.has_basis())?;
        let Some((entry, length)) = self.carrier() else { return Some(Cow::Borrowed(basis)) };
        Some(Cow::Owned(Basis {
            beside: codec::decode(&entry.path.member[length..], MESSAGE_BYTES_MAX).ok(),
            ..*basis
        }))
    }
}

impl LogRow {
    pub(crate) fn carry_reply(&mut self, copy: &ReplyCopy) {
        self.rows.push((Path::new(Component::Register, codec::encode(copy)), None));
    }

    pub(crate) fn take_reply(&mut self) -> Option<ReplyCopy> {
        let (path, _) =
            self.rows.pop_if(|(path, _)| path.component == Component::Register && !path.member.is_empty())?;
        codec::decode(&path.member, MESSAGE_BYTES_MAX).ok()
    }
}

/// Removes the copies of a reply from the log entries that replicas have reported for one operation, and returns the latest.
pub(crate) fn take_latest_reply(entries: &mut [LogRow]) -> Option<ReplyCopy> {
    entries.iter_mut().filter_map(LogRow::take_reply).max()
}

pub(crate) fn pack_operations(records: &[(Operation, Option<ReplyCopy>)]) -> Vec<Operation> {
    let mut items = Vec::with_capacity(records.len());
    for (operation, copy) in records {
        items.push(*operation);
        for part in copy.as_ref().map(codec::encode).unwrap_or_default().chunks(16) {
            let mut padded = [0; 16];
            padded[..part.len()].copy_from_slice(part);
            items.push((OpId(padded), Dot { incarnation: Incarnation(part.len() as u64), counter: 0 }, false));
        }
    }
    items
}

pub(crate) fn unpack_operations(items: &[Operation]) -> impl Iterator<Item = (Operation, Option<ReplyCopy>)> {
    items.chunk_by(|_, (_, dot, _)| dot.counter == 0).map(|group| {
        let parts = group[1..].iter().flat_map(|(part, dot, _)| part.0.into_iter().take(dot.incarnation.0 as usize));
        (group[0], codec::decode(&parts.collect::<Vec<u8>>(), MESSAGE_BYTES_MAX).ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::op::Key;

    const DOT: Dot = Dot { incarnation: Incarnation(1), counter: 2 };

    fn copy(length: usize) -> ReplyCopy {
        (Stamp { hlc: Hlc(3), incarnation: Incarnation(4) }, vec![9; length].into())
    }

    fn delta(basis: Option<Basis>) -> Delta {
        Delta { key: Key::new("k"), op_id: None, remember: false, made: Hlc(0), basis, mutations: Vec::new() }
    }

    #[test]
    fn a_delta_keeps_its_basis_beside_its_latest_reply() {
        let anchor = Entry { path: Path::new(Component::Member, "m"), life: Generation(5), dot: DOT };
        let whole = Basis { deadline: Some(copy(0).0), beside: Some(Box::new(anchor)), added: Some(6) };
        for basis in [None, Some(Basis::default()), Some(whole)] {
            let mut delta = delta(basis.clone());
            assert_eq!(delta.carried_reply(), None);
            for length in [7, 3] {
                delta.carry_reply(copy(length));
                assert_eq!(delta.carried_reply(), Some(copy(length)));
                assert_eq!(delta.expiry_basis().as_deref(), basis.as_ref());
            }
        }
    }

    #[test]
    fn a_page_of_ids_keeps_replies_of_every_length() {
        let record = |length: usize| ((OpId([length as u8; 16]), DOT, false), (length % 3 != 1).then(|| copy(length)));
        let records: Vec<_> = (0..50).map(record).collect();
        assert_eq!(unpack_operations(&pack_operations(&records)).collect::<Vec<_>>(), records);
    }

    #[test]
    fn the_stored_forms_keep_their_bytes() {
        let mut delta = delta(None);
        delta.carry_reply(copy(2));
        let dot = Dot { incarnation: Incarnation(4), counter: 3 };
        let carrier = Entry { path: Path::new(Component::Deadline, copy(2).1), life: Generation(4), dot };
        assert_eq!(delta.basis, Some(Basis { beside: Some(Box::new(carrier)), ..Basis::default() }));
        let items = pack_operations(&[((OpId([1; 16]), DOT, false), Some(copy(2)))]);
        let part = OpId([5, 3, 4, 2, 9, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(items[1..], [(part, Dot { incarnation: Incarnation(6), counter: 0 }, false)]);
    }
}
