//! The reasons why an operator's command fails, and their exit codes.

use thiserror::Error;

use super::PlanHash;
use crate::admin::format::bytes;
use crate::admin::{CliError, EXIT_ABSENT, EXIT_FAILED, EXIT_UNKNOWN, EXIT_USAGE};
use crate::ring::record::CommandError;

/// A failure to plan, start or follow a layout change or an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Refused(#[from] CommandError),
    #[error(
        "no node answers:\n{0}\nIs the cluster running? Start one with `tidewater dev`, or name its nodes with --connect \
         HOST:PORT."
    )]
    NoAnswer(String),
    #[error(
        "the nodes wait to find or found their cluster; check that UDP passes between them, and repeat the command"
    )]
    NotFounded,
    /// The cluster's first vote needs these members, which are down.
    #[error(
        "the cluster waits for {}; a new cluster enables this command by itself once all its members run, and \
         `tidewater layout recover` gives up those that never will",
        .0.join(", ")
    )]
    AwaitsMembers(Vec<String>),
    #[error(
        "{} cannot hand over data while down; start each, or give it up with `tidewater layout evict`. Nothing was changed",
        .0.join(", ")
    )]
    LeaversDown(Vec<String>),
    #[error("{0} reports no zone; start it with `member.zone`. Nothing was changed")]
    NoZone(String),
    #[error("the node did not accept this certificate as an admin certificate; see `tidewater tls issue --help`")]
    NotAdmin,
    /// The request describes a layout that no cluster can have, or no change at all.
    #[error("{0}")]
    Invalid(String),
    #[error("the cluster has no member {name}; it has {members}")]
    UnknownMember { name: String, members: String },
    #[error(
        "no reachable member has the plan {0}; members forget plans when they restart, so run `tidewater layout add`, \
         `remove` or `set` again"
    )]
    UnknownPlan(PlanHash),
    #[error(
        "the name {name} is already taken by the member at {address}; give the new node another name, or change that \
         member's address with `tidewater layout set`"
    )]
    DuplicateName { name: String, address: String },
    #[error("the node at {address} cannot join: {reason}")]
    CannotJoin { address: String, reason: String },
    #[error("the node at {address} cannot join: it does not answer ({cause})")]
    JoinerSilent { address: String, cause: String },
    #[error(
        "{name} needs {} of disk space for its new partitions and has {} available; free some space or lower its weight",
        bytes(*.needed),
        bytes(*.free)
    )]
    NoSpace { name: String, needed: u64, free: u64 },
    #[error(
        "{0}. Nothing was changed, and the cluster works without the dead member meanwhile. Once no other change \
         runs, run `tidewater layout add ADDRESS` and repeat this command with --plan HASH"
    )]
    NoSpaceToEvict(Box<ChangeError>),
    /// The members `names` answer but cannot vote on the cluster record, and the members `down` do not answer.
    #[error(
        "too few members can vote; nothing was changed. {} cannot vote: a member loses its vote when its store fails or \
         its data directory is emptied, and regains it only once it has reached every other member. {}",
        .names.join(", "),
        regain_votes(.down)
    )]
    CannotVote { names: Vec<String>, down: Vec<String> },
    #[error("every member answers, so there is nothing to recover; `tidewater layout show` has the cluster's state")]
    NothingToRecover,
    #[error(
        "the nodes that answer wait for their cluster, and have no record to recover; start an empty node under the \
         name of each lost member, and give its addresses in every node's [layout]"
    )]
    RecoveryNeedsRecord,
    #[error("the survivors or their record differ from the preview {0}; run `tidewater layout recover` again")]
    StaleRecovery(PlanHash),
    #[error("{0} is not lost, because a survivor reaches it; add its address to --connect, or stop it")]
    NotLost(String),
    #[error(
        "not every survivor agreed; nothing was changed. A survivor cannot agree if its store has failed, if it is cut \
         off, or if it still reaches a lost member. Run `tidewater doctor`, stop the nodes that cannot continue, and \
         preview the recovery again"
    )]
    SurvivorsDisagree,
    #[error("{name} did not reply ({cause}), so the command may still take effect; check `tidewater layout show`")]
    NoReply { name: String, cause: String },
    #[error("the change was aborted; the cluster is stable at layout {0}")]
    Aborted(u64),
    #[error("the change is still in progress and continues in the background: {0}")]
    StillChanging(String),
    #[error("the change is recorded, but is not in force on every member yet: {0}. Repeat the command to wait again")]
    PolicyPending(String),
}

/// Returns the advice on how members can regain their votes while the members `down` do not answer.
fn regain_votes(down: &[String]) -> String {
    match down {
        [] => "Run `tidewater doctor` to find a failed store or a broken link.".to_owned(),
        _ => format!(
            "Start {}, with an empty data directory if the old one is lost, or see `tidewater layout recover`.",
            down.join(", ")
        ),
    }
}

impl ChangeError {
    /// Returns the process exit code for this error.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Invalid(_) | Self::Refused(CommandError::BadPolicy(_)) => EXIT_USAGE,
            Self::NoReply { .. } | Self::PolicyPending(_) | Self::Refused(CommandError::Undecided) => EXIT_UNKNOWN,
            Self::UnknownMember { .. } | Self::UnknownPlan(_) | Self::Refused(CommandError::NotAMember) => EXIT_ABSENT,
            _ => EXIT_FAILED,
        }
    }
}

impl From<ChangeError> for CliError {
    /// Keeps the message. A usage error stays a usage error; every other error gets the exit code [`EXIT_FAILED`].
    fn from(error: ChangeError) -> Self {
        match error.exit_code() {
            EXIT_USAGE => Self::usage(error.to_string()),
            _ => Self::failed(error.to_string()),
        }
    }
}
