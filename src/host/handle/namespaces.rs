//! Decides which namespaces the cluster may use.

use super::Handle;
use crate::data::failure::{Failure, Feature, Invalid};
use crate::data::id::Namespace;
use crate::data::op::RequestError;
use crate::ring::capability::Capability;

impl Handle {
    /// Returns an error if keys cannot be stored in `namespace`. Namespaces other than 0 need cluster version 6,
    /// because a node of the first release would list their keys in its scans of namespace 0.
    pub(crate) fn check_namespace(&self, namespace: Namespace) -> Result<(), RequestError> {
        match namespace.0 {
            0 => Ok(()),
            Namespace::COUNT.. => Err(Failure::Invalid(Invalid::Namespace).into()),
            _ if self.control().snapshot().record.has(Capability::Namespaces) => Ok(()),
            _ => Err(Failure::NotFinalized(Feature::Namespaces).into()),
        }
    }
}
