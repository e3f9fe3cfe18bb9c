//! Encodes a [`Failure`] as a [`RequestError`], an enum that has been released and cannot gain variants.
//!
//! Causes without a variant travel as the text of `BadConsistency`: it is the only variant that has free text, is not
//! retried and reports that nothing was applied. The texts in this file are thus part of the protocol and are fixed.

use crate::data::acl::Denial;
use crate::data::failure::{ErrorKind, Failure, Feature, Invalid};
use crate::data::op::RequestError;
use crate::data::stream::StreamError;
use crate::data::terms::TermsError;
use crate::data::types::RESERVED_NAME;

/// The start of a denial's text.
const DENIED: &str = "NOPERM ";
/// The parts of the text of [`Invalid::MemberTooLarge`] that precede its two numbers.
const MEMBER_SIZE: &str = "the member has ";
const MEMBER_LIMIT: &str = " bytes; a sorted set allows at most ";

const FEATURES: [Feature; 6] =
    [Feature::Namespaces, Feature::NewTypes, Feature::Transactions, Feature::Lists, Feature::Feed, Feature::Streams];
/// The mistakes whose text is constant.
const MISTAKES: [Invalid; 16] = [
    Invalid::Namespace,
    Invalid::ReservedField,
    Invalid::Malformed,
    Invalid::NanScore,
    Invalid::NoSuchKey,
    Invalid::IndexOutOfRange,
    Invalid::NoPlace,
    Invalid::IdReused,
    Invalid::FeedCursor,
    Invalid::FeedShard,
    Invalid::Stream(StreamError::IdTooSmall),
    Invalid::Stream(StreamError::Exhausted),
    Invalid::Stream(StreamError::BelowLastEntry),
    Invalid::Stream(StreamError::BelowDeleted),
    Invalid::Stream(StreamError::TooFewAdded),
    Invalid::Stream(StreamError::NameTooLong),
];

impl From<Failure> for RequestError {
    fn from(failure: Failure) -> Self {
        Self::BadConsistency(match failure {
            Failure::Request(error) => return error,
            // The client may retry after these denials.
            Failure::Denied(denial @ (Denial::Throttled | Denial::NotReady)) => {
                return Self::Overloaded(denial.to_string());
            }
            Failure::Denied(denial) => format!("{DENIED}{denial}"),
            Failure::NotFinalized(feature) => feature_text(feature).into(),
            Failure::Invalid(Invalid::Namespace) => "DB index is out of range: use 0 to 15".into(),
            Failure::Invalid(Invalid::ReservedField) => RESERVED_NAME.into(),
            Failure::Invalid(Invalid::Malformed) => "the operation is malformed".into(),
            Failure::Invalid(Invalid::NanScore) => "resulting score is not a number (NaN)".into(),
            Failure::Invalid(Invalid::NoSuchKey) => "no such key".into(),
            Failure::Invalid(Invalid::IndexOutOfRange) => "index out of range".into(),
            Failure::Invalid(Invalid::FeedCursor) => {
                "invalid cursor: use 0, $ or a cursor of at most 4 MiB that the feed has returned".into()
            }
            Failure::Invalid(Invalid::FeedShard) => {
                "invalid shard: count from 0, and use at most as many shards as the cluster has partitions".into()
            }
            Failure::Invalid(Invalid::NoPlace) => {
                "too many insertions have split this gap of the list; COPY the list to renumber its elements".into()
            }
            Failure::Invalid(Invalid::IdReused) => {
                "the operation ID belongs to a different write, so this one was not executed: make a new ID for each write"
                    .into()
            }
            Failure::Invalid(Invalid::Stream(error)) => stream_text(error).into(),
            Failure::Invalid(Invalid::MemberTooLarge { size, limit }) => {
                format!("{MEMBER_SIZE}{size}{MEMBER_LIMIT}{limit}")
            }
        })
    }
}

