//! Counters: increments of a string or a hash field. `docs/design/counters.md` describes the design.

use super::generation::generation_for_addition;
use super::hash::check_names;
use super::needs::{Handling, OwnRows};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_sizes};
use crate::data::decimal::Decimal;
use crate::data::mutation::{Effect, Mutation};
use crate::data::op::{Reply, RequestError};
use crate::data::operation::Increment;
use crate::data::path::Path;
use crate::data::row::{Put, Row, tally_is_live};
use crate::data::types::Type;
use crate::node::injected_bugs::InjectedBug;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;

impl DataType for Increment<'_> {
    fn needs(&self) -> Needs {
        Needs::addition(OwnRows::Of(if self.field.is_some() { Type::Hash } else { Type::String }))
            .with(Handling::Increments)
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        check_sizes(self.field.map(|field| field.len()), options)?;
        check_names(self.field)
    }

    fn scope(&self, _: Reach) -> Scope {
        self.field.map_or(Scope::Text, |field| Scope::Fields(vec![field.clone()]))
    }

    fn answer(&self, found: &Found) -> Reply {
        match found.object.number(self.field.map(|field| &field[..]), self.integer, found.wall_ms) {
            Ok(sum) => reply(sum, self.integer).unwrap_or(Reply::Integer(i64::MAX)),
            Err(_) => Reply::Decimal(Decimal::ZERO),
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let (field, integer) = (self.field.map(|field| &field[..]), self.integer);
        let now = facts.object.number(field, integer, facts.wall_ms).map_err(|_| match (field, integer) {
            (None, true) => RequestError::NotInteger,
            (None, false) => RequestError::NotFloat,
            (Some(_), true) => RequestError::HashNotInteger,
            (Some(_), false) => RequestError::HashNotFloat,
        })?;
        let reply = now.checked_add(*self.by).and_then(|sum| reply(sum, integer)).ok_or(RequestError::Overflow)?;
        add_increment(out, facts, field, *self.by);
        Ok(reply)
    }

    fn duplicate_reply(&self, found: &Found, _: &Traces) -> Option<Reply> {
        Some(self.answer(found))
    }

    fn reply_if_empty(&self) -> Option<Reply> {
        reply(*self.by, self.integer)
    }

    fn amount(&self) -> Option<Decimal> {
        Some(*self.by)
    }
}

/// Returns the reply for a counter with the value `sum`, or `None` if `integer` is set and `sum` is no 64-bit integer.
fn reply(sum: Decimal, integer: bool) -> Option<Reply> {
    if integer { sum.to_integer().map(Reply::Integer) } else { Some(Reply::Decimal(sum)) }
}

/// Adds `by` to the counter of the hash field `field`, or of the key's string if `field` is `None`.
pub(super) fn add_increment(out: &mut Mutations, facts: &Facts, field: Option<&[u8]>, by: Decimal) {
    let Facts { object, wall_ms, .. } = *facts;
    // Choose the generation that expires last; the others may belong to a deleted value.
    let generations =
        || object.tallies(field, wall_ms).filter_map(|(path, ..)| object.generation_of_count(path, &object.rows[path]));
    let counted = || {
        generations()
            .filter(|generation| !object.is_closed(*generation))
            .max_by_key(|generation| (object.deadline_of(*generation, None).unwrap_or(u64::MAX), *generation))
    };
    let stands = object
        .register(field, wall_ms)
        .and_then(|register| object.generation_of_entry(register.written()))
        .filter(|generation| !object.is_closed(*generation))
        .or_else(counted);
    let generation = match stands.filter(|_| facts.joins.is_none()) {
        Some(generation) => generation,
        // Two attempts of one increment can be deduplicated only within one generation.
        None => generation_for_addition(out, facts, facts.op_id),
    };
    // A fallback coordinator has handed off its earlier increments. A new running total would overwrite them.
    let apart = (!facts.counts_on && facts.planted != InjectedBug::StandInsCountAnew).then(|| out.mint.op_id(wall_ms));
    match facts.op_id.filter(|_| !(facts.fresh || facts.counts_alone) || apart.is_some()).or(apart) {
        Some(op_id) => {
            let path = Path::retry(field, generation, op_id);
            out.push(vec![Effect { path, removes: Vec::new(), put: Some(Put::Retried { amount: by }) }]);
        }
        None => {
            let path = Path::tally(field, generation, out.mint.incarnation);
            // Do not extend a total that was reset completely: a replica may have garbage-collected it.
            let held = match object.rows.get(&path) {
                Some(Row::Counter { tally, floor }) => {
                    tally.filter(|_| tally_is_live(tally, floor) || facts.planted == InjectedBug::FloorsCountedOn)
                }
                _ => None,
            };
            let dot = out.mint.dot();
            let put = match held {
                Some(tally) => Put::Tally { run: tally.run, total: tally.total.saturating_add(by), added: None },
                None => Put::Tally { run: dot.counter - 1, total: by, added: None },
            };
            let effect = Effect { path, removes: Vec::new(), put: Some(put) };
            out.list.push(Mutation { dot, effects: vec![effect] });
        }
    }
}
