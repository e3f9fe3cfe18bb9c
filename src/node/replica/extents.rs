//! Predicts which parts of the store an input will read, so that the host can load them before it runs the input.
//!
//! A prediction affects only speed: the input reads the store as usual, and waits for any part that was left out.

use super::Replica;
use super::cache::object_cache::{Held, Mask};
use super::keys::{after_components, component_start, upper_bound};
use super::ordered::score_index::sorted_section;
use crate::data::op::{Key, Op, Request};
use crate::data::path::{Component, Path, field_prefix, key_prefix, place_start, row_key};
use crate::node::types::facts::Reach;
use crate::node::types::needs::Handling;
use crate::node::types::walk::{Walk, WalkLimits};
use crate::storage::{Extent, Space};
use crate::wire::carriers::group::Lookup;
use crate::wire::carriers::op::Decoded;
use crate::wire::carriers::scope::Window;
use crate::wire::carriers::stretch::Stretch;
use crate::wire::message::{Body, GLANCE, Scope};
use crate::wire::unit::{Action, Envelope};

/// The most single rows, and the most rows of one range, in a prediction.
const ROWS_MAX: usize = 1_024;
/// The number of a key's first rows that are loaded to determine its row kinds and its expiry.
const HEAD_ROWS: usize = 16;

/// The prediction for one key.
struct Prediction {
    prefix: Vec<u8>,
    /// The key's possible row kinds, if memory knows them.
    mask: Option<Mask>,
    extents: Vec<Extent>,
}

impl Replica {
    pub(crate) fn request_extents(&self, request: &Request) -> Vec<Extent> {
        if Envelope::is_in(&request.op)
            && let Ok((_, Some(action))) = Decoded::open(&request.op)
            && let Action::Bundle(bundle) = &*action
        {
            // A script's commands are unknown, so only the strings and the first rows of its keys are predicted.
            let (commands, get) = (bundle.work.commands(), Op::Get);
            let ops = commands.iter().map(|command| &command.op).chain(std::iter::repeat(&get));
            return bundle.work.keys().zip(ops).flat_map(|(key, op)| self.op_extents(key, op)).take(ROWS_MAX).collect();
        }
        self.op_extents(&request.key, &request.op)
    }

    fn op_extents(&self, key: &Key, op: &Op) -> Vec<Extent> {
        self.predict(key, |prediction| {
            let Ok((decoded, _)) = Decoded::open(op) else { return };
            let operation = decoded.operation(op);
            let needs = operation.needs();
            match operation.walk(WalkLimits::default()) {
                _ if needs.handling == Handling::Counts && self.count_cache.has(&prediction.prefix) => {}
                Some(Walk::Sorted(_)) => prediction.add_score_index(),
                // A list's entries are found through its header, so none can be predicted.
                Some(Walk::List(_) | Walk::Stream(_) | Walk::Group(_)) => {}
                None if needs.replaces() && !needs.has_pre_read() => {}
                None => prediction.add_scope(&operation.scope(Reach::default())),
            }
        })
    }

    pub(crate) fn message_extents(&self, body: &Body) -> Vec<Extent> {
        match body {
            Body::Forward { request, .. } => self.request_extents(request),
            Body::Read { key, scope, .. } => self.predict(key, |prediction| prediction.add_scope(scope)),
            Body::Replicate { delta, .. } => self.predict(&delta.key, |prediction| {
                let effects = delta.mutations.iter().flat_map(|mutation| &mutation.effects);
                // A string is normally overwritten without a read.
                let read = effects.filter(|effect| effect.path.component != Component::Register);
                read.take(ROWS_MAX).for_each(|effect| prediction.add_row(&effect.path));
            }),
            _ => Vec::new(),
        }
    }

