//! The consistency that a request asks for, and the receipt that reports the consistency it achieved.
//!
//! The number of acknowledgements, their placement (zones, and whether fallback nodes count) and their durability are
//! separate options, so that no level name hides a combination. [`Consistency::check`] rejects impossible combinations.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::id::NodeId;

/// A consistency level: the number of replicas that must answer. With N owners, a quorum is N / 2 + 1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Level {
    /// Writes only: any one node, owner or fallback, has stored the write.
    Any,
    /// This many replicas must answer.
    Count(u8),
    /// A majority of the owners.
    Quorum,
    /// Every owner.
    All,
    /// A majority of the owners in the zone of the node that received the request from the client. If fallback nodes count,
    /// those in other zones count too.
    LocalQuorum,
    /// A majority of the owners in every zone that has owners. A fallback node counts only for its own zone.
    EachQuorum,
}

/// The consistency options of one request. The default is a sloppy quorum for reads and writes, without fsync.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Consistency {
    /// The number of replies that a read waits for (R).
    pub read: Level,
    /// The number of acknowledgements that a write waits for (W).
    pub write: Level,
    /// The number of a write's acknowledgements that must come after an fsync. `None` waits for no fsync.
    pub durable: Option<Level>,
    /// The minimum number of distinct zones among a write's acknowledgements. 1 imposes no constraint.
    pub zones: u8,
    /// If true, only owners count toward the level (a strict quorum). If false, fallback nodes count too.
    pub owners_only: bool,
}

impl Default for Consistency {
    fn default() -> Self {
        Self { read: Level::Quorum, write: Level::Quorum, durable: None, zones: 1, owners_only: false }
    }
}

impl Consistency {
    /// Returns true if a write needs more than the fsyncs of any majority of the owners.
    pub(crate) fn exceeds_majority(&self, replicas: u8) -> bool {
        let exceeds = |level: Level| level == Level::EachQuorum || level.needed(replicas) > replicas / 2 + 1;
        self.zones > 1 || exceeds(self.write) || self.durable.is_some_and(exceeds)
    }

    /// Returns true if neither level asks for an owner in another zone.
    pub(crate) fn stays_in_zone(&self) -> bool {
        self.write == Level::LocalQuorum && matches!(self.read, Level::LocalQuorum | Level::Count(1))
    }

    /// Reads and writes wait for a single replica.
    pub const ONE: Self =
        Self { read: Level::Count(1), write: Level::Count(1), durable: None, zones: 1, owners_only: false };

    /// Rejects options that can never be satisfied with `replicas` owners. The error names the option and its valid
    /// range.
    pub fn check(&self, replicas: u8) -> Result<(), String> {
        if self.read == Level::Any {
            return Err("READ any is not a level: a read needs at least one owner; use READ one".into());
        }
        for (name, level) in [("READ", Some(self.read)), ("WRITE", Some(self.write)), ("DURABLE", self.durable)] {
            if let Some(Level::Count(count)) = level
                && (count == 0 || count > replicas)
            {
                return Err(format!("{name} {count} is out of range: with {replicas} replicas use 1 to {replicas}"));
            }
        }
        if self.durable == Some(Level::Any) {
            return Err("DURABLE any is not a level: use a number, quorum or all".into());
        }
        if self.write == Level::Any && self.owners_only {
            return Err("WRITE any counts stand-ins (fallback nodes), which contradicts OWNERS yes".into());
        }
        if let Some(durable) = self.durable
            && durable.needed(replicas) > self.write.needed(replicas)
        {
            return Err("DURABLE asks for more fsyncs than WRITE asks for acknowledgements: raise WRITE".into());
        }
        if self.zones == 0 || self.zones > self.write.needed(replicas).max(1) {
            return Err(format!(
                "ZONES {} cannot be met: with this WRITE level use 1 to {}",
                self.zones,
                self.write.needed(replicas).max(1)
            ));
        }
        Ok(())
    }

    /// Rejects options that ask for more zones than the cluster has. `zones` is the cluster's number of zones.
    pub fn check_zones(&self, zones: usize) -> Result<(), String> {
        if usize::from(self.zones) <= zones {
            return Ok(());
        }
        let noun = if zones == 1 { "zone" } else { "zones" };
        Err(format!("ZONES {} cannot be met: this cluster has {zones} {noun}", self.zones))
    }
}

impl Level {
    /// Returns the number of acknowledgements that this level needs with `replicas` owners, ignoring zones.
    pub fn needed(self, replicas: u8) -> u8 {
        match self {
            Level::Any => 1,
            Level::Count(count) => count,
            Level::Quorum | Level::LocalQuorum | Level::EachQuorum => replicas / 2 + 1,
            Level::All => replicas,
        }
    }

