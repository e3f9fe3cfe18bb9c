//! Carries the options that the released scan requests have no field for.
//!
//! A scan selects a non-zero namespace, or all, in the upper 16 bits of [`ScanRequest::limit`], which real page sizes
//! never reach. Every other scan, including all that released clients send, lists namespace 0 only. From cluster version
//! 9, the top byte can also hold a [`ScanMode`] and the number of owners to read.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::data::flush::Cutoff;
use crate::data::id::Namespace;
use crate::data::op::{Key, RequestError, ScanPage, ScanRequest};
use crate::data::types::Type;
use crate::wire::codec;

/// The top byte of a `limit` whose next byte selects namespaces.
const SELECTS: u8 = 0xdb;
/// In the second-highest byte of `limit`, this value selects all namespaces instead of one.
const EVERY: u8 = 0xff;
/// The most keys in one page of a key scan.
const PAGE_KEYS_MAX: u32 = 10_000;

/// The size at which a short page may examine as much of the store as a full one.
pub(crate) const FULL_PAGE_KEYS: u32 = 1_000;

/// What a scan asks each owner for. The number is the upper half of the top byte of `limit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanMode {
    Full = 0x9,
    /// A page for which an owner examines rows only in proportion to the page's size.
    Short = 0xa,
    /// The partition's [`Cutoff`] in place of its keys.
    Cutoff = 0xb,
    /// A short page of the keys that any owner stores, including those that a flush has yet to remove.
    Stored = 0xc,
}

/// Returns an owner's reply to [`ScanMode::Cutoff`]: a page whose only key is the encoded cutoff.
pub(crate) fn cutoff_page(cutoff: &Cutoff) -> ScanPage {
    ScanPage { keys: vec![(Key::new(codec::encode_v6(cutoff)), Type::String)], next: None }
}

/// Joins the cutoffs in a page that has the key of each owner's [`cutoff_page`].
pub(crate) fn cutoff_in(page: &ScanPage) -> Result<Cutoff, RequestError> {
    page.keys.iter().try_fold(Cutoff::default(), |all, (key, _)| {
        match codec::decode_v6(&key.bytes, codec::MESSAGE_BYTES_MAX) {
            Ok(cutoff) => Ok(all.join(cutoff)),
            Err(error) => Err(RequestError::Protocol(format!("expected the cutoff of a flush: {error}"))),
        }
    })
}

/// Returns a page whose only key is an encoded result of the change feed.
pub(crate) fn feed_page(result: &impl Serialize) -> ScanPage {
    ScanPage { keys: vec![(Key::new(codec::encode_v7(result)), Type::String)], next: None }
}

/// Returns the result in a [`feed_page`].
pub(crate) fn feed_result<T: DeserializeOwned>(page: &ScanPage) -> Result<T, RequestError> {
    let bytes = page.keys.first().map(|(key, _)| &key.bytes[..]).unwrap_or_default();
    codec::decode_v7(bytes, codec::MESSAGE_BYTES_MAX)
        .map_err(|error| RequestError::Protocol(format!("expected a page of the change feed: {error}")))
}

impl ScanRequest {
    /// Returns this scan restricted to `namespace`. A namespace that is out of range holds no keys.
    pub(crate) fn in_namespace(self, namespace: Namespace) -> Self {
        match namespace.0 {
            0 => Self { limit: self.page_keys(), ..self },
            number => self.selecting(number.min(Namespace::COUNT) as u8),
        }
    }

    /// Returns this scan extended to the keys of all namespaces.
    pub(crate) fn in_every_namespace(self) -> Self {
        self.selecting(EVERY)
    }

    fn selecting(self, selection: u8) -> Self {
        Self { limit: u32::from_be_bytes([SELECTS, selection, 0, 0]) | self.page_keys(), ..self }
    }

    /// Returns this scan with a mode, and with the least number of `owners` to read. Select the namespaces first.
    pub(crate) fn in_mode(self, mode: ScanMode, owners: u8) -> Self {
        let top = (mode as u8) << 4 | owners.min(0xf);
        Self { limit: u32::from_be_bytes([top, self.selection().unwrap_or(0), 0, 0]) | self.page_keys(), ..self }
    }

