//! The messages with which nodes replicate the table of users, and the requests of `tidewater user`.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::data::acl::table::Entry;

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
