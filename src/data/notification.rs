//! Keyspace notifications: the setting that selects events, and the messages that announce one.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::op::Key;

/// Redis's letters, by bit. The bits are part of the cluster record.
const LETTERS: &str = "g$lshzxetdKE";
/// The letters that `A` stands for.
const ALL_CLASSES: &str = "g$lshzxetd";

/// A class of events. Its number is its bit in [`Notified`].
#[derive(Clone, Copy)]
pub(crate) enum EventClass {
    Generic = 0,
    String = 1,
    List = 2,
    Set = 3,
    Hash = 4,
    Sorted = 5,
    Expired = 6,
    Stream = 8,
}

/// The value of `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notified(u16);

impl Notified {
    pub const NONE: Self = Self(0);
    const BY_KEY: u16 = 1 << 10;
    const BY_EVENT: u16 = 1 << 11;

    pub fn parse(letters: &[u8]) -> Result<Self, &'static str> {
        letters.iter().try_fold(Self::NONE, |Self(bits), letter| match (*letter, LETTERS.find(char::from(*letter))) {
            (_, Some(bit)) => Ok(Self(bits | (1 << bit))),
            (b'A', None) => Ok(Self(bits | ((1 << ALL_CLASSES.len()) - 1))),
            (b'm' | b'n', None) => Err("there are no events for key misses (m) or new keys (n)"),
            _ => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        })
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Returns true if events have a channel.
    #[inline]
    pub fn is_on(self) -> bool {
        self.0 & (Self::BY_KEY | Self::BY_EVENT) != 0
    }

    pub fn covers(self, class: EventClass) -> bool {
        self.is_on() && self.0 & (1 << (class as u16)) != 0
    }

    /// Returns the channel and the payload of each message that announces an event.
    pub fn messages(self, Notice { key, event }: Notice) -> impl Iterator<Item = (Bytes, Bytes)> {
        let message = |bit: u16, kind: &str, name: &[u8], payload: &[u8]| {
            let channel = || [format!("__{kind}@{}__:", key.namespace.0).as_bytes(), name].concat();
            // A slice of the request would keep its whole buffer in memory while a subscriber is slow.
            (self.0 & bit != 0).then(|| (Bytes::from(channel()), Bytes::copy_from_slice(payload)))
        };
        let by_key = message(Self::BY_KEY, "keyspace", &key.bytes, event.as_bytes());
        let by_event = message(Self::BY_EVENT, "keyevent", event.as_bytes(), &key.bytes);
        by_key.into_iter().chain(by_event)
    }
}

impl fmt::Display for Notified {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let chosen = LETTERS.char_indices().filter(|&(bit, _)| self.0 & (1 << bit) != 0);
        out.write_str(&chosen.map(|(_, letter)| letter).collect::<String>().replace(ALL_CLASSES, "A"))
    }
}

/// One event of one key.
#[derive(Debug)]
pub(crate) struct Notice {
    pub key: Key,
    pub event: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Namespace;

    fn parsed(letters: &str) -> Notified {
        Notified::parse(letters.as_bytes()).unwrap()
    }

    #[test]
    fn the_setting_is_shown_as_redis_shows_it() {
        for (letters, shown) in [("", ""), ("Egx", "gxE"), ("KEA", "AKE"), ("dtexzhsl$gg", "A"), ("Kt$", "$tK")] {
            assert_eq!(parsed(letters).to_string(), shown);
        }
        assert!([&b"Eq"[..], b"m", b"n", b"\xff"].into_iter().all(|letters| Notified::parse(letters).is_err()));
    }

    #[test]
    fn an_event_needs_its_class_and_a_kind_of_channel() {
        let covered = ["Et", "KA", "A", "KEx"].map(|letters| parsed(letters).covers(EventClass::Stream));
        assert_eq!(covered, [true, true, false, false]);
        let notice = || Notice { key: Key { namespace: Namespace(3), bytes: "k".into() }, event: "del" };
        let both: [(Bytes, Bytes); 2] =
            [("__keyspace@3__:k".into(), "del".into()), ("__keyevent@3__:del".into(), "k".into())];
        assert_eq!(Vec::from_iter(parsed("KEg").messages(notice())), both);
        assert_eq!(Vec::from_iter(parsed("Eg").messages(notice())), both[1..]);
    }
}
