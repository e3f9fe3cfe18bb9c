//! What the programs, the benchmark and the integration tests of this repository need beyond the public API. These paths mirror
//! the private modules, and change without notice.

pub mod admin {
    pub use crate::admin::ClusterStatus;
}
pub mod api {
    pub mod resp {
        pub mod commands {
            pub use crate::api::resp::commands::{ADMIN, Command, NO_AUTH, READ, WRITE, all};
        }
    }
}
pub mod cli {
    pub use crate::cli::{EXIT_USAGE, main};
    pub mod config {
        pub use crate::cli::config::{load, parse, settings};
    }
    pub mod connect {
        pub use crate::cli::connect::identity;
    }
    pub mod render {
        pub use crate::cli::render::bytes_of_json;
    }
}
pub mod data {
    pub mod attempt {
        pub use crate::data::attempt::Attempt;
    }
    pub mod clock {
        pub use crate::data::clock::{Hlc, Now, Stamp};
    }
    pub mod context {
        pub use crate::data::context::Context;
    }
    pub mod decimal {
        pub use crate::data::decimal::Decimal;
    }
    pub mod mutation {
        pub use crate::data::mutation::{Basis, Delta, Effect, Entry, Mutation, context_token};
    }
    pub mod object {
        pub use crate::data::object::Object;
    }
    pub mod op {
        pub use crate::data::op::{Condition, DeadlineCondition, Op, Reply, RequestError, SetExpiry, Type};
    }
    pub mod path {
        pub use crate::data::path::{Component, PLACES, Path, key_prefix, parse_row_key, row_key};
    }
    pub mod row {
        pub use crate::data::row::{
            AddTag, Deadline, Generation, Put, Register, ResetBaseline, Retried, Row, Sibling, Tally, merge,
        };
    }
}
pub mod devcluster {
    pub use crate::devcluster::{ClusterSpec, LocalCluster, LocalNode, Resized, Resizer};
    pub mod process {
        pub use crate::devcluster::process::{ProcessId, ReadyFile, Signal};
    }
}
pub mod host {
    pub use crate::host::Host;
    pub mod options {
        pub use crate::host::options::{NodeConfig, TlsConfig};
    }
}
pub mod net {
    pub mod endpoint {
        pub use crate::net::endpoint::Endpoint;
    }
    pub mod entropy {
        pub use crate::net::entropy::wall_ms;
    }
    pub mod link {
        pub use crate::net::link::{CloseCode, Link, LinkEnd, Sink};
    }
    pub mod options {
        pub use crate::net::options::NetOptions;
    }
}
pub mod node {
    pub mod bare_lane {
        pub use crate::node::bare_lane::{BareLane, Frame, Output};
    }
    pub mod clock_sync {
        pub use crate::node::clock_sync::encode;
    }
    pub mod fence {
        pub use crate::node::fence::Fences;
    }
    pub mod injected_bugs {
        pub use crate::node::injected_bugs::InjectedBug;
    }
    pub mod io {
        pub use crate::node::io::ShardOptions;
    }
    pub mod membership {
        pub use crate::node::membership::{Membership, SwimOptions};
    }
    pub mod replica {
        pub use crate::node::replica::{
            LogEntry, Overlay, Replica, inspect, inspect_checkpoint, inspect_log, object_cache, packed, recent_ops,
        };
    }
    pub mod shard {
        pub use crate::node::shard::Shard;
    }
}
pub mod ring {
    pub mod table {
        pub use crate::ring::table::Table;
    }
    pub mod view {
        pub use crate::ring::view::View;
    }
}
pub mod sim {
    pub use crate::sim::{Lines, SimOptions, Verdict, run, run_redis, run_swarm};
    pub mod check {
        pub use crate::sim::check::Violation;
    }
    pub mod load {
        pub use crate::sim::load::{KINDS, SiblingsRead, draw, remember};
    }
    pub mod plan {
        pub use crate::sim::plan::Aim;
    }
    pub mod random {
        pub use crate::sim::random::Random;
    }
    pub mod summary {
        pub use crate::sim::summary::Summary;
    }
}
pub mod storage {
    pub use crate::storage::{
        Batch, DataFolder, FailStop, FolderError, MAX_BATCH_BYTES, MemoryStore, Overlay, RocksOptions, RocksStore,
        SharedStorage, Space, Start, Storage, StoreError, prefix_end,
    };
    pub mod folder {
        pub use crate::storage::folder::FORMAT;
    }
    pub mod wipe {
        pub use crate::storage::wipe::{Wiped, mark, settle};
    }
}
pub mod transfer {
    pub mod import {
        pub mod sources {
            pub use crate::transfer::import::sources::walk;
        }
    }
}
pub mod wire {
    pub mod codec {
        pub use crate::wire::codec::{decode, encode};
    }
    pub mod counters {
        pub use crate::wire::counters::meaning;
    }
    pub mod frame {
        pub use crate::wire::frame::{Class, FrameWriter};
    }
    pub mod message {
        pub use crate::wire::message::{Body, Fence, Kept, PeerMessage, Refusal, Role};
    }
}
