//! `CLIENT`: connection names, reply modes and the list of connections.

use std::collections::HashSet;
use std::sync::atomic::Ordering;

use super::prelude::*;
use super::server::{check_client_text, set_name};
use crate::api::resp::client_state::{Client, ReplyMode};
use crate::data::acl::DEFAULT_USER;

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
        ("KILL" | "PAUSE" | "UNPAUSE" | "UNBLOCK", _) => {
            return Err(
                "ERR CLIENT KILL, PAUSE and UNBLOCK are not supported: connections are closed only by their client or at shutdown"
                    .into(),
            );
        }
        ("HELP", _) => Frame::lines(&[
            "CLIENT ID",
            "CLIENT GETNAME",
            "CLIENT SETNAME <name>",
            "CLIENT SETINFO <option> <value>",
            "CLIENT INFO",
            "CLIENT LIST",
            "CLIENT REPLY (ON|OFF|SKIP)",
        ]),
        ("ID" | "GETNAME" | "SETNAME" | "SETINFO" | "INFO" | "REPLY" | "NO-EVICT" | "NO-TOUCH", _) => {
            return Err(wrong_subcommand_arity(call));
        }
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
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

fn list(call: &Call<'_>, options: &[bytes::Bytes]) -> Result<Frame, Refusal> {
    let mut wants_subscribers = None;
    let ids: Option<HashSet<u64>> = match options {
        [] => None,
        [option, kind] if is(option, "TYPE") => match word(kind).as_str() {
            kind @ ("NORMAL" | "PUBSUB") => {
                wants_subscribers = Some(kind == "PUBSUB");
                None
            }
            "MASTER" | "REPLICA" | "SLAVE" => Some(HashSet::new()),
            other => return Err(format!("ERR Unknown client type '{other}'").into()),
        },
        [option, ids @ ..] if is(option, "ID") && !ids.is_empty() => Some(
            ids.iter()
                .map(|id| integer_or(id, "ERR Invalid client ID").map(|id| id as u64))
                .collect::<Result<HashSet<u64>, Refusal>>()?,
        ),
        _ => return Err(SYNTAX.into()),
    };
    let clients = call.server.clients();
    let wanted = clients.iter().filter(|client| ids.as_ref().is_none_or(|ids| ids.contains(&client.id)));
    let wanted = wanted.filter(|client| wants_subscribers.is_none_or(|wants| wants == is_subscriber(client)));
    Ok(Frame::Verbatim(wanted.map(|client| line(client, call) + "\n").collect()))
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
    let caller = client.caller();
    let user = caller.as_ref().map_or(DEFAULT_USER, |caller| caller.name());
    let flags = if is_subscriber(client) { "P" } else { "N" };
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
