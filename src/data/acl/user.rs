//! One user: its logins and its rights.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::catalog::{self, Base};
use super::commands::{CommandRules, Scope};
use super::password::{PasswordHash, Salt};
use super::{Action, Category, Missing};
use crate::data::glob;

/// The categories of `+@all`, as a bit set.
pub(super) const ALL_CATEGORIES: u8 = 31;
/// The limit on steps when matching one key or channel name against one pattern. Exceeding it counts as no match.
const STEPS_MAX: usize = 1 << 20;
const EVERYTHING: &[u8] = b"*";

/// A set of glob patterns. A set that contains `*` contains no other pattern.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Patterns(BTreeSet<Bytes>);

impl Patterns {
    fn everything() -> Self {
        Self(BTreeSet::from([Bytes::from_static(EVERYTHING)]))
    }

    fn is_everything(&self) -> bool {
        self.0.contains(EVERYTHING)
    }

    pub(super) fn add(&mut self, pattern: &Bytes) {
        if &pattern[..] == EVERYTHING {
            *self = Self::everything();
        } else if !self.is_everything() {
            self.0.insert(pattern.clone());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter()
    }

    pub(super) fn contains(&self, pattern: &[u8]) -> bool {
        self.0.contains(pattern)
    }

    fn matches(&self, name: &[u8]) -> bool {
        self.is_everything()
            || self.iter().any(|pattern| {
                let mut steps_left = STEPS_MAX;
                glob::matches(pattern, name, &mut steps_left) == Some(true)
            })
    }

    fn intersect(&self, other: &Self) -> Self {
        match (self.is_everything(), other.is_everything()) {
            (true, _) => other.clone(),
            (_, true) => self.clone(),
            _ => Self(&self.0 & &other.0),
        }
    }
}

/// A user. The default value is a user that does not exist. The fields are part of the stored format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct User {
    #[serde(serialize_with = "CommandRules::serialize_stored", deserialize_with = "CommandRules::deserialize_stored")]
    pub(super) commands: CommandRules,
    pub exists: bool,
    pub is_enabled: bool,
    /// True if any password is accepted (`nopass`). For `default`, this applies only on a node without `resp.passwords`.
    pub needs_no_password: bool,
    /// True if the node's `resp.passwords` are accepted. This applies only to `default`.
    pub accepts_configured: bool,
    pub salt: Salt,
    pub passwords: BTreeSet<PasswordHash>,
    /// A bit set of [`Category`] values.
    pub(super) categories: u8,
    pub(super) readable: Patterns,
    pub(super) writable: Patterns,
    pub(super) channels: Patterns,
    /// The number of times that the user has been disabled or deleted. A login ends when this changes, so an idle
    /// connection does not inherit the rights of a later user with the same name.
    pub logouts: u64,
}

impl User {
    /// Returns `default` as it is before any change: it has every right, and the passwords of the node's configuration.
    pub(crate) fn initial_default() -> Self {
        Self {
            exists: true,
            is_enabled: true,
            needs_no_password: true,
            accepts_configured: true,
            categories: ALL_CATEGORIES,
            readable: Patterns::everything(),
            writable: Patterns::everything(),
            channels: Patterns::everything(),
            ..Self::default()
        }
    }

    /// Returns the rights of a client certificate that names no user.
    pub(crate) fn of_certificate(is_admin: bool) -> Self {
        let categories = if is_admin { ALL_CATEGORIES } else { ALL_CATEGORIES & !(Category::Admin as u8) };
        Self { categories, ..Self::initial_default() }
    }

    /// Returns the tombstone that replaces this user.
    pub(crate) fn deleted(&self) -> Self {
        Self { logouts: self.logouts.saturating_add(1), ..Self::default() }
    }

    /// Returns the fingerprints of the user's passwords in hexadecimal.
    pub(crate) fn fingerprints(&self) -> impl Iterator<Item = String> {
        self.passwords.iter().map(|hash| hex::encode(hash.fingerprint()))
    }

    pub(super) fn has(&self, category: Category) -> bool {
        self.categories & category as u8 != 0
    }

    /// Returns true if the user has rules for single commands.
    pub(crate) fn has_command_rules(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Returns true if the user may perform every action.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.categories == ALL_CATEGORIES
            && self.commands.denied.is_empty()
            && [&self.readable, &self.writable, &self.channels].into_iter().all(Patterns::is_everything)
    }