impl From<StreamError> for RequestError {
    fn from(error: StreamError) -> Self {
        Failure::Invalid(Invalid::Stream(error)).into()
    }
}

fn stream_text(error: StreamError) -> &'static str {
    match error {
        StreamError::IdTooSmall => "The ID specified in XADD is equal or smaller than the target stream top item",
        StreamError::Exhausted => "The stream has exhausted the last possible ID, unable to add more items",
        StreamError::BelowLastEntry => "The ID specified in XSETID is smaller than the target stream top item",
        StreamError::BelowDeleted => "The ID specified in XSETID is smaller than current max_deleted_entry_id",
        StreamError::TooFewAdded => "The entries_added specified in XSETID is smaller than the target stream length",
        StreamError::NameTooLong => "the name of a consumer group or a consumer may have at most 1024 bytes",
    }
}

fn feature_text(feature: Feature) -> &'static str {
    match feature {
        Feature::Namespaces => {
            "DB index is out of range: databases 1 to 15 need cluster version 6; run `tidewater upgrade finalize` first"
        }
        Feature::NewTypes => "sorted sets and HyperLogLogs need cluster version 6; run `tidewater upgrade finalize`",
        Feature::Feed => "the change feed needs cluster version 9; run `tidewater upgrade finalize`",
        Feature::Lists => "lists need cluster version 7; run `tidewater upgrade finalize`",
        Feature::Streams => "streams need cluster version 9; run `tidewater upgrade finalize`",
        Feature::Transactions => {
            "transactions and scripts on a key need cluster version 6: once every node runs this release, run \
             `tidewater upgrade finalize`"
        }
    }
}

impl Failure {
    /// Returns the cause that `error` carries. The text of a denial does not identify its variant, so every denial
    /// becomes [`Denial::Forbidden`].
    pub(crate) fn of(error: &RequestError) -> Self {
        let RequestError::BadConsistency(text) = error else { return Self::Request(error.clone()) };
        if let Some(reason) = text.strip_prefix(DENIED) {
            return Self::Denied(Denial::Forbidden(reason.into()));
        }
        let features = FEATURES.map(Self::NotFinalized);
        let mut causes = MISTAKES.into_iter().chain(oversized_member(text)).map(Self::Invalid).chain(features);
        causes.find(|cause| RequestError::from(cause.clone()) == *error).unwrap_or_else(|| Self::Request(error.clone()))
    }
}

fn oversized_member(text: &str) -> Option<Invalid> {
    let (size, limit) = text.strip_prefix(MEMBER_SIZE)?.split_once(MEMBER_LIMIT)?;
    Some(Invalid::MemberTooLarge { size: size.parse().ok()?, limit: limit.parse().ok()? })
}

impl RequestError {
    /// Returns the general cause of this error. Use it to distinguish the causes that share the variant
    /// [`BadConsistency`](Self::BadConsistency).
    pub fn kind(&self) -> ErrorKind {
        if *self == Self::from(TermsError::NotFinalized) { ErrorKind::NotFinalized } else { Failure::of(self).kind() }
    }

    /// Returns true if the access rules refused the request. The error's text then starts with `NOPERM`.
    pub fn is_denied(&self) -> bool {
        self.kind() == ErrorKind::Denied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_round_trips() {
        let member = Invalid::MemberTooLarge { size: 3, limit: 2 };
        let invalid = MISTAKES.into_iter().chain([member]);
        let features = FEATURES.map(Failure::NotFinalized);
        let others = [
            Failure::Denied(Denial::Forbidden("the operation is malformed".into())),
            Failure::Request(RequestError::BadConsistency("ZONES 3 cannot be met".into())),
            Failure::Request(RequestError::WrongType),
        ];
        for failure in invalid.map(Failure::Invalid).chain(features).chain(others) {
            assert_eq!(Failure::of(&failure.clone().into()), failure);
        }
        assert!(RequestError::from(Failure::Denied(Denial::NotReady)).retryable());
    }
}