    /// Returns true if the level asks for more than half of the owners, wherever its client is.
    #[inline]
    pub(crate) fn is_majority_of(self, owners: u8) -> bool {
        !matches!(self, Level::Any | Level::Count(1) | Level::LocalQuorum) && self.needed(owners) > owners / 2
    }
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text.to_ascii_lowercase().as_str() {
            "any" => Level::Any,
            "one" => Level::Count(1),
            "two" => Level::Count(2),
            "three" => Level::Count(3),
            "quorum" => Level::Quorum,
            "all" => Level::All,
            "local-quorum" => Level::LocalQuorum,
            "each-quorum" => Level::EachQuorum,
            number => match number.parse::<u8>() {
                Ok(count) if count > 0 => Level::Count(count),
                _ => {
                    return Err(format!(
                        "'{text}' is not a level: use any, one, two, three, quorum, all, local-quorum, each-quorum or a number"
                    ));
                }
            },
        })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Level::Any => out.write_str("any"),
            Level::Count(1) => out.write_str("one"),
            Level::Count(2) => out.write_str("two"),
            Level::Count(3) => out.write_str("three"),
            Level::Count(count) => write!(out, "{count}"),
            Level::Quorum => out.write_str("quorum"),
            Level::All => out.write_str("all"),
            Level::LocalQuorum => out.write_str("local-quorum"),
            Level::EachQuorum => out.write_str("each-quorum"),
        }
    }
}

/// One node's acknowledgement of a write, or its reply to a read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ack {
    /// The node that answered.
    pub node: NodeId,
    /// The index of the node's zone among the layout's sorted zone names.
    pub zone: u16,
    /// `None` if the node is an owner; otherwise the owner for which it acted as a fallback node. In a read,
    /// an owner that is still catching up has its own ID here.
    pub stand_in_for: Option<NodeId>,
    /// True if the node had fsynced the write before it answered.
    pub fsynced: bool,
}

/// A report of which replicas took part in a request and whether they agreed. Every response has one, errors included.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Receipt {
    /// The node that coordinated the request, if the request reached one.
    pub coordinator: Option<NodeId>,
    /// The layout version under which the request ran.
    pub layout: u64,
    /// The nodes that had answered when the response was sent, including the coordinator.
    pub acks: Vec<Ack>,
    /// The number of acknowledgements that the consistency level required.
    pub needed: u8,
    /// The owners that had not answered when the response was sent.
    pub missing: Vec<NodeId>,
    /// Reads: the owners whose copy differed from the merged result.
    pub disagreed: Vec<NodeId>,
    /// Reads: the owners that lacked data. Read repair sends them the data if two anti-entropy rounds have not done so.
    pub repaired: Vec<NodeId>,
    /// Writes: true if the coordinator wrote a second time. It does so to give the write a timestamp later than a newer
    /// write that a replica reported, or to correct the write's expiry (so that it expires together with the key, or
    /// survives an expiry that has passed).
    pub stamped_again: bool,
    /// The operation ID was already known, so the operation was not applied again.
    pub duplicate: bool,
    /// True if the coordinator's pre-read showed that the write would change nothing, so it was not replicated. `acks`
    /// then lists the nodes that answered the pre-read.
    pub unchanged: bool,
    /// Reads: the number of retried increments that the result may count twice, because an owner that may have counted
    /// an earlier attempt was not asked or did not answer.
    pub doubted: u32,
    /// Microseconds from the coordinator receiving the request to its response.
    pub took_us: u64,
}

impl Receipt {
    /// Returns a key by which weaker receipts sort first: degraded ones, and then those with fewer acknowledgements.
    pub(crate) fn strength(&self) -> (bool, usize) {
        (!self.is_degraded(), self.acks.len())
    }

    /// Combines the receipts of two consecutive parts of one request. The result has the acknowledgements of the part
    /// that [`Receipt::weaker`] selects, and the missing, disagreeing and repaired nodes of both.
    pub fn and(self, other: Receipt) -> Receipt {
        let unite = |one: &[NodeId], two: &[NodeId]| {
            let mut nodes = [one, two].concat();
            nodes.sort_unstable();
            nodes.dedup();
            nodes
        };
        let missing = unite(&self.missing, &other.missing);
        let disagreed = unite(&self.disagreed, &other.disagreed);
        let repaired = unite(&self.repaired, &other.repaired);
        let doubted = self.doubted.saturating_add(other.doubted);
        let took_us = self.took_us.saturating_add(other.took_us);
        let unchanged = self.unchanged && other.unchanged;
        Receipt { missing, disagreed, repaired, unchanged, doubted, took_us, ..self.weaker(other) }
    }

