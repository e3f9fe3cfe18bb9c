//! `tidewater explain`: shows each node's stored state for one key.
//!
//! Every node is queried directly, without a quorum read, so that diverging replicas are visible.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::args::keys::KeyArgs;
use super::render::{self, columns, json_bytes, one_line, text};
use super::status::held_by;
use super::{CliError, emit, exit_code};
use crate::client::Client;
use crate::data::clock::Stamp;
use crate::data::context::Context;
use crate::data::id::Dot;
use crate::data::object::Object;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Row, Sibling, tally_is_live, tally_value};
use crate::data::sorted;
use crate::data::types::Type;
use crate::node::types::stream::inspect;
use crate::ring::layout::Member;
use crate::wire::status::KeyStatus;

type NodeReply = (Member, Result<KeyStatus, String>);

pub async fn run(client: &Client, args: &KeyArgs) -> Result<ExitCode, CliError> {
    let (layout, _) = client.layout();
    let replies = join_all(layout.members.iter().map(|member| client.explain(member.id, args.key.clone()))).await;
    let replies = replies.into_iter().map(|reply| reply.map_err(|error| error.to_string()));
    let nodes: Vec<NodeReply> = layout.members.into_iter().zip(replies).collect();
    let each = || nodes.iter().map(|node| node_json(node, wall_ms(&nodes))).collect::<Value>();
    emit(args.request.connect.output, || page(&nodes), || json!({ "key": json_bytes(&args.key), "nodes": each() }))?;
    Ok(exit_code(nodes.iter().all(|(_, known)| known.is_ok())))
}

/// The union of the owners' causal contexts for the key's partition.
fn union(nodes: &[NodeReply]) -> Context {
    let mut seen = Context::default();
    owners(nodes).for_each(|(_, known)| seen.join(&known.seen));
    seen
}

fn owners(nodes: &[NodeReply]) -> impl Iterator<Item = (&str, &KeyStatus)> {
    nodes.iter().filter_map(|(member, known)| {
        let known = known.as_ref().ok().filter(|known| known.owner)?;
        Some((member.name.as_str(), known))
    })
}

fn page(nodes: &[NodeReply]) -> String {
    let seen = union(nodes);
    let mut lines = Vec::new();
    let mut notes = String::new();
    for (member, known) in nodes {
        let name = &member.name;
        match known {
            Ok(known) => {
                let part = if known.owner { "owner" } else { "stand-in" };
                let mut facts = Vec::new();
                if known.owner {
                    let more = if known.more { " and more" } else { "" };
                    facts.push(format!("{}{more}", render::counted(known.rows.len() as u64, "row")));
                    match known.seen.lacks(&seen) {
                        0 => facts.push("in sync".to_owned()),
                        lacks => facts.push(format!("lacks {} of the partition", render::counted(lacks, "mutation"))),
                    }
                    if known.syncing {
                        facts.push("is running a full sync of the partition".to_owned());
                    }
                    if !known.dead.is_empty() {
                        let count = known.dead.len() as u64;
                        facts.push(format!("has {} removed before arrival", render::counted(count, "mutation")));
                    }
                }
                for (owner, count) in &known.hints {
                    facts.push(format!("keeps {} for {owner}", render::counted(*count, "hint")));
                }
                if facts.is_empty() {
                    facts.push("has no data for this key".to_owned());
                }
                lines.push(vec![name.clone(), part.to_owned(), facts.join(", ")]);
                if known.owner && known.rows.iter().any(|(_, row)| is_garbage(row)) {
                    let _ = match &known.held {
                        Some(held) => writeln!(notes, "{name} {}", held_by(held)),
                        None => writeln!(notes, "{name} has tombstones waiting to be garbage-collected"),
                    };
                }
            }
            Err(why) => lines.push(vec![name.clone(), "-".to_owned(), format!("does not answer: {why}")]),
        }
    }
    let partition = nodes.iter().find_map(|(_, known)| known.as_ref().ok()).map(|known| known.partition.0);
    let title = partition.map(|partition| format!("partition {partition}\n")).unwrap_or_default();
    let gap = if notes.is_empty() { "" } else { "\n" };
    format!("{title}{}\n{}{gap}{notes}", columns(&lines), rows(nodes))
}

