//! Arguments of `tidewater layout` and `tidewater upgrade`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::{ConnectArgs, duration, host_port};
use crate::admin::layout::PlanHash;
use crate::ring::layout::{REPLICAS_MAX, WEIGHT_MAX};

const LAYOUT_HELP: &str = "\
Examples:
  tidewater layout add db4:9001 db5:9001       plan the addition of two waiting nodes
  tidewater layout remove n1 --plan HASH       extend that plan with a removal
  tidewater layout set n2 --weight 2
  tidewater layout set --replicas 5
  tidewater layout apply HASH --wait           carry out a plan and show its progress
  tidewater layout members db1:9001 db2:9001 db4:9001 --yes
                                               make exactly these nodes the members, and wait
  tidewater layout fallbacks circle --wait     let a large cluster collect garbage beside a dead node
  tidewater layout evict n3                    give up on a dead node
  tidewater layout recover                     preview how to continue after losing the majority

add, remove and set only print a plan. All subcommands except show need an admin certificate:
admin.crt and admin.key in --tls-dir. docs/membership.md has the procedures.

Exit codes:
  0  success
  1  refused, and nothing was changed; or --wait timed out, or the change was aborted meanwhile
  2  invalid arguments or layout, or a destructive step without --yes and without a terminal
  3  unknown outcome: the command may still take effect; repeating it is safe
  4  no such member or plan";

const UPGRADE_HELP: &str = "\
A cluster keeps the message and storage formats of its version until the upgrade is finalized, so any
node can go back to the previous release until then. A new cluster needs no finalizing.
`tidewater status` shows the cluster's version and each node's.

Examples:
  tidewater upgrade finalize";

/// The subcommands that change the cluster record.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ClusterVerb {
    /// Add, remove, change and evict the nodes of a running cluster
    #[command(subcommand, after_help = LAYOUT_HELP, display_order = 3)]
    Layout(LayoutVerb),
    /// Finish a rolling upgrade
    #[command(subcommand, after_help = UPGRADE_HELP, display_order = 3)]
    Upgrade(UpgradeVerb),
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum LayoutVerb {
    /// Plan the addition of nodes that were started with the `join` setting
    Add {
        /// QUIC addresses of the new nodes
        #[arg(value_name = "HOST:PORT", required = true, value_parser = host_port)]
        addresses: Vec<String>,
        /// Zone of the new nodes [default: each node's member.zone setting]
        #[arg(long, value_name = "ZONE")]
        zone: Option<String>,
        /// Relative share of the partitions for each new node [default: its member.weight setting]
        #[arg(long, value_name = "WEIGHT", value_parser = weight())]
        weight: Option<u32>,
        #[command(flatten)]
        plan: PlanArgs,
    },
    /// Plan the removal of members; they hand over their data before they leave
    Remove {
        /// Names of the members
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        #[command(flatten)]
        plan: PlanArgs,
    },
    /// Plan a change of a member's weight, zone or addresses, or of the replica count
    #[command(
        group = ArgGroup::new("of_member").args(["weight", "zone", "quic", "resp", "http"]).multiple(true).requires("name"),
        group = ArgGroup::new("any").args(["name", "replicas"]).multiple(true).required(true)
    )]
    Set {
        /// Name of the member to change
        #[arg(value_name = "NAME", requires = "of_member")]
        name: Option<String>,
        /// The member's relative share of the partitions
        #[arg(long, value_name = "WEIGHT", value_parser = weight())]
        weight: Option<u32>,
        /// The member's zone
        #[arg(long, value_name = "ZONE")]
        zone: Option<String>,
        /// The address at which peers and native clients reach the member
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        quic: Option<String>,
        /// The address at which Redis clients reach the member
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        resp: Option<String>,
        /// The address of the member's HTTP listener
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        http: Option<String>,
        #[command(flatten)]
        plan: PlanArgs,
    },
    /// Make exactly these nodes the members, and wait until they hold their data; repeating it changes nothing
    Members(MembersArgs),
    /// Check a plan again and start its change
    Apply {
        /// The hash that add, remove or set printed
        #[arg(value_name = "HASH")]
        hash: PlanHash,
        #[command(flatten)]
        step: StepArgs,
    },
    /// Show the layout and the progress of a change
    Show {
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        connect: AdminConnectArgs,
    },
    /// Choose which members may stand in for a key's owners
    Fallbacks {
        #[arg(value_enum, value_name = "NODES")]
        nodes: FallbackNodes,
        #[command(flatten)]
        step: StepArgs,
    },
    /// Abandon the running change, unless reads have already moved to the new layout
    Abort {
        #[command(flatten)]
        step: StepArgs,
    },
    /// Declare stopped members dead; the others restore their copies, if they have the space
    Evict {
        /// Names of the members
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Build on this earlier plan, so that both become one change
        #[arg(long, value_name = "HASH")]
        plan: Option<PlanHash>,
        /// Evict the member even if it may hold the only copies of acknowledged writes
        #[arg(long)]
        accept_data_loss: bool,
        #[command(flatten)]
        step: StepArgs,
    },
    /// Continue with the members that answer and fence the others, when too few can vote; see docs/recovery.md
    #[command(group = ArgGroup::new("carry_out").args(["yes", "wait"]).multiple(true).requires("hash"))]
    Recover {
        /// The hash that the preview printed [default: print the preview and change nothing]
        #[arg(value_name = "HASH")]
        hash: Option<PlanHash>,
        #[command(flatten)]
        step: StepArgs,
    },
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum UpgradeVerb {
    /// Raise the cluster version once every node runs this release; this cannot be undone
    Finalize {
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        connect: AdminConnectArgs,
    },
}

