//! `ACL`: manages the users of the whole cluster, and lists the access that this node has denied (`ACL LOG`).

use bytes::Bytes;

use super::prelude::*;
use crate::api::resp::access;
use crate::api::resp::client_state::{Finish, Session};
use crate::api::resp::protocol::error::NO_AUTH;
use crate::api::resp::protocol::outcome::{Applied, Code};
use crate::data::acl::catalog::{GROUPS, Selection};
use crate::data::acl::user::User;
use crate::data::acl::{Category, rules, user_name};
use crate::host::access::{Access, Caller, ChangeError, DenialEntry};
use crate::host::clock;

pub(super) const COMMANDS: &[Command] =
    &[barrier(plain("acl", -2, NOSCRIPT | LOADING | STALE, "server", "Manage users and their rights", acl))];

const HELP: [&str; 10] = [
    "ACL SETUSER <user> [<rule> ...]",
    "ACL DELUSER <user> [<user> ...]",
    "ACL GETUSER <user>",
    "ACL LIST",
    "ACL USERS",
    "ACL WHOAMI",
    "ACL PENDING",
    "ACL LOG [<count> | RESET]",
    "ACL CAT [<category>]",
    "ACL GENPASS [<bits>]",
];
/// The number of entries that `ACL LOG` returns by default.
const LOG_ENTRIES: usize = 10;
/// The default and the maximum strength of `ACL GENPASS`. The maximum gives the longest password that a rule accepts.
const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 2_048;

fn acl(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let caller = call.session.client.caller().ok_or(NO_AUTH)?;
    let (access, rest) = (caller.access().clone(), call.arguments[2..].to_vec());
    let frame = match (word(&call.arguments[1]).as_str(), &call.arguments[2..]) {
        ("SETUSER", [_, ..]) => {
            let work = async move { reply(access.set_user(&caller, &rest[0], &rest[1..]).await.map(|()| Frame::OK)) };
            return access::defer(call, work);
        }
        ("DELUSER", [_, ..]) => {
            let work = async move {
                reply(access.delete_users(&caller, &rest).await.map(|count| Frame::unsigned(count as u64)))
            };
            return access::defer(call, work);
        }
        ("GETUSER", [name]) => {
            let users = access.users();
            let found = user_name(name).and_then(|name| users.get_key_value(name));
            found.map_or(Frame::Null, |(name, user)| described(&access, name, user))
        }
        ("LIST", []) => {
            Frame::Array(access.users().iter().map(|(name, user)| Frame::text(line(&access, name, user))).collect())
        }
        ("USERS", []) => Frame::Array(access.users().into_keys().map(Frame::text).collect()),
        ("WHOAMI", []) => Frame::text(caller.name().to_owned()),
        ("PENDING", []) => Frame::Array(access.pending_members().into_iter().map(Frame::text).collect()),
        ("LOG", [] | [_]) => log(&caller, rest.first(), call.facts.wall_ms())?,
        ("CAT", [] | [_]) => Frame::Array(categories(call, rest.first())?.into_iter().map(Frame::text).collect()),
        ("GENPASS", [] | [_]) => Frame::text(generate_password(rest.first())?),
        ("SAVE" | "LOAD", _) => {
            return Err("ERR there is no ACL file: every node stores each change to users at once".into());
        }
        ("HELP", _) => Frame::lines(&HELP),
        (
            "SETUSER" | "DELUSER" | "GETUSER" | "LIST" | "USERS" | "WHOAMI" | "PENDING" | "LOG" | "CAT" | "GENPASS",
            _,
        ) => {
            return Err(wrong_subcommand_arity(call));
        }
        _ => return Err(unknown_subcommand(call)),
    };
    Ok(Plan::Now(frame))
}

fn reply(result: Result<Frame, ChangeError>) -> Finish {
    let explain = |error: ChangeError| {
        let text = format!("{} {error}", error.word());
        match error {
            ChangeError::Denied(denial) => ErrorReply { text: text.into(), ..denial.into() },
            ChangeError::Busy => ErrorReply::new(Code::Overloaded, text),
            ChangeError::Stopped => ErrorReply::new(Code::Stopping, text),
            ChangeError::Unconfirmed { .. } => {
                ErrorReply { applied: Applied::InPart, ..ErrorReply::new(Code::Timeout, text) }
            }
            _ => text.into(),
        }
    };
    Box::new(move |_: &mut Session| result.map_err(explain))
}

