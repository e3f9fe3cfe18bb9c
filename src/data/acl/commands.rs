//! A user's rules for single commands, which are exceptions from its categories.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Category;
use super::catalog::{self, Base, CommandInfo, GROUPS, Selection};

/// The command for which an action is checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// A request that has no equivalent among the Redis commands, such as `tidewater explain`.
    Unnamed,
    /// The command with this name in the [`catalog`].
    Command(&'static str),
    /// A part of a request whose command is checked separately, such as the second step of a `RENAME`.
    Step,
}

/// Two disjoint sets of names from the [`catalog`]. The fields are part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CommandRules {
    /// The commands that need no category. The user's key and channel patterns still apply.
    pub(super) granted: BTreeSet<String>,
    pub(super) denied: BTreeSet<String>,
}

/// The later editions of the catalog, each with the mark of stored rules that would otherwise be mistaken for older ones.
const EDITIONS: [(u8, &str); 3] = [(2, "@2"), (3, "@3"), (4, "@4")];

fn entries(names: &BTreeSet<String>) -> impl Iterator<Item = &'static CommandInfo> {
    names.iter().filter_map(|name| catalog::named(name))
}

impl CommandRules {
    pub(super) fn is_empty(&self) -> bool {
        self.granted.is_empty() && self.denied.is_empty()
    }

