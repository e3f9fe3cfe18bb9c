//! The operator's side of layout changes and upgrades.
//!
//! ```text
//!  survey     every node's cluster record and progress
//!  edit       the operator's request -> the next layout                          (pure)
//!  plan       two layouts and the partition sizes -> moves, disk use, warnings   (pure)
//!  progress   a survey -> the finished share of a change, and its time left      (pure)
//!  recovery   a survey -> the lost members, and the record without them          (pure)
//!  nodes      sends requests to many nodes at once, and finds the members from a few seeds
//!  operator   the commands: plans, applies, aborts, evicts, finalizes and waits
//!  members    a list of addresses -> the plan that makes exactly those nodes the members
//!  policies   changes a policy, and waits until every member obeys it
//! ```
//!
//! The checks here only give early and specific errors. The members that vote on the cluster record (the agreed
//! version, layout and running change; see `ring::record`) check every command again.

mod edit;
mod error;
mod eviction;
mod members;
mod nodes;
mod operator;
mod plan;
mod policies;
mod progress;
mod recovery;
mod survey;

pub(crate) use edit::{Edit, MemberEdit};
pub(crate) use error::ChangeError;
pub(crate) use members::{DEFAULT_ZONE, MemberList};
pub(crate) use nodes::{AskError, Nodes};
pub(crate) use operator::Operator;
pub(crate) use plan::{LayoutPlan, NodePlan, PlanHash};
pub(crate) use progress::ChangeProgress;
pub(crate) use recovery::RecoveryPlan;
pub(crate) use survey::{Survey, awaited_members};
