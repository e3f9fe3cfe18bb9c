//! The work of one command. A connection, a transaction and a script all start a command by building its [`Task`].
//!
//! Most commands only have a [`Plan`]. A plan cannot express the others, so the command table names a
//! [`Builder`] for each of those, which runs once the command's handler has accepted the arguments.

use std::time::Duration;

use bytes::Bytes;

use super::client_state::Deferred;
use super::context::Call;
use super::plan::Plan;
use super::pop::Take;
use super::protocol::outcome::ErrorReply;
use super::pubsub::{self, Change};
use super::scripts::CacheCommand;
use super::stream::read::BlockingRead;
use crate::data::id::Namespace;
pub(super) use crate::node::flush::FlushMode;
use crate::wire::feed::Query;

pub(super) enum Task {
    Plan(Plan),
    /// `EVAL` or one of its variants.
    Script,
    Cache(CacheCommand),
    /// A `WATCH` of the keys that the plan reads.
    Watch(Plan),
    /// A command that waits for an element. The plan is one attempt, which is all that a transaction or script makes.
    Blocking(Box<Awaited>, Plan),
    /// A `PUBLISH`, `SPUBLISH` or `PUBSUB`, which waits for the other members.
    Publish(pubsub::request::Request),
    Subscribe(Change, Vec<Bytes>),
    /// A `WAIT` for `wanted` replicas, of which `known` have acknowledged the writes so far.
    Wait {
        known: usize,
        wanted: i64,
        timeout: Duration,
    },
    /// An `INFO` that first counts the keys. Unless `is_fresh` is set, a recent count will do.
    Info {
        plan: Plan,
        is_fresh: bool,
    },
    /// Deletes the keys of a database, or of all databases.
    Flush((Option<Namespace>, FlushMode)),
    /// Reads the change feed. The connection sets the timeout.
    Changes(Box<Query>),
    /// A login, or a change to users.
    Deferred(Deferred),
}

/// The data that a blocking command waits for.
pub(super) enum Awaited {
    Elements(Take),
    Entries(BlockingRead),
}

/// Turns the plan that a command's handler has returned into the command's task.
pub(super) type Builder = fn(&Call<'_>, Plan) -> Result<Task, ErrorReply>;

/// A [`Builder`], and the names of the commands that it serves.
pub(super) type Entry = (&'static [&'static str], Builder);
