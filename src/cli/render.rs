//! Formats receipts as text or JSON, and re-exports the general formatting functions for the subcommands.

use std::fmt::Write;
use std::time::Duration;

pub(super) use crate::admin::format::one_line;
pub use crate::admin::format::{
    bytes, bytes_of_json, columns, count, counted, duration, hexadecimal, json_bytes, text,
};
use crate::api::http::JsonReceipt;
use crate::client::{Answer, Proof};
use crate::data::choices::KeyPolicy;
use crate::data::consistency::{Ack, Consistency, Receipt};
use crate::data::id::NodeId;
use crate::ring::layout::Layout;

/// Resolves the node IDs in a receipt to the names and zones in a cluster layout.
pub struct Names<'a>(pub &'a Layout);

impl Names<'_> {
    pub fn name(&self, node: NodeId) -> String {
        self.0.member(node).map_or_else(|| format!("{node} (not in the layout)"), |member| member.name.clone())
    }

    fn zone(&self, node: NodeId) -> &str {
        self.0.member(node).map_or("?", |member| member.zone.as_str())
    }

    fn list(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|node| self.name(*node)).collect::<Vec<_>>().join(", ")
    }
}

/// Formats a receipt for `--explain`. `read` says whether the request was a read; `asked` is the consistency that was
/// requested.
///
/// ```text
///   asked         write quorum: 2 acknowledgements
///   coordinator   n2 (zone b), layout 1, 0.8 ms
///   acknowledged  n2   owner               zone b
///                 n1   owner               zone a   fsynced
///                 n4   stand-in for n3     zone c
///   missing       n3
/// ```
///
/// The receipt also shows the position or age that `proof` has.
pub(super) fn receipt<T>(answer: &Answer<T>, proof: &Proof, read: bool, asked: &Consistency, names: &Names) -> String {
    let receipt = &answer.receipt;
    let needed = |noun| counted(receipt.needed.into(), noun);
    let mut lines = vec![match (proof.position, proof.age_ms) {
        (Some(_), _) => ("asked", format!("serial: {}", needed("owner"))),
        (None, Some(_)) => ("asked", format!("read with a maximum age: {}", needed("answer"))),
        (None, None) => ("asked", requested(read, asked, receipt.needed)),
    }];
    lines.extend(proof.position.map(|position| ("position", position.to_string())));
    lines.extend(proof.age_ms.map(|age_ms| ("age", format!("at most {age_ms} ms"))));
    lines.extend(proof.policy.as_ref().map(|applied| ("policy", policy(applied))));
    let took = duration(Duration::from_micros(receipt.took_us));
    match receipt.coordinator {
        Some(node) => lines.push((
            "coordinator",
            format!("{} (zone {}), layout {}, {took}", names.name(node), names.zone(node), receipt.layout),
        )),
        None => lines.push(("coordinator", format!("none: rejected before a coordinator was chosen, {took}"))),
    }
    let acks = acknowledgements(&receipt.acks, names);
    let mut acks = acks.lines();
    lines.push(("acknowledged", acks.next().unwrap_or("no replica").to_owned()));
    lines.extend(acks.map(|ack| ("", ack.to_owned())));
    if !receipt.missing.is_empty() {
        // A request returns once its consistency level is met, so a replica that has not replied may be healthy.
        let met = receipt.acks.len() >= usize::from(receipt.needed);
        let missing = |node: &NodeId| match receipt.acks.iter().any(|ack| ack.stand_in_for == Some(*node)) {
            false if met => format!("{} (not waited for)", names.name(*node)),
            _ => names.name(*node),
        };
        lines.push(("missing", receipt.missing.iter().map(missing).collect::<Vec<_>>().join(", ")));
    }
    if receipt.is_degraded() {
        let owners = counted(receipt.owners() as u64, "in-sync owner");
        let risk = if read { "the result may be stale" } else { "reads may miss this write until the owners catch up" };
        lines.push(("degraded", format!("{owners} of {} needed: {risk}", receipt.needed)));
    }
    for (label, nodes) in [("disagreed", &receipt.disagreed), ("repaired", &receipt.repaired)] {
        if !nodes.is_empty() {
            lines.push((label, names.list(nodes)));
        }
    }
    if receipt.stamped_again {
        lines.push((
            "stamped",
            "again: ordered after a newer write, or moved to the key's current TTL generation".to_owned(),
        ));
    }
    if receipt.duplicate {
        lines.push(("duplicate", "this operation ID was already applied: it counts once".to_owned()));
    }
    if receipt.unchanged {
        lines.push(("unchanged", "the request needed no change, so nothing was written".to_owned()));
    }
    if receipt.doubted > 0 {
        let increments = counted(u64::from(receipt.doubted), "increment");
        lines.push(("doubted", format!("{increments} that may be counted twice: not every owner replied")));
    }
    if let Some(op_id) = answer.op_id {
        lines.push(("operation", op_id.to_string()));
    }
    if answer.attempts > 1 {
        lines.push(("tries", answer.attempts.to_string()));
    }
    lines.iter().fold(String::new(), |mut out, (label, line)| {
        let _ = writeln!(out, "  {label:<13} {line}");
        out
    })
}

