//! `CLIENT`: connection names, reply modes, and listing and closing this node's connections.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::prelude::*;
use super::server::{check_client_text, set_name};
use crate::api::resp::client_state::{Client, ReplyMode};
use crate::data::acl::{DEFAULT_USER, NAME_BYTES_MAX, printable, user_name};

pub const COMMANDS: &[Command] =
    &[plain("client", -2, LOADING | STALE, "connection", "Inspect and configure connections", client)];

fn client(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let own = call.session.client.clone();
    let rest = &call.arguments[2..];
    let frame = match (word(&call.arguments[1]).as_str(), rest) {
        ("ID", []) => Frame::Integer(own.id as i64),
        ("GETNAME", []) => match own.texts().name {
            name if name.is_empty() => Frame::Null,
            name => Frame::text(name),
        },
        ("SETNAME", [name]) => {
            set_name(&own, name)?;
            Frame::OK
        }
        ("SETINFO", [option, value]) => {
            set_info(&own, option, value)?;
            Frame::OK
        }
        ("INFO", []) => Frame::Verbatim(line(&own, call) + "\n"),
        ("LIST", _) => list(call, rest)?,
        ("KILL", [address]) => {
            let filter = Filter::Address(address.clone());
            if kill(call, &[filter], false) == 0 {
                return Err("ERR No such client".into());
            }
            Frame::OK
        }
        ("KILL", [_, _, ..]) => {
            let (filters, skips_own) = filters(call, rest)?;
            Frame::unsigned(kill(call, &filters, skips_own) as u64)
        }
        ("REPLY", [mode]) => {
            call.session.reply_mode = match word(mode).as_str() {
                "ON" => ReplyMode::On,
                "OFF" => ReplyMode::Off,
                "SKIP" if call.session.reply_mode == ReplyMode::Off => ReplyMode::Off,
                "SKIP" => ReplyMode::SkipNext,
                _ => return Err(SYNTAX.into()),
            };
            Frame::OK
        }
        ("NO-EVICT" | "NO-TOUCH", [mode]) => match word(mode).as_str() {
            "ON" | "OFF" => Frame::OK,
            _ => return Err(SYNTAX.into()),
        },
        ("TRACKING" | "CACHING" | "TRACKINGINFO" | "GETREDIR", _) => {
            return Err("ERR CLIENT TRACKING is not supported: nodes do not watch keys for clients".into());
        }
        ("UNBLOCK", [id] | [id, _]) => unblock(call, id, rest.get(1))?,
        (name @ ("PAUSE" | "UNPAUSE"), _) => {
            return Err(format!("ERR CLIENT {name} is not supported: close a connection with CLIENT KILL").into());
        }
        ("HELP", _) => Frame::lines(&[
            "CLIENT ID",
            "CLIENT GETNAME",
            "CLIENT SETNAME <name>",
            "CLIENT SETINFO <option> <value>",
            "CLIENT INFO",
            "CLIENT LIST",
            "CLIENT KILL <ip:port>",
            "CLIENT KILL (ID|TYPE|USER|ADDR|LADDR|MAXAGE|SKIPME) <value> ...",
            "CLIENT REPLY (ON|OFF|SKIP)",
            "CLIENT UNBLOCK <id> [TIMEOUT|ERROR]",
        ]),
        (
            "ID" | "GETNAME" | "SETNAME" | "SETINFO" | "INFO" | "KILL" | "UNBLOCK" | "REPLY" | "NO-EVICT" | "NO-TOUCH",
            _,
        ) => {
            return Err(wrong_subcommand_arity(call));
        }
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
}

fn unblock(call: &Call<'_>, id: &[u8], reason: Option<&Bytes>) -> Result<Frame, Refusal> {
    let reply = match reason.map(|reason| word(reason)).as_deref() {
        None | Some("TIMEOUT") => Frame::NullArray,
        Some("ERROR") => Frame::error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
        Some(_) => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
    };
    let client = matching(call, &[Filter::Ids(HashSet::from([integer(id)? as u64]))]).pop();
    Ok(Frame::Integer(client.is_some_and(|client| client.state.blocked.end(Ok(reply))).into()))
}

fn set_info(own: &Client, option: &[u8], value: &[u8]) -> Result<(), Refusal> {
    let (library, what) = match word(option).as_str() {
        "LIB-NAME" => (true, "lib-name"),
        "LIB-VER" => (false, "lib-ver"),
        _ => return Err(format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(option)).into()),
    };
    check_client_text(value)?;
    if !value.iter().all(u8::is_ascii_graphic) {
        return Err(format!("ERR {what} cannot contain spaces, newlines or special characters.").into());
    }
    let value = String::from_utf8_lossy(value).into_owned();
    own.update_texts(|texts| if library { texts.library = value } else { texts.library_version = value });
    Ok(())
}