/// Builds the reply to `ACL GETUSER`.
fn described(access: &Access, name: &str, user: &User) -> Frame {
    Frame::map(vec![
        ("flags", Frame::Set(access.flags(name, user).into_iter().map(Frame::text).collect())),
        ("passwords", Frame::Array(user.fingerprints().map(Frame::text).collect())),
        ("commands", Frame::text(rules::describe(&user.category_rules()))),
        ("keys", Frame::text(rules::describe(&user.key_rules()))),
        ("channels", Frame::text(rules::describe(&user.channel_rules()))),
        ("selectors", Frame::Array(Vec::new())),
    ])
}

/// Formats one line of `ACL LIST`.
fn line(access: &Access, name: &str, user: &User) -> String {
    format!("user {name} {}", access.describe(name, user))
}

fn log(caller: &Caller, option: Option<&Bytes>, now_ms: u64) -> Result<Frame, Refusal> {
    let count = match option {
        None => LOG_ENTRIES,
        Some(option) if is(option, "RESET") => {
            caller.audit("acl log reset", "");
            caller.access().clear_denials();
            return Ok(Frame::OK);
        }
        Some(count) => usize::try_from(integer(count)?).map_err(|_| "ERR value is out of range, must be positive")?,
    };
    let entries = caller.access().denials().into_iter().take(count);
    Ok(Frame::Array(entries.map(|entry| log_entry(entry, now_ms)).collect()))
}

fn log_entry(entry: DenialEntry, now_ms: u64) -> Frame {
    let age_ms = now_ms.saturating_sub(entry.last_ms);
    Frame::map(vec![
        ("count", Frame::unsigned(entry.count)),
        ("reason", Frame::text(entry.reason.name())),
        ("context", Frame::text("toplevel")),
        ("object", Frame::text(entry.object)),
        ("username", Frame::text(entry.user)),
        ("age-seconds", Frame::text(format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000))),
        ("client-info", Frame::text(entry.origin.to_string())),
        ("entry-id", Frame::unsigned(entry.id)),
        ("timestamp-created", Frame::unsigned(entry.first_ms)),
        ("timestamp-last-updated", Frame::unsigned(entry.last_ms)),
    ])
}

/// Returns the names of the categories, or the commands of the category `name`.
fn categories(call: &Call<'_>, name: Option<&Bytes>) -> Result<Vec<&'static str>, Refusal> {
    let Some(name) = name else { return Ok(Category::ALL.map(Category::name).into_iter().chain(GROUPS).collect()) };
    if let Some(group) = Selection::group(&word(name).to_lowercase()) {
        return Ok(group.commands().map(|command| command.name).collect());
    }
    let category = Category::ALL.into_iter().find(|category| is(name, category.name()));
    let category = category.ok_or_else(|| format!("ERR Unknown category '{}'", word(name)))?;
    Ok(access::commands_of(call.server.commands, category))
}

fn generate_password(bits: Option<&Bytes>) -> Result<String, Refusal> {
    let bits = bits.map_or(Ok(PASSWORD_BITS), |bits| integer(bits))?;
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(format!("ERR ACL GENPASS takes a number of bits from 1 to {PASSWORD_BITS_MAX}").into());
    }
    let mut digits = hex::encode(clock::random_bytes::<{ PASSWORD_BITS_MAX as usize / 8 }>());
    digits.truncate((bits as usize).div_ceil(4));
    Ok(digits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::commands::refused::REFUSED;

    #[test]
    fn a_rule_may_name_an_unsupported_command() {
        for name in REFUSED.iter().flat_map(|(names, _)| names.iter()) {
            assert!(Selection::command(&name.to_lowercase()).is_some(), "add {name} to data/acl/catalog.rs");
        }
    }
}
