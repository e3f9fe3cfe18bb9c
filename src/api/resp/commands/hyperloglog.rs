//! HyperLogLog commands. The node that receives a command on several keys reads their registers and merges them.

use bytes::Bytes;

use super::prelude::*;
use crate::data::hyperloglog::{Sketch, SketchOp};
use crate::data::op::{Key, Op, Reply};

const GROUP: &str = "hyperloglog";

pub(super) const COMMANDS: &[Command] = &[
    keyed("pfadd", -2, WRITE | DENYOOM | FAST, GROUP, "Add elements to a HyperLogLog", pfadd),
    multi("pfcount", -2, READ, 1, GROUP, "Estimate the number of distinct elements", pfcount),
    multi("pfmerge", -2, WRITE | DENYOOM, 1, GROUP, "Add the elements of other HyperLogLogs", pfmerge),
];

fn pfadd(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    let op = SketchOp::Merge(Sketch::of(&call.arguments[2..]));
    Ok(Plan::one(&call.arguments[1], op.into(), shape::integer))
}

/// Plans reading `keys`, followed by the plan that `next` builds from the union of their sketches.
fn with_union(keys: &[Bytes], next: impl FnOnce(Sketch) -> Plan + Send + 'static) -> Plan {
    let reads = keys.iter().map(|key| (Key::new(key.clone()), Op::from(SketchOp::Registers))).collect();
    Plan::many_then(reads, move |replies| {
        let mut union = Sketch::default();
        for reply in replies {
            match (&reply, Sketch::of_reply(&reply)) {
                (_, Some(sketch)) => union = union.union(&sketch),
                (Reply::Value(None), _) => {}
                _ => return Plan::Now(unexpected(&reply)),
            }
        }
        next(union)
    })
}

fn pfcount(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    Ok(match distinct(&call.arguments[1..]).as_slice() {
        [key] => Plan::one(key, SketchOp::Count.into(), shape::integer),
        keys => with_union(keys, |union| Plan::Now(Frame::Integer(i64::try_from(union.count()).unwrap_or(i64::MAX)))),
    })
}

fn pfmerge(call: &mut Call<'_>) -> Result<Plan, Refusal> {
    // The destination is the first of the distinct keys.
    let keys = distinct(&call.arguments[1..]);
    let destination = keys[0].clone();
    let write = move |union| Plan::one(&destination, SketchOp::Merge(union).into(), |_| Frame::OK);
    if keys.len() == 1 {
        return Ok(write(Sketch::default()));
    }
    let mut plan = with_union(&keys[1..], write);
    if let Plan::Many(many) = &mut plan {
        many.later.push(keys[0].clone());
    }
    Ok(plan)
}
