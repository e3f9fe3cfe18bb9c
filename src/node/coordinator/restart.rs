//! Every reason for which a request repeats its read phase, and the state that each reason changes.

use super::confirm::confirmation::Confirmation;
use super::read::level::Breadth;
use super::request::{ExtraReadState, InFlightRequest, Paging};
use crate::data::clock::Hlc;
use crate::node::types::facts::Reach;
use crate::wire::message::Scope;

/// The reason for repeating a request's read phase.
pub(super) enum Restart {
    /// The local copy of the partition was discarded during the read.
    PartitionReset,
    /// The partition has new owners.
    OwnersChanged,
    /// The request has settled for its fallback level.
    LowerLevel,
    /// An operation that reads only some rows (such as `SPOP`, `EXISTS`, a range of a sorted set or the `DEL` of a huge
    /// key) needs another part of the key.
    ReadMore(Reach),
    /// A retry must replicate rows, and its first attempt may have changed any row in this scope.
    ReadCollection(Scope),
    /// The result depends on the key's rows of other data types, which the local replica may not know.
    CheckType,
    /// An addition to a key with a TTL found no live local entry whose expiry it could adopt, so the other replicas are
    /// asked for one.
    FindAnchor,
    /// The other replicas have answered the extra read for [`Self::CheckType`] (other data types) or
    /// [`Self::FindAnchor`] (a live entry whose expiry to adopt).
    Probed(ExtraReadState),
    /// A write with this timestamp arrived during the pre-read, and may be the client's next write.
    NewerWrite(Hlc),
    /// The request has waited so long that the client may have retried it at another node.
    TreatAsRetry,
    /// An increment found that the local value is not a number, but another replica may hold a newer value.
    RecheckNumber,
    /// An addition would start a key anew after its expiry, but another owner may know that the TTL was extended.
    DoubtExpiry,
    /// An owner with a matching digest may know of a removal that no other reply shows, so its reply must not count. Either
    /// it did not send its rows and causal context when asked again, or the local replica has received an entry since.
    DigestsInsufficient,
    /// The request has waited too long for the key lock.
    SkipKeyLock,
    /// The local rows do not suffice after all. They hold a retried increment, which another owner may know to be counted
    /// twice, or the other owners lack too many of the key's writes.
    Unconfirmed,
    /// The result of the write holds only if more replicas agree.
    Widen(Breadth),
}

impl Restart {
    /// Changes the request so that its next read phase does what this reason asks for.
    pub(super) fn prepare(self, running: &mut InFlightRequest) {
        match self {
            Restart::PartitionReset | Restart::OwnersChanged | Restart::LowerLevel => {}
            Restart::ReadMore(reach) => running.paging.reach = reach,
            Restart::ReadCollection(scope) => {
                running.paging = Paging { reach: Reach::Whole, retry_scope: Some(scope), ..Paging::default() };
                running.receipt.disagreed.clear();
                running.receipt.repaired.clear();
            }
            Restart::CheckType => running.extra_read.state = ExtraReadState::Reading(Scope::Glance),
            Restart::FindAnchor => {
                running.extra_read.state = ExtraReadState::Reading(Scope::Glance);
                running.extra_read.for_anchor = true;
            }
            Restart::Probed(state) => running.extra_read.state = state,
            Restart::NewerWrite(timestamp) => {
                running.timestamping.rereads += 1;
                running.timestamping.start = None;
                running.paging.phases = 0;
                running.confirmation.renew();
                // The replica that reported the newer write may not reply again, and this node's clock may be behind.
                running.timestamping.min = running.timestamping.min.max(timestamp);
            }
            Restart::DigestsInsufficient => running.skips_digests = true,
            Restart::Widen(breadth) => (running.breadth, running.confirmation) = (breadth, Confirmation::Refused),
            Restart::SkipKeyLock => running.skips_key_lock = true,
            Restart::Unconfirmed => running.confirmation = Confirmation::Refused,
            Restart::TreatAsRetry => {
                running.request.mark_as_retry();
                running.confirmation.renew();
            }
            Restart::DoubtExpiry => running.extra_read.doubts_copy = true,
            Restart::RecheckNumber => running.extra_read.numeric_recheck = true,
        }
    }
}
