//! Access control rules: users, their rights, and the table of users that every node stores.
//!
//! ```text
//! "on" ">secret" "~app:*" "+@read" --rules--> User --permits(Action)--> allowed, or a Denial
//!                                              |
//!                              table: one entry per name, merged between nodes
//! ```
//!
//! Every frontend describes a request as an [`Action`], so one rule set covers all protocols. Rules for single
//! commands also need the [`Scope`](commands::Scope) of the action.

pub(crate) mod catalog;
pub(crate) mod commands;
pub(crate) mod equivalent;
pub(crate) mod password;
pub(crate) mod rules;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod user;

use thiserror::Error;

use super::op::{Key, Op};

/// The user of clients that give no user name. It always exists.
pub(crate) const DEFAULT_USER: &str = "default";
/// Maximum length of a user name in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 64;
/// The form of a valid user name, for error messages.
pub(crate) const NAME_FORM: &str = "a user name has 1 to 64 letters, digits and characters of `-_.@`";

/// Returns `name` as text if it is a valid user name.
pub(crate) fn user_name(name: &[u8]) -> Option<&str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(byte);
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_allowed);
    std::str::from_utf8(name).ok().filter(|_| is_valid)
}

/// Returns at most `bytes_max` bytes of a client's text as printable ASCII, for a log line or an error message.
pub(crate) fn printable(text: &[u8], bytes_max: usize) -> String {
    let ellipsis = if text.len() > bytes_max { "..." } else { "" };
    format!("{}{ellipsis}", text[..text.len().min(bytes_max)].escape_ascii())
}

/// Returns the first 32 bytes of `word` in lower case. Every keyword is shorter, so a truncated word matches none.
fn keyword(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(32)]).to_ascii_lowercase()
}

/// A group of commands that a user may be allowed to run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Category {
    Read = 1,
    Write = 2,
    PubSub = 4,
    Monitor = 8,
    Admin = 16,
}

impl Category {
    pub(crate) const ALL: [Self; 5] = [Self::Read, Self::Write, Self::PubSub, Self::Monitor, Self::Admin];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::PubSub => "pubsub",
            Self::Monitor => "monitor",
            Self::Admin => "admin",
        }
    }
}

/// An operation for which a client needs a right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action<'a> {
    /// Uses the connection or reads the layout. Every valid login may do so.
    Connect,
    /// Reads status or metrics, which contain no keys or values.
    Monitor,
    /// Lists keys. The frontend must also filter each key with [`Action::Read`].
    Scan,
    /// Runs a command of this category. The frontend checks its keys or channels separately.
    Use(Category),
    Read(&'a [u8]),
    /// Reads a key's existence, type or size, but no value. This needs `@read`, and either right to the key.
    Inspect(&'a [u8]),
    Write(&'a [u8]),
    ReadWrite(&'a [u8]),
    /// Writes any key, as a flush does. The user needs the right to write every key.
    WriteAll,
    /// Looks up a key's placement, or names the key in a command whose requests are not known yet. Either right to the
    /// key is enough.
    Touch(&'a [u8]),
    /// Publishes to or receives from a channel.
    Channel(&'a [u8]),
    /// Subscribes to a pattern of channels.
    ChannelPattern(&'a [u8]),
    /// Starts a scrub or injects a fault. This needs the admin right, or any client certificate that names no user.
    Maintain,
    Admin,
}

impl<'a> Action<'a> {
    /// Returns the action to authorize before running `op` on `key`. A write also needs the right to read the key,
    /// unless its reply is known to contain no stored data.
    pub(crate) fn of(key: &'a Key, op: &Op) -> Self {
        match op {
            op if op.is_read() => Self::Read(&key.bytes),
            Op::Set { old: false, .. }
            | Op::Append { .. }
            | Op::SetDeadline { .. }
            | Op::Delete
            | Op::DeleteRest
            | Op::SetAdd { .. }
            | Op::SetRemove { .. }
            | Op::HashSet { .. }
            | Op::HashRemove { .. } => Self::Write(&key.bytes),
            _ => Self::ReadWrite(&key.bytes),
        }
    }
}

/// The right that a user lacks for an action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Missing<'a> {
    Category(Category),
    /// A rule has removed this command.
    Command(&'static str),
    Key(&'a [u8]),
    Channel(&'a [u8]),
}

/// The reason why a login or an action was refused.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum Denial {
    #[error("Authentication required.")]
    Unauthenticated,
    #[error("invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error("the user does not exist, or has been disabled or deleted")]
    Revoked,
    #[error("too many logins from this address have failed, so the password was not checked; retry after a pause")]
    Throttled,
    #[error(
        "this node started with an empty store and has not yet received the access rules from the other members; \
         the request was not executed"
    )]
    NotReady,
    #[error("{0}")]
    Forbidden(String),
}

impl Denial {
    /// Returns the error code.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::Unauthenticated | Self::Revoked => "NOAUTH",
            Self::WrongPassword => "WRONGPASS",
            Self::Throttled => "OVERLOADED",
            Self::NotReady => "NOREPLICAS",
            Self::Forbidden(_) => "NOPERM",
        }
    }
}
