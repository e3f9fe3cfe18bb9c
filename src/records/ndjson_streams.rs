//! The field `stream` of import and export records, which holds one piece of a stream.
//!
//! ```text
//!  {"last_id":"5-0","entries_added":2,"max_deleted_id":"0-0"}      replaces the stream
//!  {"entries":[[ID, ordinal, [field, value, ...]], ...]}           adds the IDs that the stream lacks
//!  {"group":"g","start":"5-0","entries_read":2,                    creates the group unless it exists
//!   "consumers":[[name, seen_ms, active_ms], ...],"pending":[[ID, consumer, delivered_ms, deliveries], ...]}
//! ```

use serde_json::{Value, json};

use super::json::{bytes_of_json, json_bytes};
use super::ndjson::{list, whole_number};
use crate::data::stream::{Entry, Head, StreamId};
use crate::data::stream_group::{Consumer, Pending};
use crate::node::stream_copy::{GroupPart, Piece};

/// The fields of each form. The first one identifies it.
const FORMS: [&[&str]; 3] = [
    &["last_id", "entries_added", "max_deleted_id"],
    &["entries"],
    &["group", "start", "entries_read", "consumers", "pending"],
];

pub(super) fn to_json(piece: &Piece) -> Value {
    let fields = |entry: &Entry| Value::from_iter(entry.fields().map(|part| json_bytes(&part)));
    let entry = |it: &Entry| json!([it.id.to_string(), it.ordinal(), fields(it)]);
    let consumer = |it: &Consumer| json!([json_bytes(&it.name), it.seen_ms, it.active_ms]);
    let pending = |it: &Pending| json!([it.id.to_string(), json_bytes(&it.consumer), it.delivered_ms, it.deliveries]);
    match piece {
        Piece::Head(head) => json!({
            "last_id": head.last_id.to_string(),
            "entries_added": head.entries_added,
            "max_deleted_id": head.max_deleted_id.to_string(),
        }),
        Piece::Entries(entries) => json!({ "entries": Value::from_iter(entries.iter().map(entry)) }),
        Piece::Group(group) => json!({
            "group": json_bytes(&group.name),
            "start": group.start.to_string(),
            "entries_read": group.entries_read,
            "consumers": Value::from_iter(group.consumers.iter().map(consumer)),
            "pending": Value::from_iter(group.pending.iter().map(pending)),
        }),
    }
}

pub(super) fn parse(value: &Value) -> Result<Piece, String> {
    let form = FORMS.into_iter().find(|form| !value[form[0]].is_null());
    let (form, fields) = form.zip(value.as_object()).ok_or("use an object with last_id, entries or group")?;
    if let Some((name, _)) = fields.iter().find(|(name, it)| !it.is_null() && !form.contains(&name.as_str())) {
        return Err(format!("\"{name}\" cannot stand beside \"{}\"", form[0]));
    }
    Ok(match form[0] {
        "last_id" => Piece::Head(Head {
            last_id: id(&value["last_id"])?,
            entries_added: optional(&value["entries_added"], number)?.unwrap_or(0),
            max_deleted_id: optional(&value["max_deleted_id"], id)?.unwrap_or_default(),
        }),
        "entries" => {
            let entries = rows(&value["entries"], "[ID, ordinal, fields]", entry)?;
            if !entries.is_sorted_by_key(|it| it.id) {
                return Err("list the entries in the order of their IDs".into());
            }
            Piece::Entries(entries)
        }
        _ => Piece::Group(GroupPart {
            name: bytes_of_json(&value["group"])?,
            start: optional(&value["start"], id)?.unwrap_or_default(),
            entries_read: optional(&value["entries_read"], number)?,
            consumers: rows(&value["consumers"], "[name, seen_ms, active_ms]", consumer)?,
            pending: rows(&value["pending"], "[ID, consumer, delivered_ms, deliveries]", pending)?,
        }),
    })
}

