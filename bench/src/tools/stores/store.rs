//! The compared stores, and what each one promises.

use clap::ValueEnum;

use super::cassandra::{Installation, Level};
use super::programs::{ETCD, REDIS, TIDEWATER};
use crate::cluster::Outcome;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Store {
    Tidewater,
    TidewaterSerial,
    TidewaterOne,
    TidewaterFallback,
    TidewaterSloppy,
    Redis,
    RedisWait,
    Etcd,
    Cassandra,
    CassandraOne,
    CassandraSerial,
}

pub(super) enum Product {
    /// `options` are the arguments of `TW.CONSISTENCY`.
    Tidewater {
        options: &'static str,
        nodes: usize,
    },
    /// Each write waits for `wait` replicas.
    Redis {
        wait: u32,
    },
    Etcd,
    Cassandra(Level),
}

impl Store {
    /// The name on the command line.
    pub(super) fn id(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Tidewater => "Tidewater, default",
            Self::TidewaterSerial => "Tidewater, serial",
            Self::TidewaterOne => "Tidewater, one",
            Self::TidewaterFallback => "Tidewater, fallback",
            Self::TidewaterSloppy => "Tidewater, 5 nodes",
            Self::Redis => "Redis Cluster",
            Self::RedisWait => "Redis Cluster, WAIT 1",
            Self::Etcd => "etcd",
            Self::Cassandra => "Cassandra, QUORUM",
            Self::CassandraOne => "Cassandra, ONE",
            Self::CassandraSerial => "Cassandra, SERIAL",
        }
    }

    pub(super) fn product(self) -> Product {
        match self {
            Self::Tidewater => Product::Tidewater { options: "READ quorum WRITE quorum", nodes: 3 },
            Self::TidewaterSerial => Product::Tidewater { options: "SERIAL yes", nodes: 3 },
            Self::TidewaterOne => Product::Tidewater { options: "READ one WRITE one", nodes: 3 },
            Self::TidewaterFallback => Product::Tidewater { options: "FALLBACK one", nodes: 3 },
            Self::TidewaterSloppy => Product::Tidewater { options: "READ quorum WRITE quorum", nodes: 5 },
            Self::Redis => Product::Redis { wait: 0 },
            Self::RedisWait => Product::Redis { wait: 1 },
            Self::Etcd => Product::Etcd,
            Self::Cassandra => Product::Cassandra(Level::Quorum),
            Self::CassandraOne => Product::Cassandra(Level::One),
            Self::CassandraSerial => Product::Cassandra(Level::Serial),
        }
    }

    /// Returns the server's name and version, or an error that says how to get the server.
    pub(super) fn version(self) -> Outcome<String> {
        match self.product() {
            Product::Tidewater { .. } => TIDEWATER.version(),
            Product::Redis { .. } => REDIS.version(),
            Product::Etcd => ETCD.version(),
            Product::Cassandra(_) => Ok(Installation::find()?.version()),
        }
    }

    pub(super) fn promise(self) -> &'static str {
        match self {
            Self::Tidewater => {
                "The quorum is strict, because all three nodes are owners. Two have an acknowledged write, without an \
                 fsync, and later reads see it. Of two concurrent writes to a string, one survives."
            }
            Self::TidewaterSerial => {
                "Each key is linearizable. Two of the three nodes have fsynced an acknowledged write."
            }
            Self::TidewaterOne => {
                "One node has an acknowledged write, without an fsync, and replicates it when it can. Reads may be stale."
            }
            Self::TidewaterFallback => {
                "A request has a quorum if it can, and otherwise one node. Reads may then be stale."
            }
            Self::TidewaterSloppy => {
                "The quorum is sloppy: any two nodes have an acknowledged write, without an fsync. The hosts n1 and n2 have \
                 two nodes each. Reads may be stale."
            }
            Self::Redis => "The primary has an acknowledged write, without an fsync. A failover may lose it.",
            Self::RedisWait => {
                "The primary and one replica have an acknowledged write, without an fsync. A failover is less likely to \
                 lose it, but may."
            }
            Self::Etcd => {
                "The whole store is linearizable. Two of the three members have fsynced an acknowledged write."
            }
            Self::Cassandra => {
                "Two of the three nodes have an acknowledged write, without an fsync, and later reads see it. A killed \
                 node may forget its last 10 ms, so killing both at once can break this promise."
            }
            Self::CassandraOne => {
                "One node has an acknowledged write, without an fsync, and keeps hints for the others. A kill may lose \
                 it, and reads may be stale."
            }
            Self::CassandraSerial => {
                "Each key is linearizable, because writes are lightweight transactions and reads are at SERIAL. Two of \
                 the three nodes have fsynced an acknowledged write."
            }
        }
    }

    pub(super) fn may_lose_writes(self) -> bool {
        matches!(self, Self::Redis | Self::RedisWait | Self::CassandraOne)
    }

    pub(super) fn may_read_stale(self) -> bool {
        self.may_lose_writes() || matches!(self, Self::TidewaterOne | Self::TidewaterFallback | Self::TidewaterSloppy)
    }
}