/// The maximum number of filters in one `CLIENT KILL`. Each is evaluated for every connection.
const FILTERS_MAX: usize = 16;

/// A condition by which `CLIENT LIST` and `CLIENT KILL` select connections.
enum Filter {
    Ids(HashSet<u64>),
    IsSubscriber(bool),
    User(Bytes),
    Address(Bytes),
    LocalAddress(Bytes),
    /// The connection was opened at this Unix time in milliseconds, or earlier.
    OpenedBy(u64),
}

impl Filter {
    fn of_type(kind: &[u8]) -> Result<Self, Refusal> {
        match word(kind).as_str() {
            "NORMAL" => Ok(Self::IsSubscriber(false)),
            "PUBSUB" => Ok(Self::IsSubscriber(true)),
            "MASTER" | "REPLICA" | "SLAVE" => Ok(Self::Ids(HashSet::new())),
            other => Err(format!("ERR Unknown client type '{other}'").into()),
        }
    }

    fn matches(&self, client: &Client) -> bool {
        match self {
            Self::Ids(ids) => ids.contains(&client.id),
            Self::IsSubscriber(wanted) => is_subscriber(client) == *wanted,
            Self::User(name) => user_of(client).as_bytes() == &name[..],
            Self::Address(address) => client.peer.as_bytes() == &address[..],
            Self::LocalAddress(address) => client.local.as_bytes() == &address[..],
            Self::OpenedBy(time_ms) => client.since_ms <= *time_ms,
        }
    }
}

/// Returns this node's open connections that match all `filters`.
fn matching(call: &Call<'_>, filters: &[Filter]) -> Vec<Arc<Client>> {
    let mut clients = call.server.clients();
    clients.retain(|client| !client.is_killed() && filters.iter().all(|filter| filter.matches(client)));
    clients
}

fn list(call: &Call<'_>, options: &[Bytes]) -> Result<Frame, Refusal> {
    let filter = match options {
        [] => None,
        [option, kind] if is(option, "TYPE") => Some(Filter::of_type(kind)?),
        [option, ids @ ..] if is(option, "ID") && !ids.is_empty() => Some(Filter::Ids(
            ids.iter()
                .map(|id| integer_or(id, "ERR Invalid client ID").map(|id| id as u64))
                .collect::<Result<HashSet<u64>, Refusal>>()?,
        )),
        _ => return Err(SYNTAX.into()),
    };
    Ok(Frame::Verbatim(matching(call, filter.as_slice()).iter().map(|client| line(client, call) + "\n").collect()))
}

