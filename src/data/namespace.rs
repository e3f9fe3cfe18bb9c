//! Namespaces, which Redis calls databases.

use super::id::Namespace;

impl Namespace {
    /// The namespace of stored replies and notes, which no client can select.
    pub(crate) const RESERVED: Self = Self(u16::MAX);

    /// The number of namespaces. They are numbered from 0.
    pub const COUNT: u16 = 16;

    /// Returns the namespace with this number, or `None` if the number is out of range.
    pub fn numbered(number: u64) -> Option<Self> {
        u16::try_from(number).ok().filter(|number| *number < Self::COUNT).map(Self)
    }
}
