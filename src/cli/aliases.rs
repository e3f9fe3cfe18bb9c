//! Former module paths below `cli`, kept so that existing programs compile.

pub mod journal {
    pub use crate::transfer::journal::{EarlierRuns as Before, PendingItem as Errand, *};
}

pub mod local {
    pub use crate::devcluster::{
        ClusterSpec as Wish, LocalCluster, LocalEvent, LocalNode, Plan, restart, restart_command,
    };
}

pub mod ndjson {
    pub use crate::records::ndjson::*;
}

pub mod process {
    pub use crate::admin::lock::FolderLock;
    pub use crate::devcluster::process::*;
}

pub mod progress {
    pub use crate::admin::progress::*;
}

pub mod stage {
    pub use crate::cli::demo::output::*;
}

pub mod words {
    pub use crate::cli::demo::corpus::*;
}
