//! Policies: rules in the cluster record that choose the consistency of all commands on some keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::layout::Layout;
use super::record::{CommandError, Record};
use crate::data::choices::{Choices, KeyPolicy, Rule, check_fallback};
use crate::data::consistency::Consistency;
use crate::data::id::Namespace;
use crate::data::op::Key;

/// The limits on a cluster's policies. Every request compares its key with all of them.
const POLICIES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 256;

/// The keys that a policy covers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub namespace: Namespace,
    pub prefix: Bytes,
}

impl Policy {
    pub(crate) fn new(namespace: Namespace, prefix: impl Into<Bytes>) -> Self {
        Self { namespace, prefix: prefix.into() }
    }

    pub(crate) fn with_rule(&self, rule: Rule) -> KeyPolicy {
        KeyPolicy { namespace: self.namespace, prefix: self.prefix.clone(), rule }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "the prefix \"{}\" in database {}", self.prefix.escape_ascii(), self.namespace.0)
    }
}

/// Fails unless a cluster may have policies that make the keys `serial` serial, and give others these `levels`.
pub(crate) fn validate(serial: &BTreeSet<Policy>, levels: &BTreeMap<Policy, Choices>) -> Result<(), CommandError> {
    let all = || serial.iter().chain(levels.keys());
    Err(CommandError::BadPolicy(match all().map(|policy| policy.prefix.len()).max() {
        Some(bytes) if bytes > PREFIX_BYTES_MAX => {
            format!("the prefix has {bytes} bytes; at most {PREFIX_BYTES_MAX} are allowed")
        }
        _ if all().count() > POLICIES_MAX => format!("a cluster can have at most {POLICIES_MAX} policies"),
        _ if all().any(|policy| policy.namespace.0 >= Namespace::COUNT) => {
            format!("the database must be from 0 to {}", Namespace::COUNT - 1)
        }
        _ => match levels.keys().find(|policy| serial.contains(policy)) {
            Some(policy) => format!("keys with {policy} are serial; remove that policy first"),
            None => return Ok(()),
        },
    }))
}

impl Record {
    /// Returns all policies, in the order in which a key is compared with them: the longest prefix comes first.
    pub(crate) fn key_policies(&self) -> Vec<KeyPolicy> {
        let levels = self.levels.iter().map(|(policy, choices)| policy.with_rule(Rule::Levels(*choices)));
        let mut all: Vec<_> = self.policies.iter().map(|policy| policy.with_rule(Rule::Serial)).chain(levels).collect();
        all.sort_by_key(|policy| std::cmp::Reverse(policy.prefix.len()));
        all
    }

    /// Returns the policy that would apply to the keys of `policy` without it.
    pub(crate) fn wider_policy(&self, policy: &Policy) -> Option<KeyPolicy> {
        let shortest = Key { namespace: policy.namespace, bytes: policy.prefix.clone() };
        self.key_policies().into_iter().find(|other| other.covers(&shortest) && other.prefix != policy.prefix)
    }

    /// Returns the next record, in which the keys of `policy` have this rule, or none.
    pub(super) fn with_policy(&self, policy: &Policy, rule: Option<Rule>) -> Result<Self, CommandError> {
        let mut next = self.successor();
        next.levels.remove(policy);
        match rule {
            None => drop(next.policies.remove(policy)),
            Some(Rule::Serial) => drop(next.policies.insert(policy.clone())),
            Some(Rule::Levels(choices)) => {
                for layout in [&self.layout, self.target()] {
                    check_levels(layout, choices).map_err(CommandError::BadPolicy)?;
                }
                next.levels.insert(policy.clone(), choices);
            }
        }
        validate(&next.policies, &next.levels)?;
        Ok(next)
    }

    /// Returns the policies that `layout` cannot meet without the evicted members.
    pub(crate) fn unmet_policies(&self, layout: &Layout) -> Vec<UnmetPolicy> {
        let mut layout = layout.clone();
        layout.members.retain(|member| !self.evicted.contains(&member.id));
        let unmet = |(policy, choices): (&Policy, &Choices)| {
            Some(UnmetPolicy { policy: policy.clone(), cause: check_levels(&layout, *choices).err()? })
        };
        self.levels.iter().filter_map(unmet).collect()
    }
}

/// A policy that asks for more replicas or zones than a layout has.
#[derive(Clone, Debug)]
pub(crate) struct UnmetPolicy {
    pub policy: Policy,
    cause: String,
}

impl fmt::Display for UnmetPolicy {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "commands fail under the policy for {} ({})", self.policy, self.cause)
    }
}

