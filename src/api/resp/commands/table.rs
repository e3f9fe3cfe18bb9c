//! The command table, which joins the `COMMANDS` of all families.

use std::sync::LazyLock;

use bytes::Bytes;

use super::{
    acl, bits, client, cluster, copy, counters, databases, dump, feed, hashes, hyperloglog, info, keys, lists, memory,
    observability, pops, pubsub, refused, scan, scripting, sentinel, server, setrange, sets, sorted_algebra,
    sorted_sets, stream_groups, stream_reads, streams, strings, tidewater, transactions,
};
use crate::api::resp::context::{Command, find_in};
use crate::api::resp::protocol::error::Refusal;
use crate::api::resp::task::Builder;

/// All commands, sorted by name.
static ALL: LazyLock<Vec<&'static Command>> = LazyLock::new(|| {
    let families: &[&'static [Command]] = &[
        strings::COMMANDS,
        counters::COMMANDS,
        sets::COMMANDS,
        hashes::COMMANDS,
        sorted_sets::COMMANDS,
        sorted_algebra::COMMANDS,
        lists::COMMANDS,
        pops::COMMANDS,
        streams::COMMANDS,
        stream_reads::COMMANDS,
        stream_groups::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        keys::COMMANDS,
        copy::COMMANDS,
        dump::COMMANDS,
        memory::COMMANDS,
        setrange::COMMANDS,
        databases::COMMANDS,
        feed::COMMANDS,
        pubsub::COMMANDS,
        scan::COMMANDS,
        server::COMMANDS,
        info::COMMANDS,
        observability::COMMANDS,
        client::COMMANDS,
        acl::COMMANDS,
        cluster::COMMANDS,
        sentinel::COMMANDS,
        tidewater::COMMANDS,
        transactions::COMMANDS,
        scripting::COMMANDS,
    ];
    let mut all: Vec<&'static Command> = families.iter().copied().flatten().collect();
    all.sort_unstable_by_key(|command| command.name);
    all
});

/// The builder of each command's task, in the order of [`ALL`]. The task of a command without one is its plan.
static BUILDERS: LazyLock<Vec<Option<Builder>>> = LazyLock::new(|| {
    let families = [
        pops::TASKS,
        stream_reads::TASKS,
        databases::TASKS,
        feed::TASKS,
        pubsub::TASKS,
        server::TASKS,
        info::TASKS,
        transactions::TASKS,
        scripting::TASKS,
    ];
    let entries = families.concat();
    let builder = |name| entries.iter().find(|(names, _)| names.contains(name)).map(|(_, builder)| *builder);
    ALL.iter().map(|command| builder(&command.name)).collect()
});

/// Returns the builder of the task of the command at this index of [`all`].
#[inline]
pub(in crate::api::resp) fn builder(place: usize) -> Option<Builder> {
    BUILDERS[place]
}

/// All commands, sorted by name.
pub fn all() -> &'static [&'static Command] {
    &ALL
}

/// Looks up a command by name, ignoring case. Also returns its index in [`all`].
pub fn find(name: &[u8]) -> Option<(usize, &'static Command)> {
    find_in(all(), name)
}

/// Returns the error for a command that is not in the table: Redis's "unknown command" text, followed by the reason
/// if it is an unsupported Redis command, and otherwise by up to 128 bytes of the arguments.
pub fn unknown(arguments: &[Bytes]) -> Refusal {
    if let Some(refusal) = refused::reason(&arguments[0]) {
        return refusal;
    }
    let shown = |bytes: &[u8], most: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(most)]).into_owned();
    let mut rest = String::new();
    for argument in &arguments[1..] {
        if rest.len() >= 128 {
            break;
        }
        rest.push_str(&format!("'{}' ", shown(argument, 128 - rest.len())));
    }
    format!("ERR unknown command '{}', with args beginning with: {rest}", shown(&arguments[0], 128)).into()
}