/// Formats a policy like `"cache:" (read one, write one)`.
pub(super) fn policy(policy: &KeyPolicy) -> String {
    format!("\"{}\" ({})", policy.name(), policy.rule)
}

fn requested(read: bool, asked: &Consistency, needed: u8) -> String {
    let (verb, level, noun) =
        if read { ("read", asked.read, "answer") } else { ("write", asked.write, "acknowledgement") };
    let mut requested = format!("{verb} {level}: {needed} {noun}{}", if needed == 1 { "" } else { "s" });
    if let (false, Some(durable)) = (read, asked.durable) {
        let _ = write!(requested, ", durable {durable}");
    }
    if asked.zones > 1 {
        let _ = write!(requested, ", {} zones", asked.zones);
    }
    if asked.owners_only {
        requested.push_str(", owners only");
    }
    requested
}

fn acknowledgements(acks: &[Ack], names: &Names) -> String {
    let row = |ack: &Ack| {
        let part = match ack.stand_in_for {
            None => "owner".to_owned(),
            Some(owner) if owner == ack.node => "owner, catching up".to_owned(),
            Some(owner) => format!("stand-in for {}", names.name(owner)),
        };
        let fsynced = if ack.fsynced { "fsynced" } else { "" };
        vec![names.name(ack.node), part, format!("zone {}", names.zone(ack.node)), fsynced.to_owned()]
    };
    columns(&acks.iter().map(row).collect::<Vec<_>>())
}

/// Formats a receipt as JSON, with node names instead of IDs.
pub(super) fn json_receipt(receipt: &Receipt, names: &Names) -> JsonReceipt {
    JsonReceipt::named(receipt, &|node| names.name(node), &|node| names.zone(node).to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::data::consistency::Level;
    use crate::ring::layout::Member;

    fn layout() -> Layout {
        let member = |(name, zone): (&str, &str)| Member {
            id: NodeId::from_name(name),
            name: name.into(),
            zone: zone.into(),
            weight: 1,
            quic: String::new(),
            resp: String::new(),
            http: String::new(),
        };
        let members = [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "c")].map(member).to_vec();
        Layout { version: 7, parent: 0, replicas: 3, partitions: 16, members }
    }

    fn answer() -> Answer<()> {
        let node = NodeId::from_name;
        let ack = |name, stand_in_for: Option<&str>, fsynced| Ack {
            node: node(name),
            zone: 0,
            stand_in_for: stand_in_for.map(node),
            fsynced,
        };
        Answer {
            value: (),
            receipt: Receipt {
                coordinator: Some(node("n2")),
                layout: 7,
                acks: vec![ack("n2", None, false), ack("n1", None, true), ack("n4", Some("n3"), false)],
                needed: 2,
                missing: vec![node("n3"), node("n1")],
                disagreed: vec![node("n1")],
                repaired: vec![node("n1")],
                took_us: 834,
                ..Receipt::default()
            },
            op_id: None,
            attempts: 2,
        }
    }

    #[test]
    fn receipt_lists_each_replicas_role() {
        let asked = Consistency { write: Level::Quorum, ..Consistency::default() };
        let output = receipt(&answer(), &Proof::default(), false, &asked, &Names(&layout()));
        assert_eq!(
            output,
            "  asked         write quorum: 2 acknowledgements
  coordinator   n2 (zone b), layout 7, 834 us
  acknowledged  n2  owner            zone b
                n1  owner            zone a  fsynced
                n4  stand-in for n3  zone c
  missing       n3, n1 (not waited for)
  disagreed     n1
  repaired      n1
  tries         2
"
        );
    }

    #[test]
    fn a_receipt_in_json_names_the_nodes() {
        let output = json!(json_receipt(&answer().receipt, &Names(&layout())));
        assert_eq!(output["coordinator"], "n2");
        assert_eq!(output["acks"][2]["stand_in_for"], "n3");
        assert_eq!(output["missing"], json!(["n3", "n1"]));
    }

    #[test]
    fn quorum_completed_by_a_fallback_or_catching_up_owner_is_degraded() {
        let layout = layout();
        assert_eq!(json!(json_receipt(&answer().receipt, &Names(&layout)))["degraded"], false);
        for (read, replaced, role, risk) in
            [(true, "n1", "n1  owner, catching up", "may be stale"), (false, "n3", "n1  stand-in for n3", "may miss")]
        {
            let mut answer = answer();
            answer.receipt.acks.truncate(2);
            answer.receipt.acks[1].stand_in_for = Some(NodeId::from_name(replaced));
            let output = receipt(&answer, &Proof::default(), read, &Consistency::default(), &Names(&layout));
            for expected in ["degraded      1 in-sync owner of 2 needed", role, risk] {
                assert!(output.contains(expected), "{expected}: {output}");
            }
            assert_eq!(json!(json_receipt(&answer.receipt, &Names(&layout)))["degraded"], true);
        }
    }

    #[test]
    fn a_receipt_of_a_refusal_is_readable_too() {
        let refused = Answer { value: (), receipt: Receipt::default(), op_id: None, attempts: 1 };
        let output = receipt(&refused, &Proof::default(), true, &Consistency::default(), &Names(&layout()));
        assert!(output.contains("no replica"), "{output}");
    }
}
