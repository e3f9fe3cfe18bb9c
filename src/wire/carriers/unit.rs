//! Carries the [`Envelope`] of a transaction or script as an extended operation (`data::extended`).
//!
//! The payload is a flag byte, then the encoded envelope. The flag is 1 if the transaction or script has already begun.
//! The [`Verdict`] on a bundle is an extended reply.

use crate::data::extended::{self, Access, Extended, Tag};
use crate::data::op::{Op, Reply, RequestError};
use crate::wire::bundle::{Bundle, Verdict, Work};
use crate::wire::codec;
use crate::wire::unit::{Action, Envelope};

impl Envelope {
    /// Returns true if `op` is an encoded step of a transaction or script.
    pub fn is_in(op: &Op) -> bool {
        Extended::of(op).is_some_and(|extended| extended.tag == Tag::TRANSACTION)
    }

    /// Returns true if `op` is a step of a transaction or script that has already begun. Reads only one payload byte.
    pub fn continues_unit(op: &Op) -> bool {
        Extended::of(op).is_some_and(|extended| extended.tag == Tag::TRANSACTION && extended.payload.starts_with(&[1]))
    }

    /// Encodes this envelope inside an [`Op`], so that it can be sent as an ordinary request.
    pub fn into_op(self) -> Op {
        let payload = [u8::from(self.action.lock_id().is_some())];
        Extended { tag: Tag::TRANSACTION, access: self.access(), payload: &payload }.into_op_with(&codec::encode(&self))
    }

    /// Returns the envelope that `op` carries, or `None` if it carries none.
    ///
    /// # Errors
    /// The envelope is damaged, contains another envelope, or misstates its operation's access (read, remove, write).
    pub(super) fn open(op: &Op) -> Result<Option<Self>, RequestError> {
        let Some(extended) = Extended::of(op).filter(|extended| extended.tag == Tag::TRANSACTION) else {
            return Ok(None);
        };
        let (&continues, encoded) = extended.payload.split_first().ok_or(RequestError::BadContext)?;
        let envelope: Self = codec::decode(encoded, encoded.len()).map_err(|_| RequestError::BadContext)?;
        let is_valid = envelope.access() == extended.access
            && continues == u8::from(envelope.action.lock_id().is_some())
            && !Self::is_in(&envelope.op)
            && (envelope.action.is_command() || envelope.op == Op::Exists);
        if is_valid { Ok(Some(envelope)) } else { Err(RequestError::BadContext) }
    }

    fn access(&self) -> Access {
        if let Action::Bundle(bundle) = &self.action { bundle.access() } else { access_of(&self.op) }
    }
}

fn access_of(op: &Op) -> Access {
    match op {
        op if op.is_read() => Access::Read,
        op if op.only_removes() => Access::Remove,
        _ => Access::Write,
    }
}

impl Bundle {
    pub fn access(&self) -> Access {
        let commands = self.work.commands().iter().map(|command| access_of(&command.op));
        let script = matches!(self.work, Work::Script { is_read_only: false, .. }).then_some(Access::Write);
        commands.chain(script).max_by_key(|access| *access as u8).unwrap_or(Access::Read)
    }
}

impl Verdict {
    pub fn to_reply(&self) -> Reply {
        extended::reply(Tag::TRANSACTION, codec::encode(self))
    }

    /// Returns `None` if the reply would have more than `bytes_max` bytes.
    pub fn to_reply_within(&self, bytes_max: usize) -> Option<Reply> {
        let encoded = codec::encode(self);
        (encoded.len() <= bytes_max).then(|| extended::reply(Tag::TRANSACTION, encoded))
    }

    pub fn of(reply: &Reply) -> Option<Self> {
        let (_, encoded) = extended::reply_payload(reply).filter(|(tag, _)| *tag == Tag::TRANSACTION)?;
        codec::decode(encoded, codec::MESSAGE_BYTES_MAX).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::NodeId;
    use crate::wire::unit::{Claim, LockId, Place};

    const LOCK_ID: LockId = LockId { unit: 7, node: NodeId(9) };

    #[test]
    fn an_envelope_round_trips_and_is_classified_like_its_operation() {
        for op in [Op::Get, Op::Delete, Op::Append { value: "x".into() }] {
            let envelope = Envelope { action: Action::Run(LOCK_ID), op: op.clone() };
            let carrier = envelope.clone().into_op();
            assert_eq!((carrier.is_read(), carrier.only_removes()), (op.is_read(), op.only_removes()));
            assert!(Envelope::continues_unit(&carrier));
            assert_eq!(Envelope::open(&carrier), Ok(Some(envelope)));
            assert_eq!(Envelope::open(&op), Ok(None));
        }
        assert!(!Envelope::continues_unit(&Action::Begin { unit: 7 }.into_op()));
    }

    #[test]
    fn an_invalid_envelope_is_refused() {
        let delete = Envelope { action: Action::Run(LOCK_ID), op: Op::Delete }.into_op();
        let extended = Extended::of(&delete).expect("an extended operation");
        for op in [
            Extended { access: Access::Read, ..extended }.into_op(),
            Extended { payload: &extended.payload[..3], ..extended }.into_op(),
            Extended { payload: &[], ..extended }.into_op(),
            Envelope { action: Action::Run(LOCK_ID), op: delete.clone() }.into_op(),
            Envelope { action: Action::End(LOCK_ID), op: Op::Delete }.into_op(),
        ] {
            assert_eq!(Envelope::open(&op), Err(RequestError::BadContext));
        }
    }

    #[test]
    fn the_encoding_of_every_action_is_pinned() {
        let (id, place) = ([1; 20], Place { number: 3, is_first: true });
        let with_id = |tag: u8, rest: &[u8]| [&[tag][..], &id[..], rest].concat();
        for (action, bytes) in [
            (Action::Begin { unit: 7 }, vec![0, 7]),
            (Action::Run(LOCK_ID), vec![1, 7, 9]),
            (Action::Renew(LOCK_ID), vec![2, 7, 9]),
            (Action::End(LOCK_ID), vec![3, 7, 9]),
            (Action::StoreScript { id, source: "s".into() }, with_id(4, b"\x01s")),
            (Action::FetchScript { id }, with_id(5, b"")),
            (Action::FlushScripts, vec![6]),
            (Action::Lock { unit: 7, claim: Claim::Running, waited_us: 3, wait_us: 4 }, vec![7, 7, 2, 3, 4]),
            (Action::Blocked { lock_id: LOCK_ID, by: 5 }, vec![8, 7, 9, 5]),
            (Action::Visit { wait_us: 4 }, vec![9, 4]),
            (Action::Context { node: LOCK_ID.node }, vec![10, 9]),
            (Action::Changed { node: LOCK_ID.node, since: "s".into() }, vec![11, 9, 1, b's']),
            (Action::LockAndConfirm { unit: 7, claim: Claim::Firm, waited_us: 3, wait_us: 4 }, vec![12, 7, 1, 3, 4]),
            (Action::Step { lock_id: LOCK_ID, place, is_last: false, is_timed: true }, vec![13, 7, 9, 3, 1, 0, 1]),
            (Action::Defer(LOCK_ID), vec![14, 7, 9]),
            (Action::Settle { lock_id: LOCK_ID, writes: 3 }, vec![15, 7, 9, 3]),
            (Action::Prepare { unit: 7 }, vec![16, 7]),
            (Action::Take { lock_id: LOCK_ID, place, waited_us: 4 }, vec![17, 7, 9, 3, 1, 4]),
        ] {
            assert_eq!(codec::encode(&action)[1..], bytes[..], "{action:?}");
        }
    }
}
