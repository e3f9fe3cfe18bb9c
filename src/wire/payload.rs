//! The sizes by which the limits on memory and the timeouts for sending judge a request.

use bytes::Bytes;

use super::codec::encoded_len;
use crate::data::op::{Op, Request};

impl Op {
    /// Returns about the total size in bytes of the values, members and fields that the operation carries.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Op::Set { value, .. } | Op::Append { value } | Op::SiblingsPut { value, .. } => value.len(),
            Op::SetAdd { members } | Op::SetRemove { members } | Op::SetContains { members } => {
                members.iter().map(Bytes::len).sum()
            }
            Op::HashSet { fields, .. } => fields.iter().map(|(field, value)| field.len() + value.len()).sum(),
            Op::HashGet { fields } | Op::HashRemove { fields } => fields.iter().map(Bytes::len).sum(),
            Op::HashIncrement { field, .. } => field.len(),
            Op::Sorted(_)
            | Op::HyperLogLog(_)
            | Op::List(_)
            | Op::Stream(_)
            | Op::Group(_)
            | Op::Flush(_)
            | Op::Step(_) => encoded_len(self),
            _ => 0,
        }
    }
}

impl Request {
    /// Like [`Op::payload_bytes`], and also covers the action, which may hold a bundle or a script.
    #[inline]
    pub(crate) fn payload_bytes(&self) -> usize {
        if self.is_plain() { self.op.payload_bytes() } else { encoded_len(&(&self.action, self.step_role, &self.op)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::bundle::{Bundle, Command, Turn, Verdict, Work};
    use crate::data::list::{End, ListOp};
    use crate::data::op::{Key, Reply, RequestError};
    use crate::data::step::{StepOp, StepRole};
    use crate::data::unit::Action;
    use crate::wire::codec;

    fn request(op: Op) -> Request {
        Request::new(Key::new("k"), op)
    }

    fn bundle(ops: &[Op]) -> Request {
        let command =
            |op: &Op| Command { key: Key::new("k"), op: op.clone(), op_id: None, is_timed: false, releases: false };
        let (turn, work) = (Turn::Free { probe: None }, Work::Commands(ops.iter().map(command).collect()));
        request(Op::Exists).with_action(Action::Bundle(Box::new(Bundle { turn, work })))
    }

    fn push() -> Op {
        ListOp::Push { end: End::Left, values: vec![vec![0; 1_000].into()], if_exists: false }.into()
    }

    #[test]
    fn the_size_of_a_request_covers_its_operation_and_its_action() {
        let confirm = Op::from(StepOp::ConfirmMembers(vec![vec![0; 1_000].into()]));
        let script = Action::StoreScript { id: [0; 20], source: vec![0; 1_000].into() };
        for request in [request(push()), request(confirm), bundle(&[push()]), request(Op::Exists).with_action(script)] {
            assert!((1_000..1_100).contains(&request.payload_bytes()), "{request:?}");
        }
    }

    #[test]
    fn a_bundle_has_the_strongest_access_of_its_commands() {
        let access = |request: Request| [request.is_read(), request.only_removes(), request.asks_for_room()];
        assert_eq!(access(bundle(&[Op::Get])), [true, false, false]);
        assert_eq!(access(bundle(&[Op::Delete, Op::Get])), [false, true, false]);
        assert_eq!(access(bundle(&[push(), Op::Delete])), [false, false, true]);
    }

    #[test]
    fn an_action_or_a_role_must_fit_its_operation() {
        let in_role = |op| Request { step_role: Some(StepRole::Whole), ..request(op) }.check_form();
        assert!(in_role(Op::Delete).is_ok() && in_role(Op::Get).is_err() && in_role(Op::FinishDelete).is_err());
        assert_eq!(request(Op::Delete).with_action(Action::Visit { wait_us: 0 }).check_form(), Ok(()));
        assert_eq!(request(Op::Delete).with_action(Action::FlushScripts).check_form(), Err(RequestError::BadContext));
    }

    #[test]
    fn a_verdict_inside_a_verdict_is_refused() {
        let around = |reply| Reply::from(Verdict::Results(vec![Ok(reply)]));
        let round_trip = |reply: &Reply| codec::decode::<Reply>(&codec::encode(reply), 100).ok();
        let verdict = around(Reply::Bool(true));
        assert_eq!(round_trip(&around(verdict.clone())), None);
        assert_eq!(round_trip(&verdict), Some(verdict));
    }

    #[test]
    fn operations_and_replies_stay_small() {
        assert!(size_of::<Op>() <= 80 && size_of::<Reply>() <= 64, "{} {}", size_of::<Op>(), size_of::<Reply>());
    }
}
