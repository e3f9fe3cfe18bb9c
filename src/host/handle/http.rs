//! The calls that only the HTTP frontend needs.

use super::Handle;
use crate::data::op::RequestError;
use crate::host::faults;
use crate::net::task;
use crate::wire::fault::{FaultOrder, FaultStatus};

impl Handle {
    /// Counts a request that a frontend refused with the error code `code` before it reached a lane.
    pub(crate) fn count_refusal(&self, code: &str) {
        if let Some(lane) = self.inner.lanes.first() {
            lane.requests.count_refusal(code);
        }
    }

    /// Injects or heals a fault. A pause begins shortly after this call returns, when the caller has sent its response.
    pub(crate) async fn inject(&self, order: FaultOrder, client: &str) -> Result<FaultStatus, RequestError> {
        let status = self.fault(order, client).await?;
        if let Some(doom) = status.soon {
            task::spawn(faults::carry_out(doom));
        }
        Ok(status)
    }
}
