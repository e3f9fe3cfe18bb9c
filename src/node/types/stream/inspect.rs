//! Describes the rows of a stream for `tidewater explain` and the key inspector.

use bytes::Bytes;

use crate::data::section::Section;
use crate::data::stream::{Entry, Head, StreamId};
use crate::node::types::group::rows::{ConsumerRow, Group, PendingRow, decode};

/// Returns the kind, the name and the content of one value of the row `field`, unless that is no row of a stream.
pub(crate) fn describe(field: &[u8], value: &[u8]) -> Option<(&'static str, Bytes, Bytes)> {
    let (section, name) = Section::split(field)?;
    let words = |words: &[&[u8]]| Bytes::from(words.join(&b' '));
    Some(match section.group() {
        Some(group) if section == Section::pending(group) => {
            let (id, row) = (StreamId::from_bytes(name)?.to_string(), decode::<PendingRow>(value)?);
            let delivery = format!("(delivery {} at {})", row.deliveries, row.delivered_ms);
            ("pending", words(&[group, id.as_bytes()]), words(&[&row.consumer[..], delivery.as_bytes()]))
        }
        Some(group) => {
            ("consumer", words(&[group, name]), format!("seen at {}", decode::<ConsumerRow>(value)?.seen_ms).into())
        }
        None if section == Section::ENTRIES => {
            let entry = Entry { id: StreamId::from_bytes(name)?, value: Bytes::copy_from_slice(value) };
            let fields: Vec<Bytes> = entry.fields().collect();
            ("entry", entry.id.to_string().into(), fields.join(&b' ').into())
        }
        None if section == Section::HEAD => {
            let Head { last_id, entries_added, max_deleted_id } = Head::decode(value)?;
            (
                "head",
                last_id.to_string().into(),
                format!("{entries_added} added, highest deleted {max_deleted_id}").into(),
            )
        }
        None if section == Section::GROUPS => {
            ("group", words(&[name]), format!("last delivered {}", Group::decode(value)?.last_delivered).into())
        }
        None => return None,
    })
}
