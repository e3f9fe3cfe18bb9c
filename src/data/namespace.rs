//! Namespaces, which Redis calls databases.

use super::id::Namespace;
use super::op::RequestError;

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