#[derive(Args, Debug)]
pub(in crate::cli) struct MembersArgs {
    /// QUIC addresses of all members; the command waits for nodes that are still starting
    #[arg(value_name = "HOST:PORT", required = true, value_parser = host_port)]
    pub addresses: Vec<String>,
    /// Owners of each key afterwards [default: unchanged]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
    pub replicas: Option<u8>,
    /// Also move each present member to the zone in its own settings
    #[arg(long)]
    pub adopt_zones: bool,
    /// Change nothing until every node has a zone other than `default` in its own settings
    #[arg(long, requires = "adopt_zones")]
    pub wait_for_zones: bool,
    /// Add no node, and only remove the members that have another address in the layout
    #[arg(long, conflicts_with_all = ["adopt_zones", "replicas"])]
    pub remove_only: bool,
    /// Refuse a change that breaks a policy, even with --yes
    #[arg(long)]
    pub keep_policies: bool,
    /// Do not ask before removing a member, lowering the replica count or breaking a policy
    #[arg(long, short)]
    pub yes: bool,
    /// Fail if the cluster does not have these members after this time [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub wait_timeout: Option<Duration>,
    #[command(flatten)]
    pub connect: AdminConnectArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(in crate::cli) enum FallbackNodes {
    /// Every member, so any node accepts a write alone, and one that is down blocks all garbage collection
    All,
    /// As many members as a key has owners, so a node that is down blocks only the partitions that it serves
    Circle,
}

/// Flags of the subcommands that print a plan.
#[derive(Args, Debug)]
pub(in crate::cli) struct PlanArgs {
    /// Owners of each key afterwards [default: unchanged]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
    pub replicas: Option<u8>,
    /// Build on this earlier plan, so that both become one change
    #[arg(long, value_name = "HASH")]
    pub plan: Option<PlanHash>,
    #[command(flatten)]
    pub connect: AdminConnectArgs,
}

/// Flags of the subcommands that start or end a change.
#[derive(Args, Debug)]
pub(in crate::cli) struct StepArgs {
    /// Do not ask before a destructive step
    #[arg(long, short)]
    pub yes: bool,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub connect: AdminConnectArgs,
}

#[derive(Args, Debug)]
pub(in crate::cli) struct WaitArgs {
    /// Show the progress until the cluster is stable; Ctrl-C ends only the wait
    #[arg(long)]
    pub wait: bool,
    /// Fail if the cluster is not stable after this time [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "wait")]
    pub wait_timeout: Option<Duration>,
}

/// The connection flags without `--zone`, which here names a member's zone instead of the client's.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connection")]
pub(in crate::cli) struct AdminConnectArgs {
    /// QUIC addresses of seed nodes; one reachable node is enough
    #[arg(
        long,
        value_name = "HOST:PORT[,…]",
        env = "TIDEWATER_CONNECT",
        value_delimiter = ',',
        default_value = super::DEFAULT_SEEDS,
        value_parser = host_port
    )]
    connect: Vec<String>,
    /// Folder with ca.crt, admin.crt and admin.key
    #[arg(long, value_name = "DIR", env = "TIDEWATER_TLS", default_value = "./tidewater-data/tls")]
    tls_dir: std::path::PathBuf,
    /// How long to wait for a node's reply, such as 500ms, 2s or 1m
    #[arg(long, value_name = "TIME", env = "TIDEWATER_TIMEOUT", default_value = "2s", value_parser = duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    output: super::Output,
}

impl ClusterVerb {
    pub(in crate::cli) fn connect(&self) -> ConnectArgs {
        use LayoutVerb::{Abort, Add, Apply, Evict, Fallbacks, Members, Recover, Remove, Set, Show};
        let AdminConnectArgs { connect, tls_dir, timeout, output } = match self {
            Self::Layout(Add { plan, .. } | Remove { plan, .. } | Set { plan, .. }) => &plan.connect,
            Self::Layout(
                Apply { step, .. }
                | Abort { step }
                | Evict { step, .. }
                | Recover { step, .. }
                | Fallbacks { step, .. },
            ) => &step.connect,
            Self::Layout(Members(args)) => &args.connect,
            Self::Layout(Show { connect, .. }) | Self::Upgrade(UpgradeVerb::Finalize { connect, .. }) => connect,
        };
        ConnectArgs {
            connect: connect.clone(),
            zone: None,
            tls_dir: tls_dir.clone(),
            timeout: *timeout,
            output: *output,
        }
    }
}

fn weight() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(WEIGHT_MAX))
}

#[cfg(test)]
mod tests {
    use crate::cli::args::command;

    #[test]
    fn incomplete_and_contradictory_command_lines_are_refused() {
        let parse = |line: &str| command().try_get_matches_from(format!("tidewater {line}").split(' '));
        for line in ["layout set --replicas 2", "layout set n1 --zone b --replicas 2", "dev --remove-node 70"] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for (line, expected) in [
            ("layout set", "<NAME|--replicas"),
            ("layout set n1", "--weight"),
            ("layout set --weight 2 --replicas 2", "<NAME>"),
            ("layout add db4", "host:port"),
            ("layout add db4:1 --weight 0", "1..=1000"),
            ("layout apply 12", "16 hexadecimal digits"),
            ("layout recover --yes", "<HASH>"),
            ("layout show --wait-timeout 1s", "--wait"),
            ("dev --add-node --nodes 4", "cannot be used"),
            ("dev --add-node --remove-node 1", "cannot be used"),
        ] {
            let error = parse(line).expect_err(line).to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
