//! Hashes: one last-writer-wins row per field. Fields with reserved names belong to sorted sets and HyperLogLogs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::generation::generation_for_addition;
use super::needs::{Handling, OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, check_sizes, distinct, page};
use crate::data::collect::CollectTree;
use crate::data::failure::Invalid;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::operation::HashOp;
use crate::data::path::{Component, Path, place_order};
use crate::data::types::{RESERVED, Type};
use crate::node::io::ShardOptions;
use crate::wire::message::{Collection, PAGE_PLACES, Scope};

const ROWS: OwnRows = OwnRows::Of(Type::Hash);

impl DataType for HashOp<'_> {
    fn needs(&self) -> Needs {
        match *self {
            Self::Set { absent_only: false, .. } => Needs::addition(ROWS),
            Self::Set { absent_only: true, .. } => Needs { pre_read: PreRead::Conditional, ..Needs::addition(ROWS) },
            Self::Remove(_) => Needs::removal(ROWS, PreRead::Observes),
            // Removing a page is a step of deleting a large key, so it covers the reserved fields too.
            Self::Page { from, remove, .. } => Needs::page(if remove { OwnRows::Fields } else { ROWS }, from, remove),
            Self::Length | Self::QuickLength => Needs::read(ROWS).with(Handling::Counts),
            Self::Get(_) | Self::All => Needs::read(ROWS),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        match *self {
            Self::Set { fields, absent_only } => {
                check_sizes(fields.iter().map(|(field, value)| field.len().max(value.len())), options)?;
                if !absent_only {
                    check_count(distinct(names(fields)), options.message_bytes_max)?;
                }
                check_names(names(fields))
            }
            Self::Get(fields) | Self::Remove(fields) => check_names(fields),
            Self::All | Self::Length | Self::QuickLength | Self::Page { .. } => Ok(()),
        }
    }

    fn scope(&self, _: Reach) -> Scope {
        match *self {
            Self::Set { fields, .. } => Scope::Fields(names(fields).cloned().collect()),
            Self::Get(fields) | Self::Remove(fields) => Scope::Fields(fields.to_vec()),
            Self::All | Self::Length => Scope::AllFields,
            Self::QuickLength => page(Collection::Fields, 0, PAGE_PLACES),
            Self::Page { from, limit, .. } => page(Collection::Fields, from, limit),
        }
    }

    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        let is_absent = |field: &Bytes| object.text(Some(field), wall_ms).is_none();
        match *self {
            Self::Set { fields, absent_only } => absent_only && names(fields).any(is_absent),
            Self::Get(fields) | Self::Remove(fields) => fields.iter().any(is_absent),
            Self::All | Self::Length | Self::QuickLength | Self::Page { .. } => {
                self.needs().finds_nothing(object, wall_ms)
            }
        }
    }

    fn answer(&self, &Found { object, next, wall_ms, .. }: &Found) -> Reply {
        let unreserved = || {
            let mut fields = object.fields(wall_ms);
            fields.retain(|(field, _)| Type::of_field(field) == Type::Hash);
            fields
        };
        match *self {
            Self::Get(fields) => Reply::Values(fields.iter().map(|field| object.text(Some(field), wall_ms)).collect()),
            Self::All => Reply::Pairs(unreserved()),
            Self::QuickLength if next.is_some() => Reply::Value(None),
            Self::Length | Self::QuickLength => Reply::Integer(unreserved().len() as i64),
            Self::Page { remove, .. } => {
                let mut pairs = if remove { object.fields(wall_ms) } else { unreserved() };
                pairs.sort_by_cached_key(|(field, _)| place_order(field));
                Reply::PairPage { pairs, next }
            }
            Self::Set { .. } | Self::Remove(_) => unreachable!("a mutation is planned, not answered"),
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let has = |field: &Bytes| facts.object.text(Some(field), facts.wall_ms).is_some();
        match *self {
            Self::Set { fields, absent_only } => {
                let generation = generation_for_addition(out, facts, None);
                let mut added = 0;
                // If a field is listed several times, its last value wins.
                for (field, value) in
                    fields.iter().map(|(field, value)| (field, value)).collect_tree::<BTreeMap<_, _>>()
                {
                    let is_new = !has(field);
                    added += i64::from(is_new);
                    if is_new || !absent_only {
                        out.put_field(facts.object, field, generation, value.clone());
                    }
                }
                return Ok(Reply::Integer(added));
            }
            Self::Remove(fields) => {
                let gone: Vec<&Bytes> = distinct(fields).collect();
                out.remove_fields(facts.object, &gone);
                return Ok(Reply::Integer(gone.into_iter().filter(|field| has(field)).count() as i64));
            }
            Self::Page { remove: true, .. } => out.remove_all(facts.object),
            Self::Get(_) | Self::All | Self::Length | Self::QuickLength | Self::Page { .. } => {}
        }
        Ok(self.answer(&facts.found()))
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        Some(match *self {
            Self::Set { absent_only: true, .. } => Reply::Integer(
                traces.rows()?.filter(|(path, put)| *put && path.component == Component::Field).count() as i64,
            ),
            // The page's entries are gone, so continuing from the same cursor skips nothing.
            Self::Page { from, .. } => Reply::PairPage { pairs: Vec::new(), next: Some(from) },
            _ => Reply::Integer(0),
        })
    }

    fn plan_again(&self, out: &mut Mutations, facts: &Facts, live: &BTreeSet<Path>) -> Result<Reply, RequestError> {
        let Self::Set { fields, .. } = self else { return self.plan(out, facts) };
        let fields = fields.iter().filter(|(field, _)| live.contains(&Path::new(Component::Field, field.clone())));
        HashOp::Set { fields: &fields.cloned().collect::<Vec<_>>(), absent_only: false }.plan(out, facts)
    }

    fn reply_if_empty(&self) -> Option<Reply> {
        let Self::Set { fields, .. } = self else { return None };
        Some(Reply::Integer(names(fields).collect_tree::<BTreeSet<_>>().len() as i64))
    }
}

fn names(pairs: &[(Bytes, Bytes)]) -> impl Iterator<Item = &Bytes> {
    pairs.iter().map(|(field, _)| field)
}

/// Refuses field names with the prefix that is reserved for storing sorted sets and HyperLogLogs.
pub(super) fn check_names<'a>(fields: impl IntoIterator<Item = &'a Bytes>) -> Result<(), RequestError> {
    let is_reserved = fields.into_iter().any(|field| field.starts_with(RESERVED));
    if is_reserved { Err(Invalid::ReservedField.into()) } else { Ok(()) }
}

/// Writes fields of a sorted set or HyperLogLog. Unlike `HSET`, it creates no expiry row if `values` is empty.
pub(super) fn write_fields(out: &mut Mutations, facts: &Facts, values: BTreeMap<Bytes, Bytes>) {
    if !values.is_empty() {
        let generation = generation_for_addition(out, facts, None);
        values.into_iter().for_each(|(field, payload)| out.put_field(facts.object, &field, generation, payload));
    }
}
