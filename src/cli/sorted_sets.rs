//! The subcommands for sorted sets. They print their results like the other [key subcommands](super::keys).

use std::process::ExitCode;

use bytes::Bytes;
use serde_json::{Value, json};

use super::CliError;
use super::args::RequestArgs;
use super::args::sorted_sets::{SortedVerb, score};
use super::args::terms::TermsArgs;
use super::keys::{Shown, run_one};
use super::render::{columns, json_bytes, one_line};
use crate::data::id::Namespace;
use crate::data::op::Reply;
use crate::data::sorted::{self, ScoreRule, Scored, Selection, SortedOp, format_score};

pub(super) async fn run(verb: SortedVerb, namespace: Namespace, terms: TermsArgs) -> Result<ExitCode, CliError> {
    let (key, request, operation) = plan(verb)?;
    run_one(&request, namespace, terms, &key, operation.clone().into(), |reply| describe(&operation, reply)).await
}

/// Returns the key, the flags and the operation of a subcommand.
fn plan(verb: SortedVerb) -> Result<(Bytes, RequestArgs, SortedOp), CliError> {
    let rule = ScoreRule::ALWAYS;
    Ok(match verb {
        SortedVerb::Zadd { key, pairs, request } => {
            let members = pairs.chunks(2).map(scored).collect::<Result<_, _>>().map_err(CliError::usage)?;
            (key, request, SortedOp::Add { members, rule, counts_changes: false })
        }
        SortedVerb::Zincrby { key, by, member, request } => (key, request, SortedOp::Increment { member, by, rule }),
        SortedVerb::Zrem(args) => (args.key, args.request, SortedOp::Remove { members: args.members }),
        SortedVerb::Zscore { key, member, request } => (key, request, SortedOp::Scores { members: vec![member] }),
        SortedVerb::Zrank { key, member, reverse, request } => (key, request, SortedOp::Rank { member, reverse }),
        SortedVerb::Zrange { key, bounds, reverse, offset, limit, request } => {
            (key, request, SortedOp::Range { selection: Selection { range: bounds.range(), reverse, offset, limit } })
        }
        SortedVerb::Zcount { key, bounds, request } => (key, request, SortedOp::Count { range: bounds.range() }),
    })
}

fn scored(pair: &[Bytes]) -> Result<Scored, String> {
    match pair {
        [number, member] => Ok((member.clone(), score(&String::from_utf8_lossy(number))?)),
        _ => Err("zadd takes pairs of score and member, but the last score has no member".to_owned()),
    }
}

/// Formats a reply. Returns `None` if the reply does not belong to the operation.
fn describe(operation: &SortedOp, reply: &Reply) -> Option<Shown> {
    Some(match (operation, reply) {
        (SortedOp::Add { .. }, Reply::Integer(count)) => Shown::new(format!("written, {count} new"), json!(count)),
        (SortedOp::Remove { .. }, Reply::Integer(count)) => Shown::new(format!("{count} removed"), json!(count)),
        (SortedOp::Count { .. }, Reply::Integer(count)) => Shown::new(count.to_string(), json!(count)),
        (SortedOp::Increment { .. } | SortedOp::Scores { .. }, _) => {
            let score = sorted::scores_of(reply)?.pop()?;
            score.map_or_else(Shown::absent, |score| Shown::new(format_score(score), json_score(score)))
        }
        (SortedOp::Rank { .. }, _) => {
            sorted::rank_of(reply)?.map_or_else(Shown::absent, |(rank, _)| Shown::new(rank.to_string(), json!(rank)))
        }
        (SortedOp::Range { .. }, _) => {
            let members = sorted::members_of(reply)?;
            let rows: Vec<_> =
                members.iter().map(|(member, score)| vec![one_line(member), format_score(*score)]).collect();
            let value = members.iter().map(|(member, score)| json!([json_bytes(member), json_score(*score)])).collect();
            Shown::new(columns(&rows).trim_end(), value).absent_when(members.is_empty())
        }
        _ => return None,
    })
}

/// Returns a score as a number, or as the string `inf` or `-inf`, for which JSON has no number.
fn json_score(score: f64) -> Value {
    if score.is_finite() { json!(score) } else { json!(format_score(score)) }
}