    /// Checks an action that belongs to no command.
    #[cfg(test)]
    pub(super) fn permits<'a>(&self, action: Action<'a>) -> Result<(), Missing<'a>> {
        self.permits_in(Scope::Unnamed, action)
    }

    /// Checks the user's rights for an action. The caller checks that the login is valid.
    pub(crate) fn permits_in<'a>(&self, scope: Scope, action: Action<'a>) -> Result<(), Missing<'a>> {
        let denied = match (scope, action) {
            (Scope::Command(name), _) => self.commands.denies(name).then_some(name),
            (Scope::Unnamed, Action::Read(_) | Action::Inspect(_)) => self.commands.denied_on_a_key(Category::Read),
            (Scope::Unnamed, Action::Write(_)) => self.commands.denied_on_a_key(Category::Write),
            (Scope::Unnamed | Scope::Step, _) => None,
        };
        if let Some(name) = denied {
            return Err(Missing::Command(name));
        }
        let permits = |action| self.permits_in(scope, action);
        let require = |holds: bool, missing: Missing<'a>| if holds { Ok(()) } else { Err(missing) };
        let category = |category: Category| {
            require(self.has(category) || self.commands.waives(category, scope), Missing::Category(category))
        };
        match action {
            Action::Connect => Ok(()),
            Action::Monitor if self.has(Category::Read) || self.has(Category::Admin) => Ok(()),
            Action::Monitor => category(Category::Monitor),
            Action::Scan => category(Category::Read),
            Action::Use(wanted) => category(wanted),
            Action::Read(key) => category(Category::Read).and(require(self.readable.matches(key), Missing::Key(key))),
            Action::Inspect(key) => {
                let is_allowed = self.readable.matches(key) || self.writable.matches(key);
                category(Category::Read).and(require(is_allowed, Missing::Key(key)))
            }
            Action::Write(key) => category(Category::Write).and(require(self.writable.matches(key), Missing::Key(key))),
            Action::ReadWrite(key) => permits(Action::Write(key)).and(permits(Action::Read(key))),
            Action::WriteAll => {
                category(Category::Write).and(require(self.writable.is_everything(), Missing::Key(EVERYTHING)))
            }
            Action::Touch(key) => {
                let is_allowed = permits(Action::Read(key)).is_ok() || permits(Action::Write(key)).is_ok();
                require(is_allowed, Missing::Key(key))
            }
            Action::Channel(name) => {
                category(Category::PubSub).and(require(self.channels.matches(name), Missing::Channel(name)))
            }
            Action::ChannelPattern(pattern) => {
                let is_allowed = self.channels.is_everything() || self.channels.contains(pattern);
                category(Category::PubSub).and(require(is_allowed, Missing::Channel(pattern)))
            }
            Action::Maintain | Action::Admin => category(Category::Admin),
        }
    }

    /// Returns the user that has only the logins and rights which both `self` and `other` have. This is commutative,
    /// associative and idempotent.
    pub(crate) fn intersect(&self, other: &Self) -> Self {
        Self {
            exists: self.exists && other.exists,
            is_enabled: self.is_enabled && other.is_enabled,
            needs_no_password: self.needs_no_password && other.needs_no_password,
            accepts_configured: self.accepts_configured && other.accepts_configured,
            // Hashes with different salts differ, so a password remains only if the salts are equal.
            salt: self.salt.max(other.salt),
            passwords: &self.passwords & &other.passwords,
            categories: self.categories & other.categories,
            readable: self.readable.intersect(&other.readable),
            writable: self.writable.intersect(&other.writable),
            channels: self.channels.intersect(&other.channels),
            logouts: self.logouts.max(other.logouts),
            commands: self.commands.intersect(&other.commands),
        }
    }

    /// Returns true if this user has no login or right that `other` lacks.
    pub(crate) fn is_within(&self, other: &Self) -> bool {
        let commands = self.commands.clone();
        self.commands.granted.is_subset(&other.commands.granted)
            && !other.commands.denied.iter().any(|name| self.may_run(name))
            && Self { salt: self.salt, logouts: self.logouts, commands, ..self.intersect(other) } == *self
    }

    /// Returns true if the user may run the command `name` of the [`catalog`], given suitable keys or channels.
    pub(crate) fn may_run(&self, name: &str) -> bool {
        let Some(command) = catalog::named(name).filter(|_| self.exists) else { return false };
        let permits = |action| self.permits_in(Scope::Command(command.name), action).is_ok();
        match command.base {
            Base::Login => permits(Action::Connect),
            Base::Category(Category::Monitor) => permits(Action::Monitor),
            Base::Category(category) => permits(Action::Use(category)),
            Base::Flush => permits(Action::Admin) && permits(Action::Use(Category::Write)),
            Base::Script => permits(Action::Use(Category::Read)) || permits(Action::Use(Category::Write)),
        }
    }
}