/// Parses the options of `CLIENT KILL`. Returns the filters, and true if the client's own connection is to be skipped.
fn filters(call: &Call<'_>, options: &[Bytes]) -> Result<(Vec<Filter>, bool), Refusal> {
    if options.len() > 2 * FILTERS_MAX {
        return Err(format!("ERR CLIENT KILL takes at most {FILTERS_MAX} filters").into());
    }
    let positive = |value: &[u8], refusal: &'static str| {
        u64::try_from(integer_or(value, refusal)?).ok().filter(|number| *number > 0).ok_or(Refusal::Borrowed(refusal))
    };
    let (mut filters, mut skips_own) = (Vec::new(), true);
    for pair in options.chunks(2) {
        let [option, value] = pair else { return Err(SYNTAX.into()) };
        filters.push(match word(option).as_str() {
            "ID" => Filter::Ids(HashSet::from([positive(value, "ERR client-id should be greater than 0")?])),
            "TYPE" => Filter::of_type(value)?,
            "USER" => user_filter(call, value)?,
            "ADDR" => Filter::Address(value.clone()),
            "LADDR" => Filter::LocalAddress(value.clone()),
            "MAXAGE" => {
                let age_ms = positive(value, "ERR maxage should be greater than 0")?.saturating_mul(1_000);
                Filter::OpenedBy(call.facts.wall_ms().saturating_sub(age_ms))
            }
            "SKIPME" if is(value, "YES") || is(value, "NO") => {
                skips_own = is(value, "YES");
                continue;
            }
            _ => return Err(SYNTAX.into()),
        });
    }
    Ok((filters, skips_own))
}

/// Returns the filter for the user `name`. A deleted user is valid as long as it has an idle connection.
fn user_filter(call: &Call<'_>, name: &Bytes) -> Result<Filter, Refusal> {
    let filter = Filter::User(name.clone());
    let users = call.server.access.get().map(|access| access.users()).unwrap_or_default();
    let exists = user_name(name).is_some_and(|name| users.contains_key(name));
    if !exists && matching(call, std::slice::from_ref(&filter)).is_empty() {
        return Err(format!("ERR No such user '{}'", printable(name, NAME_BYTES_MAX)).into());
    }
    Ok(filter)
}

/// Closes the connections that match all `filters`, and returns their number. The client's own connection closes after
/// the reply, unless `skips_own` is set.
fn kill(call: &mut Call<'_>, filters: &[Filter], skips_own: bool) -> usize {
    let own = call.session.client.clone();
    let mut clients = matching(call, filters);
    clients.retain(|client| !skips_own || client.id != own.id);
    for client in &clients {
        if client.id == own.id {
            call.session.closing = true;
        } else {
            client.kill();
        }
    }
    if let Some(caller) = own.caller().filter(|_| !clients.is_empty()) {
        let closed: Vec<String> = clients.iter().map(|client| format!("{}@{}", user_of(client), client.peer)).collect();
        caller.audit("client kill", &closed.join(" "));
    }
    clients.len()
}

/// Returns the name of the connection's user. As in Redis, that is `default` before a login.
fn user_of(client: &Client) -> String {
    client.caller().as_ref().map_or(DEFAULT_USER, |caller| caller.name()).to_owned()
}

/// Returns true if the client has a subscription.
pub(super) fn is_subscriber(client: &Client) -> bool {
    client.state.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0)
}

/// Formats one line of `CLIENT LIST`. Fields that do not apply to Tidewater have Redis's default values.
fn line(client: &Client, call: &Call<'_>) -> String {
    let (texts, now_ms) = (client.texts(), call.facts.wall_ms());
    let seconds = |since: u64| now_ms.saturating_sub(since) / 1_000;
    let command =
        call.server.commands.get(client.command.load(Ordering::Relaxed)).map_or("NULL", |command| command.name);
    let (state, db) = (&client.state, client.namespace().0);
    let [sub, psub, ssub] = state.subscriptions.each_ref().map(|count| count.load(Ordering::Relaxed));
    let [qbuf, omem, total] =
        [&state.input_bytes, &state.output_bytes, &state.total_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
    let user = user_of(client);
    let flags = if state.blocked.is_waiting() {
        "b"
    } else if is_subscriber(client) {
        "P"
    } else {
        "N"
    };
    format!(
        "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} \
         multi=-1 qbuf={qbuf} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem={omem} tot-mem={total} \
         events=r cmd={command} user={user} redir=-1 resp={} lib-name={} lib-ver={}",
        client.id,
        client.peer,
        client.local,
        texts.name,
        seconds(client.since_ms),
        seconds(client.active_ms.load(Ordering::Relaxed)),
        if texts.three { 3 } else { 2 },
        texts.library,
        texts.library_version,
    )
}
