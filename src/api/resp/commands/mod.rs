//! Command handlers, one family per file. A handler turns arguments into a [`Plan`] and does no I/O.
//!
//! Each family's `COMMANDS` table lists the handlers with the metadata that `COMMAND` reports (arity, flags and key
//! positions, which cluster clients route by). Semantics and texts follow Redis 7. Commands that Tidewater cannot
//! support are listed in `refused.rs` with the reason.

mod acl;
pub mod client;
pub mod cluster;
mod copy;
pub mod counters;
mod databases;
pub mod hashes;
mod hyperloglog;
pub mod info;
pub mod keys;
#[cfg(test)]
mod manual;
mod observability;
mod pubsub;
pub mod refused;
pub mod scan;
pub(crate) mod scripting;
pub mod server;
mod setrange;
pub mod sets;
mod sorted_sets;
pub mod strings;
pub mod tidewater;
pub mod transactions;

use std::sync::LazyLock;

use bytes::Bytes;

use crate::api::resp::error::{self, Refusal};
use crate::api::resp::frame::Frame;
use crate::api::resp::plan::Plan;
use crate::api::resp::session::Call;
use crate::data::decimal::Decimal;
use crate::data::id::mix64;

/// A function that builds the plan for one command.
pub type Handler = fn(&mut Call<'_>) -> Result<Plan, Refusal>;

/// A bit set of command flags.
pub type Flags = u16;
pub const WRITE: Flags = 1;
pub const READ: Flags = 1 << 1;
pub const FAST: Flags = 1 << 2;
/// The command may use more space; Redis rejects such commands when out of memory.
pub const DENYOOM: Flags = 1 << 3;
pub const ADMIN: Flags = 1 << 4;
/// Allowed before `AUTH`.
pub const NO_AUTH: Flags = 1 << 5;
/// The key positions depend on the arguments; clients find them with `COMMAND GETKEYS`.
pub const MOVABLE: Flags = 1 << 6;
pub const LOADING: Flags = 1 << 7;
pub const STALE: Flags = 1 << 8;
pub const NOSCRIPT: Flags = 1 << 9;
/// The command ends a `MULTI` block, and so is allowed inside one.
pub const ENDS_MULTI: Flags = 1 << 10;

const FLAG_NAMES: [(Flags, &str); 10] = [
    (WRITE, "write"),
    (READ, "readonly"),
    (DENYOOM, "denyoom"),
    (ADMIN, "admin"),
    (NOSCRIPT, "noscript"),
    (LOADING, "loading"),
    (STALE, "stale"),
    (FAST, "fast"),
    (NO_AUTH, "no_auth"),
    (MOVABLE, "movablekeys"),
];

/// An entry of the command table: a command's metadata and handler.
pub struct Command {
    /// The command name in lower case.
    pub name: &'static str,
    /// Number of arguments including the name. A negative number `-n` means at least `n`.
    pub arity: i64,
    pub flags: Flags,
    /// Positions of the first and last key and the step between keys, or zeros if there are no keys. A negative last
    /// position counts from the end.
    pub keys: (i64, i64, i64),
    /// The command's group in Redis's terms, such as `string`, `set` or `generic`; `tidewater` for `TW.*`.
    pub group: &'static str,
    pub summary: &'static str,
    pub handler: Handler,
    /// True if the command runs alone: after all earlier commands of its connection and before all later ones.
    pub barrier: bool,
}

impl Command {
    pub fn has(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }

    /// Returns true if the argument at index `at` is a key.
    pub fn is_key(&self, at: usize) -> bool {
        let (first, last, step) = self.keys;
        let at = at as i64;
        first > 0 && at >= first && (last < 0 || at <= last) && (at - first) % step.max(1) == 0
    }

    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }

    /// Returns the command's Redis ACL categories.
    pub fn categories(&self) -> Vec<&'static str> {
        let family = match self.group {
            "string" => Some("@string"),
            "set" => Some("@set"),
            "hash" => Some("@hash"),
            "sorted-set" => Some("@sortedset"),
            "hyperloglog" => Some("@hyperloglog"),
            "generic" => Some("@keyspace"),
            "connection" => Some("@connection"),
            "pubsub" => Some("@pubsub"),
            "scripting" => Some("@scripting"),
            "transactions" => Some("@transaction"),
            _ => None,
        };
        let speed = if self.has(FAST) { "@fast" } else { "@slow" };
        let access = [(WRITE, "@write"), (READ, "@read"), (ADMIN, "@admin")];
        let access = access.into_iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| name);
        family.into_iter().chain(access).chain([speed]).collect()
    }
}

/// Defines a command without keys.
const fn plain(
    name: &'static str,
    arity: i64,
    flags: Flags,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { name, arity, flags, keys: (0, 0, 0), group, summary, handler, barrier: false }
}

/// Defines a command whose first argument is its only key.
const fn keyed(
    name: &'static str,
    arity: i64,
    flags: Flags,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { name, arity, flags, keys: (1, 1, 1), group, summary, handler, barrier: false }
}

