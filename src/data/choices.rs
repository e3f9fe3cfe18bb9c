//! Consistency options that may each be left unset (*open*), and the key policies that are built from them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::consistency::{Consistency, Level};
use super::id::Namespace;
use super::op::Key;

/// The options that a request names itself, or that a policy sets. `None` leaves an option open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Choices {
    pub read: Option<Level>,
    pub write: Option<Level>,
    pub durable: Choice<Level>,
    pub zones: Option<u8>,
    pub owners_only: Option<bool>,
    pub max_age_ms: Choice<u32>,
    /// The level to settle for if too few nodes can be reached.
    pub fallback: Choice<Level>,
}

/// An option that can be turned off.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Choice<T> {
    #[default]
    Open,
    Off,
    On(T),
}

impl<T> Choice<T> {
    /// Returns this choice, or `other` if this one is open.
    pub fn or(self, other: Self) -> Self {
        if let Self::Open = self { other } else { self }
    }

    pub fn value(self) -> Option<T> {
        if let Self::On(value) = self { Some(value) } else { None }
    }
}

impl<T> From<Option<T>> for Choice<T> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Off, Self::On)
    }
}

impl Choices {
    /// Returns the choices of a request that asks for exactly `consistency`.
    pub fn exactly(Consistency { read, write, durable, zones, owners_only }: Consistency) -> Self {
        Self {
            read: Some(read),
            write: Some(write),
            durable: Choice::from(durable),
            zones: Some(zones),
            owners_only: Some(owners_only),
            ..Self::default()
        }
    }

    /// Infers which options a request has set, if its sender does not list them: those that differ from the default. A request for
    /// a strict quorum also counts as setting both levels, because its guarantee depends on them.
    pub fn implied(asked: Consistency) -> Self {
        let usual = Consistency::default();
        Self {
            read: Some(asked.read).filter(|read| asked.owners_only || *read != usual.read),
            write: Some(asked.write).filter(|write| asked.owners_only || *write != usual.write),
            durable: asked.durable.map_or(Choice::Open, Choice::On),
            zones: Some(asked.zones).filter(|zones| *zones != usual.zones),
            owners_only: asked.owners_only.then_some(true),
            ..Self::default()
        }
    }

    /// Returns these choices, with the open options taken from `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            read: self.read.or(other.read),
            write: self.write.or(other.write),
            durable: self.durable.or(other.durable),
            zones: self.zones.or(other.zones),
            owners_only: self.owners_only.or(other.owners_only),
            max_age_ms: self.max_age_ms.or(other.max_age_ms),
            fallback: self.fallback.or(other.fallback),
        }
    }

    /// Returns the chosen consistency, with the open options taken from `default`.
    pub fn consistency(self, default: Consistency) -> Consistency {
        Consistency {
            read: self.read.unwrap_or(default.read),
            write: self.write.unwrap_or(default.write),
            durable: self.durable.or(default.durable.into()).value(),
            zones: self.zones.unwrap_or(default.zones),
            owners_only: self.owners_only.unwrap_or(default.owners_only),
        }
    }

    /// Returns true if any option says which replicas must answer.
    pub fn names_replicas(self) -> bool {
        Self { max_age_ms: Choice::Open, fallback: Choice::Open, ..self } != Self::default()
    }

    /// Returns the chosen options as (name, value), in the words of the command line.
    pub fn options(self) -> Vec<(&'static str, String)> {
        fn text<T>(choice: Choice<T>, show: impl Fn(T) -> String) -> Option<String> {
            match choice {
                Choice::Open => None,
                Choice::Off => Some("none".to_owned()),
                Choice::On(value) => Some(show(value)),
            }
        }
        let level = |level: Level| level.to_string();
        let options = [
            ("read", self.read.map(level)),
            ("write", self.write.map(level)),
            ("durable", text(self.durable, level)),
            ("zones", self.zones.map(|zones| zones.to_string())),
            ("owners", self.owners_only.map(|is_strict| if is_strict { "yes" } else { "no" }.to_owned())),
            ("max-age", text(self.max_age_ms, |ms| format!("{ms}ms"))),
            ("fallback", text(self.fallback, level)),
        ];
        options.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

impl Choice<Level> {
    /// Parses a level, or `none`.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("none") { Ok(Self::Off) } else { text.parse().map(Self::On) }
    }
}

