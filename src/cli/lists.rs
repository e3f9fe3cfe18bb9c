//! The subcommands for lists. They print their results like the other [key subcommands](super::keys).

use std::process::ExitCode;

use bytes::Bytes;
use serde_json::json;

use super::CliError;
use super::args::RequestArgs;
use super::args::lists::{ListVerb, PopArgs, PushArgs};
use super::args::terms::TermsArgs;
use super::keys::{Shown, run_one};
use super::render::{counted, json_bytes, one_line, text};
use crate::data::id::Namespace;
use crate::data::list::{End, ListOp};
use crate::data::op::Reply;

pub(super) async fn run(verb: ListVerb, namespace: Namespace, terms: TermsArgs) -> Result<ExitCode, CliError> {
    let (key, request, operation) = plan(verb);
    run_one(&request, namespace, terms, &key, operation.clone().into(), |reply| describe(&operation, reply)).await
}

/// Returns the key, the flags and the operation of a subcommand.
fn plan(verb: ListVerb) -> (Bytes, RequestArgs, ListOp) {
    let push =
        |end, args: PushArgs| (args.key, args.request, ListOp::Push { end, values: args.elements, if_exists: false });
    let pop = |end, args: PopArgs| (args.key, args.request, ListOp::Pop { end, count: args.count });
    match verb {
        ListVerb::Lpush(args) => push(End::Left, args),
        ListVerb::Rpush(args) => push(End::Right, args),
        ListVerb::Lpop(args) => pop(End::Left, args),
        ListVerb::Rpop(args) => pop(End::Right, args),
        ListVerb::Llen { key, request } => (key, request, ListOp::Length),
        ListVerb::Lrange { key, start, stop, request } => (key, request, ListOp::Range { start, stop }),
        ListVerb::Lindex { key, index, request } => (key, request, ListOp::Index { index }),
        ListVerb::Lset { key, index, element, request } => (key, request, ListOp::Set { index, value: element }),
        ListVerb::Lrem { key, count, element, request } => (key, request, ListOp::Remove { count, value: element }),
        ListVerb::Ltrim { key, start, stop, request } => (key, request, ListOp::Trim { start, stop }),
    }
}

/// Formats a reply. Returns `None` if the reply does not belong to the operation.
fn describe(operation: &ListOp, reply: &Reply) -> Option<Shown> {
    Some(match (operation, reply) {
        (ListOp::Push { .. }, Reply::Integer(length)) => {
            Shown::new(format!("written, {} in the list", counted(*length as u64, "element")), json!(length))
        }
        (ListOp::Length, Reply::Integer(length)) => Shown::new(length.to_string(), json!(length)),
        (ListOp::Remove { .. }, Reply::Integer(count)) => Shown::new(format!("{count} removed"), json!(count)),
        (ListOp::Set { .. }, Reply::Bool(true)) => Shown::new("written", json!(true)),
        (ListOp::Trim { .. }, Reply::Bool(true)) => Shown::new("trimmed", json!(true)),
        (ListOp::Index { .. }, Reply::Value(element)) => {
            element.as_ref().map_or_else(Shown::absent, |element| Shown::new(text(element), json_bytes(element)))
        }
        (ListOp::Pop { .. } | ListOp::Range { .. }, Reply::Members(elements)) => {
            let lines: Vec<String> = elements.iter().map(|element| one_line(element)).collect();
            let value = elements.iter().map(|element| json_bytes(element)).collect();
            Shown::new(lines.join("\n"), value).absent_when(elements.is_empty())
        }
        _ => return None,
    })
}