/// Defines a command with a key at every `step`-th argument, starting at the first.
const fn multi(
    name: &'static str,
    arity: i64,
    flags: Flags,
    step: i64,
    group: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Command {
    Command { name, arity, flags, keys: (1, -1, step), group, summary, handler, barrier: false }
}

const fn barrier(command: Command) -> Command {
    Command { barrier: true, ..command }
}

/// All commands, sorted by name.
static ALL: LazyLock<Vec<&'static Command>> = LazyLock::new(|| {
    let families: &[&'static [Command]] = &[
        strings::COMMANDS,
        counters::COMMANDS,
        sets::COMMANDS,
        hashes::COMMANDS,
        sorted_sets::COMMANDS,
        hyperloglog::COMMANDS,
        keys::COMMANDS,
        copy::COMMANDS,
        setrange::COMMANDS,
        databases::COMMANDS,
        pubsub::COMMANDS,
        scan::COMMANDS,
        server::COMMANDS,
        info::COMMANDS,
        observability::COMMANDS,
        client::COMMANDS,
        acl::COMMANDS,
        cluster::COMMANDS,
        tidewater::COMMANDS,
        transactions::COMMANDS,
        scripting::COMMANDS,
    ];
    let mut all: Vec<&'static Command> = families.iter().copied().flatten().collect();
    all.sort_unstable_by_key(|command| command.name);
    all
});

/// All commands, sorted by name.
pub fn all() -> &'static [&'static Command] {
    &ALL
}

/// Looks up a command by name, ignoring case. Also returns its index in [`all`].
pub fn find(name: &[u8]) -> Option<(usize, &'static Command)> {
    let mut lower = [0; 24];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    let all = all();
    let place = all.binary_search_by(|command| command.name.as_bytes().cmp(lower)).ok()?;
    Some((place, all[place]))
}

/// Returns the error for a command that is not in the table: the reason if it is an unsupported Redis command,
/// otherwise Redis's "unknown command" text with up to 128 bytes of the arguments.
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

/// Returns Redis's error for an unknown subcommand.
pub fn unknown_subcommand(call: &Call<'_>) -> Refusal {
    let asked = String::from_utf8_lossy(&call.arguments[1][..call.arguments[1].len().min(128)]).into_owned();
    format!("ERR unknown subcommand '{asked}'. Try {} HELP.", call.name.to_ascii_uppercase()).into()
}

/// Returns the plan of a command that the connection runs itself, outside transactions (see `connection::jobs`).
fn outside_transactions(call: &Call<'_>) -> Plan {
    let name = call.name.to_ascii_uppercase();
    Plan::Now(Frame::error(format!("ERR {name} is not allowed in a transaction or script: send it on its own")))
}

/// Returns true if `argument` equals `word`, ignoring ASCII case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Returns `argument` in upper case for keyword matching, truncated to 32 bytes (longer than any keyword).
pub fn word(argument: &[u8]) -> String {
    String::from_utf8_lossy(&argument[..argument.len().min(32)]).to_ascii_uppercase()
}

/// Parses a 64-bit integer by Redis's rules, or returns the error `refusal`.
pub fn integer_or(argument: &[u8], refusal: &'static str) -> Result<i64, Refusal> {
    Decimal::parse_integer(argument).and_then(Decimal::to_integer).ok_or(Refusal::Borrowed(refusal))
}

/// Parses a 64-bit integer by Redis's rules.
pub fn integer(argument: &[u8]) -> Result<i64, Refusal> {
    integer_or(argument, error::NOT_INTEGER)
}

/// Parses a decimal increment. Infinity returns the error `infinite`, because Redis parses it and then rejects the
/// result with a command-specific text.
pub fn decimal(argument: &[u8], infinite: &'static str) -> Result<Decimal, Refusal> {
    let unsigned = argument.strip_prefix(b"-").or_else(|| argument.strip_prefix(b"+")).unwrap_or(argument);
    if is(unsigned, "inf") || is(unsigned, "infinity") {
        return Err(Refusal::Borrowed(infinite));
    }
    Decimal::parse(argument).ok_or(Refusal::Borrowed(error::NOT_FLOAT))
}

/// Checks the argument count of a subcommand. The error names it as Redis does, for example `config|get`.
pub fn subcommand_arity(call: &Call<'_>, allowed: impl std::ops::RangeBounds<usize>) -> Result<(), Refusal> {
    if allowed.contains(&call.arguments.len()) {
        return Ok(());
    }
    let subcommand = String::from_utf8_lossy(&call.arguments[1]).to_ascii_lowercase();
    Err(error::wrong_arity(&format!("{}|{subcommand}", call.name)))
}

/// Returns `values` without duplicates, in order of first occurrence.
pub fn distinct(values: &[Bytes]) -> Vec<Bytes> {
    if values.len() == 1 {
        return values.to_vec();
    }
    let mut seen = std::collections::HashSet::with_capacity(values.len());
    values.iter().filter(|value| seen.insert(&***value)).cloned().collect()
}

/// Picks `count` distinct random items, or `-count` items with repetition if `count` is negative.
pub fn pick<T: Clone>(mut from: Vec<T>, count: i64, seed: u64) -> Vec<T> {
    if from.is_empty() {
        return from;
    }
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let random = |at: usize, below: usize| (mix64(seed.wrapping_add(at as u64 + 1)) % below as u64) as usize;
    if count < 0 {
        return (0..wanted).map(|at| from[random(at, from.len())].clone()).collect();
    }
    let wanted = wanted.min(from.len());
    for at in 0..wanted {
        let other = at + random(at, from.len() - at);
        from.swap(at, other);
    }
    from.truncate(wanted);
    from
}