/// The median of the nodes' clocks, used as "now" for all relative times. One shared reference makes identical rows
/// print identically, and the median tolerates a wrong clock.
fn wall_ms(nodes: &[NodeReply]) -> u64 {
    let mut clocks: Vec<u64> = nodes.iter().filter_map(|(_, known)| Some(known.as_ref().ok()?.wall_ms)).collect();
    clocks.sort_unstable();
    clocks.get(clocks.len() / 2).copied().unwrap_or_default()
}

/// Formats each distinct row once, with the owners that store it.
fn rows(nodes: &[NodeReply]) -> String {
    let wall_ms = wall_ms(nodes);
    let all: Vec<&str> = owners(nodes).map(|(name, _)| name).collect();
    let silent = nodes.iter().any(|(_, known)| known.is_err());
    let everywhere = if silent { "on all owners that answered" } else { "on all owners" };
    let mut holders: BTreeMap<(Path, String), Vec<&str>> = BTreeMap::new();
    for (name, known) in owners(nodes) {
        let object = Object::new(known.rows.iter().cloned());
        for (path, row) in &known.rows {
            let mut fates = row.entries(path).map(|entry| match object.generation_of_entry(entry) {
                None if object.is_marked_removed(entry) => ", removed in another attempt",
                None => ", superseded by a retry",
                Some(generation) if generation != entry.life => ", written after the expiry",
                Some(_) => "",
            });
            for entry in entries(path, row, wall_ms) {
                let entry = entry + fates.next().unwrap_or_default();
                holders.entry((path.clone(), entry)).or_default().push(name);
            }
        }
    }
    if holders.is_empty() {
        return "no owner that answered has rows for this key\n".to_owned();
    }
    let line = |((_, entry), names): ((Path, String), Vec<&str>)| {
        let on = if names == all { everywhere.to_owned() } else { format!("only on {}", names.join(", ")) };
        // The JSON output has the same entries, and keeps their line breaks.
        vec![one_line(entry.as_bytes()), on]
    };
    columns(&holders.into_iter().map(line).collect::<Vec<_>>())
}

/// Returns true if the row only records a deletion and is waiting for garbage collection.
fn is_garbage(row: &Row) -> bool {
    match row {
        Row::Register(register) => register.payload.is_none(),
        Row::Counter { tally, floor } => !tally_is_live(tally, floor),
        Row::Retried(retried) => retried.is_void(),
        _ => false,
    }
}

