//! Builds the errors that a client receives when a request fails.

use super::context::RequestContext;
use super::node_set::NodeMap;
use super::request::InFlightRequest;
use crate::data::consistency::Ack;
use crate::data::id::{NodeId, Partition};
use crate::data::op::{Outcome, RequestError};
use crate::ring::view::View;
use crate::wire::message::Refusal;

impl RequestContext<'_, '_> {
    pub(super) fn unavailable(&self, partition: Partition, needed: u8, expected_acks: &NodeMap<Ack>) -> RequestError {
        let missing = owners_outside(self.view, partition, expected_acks, |node| !self.view.is_up(node));
        RequestError::Unavailable { needed, reachable: expected_acks.len() as u8, missing }
    }
}

/// Returns the names of the partition's owners that have no entry in `acks`. While a layout change makes writes count the
/// owners of the other layout too, the result also has those of them that `is_obstacle` selects.
fn owners_outside(
    view: &View,
    partition: Partition,
    acks: &NodeMap<Ack>,
    is_obstacle: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    let owners = view.write_owners(partition).filter(|node| view.is_owner(partition, *node) || is_obstacle(*node));
    owners.filter(|owner| !acks.contains(*owner)).map(|owner| view.name_of(owner).to_string()).collect()
}

/// Returns the error of a node that has not joined the layout yet, or has left it.
pub(crate) fn not_in_layout(view: &View, me: NodeId) -> RequestError {
    let node = view.member(me).map_or_else(|| me.to_string(), |member| member.name.clone());
    RequestError::OutOfService { node, why: format!("it is not a member of layout {}", view.layout.version) }
}

/// Returns true if a coordinator has found the request invalid, or invalid for the key's data, and has written nothing.
pub(super) fn is_rejection(error: &RequestError) -> bool {
    error.outcome() == Outcome::NotApplied && matches!(error.word(), "WRONGTYPE" | "ERR" | "BADCONTEXT" | "SIBLINGS")
}

/// Turns a "not applied" error into "outcome unknown" if an owner left the forwarded write unanswered, because that
/// owner may have applied it. If the last attempt has missed its level, the result names that attempt's missing nodes,
/// because the owner may be alive and have lacked the same ones.
pub(super) fn in_doubt(view: &View, running: &InFlightRequest, error: RequestError) -> RequestError {
    let is_in_doubt = !running.needs.is_read() && error.outcome() == Outcome::NotApplied;
    let Some(owner) = running.unanswered_forward.filter(|_| is_in_doubt) else { return error };
    match &error {
        RequestError::Unavailable { missing, .. } | RequestError::Timeout { needed: 1.., missing, .. }
            if !missing.is_empty() =>
        {
            error.in_part()
        }
        RequestError::Behind(_) => error.in_part(),
        _ if is_rejection(&error) => rejected_elsewhere(view.name_of(owner)),
        _ => RequestError::Timeout { needed: 1, got: 0, missing: vec![view.name_of(owner).into()], mutation: true },
    }
}

/// Returns the error for a write that the node `unresponsive` may have applied, and that the next coordinator found invalid.
pub(crate) fn rejected_elsewhere(unresponsive: &str) -> RequestError {
    let missing = vec![format!("{unresponsive} (another node rejected the command)")];
    RequestError::Timeout { needed: 1, got: 0, missing, mutation: true }
}

pub(super) fn timeout(
    cx: &RequestContext,
    running: &InFlightRequest,
    needed: u8,
    acks: &NodeMap<Ack>,
    mutation: bool,
) -> RequestError {
    let missing = owners_outside(cx.view, running.partition, acks, |_| mutation);
    RequestError::Timeout { needed, got: acks.len() as u8, missing, mutation }
}

pub(super) fn refused(cx: &RequestContext, from: NodeId, refusal: Refusal) -> RequestError {
    let name = cx.view.name_of(from);
    let missing_because = |reason: &str| {
        let missing = vec![format!("{name} ({reason})")];
        RequestError::Timeout { needed: 0, got: 0, missing, mutation: true }
    };
    match refusal {
        Refusal::ClockAhead { bound_ms } => RequestError::ClockAhead { bound_ms },
        Refusal::HintsFull => missing_because("no room for hints"),
        Refusal::Syncing => missing_because("full sync in progress"),
        Refusal::Ended(_) => missing_because("the key had already expired there"),
        Refusal::StoreFailed { cause } => RequestError::StoreFailed { node: name.to_string(), cause, mutation: true },
        Refusal::Busy { cause } => missing_because(&cause.to_string()),
        Refusal::TooLarge { bytes_max } => missing_because(&format!("over {bytes_max} bytes at once")),
        Refusal::NotOwner { layout } => RequestError::Protocol(format!(
            "{name} runs layout {layout} and does not own the key; this node runs {}",
            cx.view.layout.version
        )),
    }
}

/// Returns the error for a key with more entries than one request may delete or replace; nothing was written.
pub(super) fn too_many_entries(cx: &RequestContext) -> RequestError {
    RequestError::CollectionTooLarge { entries: cx.options.entries_max as u64, bytes: 0 }
}

/// Combines a quorum failure (`short`) with a replica's refusal: the error gives that replica's reason and lists the
/// other missing replicas.
pub(super) fn refused_among(short: RequestError, refused: RequestError) -> RequestError {
    match (short, refused) {
        (
            RequestError::Timeout { needed, got, missing: silent, mutation },
            RequestError::Timeout { missing: mut told, .. },
        ) => {
            let is_told = |name: &String| told.iter().any(|told| told.starts_with(&format!("{name} (")));
            let others: Vec<String> = silent.into_iter().filter(|name| !is_told(name)).collect();
            told.extend(others);
            RequestError::Timeout { needed, got, missing: told, mutation }
        }
        (_, refused) => refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_error_gives_the_refusal_and_the_other_missing_replicas() {
        let names = |names: &[&str]| names.iter().map(|name| name.to_string()).collect();
        let short = || RequestError::Timeout { needed: 3, got: 1, missing: names(&["n1", "n10"]), mutation: true };
        let full = names(&["n10 (no room for hints)"]);
        let full = RequestError::Timeout { needed: 0, got: 0, missing: full, mutation: true };
        let told = "1 of 3 replicas answered in time; missing: n10 (no room for hints), n1";
        assert_eq!(refused_among(short(), full).to_string(), told);
        let ahead = RequestError::ClockAhead { bound_ms: 500 };
        assert_eq!(refused_among(short(), ahead.clone()), ahead);
    }
}
