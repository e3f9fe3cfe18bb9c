//! Formats the plan of a layout change.

use std::fmt::Write;

use serde_json::{Value, json};

use super::show::member_json;
use crate::admin::layout::{LayoutPlan, NodePlan};
use crate::cli::render::{bytes, columns, count, counted};

/// Formats a plan. `obstacle` is the reason why it cannot be applied now, and `apply` is the command that applies it.
pub(super) fn text(plan: &LayoutPlan, obstacle: Option<&str>, apply: &str) -> String {
    let mut text = format!("Plan {}: layout {} -> {}\n", plan.hash, plan.before.version, plan.after.version);
    for line in changes(plan) {
        let _ = writeln!(text, "  {line}");
    }
    let heads = ["NODE", "ZONE", "WEIGHT", "PARTITIONS", "RECEIVES", "DATA AFTER", "DISK NEEDED", "DISK FREE"];
    let row = |node: &NodePlan| {
        vec![
            node.member.name.clone(),
            node.member.zone.clone(),
            node.member.weight.to_string(),
            format!("{} -> {}", node.partitions_before, node.partitions_after),
            node.partitions_received.to_string(),
            bytes(node.bytes_after),
            bytes(node.disk_needed()),
            node.disk_free.map_or("-".into(), bytes),
        ]
    };
    let rows: Vec<_> = [heads.map(str::to_owned).to_vec()].into_iter().chain(plan.nodes.iter().map(row)).collect();
    let _ = writeln!(text, "\n{}", columns(&rows));
    let _ = match plan.copies_moved() {
        0 => writeln!(text, "Moves: no data"),
        copies => writeln!(
            text,
            "Moves: {} of {} partitions, in {} of about {} in total",
            count(plan.partitions_moved.into()),
            count(plan.after.partitions.into()),
            counted(copies.into(), "transfer"),
            bytes(plan.bytes_moved())
        ),
    };
    let excess = (plan.imbalance() - 1.0) * 100.0;
    let _ = writeln!(text, "Balance: the fullest node owns {excess:.1} % more than its share by weight");
    for warning in &plan.warnings {
        let _ = writeln!(text, "Warning: {warning}");
    }
    if let Some(obstacle) = obstacle {
        let _ = writeln!(text, "Cannot be applied yet: {obstacle}");
    }
    format!("{text}\nNothing has changed yet. To carry out the plan:\n  {apply}\n")
}

/// Describes the consequences of a destructive plan, for the confirmation prompt.
pub(super) fn consequences(plan: &LayoutPlan) -> String {
    let mut text = format!("Plan {} will {}.", plan.hash, changes(plan).join("; "));
    for warning in &plan.warnings {
        let _ = write!(text, "\nWarning: {warning}");
    }
    text
}

/// Lists the differences between the two layouts, each as an imperative phrase.
fn changes(plan: &LayoutPlan) -> Vec<String> {
    let mut lines = Vec::new();
    for NodePlan { member, before, is_leaving, .. } in &plan.nodes {
        let name = &member.name;
        match before {
            None => lines.push(format!("add {name} at {}", member.quic)),
            Some(_) if *is_leaving => lines.push(format!("remove {name}")),
            Some(before) => {
                let values = [
                    ("weight", &before.weight.to_string(), &member.weight.to_string()),
                    ("zone", &before.zone, &member.zone),
                    ("QUIC address", &before.quic, &member.quic),
                    ("Redis address", &before.resp, &member.resp),
                    ("HTTP address", &before.http, &member.http),
                ];
                let changed = values.iter().filter(|(_, old, new)| old != new);
                lines.extend(
                    changed.map(|(field, old, new)| format!("change the {field} of {name} from {old} to {new}")),
                );
            }
        }
    }
    if plan.before.replicas != plan.after.replicas {
        lines.push(format!("change the replica count from {} to {}", plan.before.replicas, plan.after.replicas));
    }
    lines
}

/// Formats a plan as JSON. Scripts depend on the field names.
pub(super) fn json(plan: &LayoutPlan, obstacle: Option<&str>) -> Value {
    let node = |node: &NodePlan| {
        let change = match &node.before {
            None => "add",
            Some(_) if node.is_leaving => "remove",
            Some(before) if *before != node.member => "set",
            Some(_) => "none",
        };
        let figures = json!({
            "change": change, "partitions_before": node.partitions_before, "partitions_after": node.partitions_after,
            "partitions_received": node.partitions_received, "bytes_received": node.bytes_received,
            "bytes_after": node.bytes_after, "disk_needed_bytes": node.disk_needed(), "disk_free_bytes": node.disk_free,
        });
        member_json(&node.member, figures)
    };
    json!({
        "hash": plan.hash.to_string(), "layout": plan.after.version, "changes": changes(plan),
        "replicas_before": plan.before.replicas, "replicas": plan.after.replicas, "partitions": plan.after.partitions,
        "partitions_moved": plan.partitions_moved, "copies_moved": plan.copies_moved(), "bytes_moved": plan.bytes_moved(),
        "imbalance": plan.imbalance(), "destructive": plan.is_destructive(), "warnings": plan.warnings,
        "obstacle": obstacle, "nodes": plan.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}