fn check_levels(layout: &Layout, choices: Choices) -> Result<(), String> {
    let consistency = choices.consistency(Consistency::default());
    consistency.check_zones(layout.zones().len())?;
    consistency.check(layout.replicas)?;
    choices.fallback.value().map_or(Ok(()), |level| check_fallback(level, layout.replicas))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::choices::Choice;
    use crate::data::consistency::Level;
    use crate::data::id::NodeId;
    use crate::ring::record::Command;
    use crate::ring::record::tests::finalized;
    use crate::ring::recovery::Recovery;
    use crate::ring::view::View;

    fn add(record: &Record, db: u16, prefix: impl Into<Bytes>) -> Result<Record, CommandError> {
        record.after(&Command::AddPolicy(Policy::new(Namespace(db), prefix)), |_| true)
    }

    #[test]
    fn a_policy_covers_one_prefix_of_one_database_through_a_recovery_and_its_layout_change() {
        let record = add(&finalized(3, &["a", "b", "c"]), 1, "lock:").unwrap();
        let recovery = Recovery { epoch: 2, lost: [NodeId::from_name("c")].into(), moved: Vec::new() };
        let recovered = record.after(&Command::Recover(recovery), |_| false).unwrap();
        let keys = [(1, "lock:a"), (1, "lock"), (0, "lock:a")];
        for view in std::iter::successors(Some(recovered), Record::advanced).map(|record| View::of_record(&record)) {
            let covered = keys.map(|(db, key)| view.is_serial(&Key { namespace: Namespace(db), bytes: key.into() }));
            assert_eq!(covered, [true, false, false]);
        }
    }

    #[test]
    fn a_policy_must_suit_both_layouts_of_a_change() {
        let before = finalized(3, &["a", "b", "c"]);
        let shrinking = before.after(&Command::Apply(Layout { replicas: 2, ..before.layout.successor() }), |_| true);
        let set = |count| {
            let choices = Choices { write: Some(Level::Count(count)), ..Choices::default() };
            shrinking.as_ref().unwrap().after(&Command::SetLevels(Policy::new(Namespace(0), "x"), choices), |_| true)
        };
        assert!(set(2).is_ok() && matches!(set(3), Err(CommandError::BadPolicy(_))));
    }

    #[test]
    fn policies_are_limited() {
        let empty = finalized(1, &["a"]);
        let full = (0..64).fold(empty.clone(), |record, byte| add(&record, 0, vec![byte; 256]).unwrap());
        for (refused, cause) in [
            (add(&full, 0, "x"), "at most 64"),
            (add(&empty, 0, vec![0; 257]), "at most 256"),
            (add(&empty, 16, "x"), "0 to 15"),
        ] {
            assert!(refused.unwrap_err().to_string().contains(cause), "{cause}");
        }
    }

    fn set(record: &Record, prefix: &'static str, choices: Choices) -> Result<Record, CommandError> {
        record.after(&Command::SetLevels(Policy::new(Namespace(0), prefix), choices), |_| true)
    }

    #[test]
    fn the_longest_prefix_wins_whichever_rule_it_has() {
        let one = Choices::exactly(Consistency::ONE);
        let record = set(&add(&finalized(3, &["a", "b", "c"]), 0, "a:").unwrap(), "", one).unwrap();
        let record = set(&record, "a:soft:", one).unwrap();
        let is_serial =
            |record: &Record| ["b", "a:1", "a:soft:1"].map(|key| View::of_record(record).is_serial(&Key::new(key)));
        assert_eq!(is_serial(&record), [false, true, false]);
        assert_eq!(is_serial(&add(&record, 0, "").unwrap()), [true, true, false]);
        let removal = Command::RemovePolicy(Policy::new(Namespace(0), "a:soft:"));
        assert_eq!(is_serial(&record.after(&removal, |_| true).unwrap()), [false, true, true]);
    }

    #[test]
    fn levels_must_be_possible_and_replace_no_serial_policy() {
        let (record, none) = (add(&finalized(3, &["a", "b", "c"]), 0, "lock:").unwrap(), Choices::default());
        let one = Choices::exactly(Consistency::ONE);
        for (refused, cause) in [
            (set(&record, "lock:", one), "remove that policy first"),
            (set(&record, "x", Choices { read: Some(Level::Any), ..none }), "READ any"),
            (set(&record, "x", Choices { durable: Choice::On(Level::All), ..none }), "raise WRITE"),
            (set(&record, "x", Choices { fallback: Choice::On(Level::Count(4)), ..none }), "FALLBACK 4"),
        ] {
            assert!(refused.unwrap_err().to_string().contains(cause), "{cause}");
        }
    }
}