fn entries(path: &Path, row: &Row, wall_ms: u64) -> Vec<String> {
    let field = |path: &Path| path.field().map(|field| format!(" in field {}", text(&field))).unwrap_or_default();
    match row {
        Row::Register(register) => {
            let what = match &register.payload {
                Some(payload) => format!("string {}", shortened(payload)),
                None => "tombstone".to_owned(),
            };
            vec![format!(
                "{what}{}{}{}",
                by(register.dot),
                when(register.stamp, wall_ms),
                expiry(register.deadline_ms, wall_ms)
            )]
        }
        Row::Sibling(_) | Row::Field(_) if path.component == Component::Sibling => {
            let line =
                |it: Sibling| format!("sibling {}{}{}", shortened(&it.payload), in_generation(it.life), by(it.dot));
            Sibling::of(path, row).map(line).into_iter().collect()
        }
        Row::Field(entries) => entries
            .iter()
            .map(|entry| {
                let content = field_content(&path.member, entry.payload.as_deref().unwrap_or_default());
                let of = (in_generation(entry.life), by(entry.dot), when(entry.stamp, wall_ms));
                format!("{content}{}{}{}", of.0, of.1, of.2)
            })
            .collect(),
        Row::Births(births) => births
            .iter()
            .map(|birth| {
                let what = match path.component {
                    Component::Flag => "flag on".to_owned(),
                    _ => format!("member {}", text(&path.member)),
                };
                format!("{what}{}{}", in_generation(birth.life), by(birth.dot))
            })
            .collect(),
        Row::Sibling(_) => Vec::new(),
        Row::Counter { tally, floor } => {
            let worth = tally_value(tally, floor);
            let generation = path.generation().map(in_generation).unwrap_or_default();
            let tally = tally.map(|tally| by(tally.dot)).unwrap_or_default();
            let floor = floor.map(|floor| format!(", {} removed{}", floor.total, by(floor.dot))).unwrap_or_default();
            vec![format!("count of {worth}{}{generation}{tally}{floor}", field(path))]
        }
        Row::Retried(retried) => {
            let dots: Vec<String> = retried.dots.iter().map(Dot::to_string).collect();
            let removed = match retried.removed {
                true => ", removed",
                false if retried.is_void() => ", superseded by a retry",
                false => "",
            };
            let op_id = path.op_id().map(|op_id| op_id.to_string()).unwrap_or_default();
            let tallied = if retried.linked().next().is_none() { "" } else { ", counted already" };
            vec![format!(
                "retried increment of {}{} {op_id} by {}{tallied}{removed}",
                retried.amount,
                field(path),
                dots.join(", ")
            )]
        }
        Row::Deadline(marker) if path.marked_operation().is_some() => {
            vec![format!("retry marker{}: the attempt of {:?} counts", by(marker.dot), marker.stamp.incarnation)]
        }
        Row::Deadline(marker) if path.is_marker() => {
            vec![format!("removal marker{}: it removes one entry from other attempts", by(marker.dot))]
        }
        Row::Deadline(deadline) => {
            let generation = path.generation().map(in_generation).unwrap_or_default();
            let at = match deadline.at_ms {
                Some(_) => expiry(deadline.at_ms, wall_ms),
                None => ", none".to_owned(),
            };
            vec![format!("expiry{generation}{at}{}{}", by(deadline.dot), when(deadline.stamp, wall_ms))]
        }
    }
}

/// Describes the row of a hash field, which may store an element of a list, a part of a stream or a member of a sorted set.
fn field_content(field: &Bytes, value: &[u8]) -> String {
    if let Some((kind, name, content)) = inspect::describe(field, value) {
        return format!("{kind} {} = {}", text(&name), shortened(&content));
    }
    if let Some(id) = Type::List.entry(field) {
        return format!("element {} with ID {}", shortened(value), hex::encode(id));
    }
    match Type::SortedSet.entry(field).zip(sorted::decode_score(value)) {
        Some((member, score)) => format!("member {} with score {}", text(&member), sorted::format_score(score)),
        None => format!("field {} = {}", text(field), shortened(value)),
    }
}

fn by(dot: Dot) -> String {
    format!(", by {dot}")
}

fn when(stamp: Stamp, wall_ms: u64) -> String {
    let at_ms = stamp.hlc.wall_ms();
    format!(", {}", moment(at_ms, wall_ms))
}

fn moment(at_ms: u64, wall_ms: u64) -> String {
    let away = render::duration(Duration::from_millis(at_ms.abs_diff(wall_ms)));
    if at_ms > wall_ms { format!("in {away}") } else { format!("{away} ago") }
}

fn expiry(at_ms: Option<u64>, wall_ms: u64) -> String {
    match at_ms {
        Some(at_ms) if at_ms > wall_ms => format!(", expires {}", moment(at_ms, wall_ms)),
        Some(at_ms) => format!(", expired {}", moment(at_ms, wall_ms)),
        None => String::new(),
    }
}

/// Formats a TTL generation. Generation 0 is the default and is omitted.
fn in_generation(generation: Generation) -> String {
    if generation == Generation(0) { String::new() } else { format!(" in TTL generation {:x}", generation.0) }
}

fn shortened(payload: &[u8]) -> String {
    const SHOWN_MAX: usize = 60;
    match payload.get(..SHOWN_MAX) {
        Some(head) if payload.len() > SHOWN_MAX => format!("{}... ({} bytes)", text(head), payload.len()),
        _ => text(payload),
    }
}

