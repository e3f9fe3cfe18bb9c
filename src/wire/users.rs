//! The messages with which nodes replicate the table of users. They need protocol version 6. Also the
//! requests of `tidewater user`.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::acl::table::{Entry, EntryV7};

/// A message about users. Like all messages, it is encoded by position: a later release may only append variants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum UsersMessage {
    /// The hash of the sender's table of users. `is_complete` is false if the sender started empty and may still lack
    /// users. If the hashes differ, the receiver replies with its entries and its own summary; if they match but
    /// `is_complete` is false, with its summary alone. A summary with `is_reply` set gets no reply.
    Summary { digest: u64, is_complete: bool, is_reply: bool },
    /// Entries to merge. If there is a ticket, the receiver answers with [`UsersMessage::Stored`].
    Entries { ticket: Option<u64>, entries: Vec<(String, Entry)> },
    /// Confirms that the entries with this ticket are fsynced and in force.
    Stored { ticket: u64 },
    /// Like `Entries`, if a user has rules for single commands. No such user exists before cluster version 7.
    EntriesV7 { ticket: Option<u64>, entries: Vec<(String, EntryV7)> },
}

impl UsersMessage {
    /// Returns the message of the oldest version that carries `entries` whole.
    pub(crate) fn entries(ticket: Option<u64>, entries: Vec<(String, Entry)>) -> Self {
        if !entries.iter().any(|(_, entry)| entry.needs_v7()) {
            return Self::Entries { ticket, entries };
        }
        Self::EntriesV7 { ticket, entries: entries.into_iter().map(|(name, entry)| (name, entry.into())).collect() }
    }
}

/// A request of the command line about users. `Debug` hides the rules, which may contain passwords.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UsersRequest {
    /// Asks for a page of the users whose names sort after `after`. An empty page is the last.
    List {
        after: String,
    },
    Set {
        name: String,
        rules: Vec<Bytes>,
    },
    Delete {
        names: Vec<Bytes>,
    },
}

impl UsersRequest {
    /// Returns the Redis command whose right the request needs.
    pub(crate) fn command(&self) -> &'static str {
        match self {
            Self::List { .. } => "acl|list",
            Self::Set { .. } => "acl|setuser",
            Self::Delete { .. } => "acl|deluser",
        }
    }
}

impl fmt::Debug for UsersRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.command())
    }
}

/// The answer to a [`UsersRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum UsersReply {
    /// The name and the rules of each user.
    Page(Vec<(String, String)>),
    /// The change is in force on a majority. `count` is the number of users that it has set or deleted.
    Changed { count: u64, warnings: Vec<String> },
    /// The request had no effect.
    Refused(String),
    /// The change may have taken effect.
    Unconfirmed(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::admin::{AdminReply, AdminRequest};
    use crate::wire::codec::encode_v6;

    #[test]
    fn requests_and_replies_keep_their_encodings() {
        for (request, expected) in [
            (UsersRequest::List { after: "a".into() }, "0606000161"),
            (UsersRequest::Set { name: "a".into(), rules: vec!["b".into()] }, "0606010161010162"),
            (UsersRequest::Delete { names: vec!["a".into()] }, "060602010161"),
        ] {
            assert_eq!(hex::encode(encode_v6(&AdminRequest::Users(request))), expected);
        }
        for (reply, expected) in [
            (UsersReply::Page(vec![("a".into(), "b".into())]), "0607000101610162"),
            (UsersReply::Changed { count: 2, warnings: vec!["a".into()] }, "06070102010161"),
            (UsersReply::Refused("a".into()), "0607020161"),
            (UsersReply::Unconfirmed("a".into()), "0607030161"),
        ] {
            assert_eq!(hex::encode(encode_v6(&AdminReply::Users(reply))), expected);
        }
    }
}
