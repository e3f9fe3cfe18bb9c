//! The workload of lists, which the clients of `level_load` send. A key's first letter determines its operations:
//!
//! | Letter | Key |
//! |---|---|
//! | `Q` | a queue of unique values, which are pushed on the right, and popped on the left |
//! | `R` | a serial list with every operation and with expiry |
//! | `X` | like `R` but not serial, with sessions and maximum ages; only its final state and its index are checked |

use bytes::Bytes;

use super::level_load::{PlannedRequest, Script};
use crate::data::list::{End, ListOp};
use crate::data::op::{DeadlineCondition, Key, Op};
use crate::data::terms::Terms;

pub(crate) fn list_op(op: &Op) -> Option<ListOp> {
    let Op::List(op) = op else { return None };
    Some(op.clone())
}

impl Script<'_> {
    pub(super) fn on_list(&mut self, key: Key) -> PlannedRequest {
        let op = match key.bytes[0] {
            b'Q' => Op::from(self.queue_op()),
            _ => self.any_list_op(key.bytes[0] == b'R'),
        };
        let terms = match (key.bytes[0], self.random.below(4)) {
            (b'R', _) => Terms { serial: Some(true), ..Terms::default() },
            (b'X', 0) => Terms { session: Some(Default::default()), ..Terms::default() },
            (b'X', 1) if op.is_read() => Terms { max_age_ms: Some(200), ..Terms::default() },
            _ => Terms::default(),
        };
        PlannedRequest { key, op, consistency: self.any_consistency(), terms }
    }

    /// The queue grows and drains in alternate seconds.
    fn queue_op(&mut self) -> ListOp {
        let is_growing = (self.wall_ms / 1_000).is_multiple_of(2);
        match self.random.below(11) {
            0 => ListOp::Length,
            1 => ListOp::Range { start: 0, stop: -1 },
            choice if choice < if is_growing { 8 } else { 5 } => {
                let values = (0..self.random.between(1, 2)).map(|_| self.value()).collect();
                ListOp::Push { end: End::Right, values, if_exists: false }
            }
            _ => ListOp::Pop { end: End::Left, count: *self.random.pick(&[1, 1, 3]) },
        }
    }

    fn any_list_op(&mut self, is_serial: bool) -> Op {
        let at_ms = Some(self.expiry_ms());
        let [value, other] = [(); 2].map(|()| Bytes::from(format!("e{}", self.random.below(6))));
        let [index, stop] = [(); 2].map(|()| self.random.below(17) as i64 - 8);
        let (end, count) = (*self.random.pick(&[End::Left, End::Right]), self.random.below(3));
        let op = match self.random.below(32) {
            0 => return Op::SetDeadline { at_ms, condition: DeadlineCondition::Always },
            // The model does not know the limit on the entries of one deletion.
            1 if !is_serial || self.plan.entries_max > 1_000 => return Op::Delete,
            2 => return Op::HashAll,
            3 => return Op::Deadline,
            4 if !is_serial => ListOp::Import { first: count, values: vec![value, other] },
            5..=8 => ListOp::Pop { end, count },
            9 | 10 => ListOp::Length,
            11..=13 => ListOp::Range { start: index, stop },
            14 => ListOp::Index { index },
            15 | 16 => ListOp::Set { index, value },
            17..=19 => ListOp::Insert { before: end == End::Left, pivot: other, value },
            20 => ListOp::Remove { count: index / 3, value },
            21 => ListOp::Trim { start: index, stop },
            22 => ListOp::Positions { value, rank: (index / 3) | 1, count, max_len: stop.max(0) as u64 },
            choice => ListOp::Push { end, values: vec![value, other], if_exists: choice == 23 },
        };
        op.into()
    }
}
