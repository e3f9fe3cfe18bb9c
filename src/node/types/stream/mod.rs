//! The entries and the head of a stream, which are stored as reserved hash fields. See `docs/design/streams.md`.
//!
//! `select` states the queries of an operation, `walk` runs them, and `effects` computes the reply and the mutations.

pub(crate) mod effects;
pub(crate) mod inspect;
mod select;
pub(crate) mod walk;

use super::needs::{Handling, OwnRows, Placement, PreRead};
use super::walk::{Walk, WalkLimits};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, check_sizes};
use crate::data::failure::Invalid;
use crate::data::object::Object;
use crate::data::op::{Access, Reply, RequestError};
use crate::data::section::Section;
use crate::data::stream::{Entry, StreamId, StreamOp};
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;
use walk::{Listed, Steps, StreamWalk};

const ROWS: OwnRows = OwnRows::Of(Type::Stream);

impl DataType for StreamOp {
    fn needs(&self) -> Needs {
        match self.access() {
            _ if matches!(self, Self::Range(_) | Self::Page(_)) => Needs::read(ROWS).with(Handling::ReadsInOrder),
            Access::Read => Needs::read(ROWS),
            access => Needs { access, placement: Placement::FromPreRead, ..Needs::write(ROWS, PreRead::Conditional) }
                .with(Handling::KeepsTimestamp),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        let are_pairs = |count: usize| count > 0 && count & 1 == 0;
        let is_valid = |entry: &Entry| entry.id != StreamId::MIN && are_pairs(entry.fields().count());
        match self {
            Self::Add { fields, .. } if are_pairs(fields.len()) => check_sizes([Entry::size(fields)], options),
            Self::Import { entries } if entries.iter().all(is_valid) => {
                check_sizes(entries.iter().map(|entry| entry.value.len()), options)?;
                check_count(entries.iter(), options.message_bytes_max)
            }
            Self::Add { .. } | Self::Import { .. } => Err(Invalid::Malformed.into()),
            Self::Delete { ids } => check_count(ids.iter(), options.message_bytes_max),
            _ => Ok(()),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        Scope::AllFields
    }

    fn walk(&self, limits: WalkLimits) -> Option<Walk> {
        Some(Walk::Stream(Box::new(StreamWalk::new(self.clone(), limits))))
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        true
    }

    fn answer(&self, found: &Found) -> Reply {
        self.reply(&query_whole(self, found.object, found.wall_ms), found)
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        self.write(&query_whole(self, facts.object, facts.wall_ms), out, facts)
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        Some(match self {
            Self::Add { if_exists: true, .. } if traces.fields(true)? == 0 => Reply::Value(None),
            Self::Add { .. } => {
                let mut added = traces.rows()?.filter_map(|(path, put)| Section::ENTRIES.name_at(path).filter(|_| put));
                // The log does not show which of two attempts counts.
                let (Some(name), None) = (added.next(), added.next()) else { return None };
                Reply::Value(Some(StreamId::from_bytes(&name)?.to_string().into()))
            }
            Self::Delete { .. } | Self::Trim(_) => {
                Reply::Integer(traces.own_rows()?.filter(|(_, put)| !put).count() as i64)
            }
            _ => Reply::Bool(true),
        })
    }
}

/// Runs the queries of `op` on all rows of a stream.
fn query_whole(op: &StreamOp, object: &Object, wall_ms: u64) -> Vec<Listed> {
    let mut lists = Vec::new();
    while let Err(query) = select::select(op, &lists).map(|_| ()) {
        lists.push(query.of_whole(object, wall_ms));
    }
    lists
}
