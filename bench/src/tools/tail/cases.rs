//! The faults and the commands that the tool combines, and the bound for each pair.

use clap::ValueEnum;
use serde::Serialize;

/// A fault of the last node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Fault {
    Kill,
    Freeze,
    Cut,
    OneWay,
    Link,
    Slow,
}

impl Fault {
    /// Returns the fault in scenario syntax.
    pub(super) fn text(self, nodes: u16) -> String {
        let others = (1..nodes).map(|number| format!("n{number}")).collect::<Vec<_>>().join(",");
        match self {
            Self::Kill => format!("kill n{nodes}"),
            Self::Freeze => format!("pause n{nodes}"),
            Self::Cut => format!("partition n{nodes} | {others}"),
            Self::OneWay => format!("cut n{nodes} -> {others}"),
            Self::Link => format!("partition n{nodes} | n1"),
            Self::Slow => format!("delay n{nodes} | {others} 100ms"),
        }
    }

    /// The time after which no request may wait for the failed node any more.
    pub(super) fn settling_s(self) -> f64 {
        if self == Self::Slow { 3.0 } else { 1.0 }
    }

    /// The commands that have a bound under this fault. The Rust client is also a client of a slow node, so it has none then.
    pub(super) fn commands(self) -> Vec<Command> {
        use Command::{Delete, Fallback, Get, Native, Pop, Returned, Script, Serial, Set, Transaction};
        let mut commands = vec![Get, Set, Pop, Delete, Transaction, Script, Serial];
        match self {
            Self::Slow => {}
            Self::Cut => commands.extend([Native, Fallback, Returned]),
            _ => commands.extend([Native, Returned]),
        }
        commands
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Get,
    Set,
    Pop,
    Delete,
    Transaction,
    Script,
    Serial,
    /// A write of the Rust client, which reaches every node.
    Native,
    /// A write with a fallback level, through the node that is cut off.
    Fallback,
    /// A write at quorum through the failed node, once the fault has ended.
    Returned,
}

impl Command {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Set => "SET",
            Self::Pop => "LPOP",
            Self::Delete => "DEL",
            Self::Transaction => "MULTI",
            Self::Script => "EVAL",
            Self::Serial => "serial SET",
            Self::Native => "Rust client",
            Self::Fallback => "fallback level",
            Self::Returned => "returned node",
        }
    }

    /// The bound that `docs/failures.md` states. A slow node has a bound only after its settling time.
    pub(super) fn bound_ms(self, fault: Fault) -> Option<f64> {
        let needs_first_owner = matches!(self, Self::Pop | Self::Delete | Self::Transaction | Self::Script);
        match fault {
            Fault::Slow => None,
            Fault::Freeze | Fault::Cut | Fault::OneWay if needs_first_owner => Some(600.0),
            _ if matches!(self, Self::Serial | Self::Returned) => Some(250.0),
            _ => Some(150.0),
        }
    }

    /// Returns true if a node cannot repeat the command, so that it may fail if it was already sent to the failed node.
    pub(super) fn may_fail_in_flight(self) -> bool {
        matches!(self, Self::Pop | Self::Transaction | Self::Script)
    }

    pub(super) fn key(self, tag: &str) -> String {
        format!("{{{tag}}}:{self:?}")
    }

    /// Returns the Redis command that stores the data for the request of this round.
    pub(super) fn preload(self, key: &str, round: usize) -> Option<String> {
        match self {
            Self::Get => Some(format!("SET {key} {round}")),
            Self::Pop => Some(format!("RPUSH {key} {round}")),
            Self::Delete => Some(format!("SET {key}:{round} 1")),
            _ => None,
        }
    }

    /// Returns the Redis commands of one request. Spaces separate their arguments.
    pub(super) fn lines(self, key: &str, round: usize) -> Vec<String> {
        match self {
            Self::Get => vec![format!("GET {key}")],
            Self::Set | Self::Native | Self::Returned => vec![format!("SET {key} {round}")],
            Self::Pop => vec![format!("LPOP {key}")],
            Self::Delete => vec![format!("DEL {key}:{round}")],
            Self::Transaction => {
                vec!["MULTI".to_owned(), format!("INCR {key}"), format!("EXPIRE {key} 600"), "EXEC".to_owned()]
            }
            Self::Script => vec![format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}")],
            Self::Serial => vec![format!("TW.WITH SERIAL yes -- SET {key} {round}")],
            Self::Fallback => vec![format!("TW.WITH FALLBACK one -- SET {key} {round}")],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::schedule::parse;

    #[test]
    fn every_fault_is_a_valid_scenario() {
        let nodes = ["n1", "n2", "n3", "n4", "n5"].map(String::from);
        for fault in Fault::value_variants() {
            parse(&format!("at 0s {} for 6s", fault.text(5))).unwrap().check(&nodes, true).unwrap();
        }
    }
}
