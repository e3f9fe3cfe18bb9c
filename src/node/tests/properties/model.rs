//! A sequential reference model of one key: at most one value, of one type, with at most one expiry time.
//!
//! `tests/properties` includes this file too, so it imports the data layer through its parent module.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::data::decimal::Decimal;
use super::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry, Type};

/// No expiry.
const NEVER: Option<u64> = None;

#[derive(Clone, PartialEq, Debug)]
enum Value {
    Text(Bytes),
    Set(BTreeSet<Bytes>),
    Hash(BTreeMap<Bytes, Bytes>),
    Siblings(Vec<Bytes>),
    Flag,
}

impl Value {
    fn kind(&self) -> Type {
        match self {
            Value::Text(_) => Type::String,
            Value::Set(_) => Type::Set,
            Value::Hash(_) => Type::Hash,
            Value::Siblings(_) => Type::Siblings,
            Value::Flag => Type::Flag,
        }
    }

    fn is_nothing(&self) -> bool {
        match self {
            Value::Text(_) | Value::Flag => false,
            Value::Set(members) => members.is_empty(),
            Value::Hash(fields) => fields.is_empty(),
            Value::Siblings(values) => values.is_empty(),
        }
    }
}

pub type Outcome = Result<Reply, RequestError>;

#[derive(Default)]
pub struct Model {
    held: Option<(Value, Option<u64>)>,
    /// The sibling values that the last reply returned.
    siblings_read: Vec<Bytes>,
}

fn number(text: Option<&Bytes>, by: Decimal) -> Decimal {
    let before = text.map_or(Decimal::ZERO, |text| Decimal::parse(text).expect("only numbers are written"));
    before.checked_add(by).expect("small numbers")
}

impl Model {
    /// Returns `op`, or a whole deletion if `op` would leave the key with two expiry times.
    ///
    /// `DeleteRest` ends a paged deletion. The entries that it leaves keep their TTL, but later ones do not inherit it.
    pub fn with_one_expiry(&self, op: Op, wall_ms: u64) -> Op {
        match (op, &self.held) {
            (Op::DeleteRest, Some((Value::Set(_) | Value::Hash(_), Some(at_ms)))) if *at_ms > wall_ms => Op::Delete,
            (op, _) => op,
        }
    }