    /// Returns the weaker receipt. A [degraded](Self::is_degraded) receipt is weaker than one that is not; otherwise
    /// the weaker one has fewer acknowledgements beyond the required number.
    pub fn weaker(self, other: Receipt) -> Receipt {
        let strength =
            |receipt: &Receipt| (!receipt.is_degraded(), receipt.acks.len() as i64 - i64::from(receipt.needed));
        if strength(&other) < strength(&self) { other } else { self }
    }

    /// Returns the number of owners that answered, excluding those that are still catching up.
    pub fn owners(&self) -> usize {
        self.acks.iter().filter(|ack| ack.stand_in_for.is_none()).count()
    }

    /// Returns true if fewer in-sync owners answered than the consistency level needs, so that fallback nodes, or owners
    /// that are still catching up, made up the quorum. A degraded read may miss an acknowledged write.
    pub fn is_degraded(&self) -> bool {
        self.owners() < usize::from(self.needed)
    }

    /// Returns the number of fallback nodes that answered, including owners that are still catching up.
    pub fn stand_ins(&self) -> usize {
        self.acks.len() - self.owners()
    }

    /// Returns the number of nodes that had fsynced before they answered.
    pub fn fsynced(&self) -> usize {
        self.acks.iter().filter(|ack| ack.fsynced).count()
    }

    /// Returns the number of distinct zones among the nodes that answered.
    pub fn zones(&self) -> usize {
        let mut zones: Vec<u16> = self.acks.iter().map(|ack| ack.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        zones.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_print_as_they_parse() {
        for text in ["any", "one", "two", "three", "4", "quorum", "all", "local-quorum", "each-quorum"] {
            assert_eq!(text.parse::<Level>().expect("a level").to_string(), text);
        }
        assert!("0".parse::<Level>().is_err());
        assert!("most".parse::<Level>().is_err());
    }

    #[test]
    fn impossible_combinations_are_refused() {
        let fine = Consistency::default();
        assert!(fine.check(3).is_ok());
        assert!(Consistency { read: Level::Any, ..fine }.check(3).is_err());
        assert!(Consistency { write: Level::Count(4), ..fine }.check(3).is_err());
        assert!(Consistency { write: Level::Any, owners_only: true, ..fine }.check(3).is_err());
        assert!(Consistency { write: Level::Count(1), durable: Some(Level::Quorum), ..fine }.check(3).is_err());
        assert!(Consistency { zones: 3, ..fine }.check(3).is_err());
        let apart = Consistency { zones: 2, ..fine };
        assert!(apart.check(3).is_ok() && apart.check_zones(2).is_ok());
        assert_eq!(apart.check_zones(1), Err("ZONES 2 cannot be met: this cluster has 1 zone".to_owned()));
    }

    #[test]
    fn a_receipt_is_degraded_when_too_few_in_sync_owners_answered() {
        let ack = |node, stand_in_for: Option<u64>| Ack {
            node: NodeId(node),
            zone: 0,
            stand_in_for: stand_in_for.map(NodeId),
            fsynced: false,
        };
        let is_degraded = |acks| Receipt { acks, needed: 2, ..Receipt::default() }.is_degraded();
        assert!(!is_degraded(vec![ack(1, None), ack(2, None)]));
        assert!(!is_degraded(vec![ack(1, None), ack(2, None), ack(4, Some(3))]), "the owners alone form a quorum");
        assert!(is_degraded(vec![ack(1, None), ack(4, Some(3))]), "a fallback node made up the quorum");
        assert!(is_degraded(vec![ack(1, None), ack(2, Some(2))]), "an owner is still catching up");

        let clean = Receipt { acks: vec![ack(1, None), ack(2, None)], needed: 2, ..Receipt::default() };
        let degraded = Receipt { acks: vec![ack(1, None), ack(4, Some(2)), ack(5, Some(3))], ..clean.clone() };
        assert!(clean.clone().and(degraded.clone()).is_degraded() && degraded.and(clean).is_degraded());
    }

    #[test]
    fn a_combined_receipt_is_unchanged_only_if_both_parts_are() {
        let receipt = |unchanged| Receipt { unchanged, ..Receipt::default() };
        for (first, second) in [(false, false), (false, true), (true, false), (true, true)] {
            assert_eq!(receipt(first).and(receipt(second)).unchanged, first && second);
        }
    }
}
