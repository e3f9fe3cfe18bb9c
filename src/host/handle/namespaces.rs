//! Decides which namespaces the cluster may use.

use super::Handle;
use crate::data::id::Namespace;
use crate::data::op::RequestError;
use crate::ring::record::FIRST_VERSION;

impl Handle {
    /// Returns an error if keys cannot be stored in `namespace`. Namespaces other than 0 need cluster version 6, because
    /// the scans of a released node would list their keys as keys of namespace 0.
    pub(crate) fn check_namespace(&self, namespace: Namespace) -> Result<(), RequestError> {
        let why = match namespace.0 {
            0 => return Ok(()),
            Namespace::COUNT.. => "use 0 to 15",
            _ if self.control().snapshot().record.version > FIRST_VERSION => return Ok(()),
            _ => "databases 1 to 15 need cluster version 6; run `tidewater upgrade finalize` first",
        };
        // Of the released errors, only this one carries free text, is not retried and reports that nothing was applied.
        Err(RequestError::BadConsistency(format!("DB index is out of range: {why}")))
    }
}
