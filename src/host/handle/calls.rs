//! Divides a call among the lanes.

use super::{Handle, SMALL_BYTES};
use crate::data::op::{Request, RequestError};
use crate::host::call::Part;
use crate::host::clock;
use crate::host::inbox::Arrival;
use crate::host::reply::Requester;

impl Handle {
    pub(super) fn enter_call(&self, parts: Vec<(Request, Part)>) {
        let payload_bytes: usize = parts.iter().map(|(request, _)| request.payload_bytes()).sum();
        let is_ordinary = payload_bytes < parts.len() * SMALL_BYTES
            && !self.has_departed()
            && self.knows_record()
            && parts.iter().all(|(request, _)| super::check_namespace(request.key.namespace).is_ok());
        if !is_ordinary {
            return parts.into_iter().for_each(|(request, part)| self.submit_with(request, Box::new(part)));
        }
        let (view, now_us, size) = (self.view(), clock::mono_us(), parts.len().div_ceil(self.lanes().len()));
        let mut shares: Vec<Vec<_>> = self.lanes().iter().map(|_| Vec::new()).collect();
        for (request, part) in parts {
            let at = self.lane_map().lane_of(view.partition_of(&request.key.bytes));
            let (lane, share) = (&self.lanes()[at], &mut shares[at]);
            match (self.refusal(lane), lane.requests.begin(now_us)) {
                (Some(error), in_flight) => Requester::of_part(part, in_flight).refuse(error, now_us),
                (None, in_flight) => {
                    share.reserve(size.saturating_sub(share.len()));
                    share.push((request, part, in_flight));
                }
            }
        }
        for (lane, share) in self.lanes().iter().zip(shares).filter(|(_, share)| !share.is_empty()) {
            let Err(Arrival::Call(share)) = lane.offer(Arrival::Call(share)) else { continue };
            for (_, part, in_flight) in share {
                let error = RequestError::overloaded("the lane's queue is full");
                Requester::of_part(part, in_flight).refuse(error, now_us);
            }
        }
    }
}