fn node_json((member, known): &NodeReply, wall_ms: u64) -> Value {
    match known {
        Ok(known) => json!({
            "name": member.name,
            "owner": known.owner,
            "partition": known.partition.0,
            "rows": known.rows.iter().map(|(path, row)| json!({
                "component": format!("{:?}", path.component),
                "member": json_bytes(&path.member),
                "dots": row.dots().iter().map(Dot::to_string).collect::<Vec<_>>(),
                "entries": entries(path, row, wall_ms),
            })).collect::<Vec<_>>(),
            "more": known.more,
            "seen": known.seen.vector().map(|(incarnation, upto)| (incarnation.to_string(), json!(upto))).collect::<serde_json::Map<_, _>>(),
            "seen_above_holes": known.seen.cloud().map(|dot| dot.to_string()).collect::<Vec<_>>(),
            "dead": known.dead.iter().map(Dot::to_string).collect::<Vec<_>>(),
            "hints": known.hints,
            "garbage": known.garbage,
            "held": known.held.as_ref().map(|held| json!({ "by": held.by, "for_ms": held.for_ms, "told": held.told })),
            "syncing": known.syncing,
        }),
        Err(why) => json!({ "name": member.name, "why": why }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::id::{Incarnation, NodeId, Partition};
    use crate::data::row::Register;
    use crate::wire::status::HeldStatus;

    fn member(name: &str) -> Member {
        Member {
            id: NodeId::from_name(name),
            name: name.into(),
            zone: "a".into(),
            weight: 1,
            quic: String::new(),
            resp: String::new(),
            http: String::new(),
        }
    }

    fn known(name: &str, counter: u64, payload: Option<&'static [u8]>) -> KeyStatus {
        let dot = Dot { incarnation: Incarnation(7 << 32), counter };
        let stamp = Stamp { hlc: Hlc::from_wall_ms(5_000), incarnation: dot.incarnation };
        let payload = payload.map(bytes::Bytes::from_static);
        let register = Register { dot, stamp, life: Generation(0), deadline_ms: None, payload, removes: Vec::new() };
        KeyStatus {
            name: name.into(),
            partition: Partition(3),
            owner: true,
            rows: vec![(Path::new(Component::Register, ""), Row::Register(register))],
            more: false,
            seen: (1..=counter).map(|counter| Dot { counter, ..dot }).collect(),
            dead: Vec::new(),
            hints: BTreeMap::new(),
            garbage: 0,
            held: None,
            syncing: false,
            wall_ms: 9_000,
        }
    }

    #[test]
    fn output_shows_diverging_replicas_and_gc_blockers() {
        let held = HeldStatus { partition: Partition(3), for_ms: 70_000, by: vec!["n3".into()], told: false };
        let deleted = KeyStatus { held: Some(held), ..known("n1", 2, None) };
        let stale = KeyStatus { hints: [("n3".to_owned(), 1)].into(), ..known("n2", 1, Some(b"hello")) };
        let nodes =
            [(member("n1"), Ok(deleted)), (member("n2"), Ok(stale)), (member("n3"), Err("no answer".to_owned()))];
        let page = page(&nodes);
        for expected in [
            "partition 3",
            "n2  owner  1 row, lacks 1 mutation of the partition, keeps 1 hint for n3",
            "n3  -      does not answer: no answer",
            "tombstone, by 00000007.2, 4.0 s ago",
            "only on n1",
            "string hello, by 00000007.1",
            "n1 has waited",
            "no answer yet from n3",
        ] {
            assert!(page.contains(expected), "{expected:?} is not in\n{page}");
        }
    }

    #[test]
    fn identical_rows_print_once_despite_clock_skew() {
        let at = |name: &str, wall_ms: u64| -> NodeReply {
            (member(name), Ok(KeyStatus { wall_ms, ..known(name, 1, Some(b"hello")) }))
        };
        let page = page(&[at("n1", 5_003), at("n2", 5_001), at("n3", 5_002)]);
        assert!(page.contains("string hello, by 00000007.1, 2.0 ms ago  on all owners\n"), "{page}");
        assert!(!page.contains("only on"), "{page}");
    }
}
