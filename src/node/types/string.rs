//! Strings: a last-writer-wins register, whose new value also resets the key's counter.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::generation::{deadline, generation_for_value, set_deadline};
use super::needs::{Handling, OwnRows, Placement, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_sizes};
use crate::data::mutation::Effect;
use crate::data::object::Object;
use crate::data::op::{Condition, DeadlineCondition, Reply, RequestError, SetExpiry};
use crate::data::operation::StringOp;
use crate::data::path::{Component, Path};
use crate::data::row::{Generation, Put};
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::Scope;

const ROWS: OwnRows = OwnRows::Of(Type::String);

impl DataType for StringOp<'_> {
    fn needs(&self) -> Needs {
        let conditional = Needs::write(ROWS, PreRead::Conditional);
        match *self {
            Self::Get => Needs::read(ROWS).with(Handling::ReturnsText),
            Self::Set { expiry, condition, old, .. } => {
                let tests_existence = condition != Condition::Always || old;
                let removes_reported = condition != Condition::Absent && !old;
                let pre_read =
                    if tests_existence || expiry == SetExpiry::Keep { PreRead::Conditional } else { PreRead::None };
                let placement = if expiry == SetExpiry::Keep { Placement::Fixed } else { Placement::Relocatable };
                let handling = Handling::Replaces { checks_type: old, tests_existence, removes_reported };
                Needs { placement, handling, ..Needs::write(ROWS, pre_read) }
            }
            Self::GetDelete => Needs::removal(ROWS, PreRead::Conditional).with(Handling::KeepsTimestamp),
            Self::GetExpire(_) => conditional.with(Handling::SetsExpiry { stores_rows: false }),
            Self::Append(_) => conditional,
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        let (Self::Set { value, .. } | Self::Append(value)) = self else { return Ok(()) };
        check_sizes([value.len()], options)
    }

    fn scope(&self, _: Reach) -> Scope {
        Scope::Text
    }

    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        // These two act on the whole key, and would treat every row that only the owners hold as absent.
        matches!(self, Self::GetDelete | Self::GetExpire(_)) || self.needs().finds_nothing(object, wall_ms)
    }

    fn answer(&self, found: &Found) -> Reply {
        Reply::Value(found.object.text(None, found.wall_ms))
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let former = facts.object.text(None, facts.wall_ms);
        match *self {
            Self::Set { value, expiry, condition, old } => {
                let exists = || former.is_some() || facts.others.is_visible(facts.wall_ms);
                let holds = condition == Condition::Always || exists() == (condition == Condition::Present);
                if holds {
                    set(out, facts, value.clone(), expiry);
                }
                return Ok(if old { Reply::Old { written: holds, value: former } } else { Reply::Bool(holds) });
            }
            Self::Append(value) => {
                let text = [&former.unwrap_or_default()[..], &value[..]].concat();
                let length = text.len() as i64;
                set(out, facts, text.into(), SetExpiry::Keep);
                return Ok(Reply::Integer(length));
            }
            Self::GetDelete if former.is_some() => out.remove_all(facts.object),
            Self::GetExpire(Some(at_ms)) if former.is_some() => {
                set_deadline(out, facts, at_ms, DeadlineCondition::Always);
            }
            Self::Get | Self::GetDelete | Self::GetExpire(_) => {}
        }
        Ok(Reply::Value(former))
    }

    fn duplicate_reply(&self, found: &Found, traces: &Traces) -> Option<Reply> {
        let text = found.object.text(None, found.wall_ms);
        match *self {
            // The condition did not hold for the first attempt.
            Self::Set { condition, old, .. }
                if condition != Condition::Always && !traces.rows()?.any(|(_, put)| put) =>
            {
                Some(if old { Reply::Old { written: false, value: text } } else { Reply::Bool(false) })
            }
            Self::Set { old, .. } => (!old).then(|| Reply::Bool(!traces.changed_nothing())),
            Self::GetDelete => traces.changed_nothing().then_some(Reply::Value(None)),
            Self::Get | Self::GetExpire(_) => Some(Reply::Value(text)),
            Self::Append(_) => Some(Reply::Integer(text.map_or(0, |text| text.len() as i64))),
        }
    }

    fn plan_again(&self, out: &mut Mutations, facts: &Facts, _: &BTreeSet<Path>) -> Result<Reply, RequestError> {
        let Self::Set { value, expiry, .. } = *self else { return self.plan(out, facts) };
        set(out, facts, value.clone(), expiry);
        Ok(Reply::Bool(true))
    }
}

fn set(out: &mut Mutations, facts: &Facts, value: Bytes, expiry: SetExpiry) {
    let Facts { object, wall_ms, .. } = *facts;
    let register = object.register(None, wall_ms);
    let counted = object
        .tallies(None, wall_ms)
        .next()
        .and_then(|(path, ..)| object.generation_of_count(path, &object.rows[path]));
    let kept = match register {
        Some(register) => object
            .generation_of_entry(register.written())
            .map(|generation| (generation, object.deadline_of(generation, None))),
        None => counted.map(|generation| {
            (generation, object.deadline_of(generation, None).filter(|_| generation != Generation(0)))
        }),
    };
    let (generation, deadline_ms) = match (expiry, kept) {
        (SetExpiry::Keep, Some(kept)) => kept,
        (SetExpiry::At(at_ms), _) => generation_for_value(out, facts, Some(at_ms)),
        // The replaced value may have been of another type.
        (SetExpiry::Keep, None) => generation_for_value(out, facts, deadline(facts.others, wall_ms)),
        (SetExpiry::Never, _) => generation_for_value(out, facts, None),
    };
    let stamp = out.mint.stamp;
    let put = Put::Register { stamp, life: generation, deadline_ms, payload: Some(value) };
    out.put(Path::new(Component::Register, Bytes::new()), object, put);
    let floors = [Component::Counter, Component::Retry]
        .into_iter()
        .flat_map(|component| object.of(component))
        .filter_map(|(path, row)| Effect::reset(path, row))
        .collect();
    out.floors(floors);
    let mut others = facts.others.clone();
    others.rows.retain(|path, _| {
        !matches!(path.component, Component::Register | Component::Counter | Component::Retry | Component::Deadline)
    });
    if !facts.mixes {
        out.remove_all(&others);
    }
}