/// Rejects a fallback level that a cluster with `replicas` owners can never meet.
pub(crate) fn check_fallback(level: Level, replicas: u8) -> Result<(), String> {
    match level {
        Level::Count(count) if count == 0 || count > replicas => {
            Err(format!("FALLBACK {count} is out of range: with {replicas} replicas use 1 to {replicas}"))
        }
        _ => Ok(()),
    }
}

impl Consistency {
    /// Returns this consistency, with each option for writes raised to that of `other`.
    pub(crate) fn with_writes_of(self, other: Self, replicas: u8) -> Self {
        let strength = |level: &Level| (level.needed(replicas), *level == Level::EachQuorum, *level != Level::Any);
        Self {
            write: std::cmp::max_by_key(self.write, other.write, strength),
            durable: self.durable.into_iter().chain(other.durable).max_by_key(strength),
            zones: self.zones.max(other.zones),
            ..self
        }
    }

    /// Returns the consistency of a request that settles for `fallback`. No level rises, fallback nodes count, and one zone
    /// is enough. A write that has asked for fsyncs still waits for as many as its new level allows.
    pub(crate) fn lowered(self, fallback: Level, replicas: u8) -> Self {
        let lower = |asked: Level, to: Level| {
            if asked == Level::Any || asked.needed(replicas) < to.needed(replicas) { asked } else { to }
        };
        let counted = if fallback == Level::Any { Level::Count(1) } else { fallback };
        Self {
            read: lower(self.read, counted),
            write: lower(self.write, fallback),
            durable: self.durable.map(|durable| lower(durable, counted)),
            zones: 1,
            owners_only: false,
        }
    }
}

/// What a policy does to the commands on its keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Rule {
    Serial,
    /// These options apply unless a request names them itself.
    Levels(Choices),
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Self::Levels(choices) = self else { return out.write_str("serial") };
        let options: Vec<String> = choices.options().iter().map(|(name, value)| format!("{name} {value}")).collect();
        out.write_str(&options.join(", "))
    }
}

/// The rule for the keys of one database that have a prefix.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct KeyPolicy {
    pub namespace: Namespace,
    pub prefix: Bytes,
    pub rule: Rule,
}

impl KeyPolicy {
    #[inline]
    pub fn covers(&self, key: &Key) -> bool {
        key.namespace == self.namespace && key.bytes.starts_with(&self.prefix)
    }

    /// Returns the prefix as printable ASCII.
    pub fn name(&self) -> String {
        self.prefix.escape_ascii().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fallback_raises_no_level_and_is_always_valid() {
        let (one, usual) = (Level::Count(1), Consistency::default());
        let strict = Consistency { write: Level::All, durable: Some(Level::All), zones: 2, owners_only: true, ..usual };
        for (asked, fallback, expected) in [
            (usual, one, Consistency::ONE),
            (usual, Level::Any, Consistency { write: Level::Any, ..Consistency::ONE }),
            (usual, Level::All, usual),
            (Consistency::ONE, Level::Quorum, Consistency::ONE),
            (Consistency { write: Level::Any, ..usual }, one, Consistency { write: Level::Any, ..Consistency::ONE }),
            (strict, Level::Quorum, Consistency { durable: Some(Level::Quorum), ..usual }),
            (strict, Level::Any, Consistency { write: Level::Any, durable: Some(one), ..Consistency::ONE }),
        ] {
            assert_eq!(asked.lowered(fallback, 3), expected, "{asked:?}, {fallback}");
            assert_eq!(expected.check(3), Ok(()));
        }
    }

    #[test]
    fn a_strict_quorum_implies_its_levels() {
        assert_eq!(Choices::implied(Consistency::default()), Choices::default());
        let strict = Consistency { owners_only: true, ..Consistency::default() };
        assert_eq!(Choices::implied(strict).consistency(Consistency::ONE), strict);
    }

    #[test]
    fn an_option_that_is_turned_off_overrides_a_default() {
        let choices = Choices { durable: Choice::Off, fallback: Choice::Off, ..Choices::default() };
        let durable = Consistency { durable: Some(Level::Quorum), ..Consistency::default() };
        assert_eq!(choices.consistency(durable), Consistency::default());
        assert_eq!(Rule::Levels(choices).to_string(), "durable none, fallback none");
    }
}
