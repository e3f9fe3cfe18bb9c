//! The keys that one connection has named in `WATCH`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::booking::Booking;
use super::protocol::error::Refusal;
use crate::data::op::Key;
use crate::data::terms::Watch;

/// The limits on the number of keys that one connection watches, and on their total size.
const KEYS_MAX: usize = 1_000;
const BYTES_MAX: usize = 64 << 10;

const REFUSED: &str = "EXECABORT Transaction discarded: a WATCH before it was refused, so its keys may have changed";

/// The state in which `WATCH` found a key that is not serial.
pub(super) struct PlainWatch {
    pub key: Key,
    /// The encoded dots that precede the `WATCH` (see `node::coordinator::unit::watch`).
    pub since: Bytes,
    pub existed: bool,
}

/// The conditions of one `EXEC`.
#[derive(Default)]
pub(super) struct Watched {
    pub serial: Vec<Watch>,
    pub plain: Vec<PlainWatch>,
    pub booking: Option<Booking>,
}

impl Watched {
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.serial.iter().map(|watch| &watch.key).chain(self.plain.iter().map(|watch| &watch.key))
    }
}

/// The first serial and the first plain read of a watched key, each with whether the key existed.
#[derive(Default)]
struct Reads {
    serial: Option<(u64, bool)>,
    plain: Option<(Bytes, bool)>,
}

impl Reads {
    fn has_any(&self) -> bool {
        self.serial.is_some() || self.plain.is_some()
    }
}

#[derive(Default)]
pub(super) struct Watches {
    keys: BTreeMap<Key, Reads>,
    /// True if a `WATCH` was refused. A client that pipelines its transaction has not seen that error yet.
    has_refusal: bool,
    pub booking: Option<Booking>,
}

impl Watches {
    /// Adds distinct keys before they are read, so that a pipelined `EXEC` does not run unguarded after a failed read.
    pub fn add(&mut self, keys: &[Key]) -> Result<(), Refusal> {
        let new: Vec<&Key> = keys.iter().filter(|key| !self.contains(key)).collect();
        let bytes: usize = self.keys.keys().chain(new.iter().copied()).map(|key| key.bytes.len()).sum();
        if self.keys.len() + new.len() > KEYS_MAX || bytes > BYTES_MAX {
            return Err(format!("ERR a connection may watch {KEYS_MAX} keys with {BYTES_MAX} bytes together").into());
        }
        // A slice would keep the connection's whole input buffer in memory.
        let copy = |key: &Key| Key { namespace: key.namespace, bytes: Bytes::copy_from_slice(&key.bytes) };
        self.keys.extend(new.into_iter().map(|key| (copy(key), Reads::default())));
        Ok(())
    }

    /// Records the read of an added key. As in Redis, a second `WATCH` does not excuse a change since the first.
    pub fn record(&mut self, Watch { key, position, existed }: Watch) {
        if let Some(reads) = self.keys.get_mut(&key) {
            reads.serial.get_or_insert((position, existed));
        }
    }

    pub fn record_plain(&mut self, PlainWatch { key, since, existed }: PlainWatch) {
        if let Some(reads) = self.keys.get_mut(&key) {
            reads.plain.get_or_insert((since, existed));
        }
    }

    pub fn is_serial(&self, key: &Key) -> bool {
        self.keys.get(key).is_some_and(|reads| reads.serial.is_some())
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.keys.contains_key(key)
    }

    /// Returns true if a `WATCH` has succeeded.
    pub fn has_positions(&self) -> bool {
        self.keys.values().any(Reads::has_any)
    }

    /// Makes the next `EXEC` fail, because a `WATCH` has not added its keys.
    pub fn record_refusal(&mut self) {
        self.has_refusal = true;
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes and returns all watches. Returns `None` if a key could not be read, and so may have changed.
    pub fn take(&mut self) -> Result<Option<Watched>, &'static str> {
        let Self { keys, has_refusal, booking } = std::mem::take(self);
        if has_refusal {
            return Err(REFUSED);
        }
        let mut watched = Watched { booking, ..Watched::default() };
        for (key, reads) in keys {
            let Some(Reads { serial, plain }) = Some(reads).filter(Reads::has_any) else { return Ok(None) };
            watched.serial.extend(serial.map(|(position, existed)| Watch { key: key.clone(), position, existed }));
            watched.plain.extend(plain.map(|(since, existed)| PlainWatch { key, since, existed }));
        }
        Ok(Some(watched))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_first_position_and_an_unread_key_counts_as_changed() {
        let mut watches = Watches::default();
        let at = |position| Watch { key: Key::new("a"), position, existed: true };
        for position in [3, 5] {
            watches.add(&[Key::new("a")]).unwrap();
            watches.record(at(position));
        }
        assert_eq!(watches.take().unwrap().unwrap().serial, [at(3)]);
        watches.add(&[Key::new("a")]).unwrap();
        assert!(matches!(watches.take(), Ok(None)));
        assert!(watches.add(&[Key::new(vec![0; BYTES_MAX + 1])]).is_err());
        watches.record_refusal();
        assert_eq!(watches.take().err(), Some(REFUSED));
        assert_eq!(watches.take().unwrap().unwrap().keys().count(), 0);
    }
}
