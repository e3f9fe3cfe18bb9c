//! Namespaces, which Redis calls databases, and how a key scan selects them.
//!
//! [`ScanRequest`] is a released message, so it cannot gain a field. A scan of a namespace other than 0 carries its
//! selection in the upper half of `limit`, which real page sizes never reach. Every other scan, including all that
//! released clients send, lists namespace 0 only.

use super::id::Namespace;
use super::op::{Key, RequestError, ScanRequest};

/// The top byte of a `limit` whose next byte selects namespaces.
const SELECTS: u8 = 0xdb;
/// The selection of every namespace.
const EVERY: u8 = 0xff;
/// The most keys in one page of a key scan.
const PAGE_KEYS_MAX: u32 = 10_000;

impl Namespace {
    /// The number of namespaces. They are numbered from 0.
    pub const COUNT: u16 = 16;

    /// Returns the namespace with this number, or `None` if the number is out of range.
    pub fn numbered(number: u64) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| *number < Self::COUNT).map(Self)
    }
}

// Of the released errors, only `BadConsistency` carries free text, is not retried and reports that nothing was applied.
impl RequestError {
    /// The error for a key whose namespace does not exist.
    pub(crate) fn no_such_namespace() -> Self {
        Self::BadConsistency("DB index is out of range: use 0 to 15".into())
    }

    /// The error for a key outside namespace 0 while the cluster may contain nodes of the first release.
    pub(crate) fn namespaces_not_finalized() -> Self {
        let why = "databases 1 to 15 need cluster version 6; run `tidewater upgrade finalize` first";
        Self::BadConsistency(format!("DB index is out of range: {why}"))
    }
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

    fn selection(&self) -> Option<u8> {
        match self.limit.to_be_bytes() {
            [SELECTS, selection, ..] if selection == EVERY || u16::from(selection) <= Namespace::COUNT => {
                Some(selection)
            }
            _ => None,
        }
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
    }
}
