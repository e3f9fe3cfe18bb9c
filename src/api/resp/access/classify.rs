//! The right that each command needs. The default, if neither a command's flags nor its name select one, is `@admin`.

use bytes::Bytes;

use crate::api::resp::context::{Command, Table};
use crate::api::resp::flags::{ADMIN, MOVABLE, READ, WRITE};
use crate::api::resp::protocol::arguments::is;
use crate::data::acl::Category;

/// The right that a command needs before its handler runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    /// Any valid login.
    Connect,
    Monitor,
    Read,
    Write,
    /// `@admin`, and the right to write every key. The command writes keys that it does not name, and is audited.
    Flush,
    /// `@read` or `@write`. Each command of the script is checked as well.
    Script,
    /// `@pubsub`, and access to each channel that the first `count` arguments name.
    Channels {
        count: usize,
        are_patterns: bool,
    },
    /// `@admin`. `is_audited` is false for commands that change nothing, or that write their own audit line.
    Admin {
        is_audited: bool,
    },
}

/// Classifies a command. `arguments` starts with the command's name, and may be empty.
pub(super) fn need(command: &Command, arguments: &[Bytes]) -> Need {
    let is_one_of = |words: &[&str]| arguments.get(1).is_some_and(|first| words.iter().any(|word| is(first, word)));
    let has_keys = command.keys.0 > 0 || command.has(MOVABLE);
    match command.name {
        "slowlog" | "tw.hotkeys" => Need::Admin { is_audited: is_one_of(&["reset"]) },
        _ if command.has(WRITE) && (command.has(ADMIN) || !has_keys) => Need::Flush,
        _ if command.has(ADMIN) => Need::Admin { is_audited: true },
        "watch" => Need::Read,
        "tw.flag" if arguments.len() == 2 => Need::Read,
        "eval" | "evalsha" | "eval_ro" | "evalsha_ro" => Need::Script,
        "script" if is_one_of(&["load", "exists", "help"]) => Need::Script,
        "publish" | "spublish" => Need::Channels { count: 1, are_patterns: false },
        "subscribe" | "ssubscribe" => Need::Channels { count: usize::MAX, are_patterns: false },
        "psubscribe" => Need::Channels { count: usize::MAX, are_patterns: true },
        "pubsub" => Need::Channels { count: 0, are_patterns: false },
        _ if command.has(WRITE) => Need::Write,
        _ if command.has(READ) => Need::Read,
        "auth" | "hello" | "quit" | "reset" | "ping" | "echo" | "select" | "readonly" | "readwrite" | "asking"
        | "wait" | "time" | "command" | "multi" | "exec" | "discard" | "unsubscribe" | "punsubscribe"
        | "sunsubscribe" | "tw.consistency" | "tw.with" | "tw.id" | "tw.receipt" | "tw.help" | "tw.session"
        | "unwatch" | "role" | "sentinel" => Need::Connect,
        "acl" if is_one_of(&["whoami", "cat", "genpass", "help"]) => Need::Connect,
        "acl" => Need::Admin { is_audited: false },
        "client" if is_one_of(&["list", "kill"]) => Need::Admin { is_audited: false },
        "client" if is_one_of(&CLIENT_SELF) => Need::Connect,
        "cluster" if is_one_of(&["slots", "shards", "nodes", "info", "myid", "myshardid", "keyslot", "help"]) => {
            Need::Connect
        }
        "info" => Need::Monitor,
        "config" if is_one_of(&["get", "help"]) => Need::Monitor,
        _ => Need::Admin { is_audited: true },
    }
}

/// The subcommands of `CLIENT` that concern only the client's own connection.
const CLIENT_SELF: [&str; 9] = ["id", "getname", "setname", "setinfo", "info", "reply", "no-evict", "no-touch", "help"];

/// Returns the commands that need `category`, for `ACL CAT`. A command whose subcommands need different rights is
/// listed under the strictest right.
pub(in crate::api::resp) fn commands_of(table: Table, category: Category) -> Vec<&'static str> {
    let has = |command: &Command| match need(command, &[]) {
        Need::Connect => false,
        Need::Monitor => category == Category::Monitor,
        Need::Read => category == Category::Read,
        Need::Write => category == Category::Write,
        Need::Flush => matches!(category, Category::Write | Category::Admin),
        Need::Script => matches!(category, Category::Read | Category::Write),
        Need::Channels { .. } => category == Category::PubSub,
        Need::Admin { .. } => category == Category::Admin,
    };
    table.iter().filter(|command| has(command)).map(|command| command.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::commands;
    use crate::data::acl::catalog::{self, ALWAYS_ALLOWED, Base, GROUPS};

    #[test]
    fn the_catalog_of_the_rules_agrees_with_the_command_table() {
        for Command { name, .. } in commands::all() {
            assert!(
                catalog::of_call(name, b"").is_some() != ALWAYS_ALLOWED.contains(name),
                "add {name} to data/acl/catalog.rs"
            );
        }
        for entry in catalog::all() {
            let (_, command) = commands::find(entry.container().as_bytes()).unwrap();
            let base = match need(command, &entry.name.split('|').map(Bytes::from).collect::<Vec<_>>()) {
                Need::Connect => Base::Login,
                Need::Monitor => Base::Category(Category::Monitor),
                Need::Read => Base::Category(Category::Read),
                Need::Write => Base::Category(Category::Write),
                Need::Flush => Base::Flush,
                Need::Script => Base::Script,
                Need::Channels { .. } => Base::Category(Category::PubSub),
                Need::Admin { .. } => Base::Category(Category::Admin),
            };
            assert_eq!(entry.base, base, "{entry:?}");
            for group in command.categories().into_iter().map(|name| &name[1..]).filter(|name| GROUPS.contains(name)) {
                assert!(entry.is_in(group), "{entry:?} lacks {group}");
            }
        }
    }

    #[test]
    fn an_unclassified_command_or_subcommand_needs_admin() {
        let (_, ping) = commands::find(b"ping").unwrap();
        for (flags, expected) in [(0, Need::Admin { is_audited: true }), (WRITE, Need::Flush)] {
            assert_eq!(need(&Command { name: "new", flags, ..*ping }, &[]), expected);
        }
        for name in ["client", "cluster", "config", "acl"] {
            let (_, command) = commands::find(name.as_bytes()).unwrap();
            assert!(matches!(need(command, &[name.into(), "new".into()]), Need::Admin { .. }), "{name}");
        }
    }
}