    /// Returns the mode, the number of owners and the selection of namespaces, if `limit` carries them.
    fn options(&self) -> Option<(ScanMode, u8, u8)> {
        let [top, selection, ..] = self.limit.to_be_bytes();
        let mut modes = [ScanMode::Full, ScanMode::Short, ScanMode::Cutoff, ScanMode::Stored].into_iter();
        let (mode, owners) = match top {
            SELECTS => (ScanMode::Full, 0),
            _ => (modes.find(|mode| *mode as u8 == top >> 4)?, top & 0xf),
        };
        (selection == EVERY || u16::from(selection) <= Namespace::COUNT).then_some((mode, owners, selection))
    }

    pub(crate) fn mode(&self) -> ScanMode {
        self.options().map_or(ScanMode::Full, |(mode, ..)| mode)
    }

    /// Returns the number of owners that the scan's level needs. Every scan asks at least a majority.
    pub(crate) fn owners_min(&self) -> usize {
        self.options().map_or(0, |(_, owners, _)| owners.into())
    }

    fn selection(&self) -> Option<u8> {
        self.options().map(|(.., selection)| selection)
    }

    /// Returns the number of keys after which a page of this scan ends.
    pub(crate) fn page_keys(&self) -> u32 {
        let limit = if self.selection().is_some() { self.limit & 0xffff } else { self.limit };
        limit.clamp(1, PAGE_KEYS_MAX)
    }

    /// Returns true if `key` is in a namespace that this scan lists.
    pub(crate) fn selects(&self, key: &Key) -> bool {
        match self.selection().unwrap_or(0) {
            EVERY => true,
            selection => key.namespace.0 == u16::from(selection),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Partition;

    fn scan(limit: u32) -> ScanRequest {
        ScanRequest { partition: Partition(1), after: None, limit, timeout_us: 1, majority: false }
    }

    fn selected(scan: &ScanRequest) -> Vec<u16> {
        let key = |number| Key { namespace: Namespace(number), bytes: "k".into() };
        (0..Namespace::COUNT).filter(|number| scan.selects(&key(*number))).collect()
    }

    #[test]
    fn a_released_scan_lists_only_the_default_namespace() {
        for (limit, keys) in [(0, 1), (512, 512), (1 << 16, 10_000), (i32::MAX as u32, 10_000), (u32::MAX, 10_000)] {
            assert_eq!((selected(&scan(limit)), scan(limit).page_keys()), (vec![0], keys));
        }
    }

    #[test]
    fn a_selection_keeps_the_page_size() {
        for limit in [1, 512, u32::MAX] {
            for number in 0..Namespace::COUNT {
                let selecting = scan(limit).in_every_namespace().in_namespace(Namespace(number));
                assert_eq!((selected(&selecting), selecting.page_keys()), (vec![number], scan(limit).page_keys()));
            }
            assert_eq!(selected(&scan(limit).in_every_namespace()).len(), 16);
            assert!(selected(&scan(limit).in_namespace(Namespace(255))).is_empty());
        }
    }

    #[test]
    fn the_encoding_of_a_selection_is_fixed() {
        assert_eq!(scan(512).in_namespace(Namespace(0)).limit, 512);
        assert_eq!(scan(512).in_namespace(Namespace(3)).limit, 0xdb03_0200);
        assert_eq!(scan(512).in_every_namespace().limit, 0xdbff_0200);
        for (mode, limit) in
            [(ScanMode::Full, 0x9203_0200), (ScanMode::Short, 0xa203_0200), (ScanMode::Cutoff, 0xb203_0200)]
        {
            let scan = scan(512).in_namespace(Namespace(3)).in_mode(mode, 2);
            assert_eq!((scan.limit, scan.mode(), scan.owners_min()), (limit, mode, 2));
            assert_eq!((selected(&scan), scan.page_keys()), (vec![3], 512));
        }
    }
}
