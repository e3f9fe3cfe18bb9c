//! Keeps the large strings that a bundle changes in memory, so that only the final value of each is stored and replicated.
//!
//! For example, a Bloom filter's script runs seven `SETBIT`s, each of which reads the string and writes all of it again. The bundle
//! runs in one event, so the result of such a write is known beforehand. If the real write has another, the bundle is declined.

use bytes::Bytes;

use crate::data::op::{Condition, Key, Op, Reply, Response, SetExpiry};
use crate::node::coordinator::unit::bundle::Destination;

/// A smaller string is written at once, so that each of its changes has its keyspace event.
const LARGE_BYTES: usize = 4 << 10;
/// Each deferred write has copied its value, which occupies the lane.
const COPIED_BYTES_MAX: usize = 128 << 20;

pub(super) type Send<'a> = &'a mut dyn FnMut(Key, Op, Destination) -> Option<Response>;

struct Deferred {
    key: Key,
    value: Bytes,
    expiry: SetExpiry,
    condition: Condition,
}

/// Passes the requests of a bundle on. Its methods return `None` if the bundle cannot go on.
pub(super) struct WriteBack<'a> {
    send: Send<'a>,
    wall_ms: u64,
    /// In the order of each key's first write.
    deferred: Vec<Deferred>,
    /// The key of the last request if that was a `GET`, and the condition that its reply has shown to hold.
    last_read: Option<(Key, Condition)>,
    copied_bytes: usize,
}

impl<'a> WriteBack<'a> {
    pub fn new(send: Send<'a>, wall_ms: u64) -> Self {
        Self { send, wall_ms, deferred: Vec::new(), last_read: None, copied_bytes: 0 }
    }

    pub fn request(&mut self, key: Key, op: Op, destination: Destination) -> Option<Response> {
        let at = self.deferred.iter().position(|deferred| deferred.key == key);
        let read = self.last_read.take().filter(|(read, _)| *read == key).map(|(_, condition)| condition);
        let known = if at.is_some() { Some(Condition::Present) } else { read };
        let reply = match (op, at) {
            (Op::Get, Some(at)) => Reply::Value(Some(self.deferred[at].value.clone())),
            (Op::Set { value, expiry, condition, old: false }, _)
                if value.len() >= LARGE_BYTES
                    && (condition == Condition::Always || Some(condition) == known)
                    && !matches!(expiry, SetExpiry::At(at_ms) if at_ms <= self.wall_ms) =>
            {
                self.copied_bytes = Some(self.copied_bytes + value.len()).filter(|all| *all <= COPIED_BYTES_MAX)?;
                match at.map(|at| &mut self.deferred[at]) {
                    Some(earlier) if expiry == SetExpiry::Keep => earlier.value = value,
                    Some(earlier) => (earlier.value, earlier.expiry) = (value, expiry),
                    None => self.deferred.push(Deferred { key, value, expiry, condition }),
                }
                Reply::Bool(true)
            }
            (Op::Get, None) => {
                let response = (self.send)(key.clone(), Op::Get, destination)?;
                if let Ok(Reply::Value(value)) = &response.result {
                    self.last_read = Some((key, if value.is_some() { Condition::Present } else { Condition::Absent }));
                }
                return Some(response);
            }
            (op, _) => {
                // A removal must follow the write that holds its data, as in `RENAME`.
                if at.is_some() || !op.is_read() {
                    self.flush()?;
                }
                return (self.send)(key, op, destination);
            }
        };
        Some(Response { result: Ok(reply), receipt: Default::default() })
    }

    /// Stores the deferred writes.
    pub fn flush(&mut self) -> Option<()> {
        std::mem::take(&mut self.deferred).into_iter().try_for_each(|Deferred { key, value, expiry, condition }| {
            let response = (self.send)(key, Op::Set { value, expiry, condition, old: false }, Destination::Reply)?;
            (response.result == Ok(Reply::Bool(true))).then_some(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(byte: u8, expiry: SetExpiry, condition: Condition) -> Op {
        Op::Set { value: vec![byte; LARGE_BYTES].into(), expiry, condition, old: false }
    }

    /// Runs `ops` on absent keys, and returns the requests that reach the store, unless the bundle is declined.
    fn sent(ops: Vec<(&'static str, Op)>, is_stored: bool) -> Option<Vec<(Key, Op)>> {
        let mut sent = Vec::new();
        let mut send = |key, op: Op, _| {
            let reply = if op == Op::Get { Reply::Value(None) } else { Reply::Bool(is_stored) };
            sent.push((key, op));
            Some(Response { result: Ok(reply), receipt: Default::default() })
        };
        let mut strings = WriteBack::new(&mut send, 100);
        ops.into_iter().try_for_each(|(key, op)| strings.request(Key::new(key), op, Destination::Reply).map(drop))?;
        strings.flush()?;
        Some(sent)
    }

    #[test]
    fn each_key_gets_one_write_with_its_last_value_and_expiry_and_its_first_condition() {
        use {Condition::*, SetExpiry::*};
        let ops = vec![
            ("a", Op::Get),
            ("a", set(1, Keep, Absent)),
            ("b", set(2, Never, Always)),
            ("a", set(3, At(200), Always)),
            ("a", Op::Get),
            ("a", set(4, Keep, Present)),
        ];
        let expected = [("a", Op::Get), ("a", set(4, At(200), Absent)), ("b", set(2, Never, Always))];
        assert_eq!(sent(ops.clone(), true).unwrap(), expected.map(|(key, op)| (Key::new(key), op)));
        assert_eq!(sent(ops, false), None);
    }

    #[test]
    fn a_request_whose_result_is_unknown_follows_the_deferred_writes() {
        use {Condition::*, SetExpiry::*};
        let later =
            [("b", Op::Delete), ("a", Op::Exists), ("b", set(2, Never, Absent)), ("a", set(2, At(100), Always))];
        for later in later {
            let ops = vec![("a", set(1, Never, Always)), later, ("a", set(3, Keep, Always))];
            assert_eq!(
                sent(ops.clone(), true).unwrap(),
                Vec::from_iter(ops.into_iter().map(|(key, op)| (Key::new(key), op)))
            );
        }
    }
}
