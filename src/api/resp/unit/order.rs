//! Decides whether a command, transaction or script is serial.

use crate::api::backend::Backend;
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::protocol::outcome::{Code, ErrorReply};
use crate::data::op::Key;
use crate::ring::slot;

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot, which a serial command, transaction \
    or script needs: give them one hash tag, as in {order}:a and {order}:b";
pub(super) const CANNOT_OPT_OUT: &str = "ERR SERIAL no contradicts a serial policy or transaction: only a read outside \
    a transaction or script can opt out";
pub(super) const SESSION_OUTSIDE_POLICY: &str =
    "ERR SESSION cannot be combined with a serial command unless a policy covers all of its keys: add SESSION no";

/// The order that the cluster gives to the requests of a command, transaction or script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    Eventual,
    /// The keys are in several slots. Each request on a key with a policy is serial by itself.
    PerKey,
    /// The whole takes effect at one position.
    Serial,
}

/// The ways in which work on a key with a policy can do without a serial order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leeway {
    /// A read may span slots, and may opt out with `SERIAL no`.
    Read,
    /// No write depends on an earlier read, as in `MSET`, so the work may span slots.
    Divisible,
    None,
}

pub(super) fn cross_slot() -> ErrorReply {
    ErrorReply::new(Code::CrossSlot, CROSS_SLOT)
}

/// Returns the slot of `keys`, unless they have several slots or none.
pub(super) fn common_slot<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Option<u16> {
    let mut slots = keys.into_iter().map(|key| slot::slot(&key.bytes));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}

pub(super) fn has_policy<B: Backend>(backend: &B, key: &Key) -> bool {
    backend.member().is_some_and(|node| node.is_serial(key))
}

/// Returns the order of work on `keys`.
pub(super) fn decide(
    keys: &[Key],
    has_policy: impl Fn(&Key) -> bool,
    guarantees: &Guarantees,
    leeway: Leeway,
) -> Result<Order, ErrorReply> {
    let covered = keys.iter().filter(|key| has_policy(key)).count();
    let is_spread = || common_slot(keys).is_none();
    match guarantees.serial {
        _ if keys.is_empty() => Ok(Order::Eventual),
        None | Some(false) if covered == 0 => Ok(Order::Eventual),
        Some(false) if leeway == Leeway::Read => Ok(Order::Eventual),
        Some(false) => Err(CANNOT_OPT_OUT.into()),
        None if leeway != Leeway::None && is_spread() => Ok(Order::PerKey),
        _ if is_spread() => Err(cross_slot()),
        // The leader may lack the session's ordinary writes to the other keys.
        _ if guarantees.session.is_some() && covered < keys.len() => Err(SESSION_OUTSIDE_POLICY.into()),
        _ => Ok(Order::Serial),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_serial_if_it_asks_or_a_policy_covers_one_of_its_keys() {
        for (keys, serial, leeway, expected) in [
            ("a b", None, Leeway::None, Ok(Order::Eventual)),
            ("{t}a {t}b", Some(true), Leeway::None, Ok(Order::Serial)),
            ("a b", Some(true), Leeway::Read, Err(CROSS_SLOT)),
            ("lock:{t} {t}b", None, Leeway::Divisible, Ok(Order::Serial)),
            ("lock:a b", None, Leeway::Divisible, Ok(Order::PerKey)),
            ("lock:a b", None, Leeway::None, Err(CROSS_SLOT)),
            ("lock:a", Some(false), Leeway::Read, Ok(Order::Eventual)),
            ("lock:a", Some(false), Leeway::Divisible, Err(CANNOT_OPT_OUT)),
        ] {
            let named: Vec<Key> = keys.split(' ').map(Key::new).collect();
            let guarantees = Guarantees { serial, ..Guarantees::default() };
            let order = decide(&named, |key| key.bytes.starts_with(b"lock:"), &guarantees, leeway);
            assert_eq!(
                order.map_err(|error| error.text),
                expected.map_err(Into::into),
                "{keys}, {serial:?}, {leeway:?}"
            );
        }
    }
}
