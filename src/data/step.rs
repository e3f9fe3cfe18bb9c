//! The requests that exist only as steps of a longer command.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::flush::KeyPart;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum StepOp {
    /// Changes nothing, and replies when the key's absence, or its expiry and first entries, meet the write level.
    ConfirmKey,
    /// Like `ConfirmKey`, for these set members.
    ConfirmMembers(Vec<Bytes>),
    /// Removes a page except for one live member or field. The reply is a `Reply::MemberPage` with the spared name.
    RemoveAllButOne { part: KeyPart, from: u64, limit: u32 },
    /// Ends a paged deletion by removing the spared name. A retry of the deletion gets this step's reply, which is true.
    RemoveLast { part: KeyPart, name: Bytes },
}

/// The role of a removal whose sender can run it in steps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum StepRole {
    /// The whole command. It fails with `CollectionTooLarge`, and changes nothing, if it exceeds the budget of a step.
    Whole,
    /// A step that removes entries for a `DEL` or an `LTRIM`, and must not publish the event of another command.
    Part,
}
