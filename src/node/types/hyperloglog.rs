//! HyperLogLogs, whose blocks of registers are stored as reserved hash fields.
//!
//! Every write first reads the key at the request's read level and takes its expiry from that read. Unlike `SADD`, it
//! is therefore never rewritten under another expiry afterwards.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::hash::write_fields;
use super::needs::{OwnRows, Placement, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces};
use crate::data::hyperloglog::{self, BLOCKS, Sketch, SketchOp};
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::types::Type;
use crate::wire::message::Scope;

impl DataType for SketchOp {
    fn needs(&self) -> Needs {
        let rows = OwnRows::Of(Type::HyperLogLog);
        match self {
            Self::Merge(_) => Needs { placement: Placement::FromPreRead, ..Needs::write(rows, PreRead::Observes) },
            Self::Count | Self::Registers => Needs::read(rows),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        Scope::Fields(match self {
            Self::Merge(sketch) if !sketch.numbers().is_empty() => {
                sketch.numbers().into_iter().map(hyperloglog::field).collect()
            }
            _ => (0..BLOCKS).map(hyperloglog::field).collect(),
        })
    }

    fn relies_on_absence(&self, _: &Object, _: u64) -> bool {
        !matches!(self, Self::Merge(_))
    }

    fn answer(&self, found: &Found) -> Reply {
        let stored = Sketch::stored(found.object, found.wall_ms);
        match self {
            Self::Count => Reply::Integer(stored.map_or(0, |sketch| i64::try_from(sketch.count()).unwrap_or(i64::MAX))),
            Self::Registers | Self::Merge(_) => Reply::Value(stored.map(|sketch| sketch.registers().into())),
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let Self::Merge(sketch) = self else { return Ok(self.answer(&facts.found())) };
        Ok(Reply::Bool(merge(out, facts, sketch)))
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        Some(Reply::Bool(traces.fields(true) != Some(0)))
    }
}

/// Plans `PFADD` or `PFMERGE`, and returns true if a register rises or the key is new. An unchanged block is written
/// too, so that the add wins over a concurrent deletion.
fn merge(out: &mut Mutations, facts: &Facts, sketch: &Sketch) -> bool {
    let Facts { object, wall_ms, .. } = *facts;
    let (mut values, mut changes) = (BTreeMap::new(), false);
    for number in sketch.numbers() {
        let old = hyperloglog::stored_block(object, number, wall_ms);
        let new = old.iter().fold(sketch.block(number), hyperloglog::maximum);
        changes |= old != Some(new);
        values.insert(hyperloglog::field(number), hyperloglog::encode_block(&new));
    }
    // An empty block makes the key exist.
    if sketch.numbers().is_empty() && Sketch::stored(object, wall_ms).is_none() {
        values.insert(hyperloglog::field(0), Bytes::new());
        changes = true;
    }
    write_fields(out, facts, values);
    changes
}