    pub(super) fn serialize_stored<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.clone().stored().serialize(serializer)
    }

    pub(super) fn deserialize_stored<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer).map(Self::loaded)
    }

    /// Returns the form in which nodes store and send the rules.
    fn stored(mut self) -> Self {
        for (edition, mark) in EDITIONS {
            if self.clone().extended_to((edition, mark)) != self {
                self.granted.insert(mark.to_owned());
            }
        }
        self
    }

    /// Reverses [`Self::stored`]. Denials of an earlier edition are extended to the commands that their groups have
    /// gained: for example, a user with `-@sortedset` must not get `BZPOPMIN`. Grants never grow.
    fn loaded(self) -> Self {
        EDITIONS.into_iter().fold(self, Self::extended_to)
    }

    fn extended_to(mut self, (edition, mark): (u8, &str)) -> Self {
        let names_added = entries(&self.granted).chain(entries(&self.denied)).any(|it| it.edition == edition);
        if self.granted.remove(mark) || names_added || self.denied.is_empty() {
            return self;
        }
        let first = self.clone();
        let denied = Vec::from_iter(entries(&first.denied));
        for command in catalog::all().filter(|command| command.edition == edition) {
            let is_in_denied_group = command.groups.iter().any(|group| {
                let mut peers = Vec::from_iter(Selection::Group(group).commands().filter(|it| it.edition < edition));
                // A later rule for a category may have removed a group's other commands. `XREAD` is the first read in
                // `@blocking`, so it follows the whole group.
                if peers.iter().any(|other| other.base == command.base) {
                    peers.retain(|other| other.base == command.base);
                }
                !peers.is_empty() && peers.iter().all(|other| first.denied.contains(other.name))
            });
            // A group with exceptions, as in `-@sortedset +zadd`, must not open another way to the same data.
            let is_alike = |other: &CommandInfo| other.base == command.base && other.is_in("sortedset");
            if is_in_denied_group || is_alike(command) && denied.iter().copied().any(is_alike) {
                self.denied.insert(command.name.to_owned());
            }
        }
        self
    }

    pub(super) fn set(&mut self, selection: Selection, is_granted: bool) {
        let Self { granted, denied } = self;
        let (into, from) = if is_granted { (granted, denied) } else { (denied, granted) };
        for command in selection.commands() {
            from.remove(command.name);
            into.insert(command.name.to_owned());
        }
    }

    /// Drops the rules that a later rule for `category` contradicts. For example, `-del +@write` allows `DEL`.
    pub(super) fn yield_to(&mut self, category: Category, is_granted: bool) {
        let contradicted = if is_granted { &mut self.denied } else { &mut self.granted };
        // `-@admin` removes the flushes however they were granted, so that `+@keyspace -@admin` cannot empty the cluster.
        let removes_flushes = category == Category::Admin && !is_granted;
        let is_affected =
            |command: &CommandInfo| command.belongs_to(category) || (removes_flushes && command.base == Base::Flush);
        contradicted.retain(|name| !catalog::named(name).is_some_and(is_affected));
    }

    /// Returns true if a granted command makes `category` unnecessary in `scope`.
    pub(super) fn waives(&self, category: Category, scope: Scope) -> bool {
        match (scope, category) {
            (Scope::Command(name), _) => self.granted.contains(name),
            (Scope::Step, Category::Read | Category::Write) => entries(&self.granted).any(CommandInfo::uses_keys),
            (Scope::Step, Category::PubSub) => entries(&self.granted).any(|command| command.belongs_to(category)),
            (Scope::Step, Category::Monitor | Category::Admin) | (Scope::Unnamed, _) => false,
        }
    }

    /// Returns a denied command of `category` whose work an unnamed request on one key could do. For example,
    /// `tidewater explain` shows the value that `-get` withholds. No such request does the work of a dangerous command.
    pub(super) fn denied_on_a_key(&self, category: Category) -> Option<&'static str> {
        let is_comparable =
            |command: &&CommandInfo| command.base == Base::Category(category) && !command.is_in("dangerous");
        entries(&self.denied).find(is_comparable).map(|command| command.name)
    }

    /// Returns true if the rules deny the command `name`. `DUMP` and `RESTORE` handle a value of any type, so they would bypass the
    /// denial of another read or write. Such a user needs a grant for them.
    pub(super) fn denies(&self, name: &str) -> bool {
        let bypasses = |category| !self.granted.contains(name) && self.denied_on_a_key(category).is_some();
        self.denied.contains(name)
            || name == "dump" && bypasses(Category::Read)
            || name == "restore" && bypasses(Category::Write)
    }

    pub(super) fn intersect(&self, other: &Self) -> Self {
        Self { granted: &self.granted & &other.granted, denied: &self.denied | &other.denied }
    }

    /// Returns few selections that together name exactly the granted commands, or the denied ones. `has_admin` is true
    /// if the user has `@admin`, which no selection may change.
    pub(super) fn selections(&self, is_granted: bool, has_admin: bool) -> Vec<Selection> {
        let names = if is_granted { &self.granted } else { &self.denied };
        let groups =
            GROUPS.into_iter().map(Selection::Group).filter(|group| !group.includes_admin() || has_admin == is_granted);
        let single = entries(names).flat_map(|command| [command.container(), command.name]).map(Selection::Name);
        let (mut covered, mut selections) = (BTreeSet::new(), Vec::new());
        for selection in groups.chain(single) {
            let before = covered.len();
            if before == names.len() {
                break;
            }
            if selection.commands().all(|command| names.contains(command.name)) {
                covered.extend(selection.commands().map(|command| command.name));
                selections.extend((covered.len() > before).then_some(selection));
            }
        }
        selections
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_of_the_second_edition_covers_the_later_commands_of_its_group() {
        for group in ["fast", "slow", "blocking", "list", "keyspace"] {
            let mut current = CommandRules::default();
            current.set(Selection::Group(group), false);
            let mut second = current.clone();
            second.denied.retain(|name| catalog::named(name).unwrap().edition < 3);
            assert_eq!(second.clone().loaded(), current, "{group}");
            assert_eq!(second.clone().stored().loaded(), second, "{group}");
        }
    }

    #[test]
    fn only_a_grant_lets_dump_or_restore_bypass_another_denial() {
        for (name, wanted) in [("get", [true, false]), ("del", [false, true]), ("keys", [false, false])] {
            let mut rules = CommandRules { denied: [name.to_owned()].into(), ..CommandRules::default() };
            assert_eq!(["dump", "restore"].map(|it| rules.denies(it)), wanted, "{name}");
            rules.set(Selection::Name("dump"), true);
            assert!(!rules.denies("dump"), "{name}");
        }
    }

    #[test]
    fn a_stored_denial_of_a_group_covers_the_commands_that_the_group_has_gained() {
        for (group, is_granted) in [("sortedset", false), ("sortedset", true), ("fast", false), ("hash", false)] {
            let mut current = CommandRules::default();
            current.set(Selection::Group(group), is_granted);
            let mut first = current.clone();
            for names in [&mut first.granted, &mut first.denied] {
                names.retain(|name| catalog::named(name).unwrap().edition == 1);
            }
            if group == "fast" {
                // The stored names cannot show whether the user denied `@sortedset` too, with exceptions.
                let added = Selection::Group("sortedset").commands().filter(|command| command.edition > 1);
                current.denied.extend(added.map(|command| command.name.to_owned()));
            }
            assert_eq!(first.clone().loaded(), if is_granted { first.clone() } else { current }, "{group}");
            // The same commands, named one by one under the second edition, stay as they are.
            assert_eq!(first.clone().stored().loaded(), first, "{group}");
        }
    }
}
