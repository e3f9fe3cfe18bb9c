//! The replies to the requests that concern partitions instead of one key.

use serde::{Deserialize, Serialize};

use super::feed::{Answer, Summary};
use crate::data::flush::Cutoff;
use crate::data::id::Partition;
use crate::data::op::{RequestError, ScanPage};

/// A lane's reply to a scan, a flush or a round of the change feed. An owner's reply to a scan has the same type.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[allow(private_interfaces, reason = "only the engine and its frontends ask for more than keys")]
pub enum PageReply {
    Keys(ScanPage),
    /// The reply to `ScanMode::Cutoff`.
    Cutoff(Cutoff),
    /// The lane has carried out the order of a flush.
    Flushed,
    /// The change feed's answer for each of the lane's partitions.
    Changes(Vec<(Partition, Result<Answer, RequestError>)>),
    /// The result of the change feed's survey, or `None` if a replica has not answered.
    Survey(Option<Summary>),
}

impl PageReply {
    pub(crate) fn into_keys(self) -> Result<ScanPage, RequestError> {
        if let Self::Keys(page) = self {
            Ok(page)
        } else {
            Err(RequestError::Protocol("expected a page of keys".into()))
        }
    }

    pub(crate) fn into_cutoff(self) -> Result<Cutoff, RequestError> {
        let Self::Cutoff(cutoff) = self else {
            return Err(RequestError::Protocol("expected the cutoff of a flush".into()));
        };
        Ok(cutoff)
    }
}