    /// Applies an operation to the model and checks the store's reply. For a random pick, any valid choice passes. On a
    /// mismatch, returns the expected reply and a description.
    pub fn check(&mut self, op: &Op, wall_ms: u64, actual: &Outcome) -> Result<(), (Outcome, String)> {
        if self.held.as_ref().is_some_and(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= wall_ms)) {
            self.held = None;
        }
        let expected = self.done(op, actual.as_ref().ok());
        if self.held.as_ref().is_some_and(|(value, _)| value.is_nothing()) {
            self.held = None;
        }
        let sorted = |actual: &Outcome| match actual.clone() {
            Ok(Reply::Siblings { mut values, context }) => {
                values.sort();
                Ok(Reply::Siblings { values, context })
            }
            actual => actual,
        };
        if sorted(actual) == sorted(&expected) {
            return Ok(());
        }
        let message = format!("{actual:?}, expected {expected:?}");
        Err((expected, message))
    }

    fn done(&mut self, op: &Op, actual: Option<&Reply>) -> Result<Reply, RequestError> {
        let wanted = match op {
            Op::Get | Op::GetDelete | Op::GetExpire { .. } | Op::Append { .. } | Op::Increment { .. } => {
                Some(Type::String)
            }
            Op::Set { old: true, .. } => Some(Type::String),
            Op::SetAdd { .. } | Op::SetRemove { .. } | Op::SetMembers | Op::SetPage { .. } => Some(Type::Set),
            Op::SetContains { .. } | Op::SetLength | Op::SetPick { .. } | Op::SetPageRemove { .. } => Some(Type::Set),
            Op::HashSet { .. } | Op::HashGet { .. } | Op::HashAll | Op::HashPage { .. } => Some(Type::Hash),
            Op::HashRemove { .. } | Op::HashLength | Op::HashIncrement { .. } => Some(Type::Hash),
            Op::HashPageRemove { .. } => Some(Type::Hash),
            Op::SiblingsGet | Op::SiblingsPut { .. } => Some(Type::Siblings),
            Op::FlagGet | Op::FlagSet { .. } => Some(Type::Flag),
            Op::Kind | Op::Kinds | Op::Exists | Op::Deadline | Op::SetDeadline { .. } | Op::Set { .. } => None,
            Op::Delete | Op::DeleteRest => None,
            other => unreachable!("no property test draws {other:?}"),
        };
        // A paged operation that has already started continues without a type check.
        let goes_on = matches!(op, Op::SetPageRemove { from: 1.., .. } | Op::HashPageRemove { from: 1.., .. });
        let in_progress = goes_on || matches!(op, Op::SetPage { from: 1.., .. } | Op::HashPage { from: 1.., .. });
        let kind = self.held.as_ref().map(|(value, _)| value.kind());
        if !in_progress && wanted.is_some() && kind.is_some_and(|kind| Some(kind) != wanted) {
            return Err(RequestError::WrongType);
        }
        let at_ms = self.held.as_ref().map_or(NEVER, |(_, at_ms)| *at_ms);
        let text = match &self.held {
            Some((Value::Text(text), _)) => Some(text.clone()),
            _ => None,
        };
        Ok(match op {
            Op::Kind => Reply::Kind(kind),
            Op::Kinds => Reply::Kinds(kind.into_iter().collect()),
            Op::Exists => Reply::Bool(kind.is_some()),
            Op::Deadline => Reply::Deadline(kind.map(|_| at_ms)),
            Op::Delete => Reply::Bool(self.held.take().is_some()),
            Op::DeleteRest => {
                let is_rest = |(value, _): &mut _| !matches!(Value::kind(value), Type::Set | Type::Hash);
                Reply::Bool(self.held.take_if(is_rest).is_some())
            }
            Op::SetDeadline { at_ms: to, condition } => {
                let holds = match condition {
                    DeadlineCondition::Always => to.is_some() || at_ms.is_some(),
                    DeadlineCondition::None => at_ms.is_none(),
                    DeadlineCondition::Some => at_ms.is_some(),
                    DeadlineCondition::Greater => at_ms.zip(*to).is_some_and(|(at_ms, to)| to > at_ms),
                    DeadlineCondition::Less => at_ms.is_none_or(|at_ms| to.is_some_and(|to| to < at_ms)),
                };
                match &mut self.held {
                    Some((_, at_ms)) if holds => *at_ms = *to,
                    _ => return Ok(Reply::Bool(false)),
                }
                Reply::Bool(true)
            }

            Op::Get => Reply::Value(text),
            Op::Set { value, expiry, condition, old } => {
                let written = match condition {
                    Condition::Always => true,
                    Condition::Absent => kind.is_none(),
                    Condition::Present => kind.is_some(),
                };
                if written {
                    let at_ms = match expiry {
                        SetExpiry::Never => NEVER,
                        SetExpiry::Keep => at_ms,
                        SetExpiry::At(at_ms) => Some(*at_ms),
                    };
                    self.held = Some((Value::Text(value.clone()), at_ms));
                }
                if *old { Reply::Old { written, value: text } } else { Reply::Bool(written) }
            }
            Op::GetDelete => {
                self.held = None;
                Reply::Value(text)
            }
            Op::GetExpire { at_ms: to } => {
                if let (Some((_, at_ms)), Some(to)) = (&mut self.held, to) {
                    *at_ms = *to;
                }
                Reply::Value(text)
            }
            Op::Append { value } => {
                let whole = [&text.unwrap_or_default()[..], &value[..]].concat();
                let length = whole.len() as i64;
                self.held = Some((Value::Text(whole.into()), at_ms));
                Reply::Integer(length)
            }
            Op::Increment { by, integer } => {
                let sum = number(text.as_ref(), *by);
                self.held = Some((Value::Text(sum.to_string().into()), at_ms));
                if *integer { Reply::Integer(sum.to_integer().unwrap()) } else { Reply::Decimal(sum) }
            }

            Op::SetAdd { .. } | Op::SetRemove { .. } | Op::SetMembers | Op::SetPage { .. } => self.set(op, actual),
            Op::SetContains { .. } | Op::SetLength | Op::SetPick { .. } | Op::SetPageRemove { .. } => {
                self.set(op, actual)
            }
            Op::HashSet { .. } | Op::HashGet { .. } | Op::HashAll | Op::HashPage { .. } => self.hash(op, actual),
            Op::HashRemove { .. } | Op::HashLength | Op::HashIncrement { .. } => self.hash(op, actual),
            Op::HashPageRemove { .. } => self.hash(op, actual),

            Op::SiblingsGet | Op::SiblingsPut { .. } => {
                let mut values = match self.held.take() {
                    Some((Value::Siblings(values), _)) => values,
                    _ => Vec::new(),
                };
                if let Op::SiblingsPut { value, context } = op {
                    values.retain(|value| context.is_none() || !self.siblings_read.contains(value));
                    values.push(value.clone());
                }
                self.siblings_read.clone_from(&values);
                self.held = Some((Value::Siblings(values.clone()), at_ms));
                Reply::Siblings { values, context: Bytes::new() }
            }
            Op::FlagGet => Reply::Bool(kind.is_some()),
            Op::FlagSet { on } => {
                self.held = on.then_some((Value::Flag, at_ms));
                Reply::Bool(kind.is_some())
            }
            other => unreachable!("no property test draws {other:?}"),
        })
    }

    fn set(&mut self, op: &Op, actual: Option<&Reply>) -> Reply {
        if !matches!(self.held, Some((Value::Set(_), _))) {
            if !matches!(op, Op::SetAdd { .. }) {
                return Model { held: Some((Value::Set(BTreeSet::new()), NEVER)), siblings_read: Vec::new() }
                    .set(op, actual);
            }
            self.held = Some((Value::Set(BTreeSet::new()), NEVER));
        }
        let Some((Value::Set(held), _)) = &mut self.held else { unreachable!("inserted above") };
        let before = held.len() as i64;
        match op {
            Op::SetAdd { members } => {
                held.extend(members.iter().cloned());
                Reply::Integer(held.len() as i64 - before)
            }
            Op::SetRemove { members } => {
                held.retain(|member| !members.contains(member));
                Reply::Integer(before - held.len() as i64)
            }
            Op::SetMembers => Reply::Members(held.iter().cloned().collect()),
            Op::SetContains { members } => Reply::Bools(members.iter().map(|member| held.contains(member)).collect()),
            Op::SetLength => Reply::Integer(before),
            // Accept any choice of existing members with the right count.
            Op::SetPick { count, remove, .. } => {
                let picked = match actual {
                    Some(Reply::Members(picked)) => picked.clone(),
                    _ => Vec::new(),
                };
                let right =
                    picked.len() == held.len().min(*count as usize) && picked.iter().all(|one| held.contains(one));
                held.retain(|member| !remove || !picked.contains(member));
                Reply::Members(if right {
                    picked
                } else {
                    vec![Bytes::from_static(b"the requested number of existing members")]
                })
            }
            _ => match actual {
                Some(Reply::MemberPage { members, next }) if members.iter().all(|member| held.contains(member)) => {
                    held.retain(|member| !matches!(op, Op::SetPageRemove { .. }) || !members.contains(member));
                    Reply::MemberPage { members: members.clone(), next: *next }
                }
                _ => Reply::MemberPage { members: held.iter().cloned().collect(), next: None },
            },
        }
    }

    fn hash(&mut self, op: &Op, actual: Option<&Reply>) -> Reply {
        if !matches!(self.held, Some((Value::Hash(_), _))) {
            if !matches!(op, Op::HashSet { .. } | Op::HashIncrement { .. }) {
                return Model { held: Some((Value::Hash(BTreeMap::new()), NEVER)), siblings_read: Vec::new() }
                    .hash(op, actual);
            }
            self.held = Some((Value::Hash(BTreeMap::new()), NEVER));
        }
        let Some((Value::Hash(held), _)) = &mut self.held else { unreachable!("inserted above") };
        let before = held.len() as i64;
        match op {
            Op::HashSet { fields, absent_only } => {
                let there = held.clone();
                for (field, value) in fields.iter().filter(|(field, _)| !absent_only || !there.contains_key(field)) {
                    held.insert(field.clone(), value.clone());
                }
                Reply::Integer(held.len() as i64 - before)
            }
            Op::HashGet { fields } => Reply::Values(fields.iter().map(|field| held.get(field).cloned()).collect()),
            Op::HashAll => Reply::Pairs(held.clone().into_iter().collect()),
            Op::HashRemove { fields } => {
                held.retain(|field, _| !fields.contains(field));
                Reply::Integer(before - held.len() as i64)
            }
            Op::HashLength => Reply::Integer(before),
            Op::HashIncrement { field, by, integer } => {
                let sum = number(held.get(field), *by);
                held.insert(field.clone(), sum.to_string().into());
                if *integer { Reply::Integer(sum.to_integer().unwrap()) } else { Reply::Decimal(sum) }
            }
            _ => match actual {
                Some(Reply::PairPage { pairs, next })
                    if pairs.iter().all(|(field, value)| held.get(field) == Some(value)) =>
                {
                    let removed = |field: &Bytes| pairs.iter().any(|(name, _)| name == field);
                    held.retain(|field, _| !matches!(op, Op::HashPageRemove { .. }) || !removed(field));
                    Reply::PairPage { pairs: pairs.clone(), next: *next }
                }
                _ => Reply::PairPage { pairs: held.clone().into_iter().collect(), next: None },
            },
        }
    }
}
