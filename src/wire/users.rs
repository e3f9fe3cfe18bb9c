//! The messages with which nodes replicate the table of users. They need protocol version 6.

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
