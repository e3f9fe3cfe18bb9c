//! Sets: one row per member, in which an add wins over a concurrent removal.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::generation::generation_for_addition;
use super::needs::{Handling, OwnRows, PreRead};
use super::{DataType, Facts, Found, Mutations, Needs, Reach, Traces, check_count, check_sizes, distinct, page};
use crate::data::collect::CollectTree;
use crate::data::id::mix64;
use crate::data::object::Object;
use crate::data::op::{Reply, RequestError};
use crate::data::operation::SetOp;
use crate::data::path::{Component, PLACES, Path, place_order};
use crate::data::row::Put;
use crate::data::types::Type;
use crate::node::io::ShardOptions;
use crate::wire::message::{Collection, PAGE_PLACES, Scope};

const ROWS: OwnRows = OwnRows::Of(Type::Set);

/// The maximum count of an `SRANDMEMBER` that may repeat members, so that a one-member set cannot produce a huge reply.
const PICKS_MAX: u32 = 1_000_000;

/// `SPOP` and `SRANDMEMBER` choose from a random range of the set that spans at least this many distinct member hashes.
/// A member after a wide gap in hash order is more likely to start the range; a long range makes that bias small.
const PICK_PLACES: u32 = 64;

impl DataType for SetOp<'_> {
    fn needs(&self) -> Needs {
        match *self {
            Self::Add(_) => Needs::addition(ROWS),
            Self::Remove(_) => Needs::removal(ROWS, PreRead::Observes),
            Self::Page { from, remove, .. } => Needs::page(ROWS, from, remove),
            Self::Pick { remove: true, .. } => Needs::removal(ROWS, PreRead::Conditional),
            Self::Length | Self::QuickLength => Needs::read(ROWS).with(Handling::Counts),
            Self::Contains(_) | Self::Members | Self::Pick { .. } => Needs::read(ROWS),
        }
    }

    fn check(&self, options: &ShardOptions) -> Result<(), RequestError> {
        match *self {
            Self::Add(members) => {
                check_sizes(members.iter().map(Bytes::len), options)?;
                check_count(distinct(members), options.message_bytes_max)
            }
            Self::Pick { count, repeat: true, .. } if count > PICKS_MAX => Err(RequestError::CollectionTooLarge {
                entries: PICKS_MAX.into(),
                bytes: options.message_bytes_max as u64,
            }),
            _ => Ok(()),
        }
    }

    fn scope(&self, reach: Reach) -> Scope {
        match *self {
            Self::Add(members) | Self::Remove(members) | Self::Contains(members) => Scope::Members(members.to_vec()),
            Self::Page { from, limit, .. } => page(Collection::Members, from, limit),
            Self::QuickLength => page(Collection::Members, 0, PAGE_PLACES),
            Self::Pick { count, seed, .. } if reach != Reach::Whole && count <= PAGE_PLACES / 2 => {
                let somewhere = mix64(seed) % PLACES;
                match reach {
                    Reach::Somewhere => page(Collection::Members, somewhere, pick_places(count)),
                    Reach::Around { places } => {
                        let mut scope = page(Collection::Members, 0, places);
                        scope.up_to(Some(somewhere));
                        scope
                    }
                    _ => page(Collection::Members, 0, pick_places(count)),
                }
            }
            Self::Members | Self::Length | Self::Pick { .. } => Scope::AllMembers,
        }
    }

    fn further(&self, reach: Reach, object: &Object, more: bool, wall_ms: u64) -> Option<Reach> {
        let Self::Pick { count, .. } = self else { return None };
        let is_enough = || object.members(wall_ms).count() >= *count as usize;
        match reach {
            Reach::Beginning => more.then_some(Reach::Somewhere),
            Reach::Somewhere if !more => {
                let places: BTreeSet<u64> = object.rows.keys().filter_map(Path::place).collect_tree();
                // The owners' rows may differ, so the merged count can exceed the limit. Read at least one position.
                let places = pick_places(*count).saturating_sub(u32::try_from(places.len()).unwrap_or(u32::MAX)).max(1);
                Some(Reach::Around { places })
            }
            Reach::Somewhere | Reach::Around { .. } => (!is_enough()).then_some(Reach::Whole),
            Reach::Whole | Reach::Rest => None,
        }
    }

    fn relies_on_absence(&self, object: &Object, wall_ms: u64) -> bool {
        match self {
            Self::Contains(members) | Self::Remove(members) => {
                !members.iter().all(|member| object.has_member(member, wall_ms))
            }
            _ => self.needs().finds_nothing(object, wall_ms),
        }
    }

    fn answer(&self, &Found { object, next, wall_ms, .. }: &Found) -> Reply {
        let all = || object.members(wall_ms).cloned().collect::<Vec<Bytes>>();
        let has = |member: &Bytes| object.has_member(member, wall_ms);
        match *self {
            Self::Add(members) => Reply::Integer(distinct(members).filter(|member| !has(member)).count() as i64),
            Self::Remove(members) => Reply::Integer(distinct(members).filter(|member| has(member)).count() as i64),
            Self::Contains(members) => Reply::Bools(members.iter().map(has).collect()),
            Self::Members => Reply::Members(all()),
            Self::QuickLength if next.is_some() => Reply::Value(None),
            Self::Length | Self::QuickLength => Reply::Integer(object.members(wall_ms).count() as i64),
            Self::Page { .. } => {
                let mut members = all();
                members.sort_by_cached_key(|member| place_order(member));
                Reply::MemberPage { members, next }
            }
            Self::Pick { count, repeat, seed, .. } => Reply::Members(pick(all(), count, repeat, seed)),
        }
    }

    fn plan(&self, out: &mut Mutations, facts: &Facts) -> Result<Reply, RequestError> {
        let reply = self.answer(&facts.found());
        match (*self, &reply) {
            (Self::Add(members), _) => {
                let generation = generation_for_addition(out, facts, None);
                distinct(members)
                    .for_each(|member| out.put(path(member), facts.object, Put::Birth { life: generation }));
            }
            (Self::Remove(members), _) => out.remove(distinct(members).map(path).collect(), facts.object),
            (Self::Pick { .. }, Reply::Members(picked)) => out.remove(picked.iter().map(path).collect(), facts.object),
            (Self::Page { remove: true, .. }, _) => out.remove_all(facts.object),
            (Self::Contains(_) | Self::Members | Self::Page { .. } | Self::Pick { .. }, _) => {}
            (Self::Length | Self::QuickLength, _) => {}
        }
        Ok(reply)
    }

    fn duplicate_reply(&self, _: &Found, traces: &Traces) -> Option<Reply> {
        match *self {
            Self::Pick { .. } => {
                let members = traces.own_rows()?.filter(|(path, _)| path.component == Component::Member);
                Some(Reply::Members(members.map(|(path, _)| path.member.clone()).collect()))
            }
            // The page's entries are gone, so continuing from the same cursor skips nothing.
            Self::Page { from, .. } => Some(Reply::MemberPage { members: Vec::new(), next: Some(from) }),
            _ => Some(Reply::Integer(0)),
        }
    }

    fn plan_again(&self, out: &mut Mutations, facts: &Facts, live: &BTreeSet<Path>) -> Result<Reply, RequestError> {
        let Self::Add(members) = self else { return self.plan(out, facts) };
        let members: Vec<Bytes> = members.iter().filter(|member| live.contains(&path(member))).cloned().collect();
        SetOp::Add(&members).plan(out, facts)
    }

    fn reply_if_empty(&self) -> Option<Reply> {
        let Self::Add(members) = self else { return None };
        Some(Reply::Integer(distinct(*members).count() as i64))
    }
}

fn path(member: &Bytes) -> Path {
    Path::new(Component::Member, member.clone())
}

fn pick_places(count: u32) -> u32 {
    (count * 2).max(PICK_PLACES)
}

/// Chooses `count` pseudo-random elements of `from`. Unless `repeat` is set, each element is chosen at most once.
pub(super) fn pick<T: Clone>(mut from: Vec<T>, count: u32, repeat: bool, seed: u64) -> Vec<T> {
    let mut state = seed;
    let mut draw = |below: usize| {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix64(state) % below as u64) as usize
    };
    if from.is_empty() {
        return from;
    }
    if repeat {
        return (0..count).map(|_| from[draw(from.len())].clone()).collect();
    }
    let take = from.len().min(count as usize);
    for at in 0..take {
        let other = at + draw(from.len() - at);
        from.swap(at, other);
    }
    from.truncate(take);
    from
}
