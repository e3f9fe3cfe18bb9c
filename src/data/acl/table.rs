//! The table of users, and its merge.
//!
//! Each name has a multi-value register. A change replaces the versions that its node had applied, and concurrent
//! changes remain as siblings. The effective user is the intersection of the siblings, so a right that one change
//! removed is absent until a later change, made with knowledge of that removal, grants it again. No clock is involved.
//! A deleted user stays as a tombstone, because a node may return with a concurrent change at any time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DEFAULT_USER;
use super::user::User;
use crate::data::collect::CollectTree;

/// The random ID of one process that changes users. Each start picks a new one, so a wiped node cannot reuse a version.
pub(crate) type Writer = u64;

/// The versions of one user. The fields are part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The number of changes applied from each writer.
    context: BTreeMap<Writer, u64>,
    /// The versions that no change has replaced, by writer. Each comes from that writer's latest change in `context`.
    siblings: BTreeMap<Writer, User>,
}

impl Entry {
    #[cfg(test)]
    pub(crate) fn without_command_rules(mut self) -> Self {
        self.siblings.values_mut().for_each(|user| user.commands = Default::default());
        self
    }

    /// Returns the effective user, which has only the logins and rights that all concurrent versions grant.
    fn user(&self) -> User {
        self.siblings.values().cloned().reduce(|all, one| all.intersect(&one)).unwrap_or_default()
    }

    fn count(&self, writer: &Writer) -> u64 {
        self.context.get(writer).copied().unwrap_or(0)
    }

    /// Returns the siblings (concurrent versions) that survive a merge: those that `other` also stores or has not
    /// applied.
    fn survivors<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (Writer, User)> + 'a {
        let survives = move |writer: &Writer| {
            let (own, theirs) = (self.count(writer), other.count(writer));
            own > theirs || (own == theirs && other.siblings.contains_key(writer))
        };
        self.siblings.iter().filter(move |(writer, _)| survives(writer)).map(|(writer, user)| (*writer, user.clone()))
    }

    fn merged(&self, other: &Self) -> Self {
        let writers = self.context.keys().chain(other.context.keys());
        Self {
            context: writers.map(|writer| (*writer, self.count(writer).max(other.count(writer)))).collect_tree(),
            siblings: self.survivors(other).chain(other.survivors(self)).collect_tree(),
        }
    }
}

/// All users by name, including deleted ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Table(BTreeMap<String, Entry>);

impl Table {
    /// Returns the effective user with this name, which may not [exist](User::exists).
    pub(crate) fn user(&self, name: &str) -> User {
        match self.0.get(name) {
            Some(entry) => entry.user(),
            None if name == DEFAULT_USER => User::initial_default(),
            None => User::default(),
        }
    }

    /// Returns the users that exist, including `default`.
    pub(crate) fn users(&self) -> BTreeMap<String, User> {
        let names = self.0.keys().map(String::as_str).chain([DEFAULT_USER]);
        names.map(|name| (name.to_owned(), self.user(name))).filter(|(_, user)| user.exists).collect_tree()
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.0.iter()
    }

    /// Replaces all known versions of a user, and returns the entry to send to the other nodes.
    pub(crate) fn write(&mut self, writer: Writer, name: &str, user: User) -> Entry {
        let entry = self.0.entry(name.to_owned()).or_default();
        let count = entry.count(&writer).saturating_add(1);
        entry.context.insert(writer, count);
        entry.siblings = BTreeMap::from([(writer, user)]);
        entry.clone()
    }

    /// Merges another node's entry, and returns true if the table has changed. Merging is commutative, associative and
    /// idempotent.
    pub(crate) fn merge(&mut self, name: &str, other: &Entry) -> bool {
        let merged = self.0.get(name).map_or_else(|| other.clone(), |own| own.merged(other));
        let has_changed = self.0.get(name) != Some(&merged);
        self.0.insert(name.to_owned(), merged);
        has_changed
    }
}