fn entry([at, ordinal, fields]: &[Value; 3]) -> Result<Entry, String> {
    let (at, fields) = (id(at)?, list(fields)?);
    if at == StreamId::MIN || fields.is_empty() || fields.len() % 2 == 1 {
        return Err(format!(
            "the entry {at} needs an ID above 0-0, and one or more fields, each followed by its value"
        ));
    }
    Ok(Entry::new(at, number(ordinal)?, &fields))
}

fn consumer([name, seen, active]: &[Value; 3]) -> Result<Consumer, String> {
    let name = bytes_of_json(name)?;
    Ok(Consumer { name, seen_ms: number(seen)?, active_ms: optional(active, number)?, pending: 0 })
}

fn pending([at, consumer, delivered, deliveries]: &[Value; 4]) -> Result<Pending, String> {
    let consumer = bytes_of_json(consumer)?;
    Ok(Pending { id: id(at)?, consumer, delivered_ms: number(delivered)?, deliveries: number(deliveries)? })
}

/// Parses a list of lists with `N` items, which `form` describes in the error message. An absent list is empty.
fn rows<T, const N: usize>(
    value: &Value,
    form: &str,
    read: impl Fn(&[Value; N]) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let invalid = || format!("use a list of {form}");
    let row = |row: &Value| {
        read(row.as_array().and_then(|items| <&[Value; N]>::try_from(&items[..]).ok()).ok_or_else(invalid)?)
    };
    if value.is_null() { Ok(Vec::new()) } else { value.as_array().ok_or_else(invalid)?.iter().map(row).collect() }
}

fn optional<T>(value: &Value, read: fn(&Value) -> Result<T, String>) -> Result<Option<T>, String> {
    (!value.is_null()).then(|| read(value)).transpose()
}

fn id(value: &Value) -> Result<StreamId, String> {
    let id = value.as_str().and_then(|text| StreamId::parse(text.as_bytes()));
    id.ok_or_else(|| format!("{value} is not an ID such as \"5-0\""))
}

fn number(value: &Value) -> Result<u64, String> {
    let number = whole_number(value).filter(|number| i64::try_from(*number).is_ok());
    number.ok_or_else(|| format!("{value} is not a whole number from 0 to 2^63 - 1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::record::Record;

    #[test]
    fn records_round_trip() {
        for stream in [
            json!({"last_id": "18446744073709551615-1", "entries_added": 2, "max_deleted_id": "3-0"}),
            json!({"entries": [["1-0", 1, ["f", "", "f", {"base64": "/w=="}]], ["1-0", 1, ["g", "v"]]]}),
            json!({"group": "", "start": "1-0", "entries_read": null, "consumers": [["c", 5, null]], "pending": [["1-0", "c", 5, 2]]}),
        ] {
            let record = json!({"key": "s", "stream": stream});
            let line = Record::parse(&record.to_string()).expect("it is valid").line();
            assert_eq!(serde_json::from_str::<Value>(&line).expect("JSON"), record);
        }
    }

    #[test]
    fn an_invalid_piece_is_refused_with_its_cause() {
        for (stream, cause) in [
            (json!([]), "use an object"),
            (json!({"last_id": 5}), "not an ID"),
            (json!({"last_id": "5-0", "entries": []}), "cannot stand beside"),
            (json!({"entries": [["1-0", ["f", "v"]]]}), "[ID, ordinal, fields]"),
            (json!({"entries": [["0-0", 1, ["f", "v"]]]}), "above 0-0"),
            (json!({"entries": [["1-0", 1, ["f"]]]}), "followed by its value"),
            (json!({"entries": [["2-0", 1, ["f", "v"]], ["1-0", 2, ["f", "v"]]]}), "in the order"),
            (json!({"group": "g", "entries_read": -1}), "whole number"),
        ] {
            let error = Record::parse(&json!({"key": "s", "stream": stream}).to_string()).expect_err(cause);
            assert!(error.starts_with("stream: ") && error.contains(cause), "{error}");
        }
    }
}