    /// Returns the extents that `add` names, with those that any access to `key` needs. Returns none for a cached key.
    fn predict(&self, key: &Key, add: impl FnOnce(&mut Prediction)) -> Vec<Extent> {
        let partition = self.partition_of(key);
        // The key has not been validated yet.
        let is_storable = u16::try_from(key.bytes.len()).is_ok();
        let Some(state) = self.loaded(partition).filter(|_| is_storable) else { return Vec::new() };
        let prefix = key_prefix(partition, key);
        let mask = match self.objects.get(&prefix) {
            Some(known) if matches!(known.held, Held::All(_)) => return Vec::new(),
            Some(known) => Some(known.mask),
            None if !state.mixed.has(&prefix) => Some(Mask::of(Component::Register)),
            None => self.kinds.mask(&prefix),
        };
        let mut prediction = Prediction { prefix: prefix.to_vec(), mask, extents: Vec::new() };
        if mask.is_none() {
            prediction.add_range(prefix.to_vec(), after_components(&prefix), HEAD_ROWS);
            prediction.extents.extend(self.kinds.next_extent(partition));
        }
        prediction.add_components(&[Component::Deadline], 0, HEAD_ROWS);
        add(&mut prediction);
        prediction.extents
    }
}

impl Prediction {
    fn may_have(&self, component: Component) -> bool {
        self.mask.is_none_or(|mask| mask.has_any(&[component]))
    }

    fn add_row(&mut self, path: &Path) {
        if self.may_have(path.component) {
            self.extents.push(Extent::row(row_key(&self.prefix, path)));
        }
    }

    fn add_range(&mut self, from: Vec<u8>, to: Vec<u8>, rows: usize) {
        self.extents.push(Extent::range(Space::Rows, from, to, rows.min(ROWS_MAX)));
    }

    /// Adds up to `rows` rows of each kind, starting at the cursor position `place`.
    fn add_components(&mut self, components: &[Component], place: u64, rows: usize) {
        for &component in components {
            if component == Component::Register {
                self.add_row(&Path::new(component, ""));
            } else if self.may_have(component) {
                let mut from = component_start(&self.prefix, component as u8);
                from.extend(place_start(place).filter(|_| place > 0).into_iter().flatten());
                self.add_range(from, component_start(&self.prefix, component as u8 + 1), rows);
            }
        }
    }

    /// Adds the first rows of a sorted set, and both ends of its order.
    fn add_score_index(&mut self) {
        self.add_components(&[Component::Field, Component::FieldCounter], 0, GLANCE);
        let section = sorted_section(&self.prefix);
        let end = upper_bound(&section);
        let lowest = Extent::range(Space::Meta, section, end, HEAD_ROWS);
        self.extents.extend([lowest.clone(), lowest.reversed()]);
    }

    fn add_scope(&mut self, scope: &Scope) {
        use Component::{Counter, Field, FieldCounter, FieldRetry, Flag, Member, Register, Retry, Sibling};
        match scope {
            Scope::Fields(_) if Window::of(scope).is_some() => self.add_score_index(),
            Scope::Fields(_) if Stretch::of(scope).is_some() || Lookup::of(scope).is_some() => {}
            Scope::Fields(fields) => {
                for field in fields.iter().take(ROWS_MAX) {
                    self.add_row(&Path::new(Field, field.clone()));
                    if self.may_have(FieldCounter) {
                        let from = row_key(&self.prefix, &Path::new(FieldCounter, field_prefix(field)));
                        let to = upper_bound(&from);
                        self.add_range(from, to, HEAD_ROWS);
                    }
                }
            }
            Scope::Members(members) => {
                members.iter().take(ROWS_MAX).for_each(|member| self.add_row(&Path::new(Member, member.clone())));
            }
            Scope::Page { of, from, limit, .. } => self.add_components(of.components(), *from, *limit as usize + 1),
            Scope::Text => self.add_components(&[Register, Counter, Retry], 0, ROWS_MAX),
            Scope::Flag => self.add_components(&[Flag], 0, 1),
            Scope::Siblings => self.add_components(&[Sibling], 0, ROWS_MAX),
            Scope::AllFields => self.add_components(&[Field, FieldCounter, FieldRetry], 0, ROWS_MAX),
            Scope::AllMembers => self.add_components(&[Member], 0, ROWS_MAX),
            Scope::Glance | Scope::Rest => self.add_components(&Component::ALL, 0, GLANCE),
            Scope::Everything => self.add_components(&Component::ALL, 0, ROWS_MAX),
        }
    }
}
