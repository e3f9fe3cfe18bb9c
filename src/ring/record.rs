//! The cluster record: the agreed protocol version, layout and policies, and the progress of a layout change.
//!
//! The record's revisions are numbered by *epoch*, and the members agree on each in `node::control`. Every operator
//! command and every phase of a change starts a new epoch. This file only computes the next record, and sends no
//! messages. See `docs/design/membership.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::attendance::Attendance;
use super::circle::Fallbacks;
use super::layout::{Layout, Member};
use super::policy::{self, Policy};
use super::recovery::{EPOCH_LEAP, Recovery};
use super::view::View;
use crate::data::choices::{Choices, Rule};
use crate::data::id::{NodeId, Partition, StoreId};
use crate::data::notification::Notified;

/// The oldest cluster (protocol) version that this program supports. A release keeps the version of its predecessor, so
/// that nodes can be upgraded one at a time.
pub(crate) const OLDEST_VERSION: u16 = 11;
/// The newest cluster (protocol) version that this program supports.
pub(crate) const LATEST_VERSION: u16 = 11;

/// How far the members are known to agree on a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// A new or emptied node has derived the record from its configuration. The cluster may have another one.
    Unfounded,
    /// A majority of the members serves under the record until all members have met. No vote has chosen it, so it binds
    /// no other member.
    Provisional,
    /// A vote has chosen the record.
    Agreed,
}

/// An optional part of a [`Record`]. A later release adds one as a variant, so a record without it keeps its bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum RecordPart {}

/// A step of a layout change. A phase ends when every member that is neither evicted (declared dead) nor absent has
/// finished it, so those members are at most one phase apart. A write made in one phase reaches the owners that serve
/// reads in the phases just before and after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The new owners copy their partitions. Requests still depend on the old owners alone.
    Copy,
    /// Writes must satisfy their consistency level among both the old and the new owners.
    Dual,
    /// The new owners fetch every write that was acknowledged before [`Phase::Dual`].
    CatchUp,
    /// Reads go to the new owners. Writes still go to both the old and the new owners.
    Switch,
    /// Requests depend on the new owners alone. The old owners still accept writes from members in the previous phase.
    Drain,
    /// The old owners hand over their last writes and hints, and delete the partitions that they no longer own.
    Release,
}

impl Phase {
    /// The phases in order.
    pub(crate) const ALL: [Phase; 6] =
        [Phase::Copy, Phase::Dual, Phase::CatchUp, Phase::Switch, Phase::Drain, Phase::Release];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Phase::Copy => "copy",
            Phase::Dual => "dual",
            Phase::CatchUp => "catch-up",
            Phase::Switch => "switch",
            Phase::Drain => "drain",
            Phase::Release => "release",
        }
    }
}

/// A layout change in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Change {
    pub phase: Phase,
    /// The layout that does not serve reads: the new one before [`Phase::Switch`], and the old or aborted one
    /// afterwards.
    pub other: Layout,
}

/// The cluster record: the protocol version, layout and layout-change progress on which the members agree. The
/// fields are part of the store format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The [`Layout::hash`] of the cluster's first layout. Nodes with different origins refuse each other.
    pub origin: u64,
    /// The record's revision number, which rises with every operator command and every phase of a layout change. 0
    /// until the members have agreed on a record.
    pub epoch: u64,
    /// Distinguishes the two [standings](Standing) of epoch 0.
    pub has_majority: bool,
    /// The latest epoch (revision of this record) that every present member is known to have reached. A message from an
    /// earlier epoch comes from a node that is absent or has lost its record, and is ignored.
    pub settled: u64,
    /// The cluster's protocol version. Nodes send and store only the formats that this version allows.
    pub version: u16,
    /// The layout that serves reads, and that clients see.
    pub layout: Layout,
    pub change: Option<Change>,
    /// Members that were declared dead. No phase of a layout change waits for them, and their messages are ignored.
    pub evicted: BTreeSet<NodeId>,
    /// The epoch (revision of this record) in which each member joined, unless it belongs to the first layout. It
    /// distinguishes a member from an earlier one of the same name.
    pub joined: BTreeMap<NodeId, u64>,
    /// The policies that make keys serial.
    pub policies: BTreeSet<Policy>,
    /// The policies that give keys other levels.
    pub levels: BTreeMap<Policy, Choices>,
    /// A random number that distinguishes clusters with the same first layout. It is 0 in a cluster that was restored, or
    /// that had data before it had a record.
    pub salt: u64,
    pub fallbacks: Fallbacks,
    /// The keyspace events that the nodes publish.
    pub notified: Notified,
    pub attendance: Attendance,
    pub parts: Vec<RecordPart>,
}

/// A layout change with the facts that a [`Layout`] cannot hold.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Transition {
    pub layout: Layout,
    /// The members to declare dead. `layout` must not list them.
    pub evicted: BTreeSet<NodeId>,
    pub accept_data_loss: bool,
    /// The store of each node that joins.
    pub joiners: BTreeMap<NodeId, StoreId>,
}

/// An operator's request to change the cluster's layout, policies or protocol version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Raises the cluster version to `version`, which every member must support.
    Finalize {
        version: u16,
    },
    /// Starts the change to this layout, which must be the direct successor of the one that serves reads. If it differs
    /// only in addresses, it takes effect at once, also during another change.
    Apply(Layout),
    /// Abandons the change to the layout with this version.
    Abort {
        version: u64,
    },
    /// Declares a member dead. The cluster then removes it from the layout.
    Evict {
        node: NodeId,
        accept_data_loss: bool,
    },
    /// Evicts members by the votes of all others, which need not be a majority.
    Recover(Recovery),
    AddPolicy(Policy),
    RemovePolicy(Policy),
    SetFallbacks(Fallbacks),
    SetLevels(Policy, Choices),
    SetNotified(Notified),
    /// Like `Apply`, and evicts members in the same step.
    Begin(Transition),
}

/// The reason why a [`Command`] was not carried out.
#[derive(Clone, PartialEq, Eq, Debug, Error, Serialize, Deserialize)]
pub(crate) enum CommandError {
    #[error("this new cluster waits for a member, which `tidewater status` names; nothing was changed")]
    AwaitsMembers,
    #[error("another layout change is in progress; wait for it, or run `tidewater layout abort`")]
    InProgress,
    #[error("the plan is stale: the layout is now version {current}; make a new plan")]
    Stale { current: u64 },
    #[error("the layout is not valid: {0}")]
    Invalid(String),
    #[error("no layout change is in progress")]
    NothingToAbort,
    #[error("reads have already moved to the new layout; let the change finish, then apply the reverse change")]
    TooLateToAbort,
    #[error("that node is not a member of the cluster")]
    NotAMember,
    #[error("{0} is up; stop it first, or take it out with `tidewater layout remove`")]
    StillUp(String),
    #[error("evicting {0} would leave no member")]
    LastMember(String),
    #[error(
        "{name} may hold the only copies of writes to {partitions} partitions; add --accept-data-loss to evict it anyway"
    )]
    DataLoss { name: String, partitions: u32 },
    #[error("these members are down: {}; start them, or evict them if they are lost", .0.join(", "))]
    MembersDown(Vec<String>),
    #[error("these members are down or do not run a release that supports the new version: {}", .0.join(", "))]
    NotUpgraded(Vec<String>),
    #[error("this node has no vote on the layout; ask a current member")]
    NotAVoter,
    #[error("this node is still working on another command; try again")]
    Busy,
    #[error(
        "a majority of the members did not answer; nothing was changed. If they are lost, see `tidewater layout recover`"
    )]
    NoMajority,
    #[error(
        "the members stopped answering during the vote, so the command may still take effect; check `tidewater layout show`"
    )]
    Undecided,
    #[error("{0}")]
    BadPolicy(String),
}

impl Record {
    /// Returns the unfounded record of a node that has only its configured layout.
    pub(crate) fn first(layout: Layout) -> Self {
        Self {
            origin: layout.hash(),
            epoch: 0,
            has_majority: false,
            settled: 0,
            version: LATEST_VERSION,
            layout,
            change: None,
            evicted: BTreeSet::new(),
            joined: BTreeMap::new(),
            policies: BTreeSet::new(),
            levels: BTreeMap::new(),
            salt: 0,
            fallbacks: Fallbacks::All,
            notified: Notified::NONE,
            attendance: Attendance::FULL,
            parts: Vec::new(),
        }
    }

    pub(crate) fn standing(&self) -> Standing {
        match (self.epoch, self.has_majority) {
            (0, false) => Standing::Unfounded,
            (0, true) => Standing::Provisional,
            _ => Standing::Agreed,
        }
    }

    /// Returns false for the record of a new or emptied node that has not found or founded its cluster yet.
    pub(crate) fn is_founded(&self) -> bool {
        self.standing() != Standing::Unfounded
    }

    pub(crate) fn is_provisional(&self) -> bool {
        self.standing() == Standing::Provisional
    }

    /// Returns the version on which the members have agreed. A node refuses peers below it.
    pub(crate) fn agreed_version(&self) -> u16 {
        if self.standing() == Standing::Agreed { self.version } else { OLDEST_VERSION }
    }

    /// Turns a provisional record into the unfounded one that the configuration implies.
    pub(crate) fn revoke_provisional(&mut self) {
        if self.is_provisional() {
            (self.has_majority, self.version, self.salt) = (false, LATEST_VERSION, 0);
        }
    }

    /// Returns the values that differ between any two records that one node holds in turn.
    pub(crate) fn revision(&self) -> (u64, Standing, u16, u64) {
        (self.epoch, self.standing(), self.version, self.salt)
    }

    /// Returns the number that distinguishes this cluster from others with the same origin. A record of epoch 0 has
    /// none, because any empty node derives that record from its configuration.
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        (self.epoch > 0).then_some(self.salt)
    }

    /// Returns false if the two records certainly belong to different clusters.
    pub(crate) fn is_of_same_cluster(&self, other: &Record) -> bool {
        self.origin == other.origin && self.cluster_id().zip(other.cluster_id()).is_none_or(|(one, two)| one == two)
    }

    /// Returns true if the record lists `node` and no other member.
    pub(crate) fn has_sole_member(&self, node: NodeId) -> bool {
        self.members().map(|member| member.id).eq([node])
    }

    pub(crate) fn phase(&self) -> Option<Phase> {
        self.change.as_ref().map(|change| change.phase)
    }

    /// Returns true if no layout change is in progress and no member that was declared dead waits to be removed.
    pub(crate) fn is_stable(&self) -> bool {
        self.change.is_none() && (self.evicted.is_empty() || self.attendance.keeps_evicted)
    }

    /// Returns the layout that the cluster will have when the current change ends.
    pub(crate) fn target(&self) -> &Layout {
        match &self.change {
            Some(change) if change.phase < Phase::Switch => &change.other,
            _ => &self.layout,
        }
    }

    /// Returns the members of the layout and, during a change, those of the other (old or new) layout. Each appears
    /// once, and members that were declared dead are included.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        let others = self.change.iter().flat_map(|change| &change.other.members);
        self.layout.members.iter().chain(others.filter(|member| self.layout.member(member.id).is_none()))
    }

    /// Returns the members that are not evicted (declared dead).
    pub(crate) fn active(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| !self.evicted.contains(&member.id))
    }

    pub(crate) fn is_active(&self, node: NodeId) -> bool {
        self.active().any(|member| member.id == node)
    }

    /// Returns the members that vote on the next cluster record: those of the layout that serves reads, unless they
    /// were declared dead.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.layout.members.iter().map(|member| member.id).filter(|node| !self.evicted.contains(node))
    }

    /// Returns the number of copies that each key lacks because fewer members than replicas are left.
    pub(crate) fn copies_missing(&self) -> usize {
        usize::from(self.layout.replicas).saturating_sub(self.voters().count())
    }

    /// Returns true if the record already reflects the command. A repeated command therefore succeeds.
    pub(crate) fn reflects(&self, command: &Command) -> bool {
        match command {
            Command::Finalize { version } => self.version >= *version,
            Command::Apply(layout) => self.target() == layout || self.layout == *layout,
            Command::Abort { version } => self.target().version < *version,
            // A repeated eviction starts an aborted removal again.
            Command::Evict { node, .. } => {
                !(self.is_active(*node)
                    || self.attendance.keeps_evicted && self.is_stable() && self.evicted.contains(node))
            }
            Command::Recover(recovery) => recovery.lost.iter().all(|node| !self.is_active(*node)),
            Command::AddPolicy(policy) => self.policies.contains(policy),
            Command::RemovePolicy(policy) => !self.policies.contains(policy) && !self.levels.contains_key(policy),
            Command::SetLevels(policy, choices) => self.levels.get(policy) == Some(choices),
            Command::SetFallbacks(wanted) => self.fallbacks.settled() == wanted.settled(),
            Command::SetNotified(wanted) => self.notified == *wanted,
            Command::Begin(Transition { layout, evicted, .. }) => {
                (self.target() == layout || self.layout == *layout) && evicted.iter().all(|node| !self.is_active(*node))
            }
        }
    }

    /// Returns the record that carries out a command. `is_up` reports the liveness of a member.
    ///
    /// A command that moves no data leaves a running change in its phase. The members then repeat that phase's questions in
    /// the new epoch, but keep the partitions that they have copied.
    pub(crate) fn after(&self, command: &Command, is_up: impl Fn(NodeId) -> bool) -> Result<Self, CommandError> {
        match command {
            _ if !self.is_founded() => Err(CommandError::AwaitsMembers),
            Command::Finalize { .. } if !self.is_stable() => Err(CommandError::InProgress),
            Command::Finalize { version } => Ok(Self { version: *version, ..self.successor() }),
            Command::AddPolicy(policy) => self.with_policy(policy, Some(Rule::Serial)),
            Command::SetLevels(policy, choices) => self.with_policy(policy, Some(Rule::Levels(*choices))),
            Command::RemovePolicy(policy) => self.with_policy(policy, None),
            Command::SetFallbacks(wanted) => self.with_fallbacks(*wanted),
            Command::SetNotified(notified) => Ok(Self { notified: *notified, ..self.successor() }),
            Command::Apply(layout) => self.after_apply(layout, is_up),
            Command::Begin(transition) => self.after_begin(transition, is_up),
            Command::Abort { version } => self.after_abort(*version, is_up),
            Command::Evict { node, accept_data_loss } => self.after_evict(&[*node].into(), *accept_data_loss, is_up),
            Command::Recover(recovery) => self.after_recovery(recovery, is_up),
        }
    }

    /// Refreshes the members' addresses if reads still use the cluster's first layout. Operators change that layout's
    /// addresses in the configuration files, so the record may have outdated ones. Copies them from `configured` (this
    /// node's `[layout]` section) or, if that is `None`, from [`Change::other`]. A recovery fixes the addresses.
    pub(crate) fn with_current_addresses(mut self, configured: Option<&Layout>) -> Self {
        let source = configured.or(self.change.as_ref().map(|change| &change.other));
        if let Some(source) = source.filter(|_| self.layout.version == 1 && self.epoch < EPOCH_LEAP) {
            self.layout.take_addresses(&source.members);
        }
        self
    }

    /// Returns true if a cluster can run with the layouts and policies in the record.
    pub(crate) fn is_valid(&self) -> bool {
        let is_valid = |layout: &Layout| layout.validate().is_ok() && layout.partitions == self.layout.partitions;
        is_valid(&self.layout)
            && self.change.as_ref().is_none_or(|change| is_valid(&change.other))
            && policy::validate(&self.policies, &self.levels).is_ok()
    }

    /// Returns true if all owners of some partition are evicted (declared dead), so that no node can take over its data.
    pub(crate) fn has_ownerless_partition(&self) -> bool {
        let is_ownerless = |view: &View, partition| view.owners(partition).all(|owner| self.evicted.contains(&owner));
        !self.evicted.is_empty() && {
            let view = View::new(Arc::new(self.layout.clone()));
            (0..self.layout.partitions).any(|partition| is_ownerless(&view, Partition(partition)))
        }
    }

    /// Returns this record in the next epoch.
    pub(crate) fn successor(&self) -> Self {
        Self { epoch: self.epoch + 1, has_majority: false, ..self.clone() }
    }

    fn after_apply(&self, layout: &Layout, is_up: impl Fn(NodeId) -> bool) -> Result<Self, CommandError> {
        let moves_data = layout.hash() != self.layout.hash();
        if moves_data && self.change.is_some() {
            return Err(CommandError::InProgress);
        }
        if layout.version != self.layout.version + 1 || layout.parent != self.layout.hash() {
            return Err(CommandError::Stale { current: self.layout.version });
        }
        layout.validate().map_err(|error| CommandError::Invalid(error.to_string()))?;
        if layout.partitions != self.layout.partitions {
            return Err(CommandError::Invalid("the number of partitions cannot change".into()));
        }
        // A node with new addresses may be unreachable until they are applied.
        if !moves_data {
            return self.moved(layout);
        }
        if let Some(kept) = layout.members.iter().find(|member| self.evicted.contains(&member.id)) {
            return Err(CommandError::Invalid(format!("it keeps {}, which is evicted; make a new plan", kept.name)));
        }
        self.check_up_for(layout, is_up).map(|()| self.starting(layout.clone()))
    }

    fn after_begin(&self, transition: &Transition, is_up: impl Fn(NodeId) -> bool) -> Result<Self, CommandError> {
        let Transition { layout, evicted, accept_data_loss, joiners } = transition;
        if evicted.is_empty() && joiners.is_empty() {
            return self.after_apply(layout, is_up);
        }
        if layout.hash() == self.layout.hash() {
            return Err(CommandError::Invalid("it neither adds nor removes a member".into()));
        }
        let base = Self { epoch: self.epoch, ..self.after_evict(evicted, *accept_data_loss, &is_up)? };
        let mut next = base.after_apply(layout, is_up)?;
        next.attendance.joiners = joiners.clone();
        next.attendance.joiners.retain(|node, _| next.joined.get(node) == Some(&next.epoch));
        Ok(next)
    }

    /// Returns the record with the addresses of `layout`. The other layout of a change gets them too, and its version rises
    /// as well, so that clients see a higher one at the switch.
    fn moved(&self, layout: &Layout) -> Result<Self, CommandError> {
        let mut next = Self { layout: layout.clone(), ..self.successor() };
        if let Some(Change { other, .. }) = &mut next.change {
            other.version += 1;
            other.take_moves(&self.layout, layout);
            other.validate().map_err(|error| CommandError::Invalid(error.to_string()))?;
        }
        Ok(next)
    }

    /// Fails if a member is down without which the change to `layout` cannot end. That is a member which must hand its data
    /// over and leave.
    pub(crate) fn check_up_for(&self, layout: &Layout, is_up: impl Fn(NodeId) -> bool) -> Result<(), CommandError> {
        let down = self.active().filter(|one| layout.member(one.id).is_none() && !is_up(one.id));
        let down: Vec<String> = down.map(|one| one.name.clone()).collect();
        if down.is_empty() { Ok(()) } else { Err(CommandError::MembersDown(down)) }
    }

    fn starting(&self, layout: Layout) -> Self {
        let mut next = self.successor();
        let joining = layout.members.iter().filter(|member| self.layout.member(member.id).is_none());
        next.joined.extend(joining.map(|member| (member.id, self.epoch + 1)));
        next.change = Some(Change { phase: Phase::Copy, other: layout });
        next.attendance.keeps_evicted = false;
        next
    }

    /// Returns the record that aborts the change to layout `version`. The change jumps to [`Phase::Drain`] and keeps
    /// the old layout. Joining nodes that are down are evicted (declared dead), so that the abort does not wait for
    /// them. An aborted removal of evicted members does not start again.
    fn after_abort(&self, version: u64, is_up: impl Fn(NodeId) -> bool) -> Result<Self, CommandError> {
        let mut next = self.successor();
        let change = next.change.as_mut().ok_or(CommandError::NothingToAbort)?;
        if change.phase >= Phase::Switch {
            return Err(CommandError::TooLateToAbort);
        }
        if change.other.version != version {
            return Err(CommandError::Stale { current: self.layout.version });
        }
        change.phase = Phase::Drain;
        let is_dropped = |node: &NodeId| self.layout.member(*node).is_some() && change.other.member(*node).is_none();
        next.attendance.keeps_evicted = self.evicted.iter().any(is_dropped);
        let joining = change.other.members.iter().map(|one| one.id).filter(|node| self.layout.member(*node).is_none());
        next.evicted.extend(joining.filter(|node| !is_up(*node)));
        Ok(next)
    }

    /// Returns the record in which `nodes` are evicted. It builds at most two placement tables, however many they are.
    pub(super) fn after_evict(
        &self,
        nodes: &BTreeSet<NodeId>,
        accept: bool,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Result<Self, CommandError> {
        let (mut next, mut names) = (self.successor(), Vec::new());
        for node in nodes {
            let name = self.members().find(|member| member.id == *node).ok_or(CommandError::NotAMember)?.name.clone();
            if is_up(*node) {
                return Err(CommandError::StillUp(name));
            }
            next.evicted.insert(*node);
            if next.voters().next().is_none() {
                return Err(CommandError::LastMember(name));
            }
            names.push(name);
        }
        next.attendance.keeps_evicted = false;
        next.prune_attendance();
        // Reads must not move to a layout in which the dead nodes form a quorum, so such a change is aborted.
        if next.phase().is_some_and(|phase| phase < Phase::Switch)
            && next.partitions_at_risk(next.target(), nodes) > 0
            && let Some(change) = &mut next.change
        {
            change.phase = Phase::Drain;
        }
        match if accept { 0 } else { next.partitions_at_risk(&next.layout, nodes) } {
            0 => Ok(next),
            partitions => Err(CommandError::DataLoss { name: names.join(", "), partitions }),
        }
    }

    /// Counts the partitions that one of `nodes` owns in `layout`, and whose evicted owners form a quorum. Those owners
    /// may have acknowledged a write that no other node has.
    fn partitions_at_risk(&self, layout: &Layout, nodes: &BTreeSet<NodeId>) -> u32 {
        let view = View::new(Arc::new(layout.clone()));
        let is_at_risk = |partition: &Partition| {
            let lost = view.owners(*partition).filter(|owner| self.evicted.contains(owner)).count();
            lost > view.owner_count() / 2 && view.owners(*partition).any(|owner| nodes.contains(&owner))
        };
        (0..layout.partitions).map(Partition).filter(is_at_risk).count() as u32
    }

    /// Returns the record that follows once the members have finished the current phase: the next phase, the end of the
    /// change, or the start of the removal that an eviction or a recovery has asked for. Returns `None` if there is
    /// nothing to do.
    pub(crate) fn advanced(&self) -> Option<Self> {
        let Some(Change { phase, other }) = &self.change else {
            return (!self.is_stable()).then(|| self.starting(self.layout_without_evicted()));
        };
        let mut next = Self { settled: self.epoch, fallbacks: self.fallbacks.settled(), ..self.successor() };
        next.change = match Phase::ALL.into_iter().find(|later| later > phase) {
            Some(Phase::Switch) => {
                next.layout = other.clone();
                Some(Change { phase: Phase::Switch, other: self.layout.clone() })
            }
            Some(phase) => Some(Change { phase, other: other.clone() }),
            None => {
                next.evicted.retain(|node| self.layout.member(*node).is_some());
                next.joined.retain(|node, _| self.layout.member(*node).is_some());
                next.attendance.joiners.clear();
                next.attendance.keeps_evicted &= !next.evicted.is_empty();
                None
            }
        };
        if matches!(phase, Phase::CatchUp | Phase::Switch) {
            next.list_moved_partitions();
        }
        next.prune_attendance();
        Some(next)
    }

    fn layout_without_evicted(&self) -> Layout {
        let mut layout = self.layout.successor();
        layout.members.retain(|member| !self.evicted.contains(&member.id));
        layout
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn layout(replicas: u8, names: &[&str]) -> Layout {
        let member = |name: &&str| Member::named(name, "z", [1, 2, 3].map(|port| format!("{name}:{port}")));
        Layout::first(replicas, 8, names.iter().map(member).collect()).expect("a valid layout")
    }

    pub(crate) fn finalized(replicas: u8, names: &[&str]) -> Record {
        Record::first(layout(replicas, names)).successor()
    }

    fn apply(record: &Record, names: &[&str]) -> Command {
        Command::Apply(Layout { members: layout(3, names).members, ..record.layout.successor() })
    }

    fn evict(name: &str) -> Command {
        Command::Evict { node: NodeId::from_name(name), accept_data_loss: false }
    }

    /// Returns `record` and the records that follow it as phases finish, with no further operator command.
    fn steps(record: Record) -> Vec<Record> {
        std::iter::successors(Some(record), Record::advanced).collect()
    }

    #[test]
    fn a_change_passes_every_phase_and_moves_reads_at_the_switch() {
        let before = finalized(3, &["a", "b", "c"]);
        let command = apply(&before, &["b", "c", "d"]);
        let steps = steps(before.after(&command, |_| true).expect("all are up"));
        let phases: Vec<_> = steps.iter().map(|record| (record.phase(), record.layout.version)).collect();
        let versions = [1, 1, 1, 2, 2, 2];
        let expected = Phase::ALL.into_iter().map(Some).zip(versions).chain([(None, 2)]);
        assert_eq!(phases, expected.collect::<Vec<_>>());
        assert!(steps.iter().all(|record| record.reflects(&command)) && !before.reflects(&command));
        let last = steps.last().expect("seven steps");
        assert_eq!((last.settled + 1, last.joined.len()), (last.epoch, 1));
        assert!(!last.is_active(NodeId::from_name("a")));
    }

    #[test]
    fn a_plan_applies_only_to_its_own_stable_cluster_whose_leavers_are_up() {
        let before = finalized(3, &["a", "b", "c"]);
        let (first, rival) = (apply(&before, &["a", "b", "c", "d"]), apply(&before, &["a", "b", "c", "e"]));
        assert_eq!(Record::first(before.layout.clone()).after(&first, |_| true), Err(CommandError::AwaitsMembers));
        let c_down = |node| node != NodeId::from_name("c");
        let refusal = Err(CommandError::MembersDown(vec!["c".into()]));
        assert_eq!(before.after(&apply(&before, &["a", "b", "d"]), c_down), refusal, "c would leave with its data");
        assert!(before.after(&first, c_down).is_ok());
        let steps = steps(before.after(&first, |_| true).expect("all are up"));
        assert_eq!(steps[0].after(&rival, |_| true), Err(CommandError::InProgress));
        assert_eq!(steps[6].after(&rival, |_| true), Err(CommandError::Stale { current: 2 }));
    }

    #[test]
    fn an_upgrade_is_finalized_only_between_changes() {
        let before = finalized(3, &["a", "b", "c"]);
        let steps = steps(before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up"));
        let finalize = Command::Finalize { version: LATEST_VERSION + 1 };
        assert_eq!(steps[0].after(&finalize, |_| true), Err(CommandError::InProgress));
        assert_eq!(steps[6].after(&finalize, |_| true).map(|record| record.version), Ok(LATEST_VERSION + 1));
    }

    #[test]
    fn a_recovery_during_the_first_change_overrides_the_configured_addresses() {
        let before = finalized(3, &["a", "b", "c"]);
        let copy = before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up");
        let moved = vec![Member { quic: "new:1".into(), ..before.layout.members[0].clone() }];
        let recovery = Recovery { epoch: copy.epoch, lost: [NodeId::from_name("c")].into(), moved };
        let after = copy.after(&Command::Recover(recovery), |_| false).expect("a and b remain");
        assert_eq!(after.with_current_addresses(Some(&before.layout)).layout.members[0].quic, "new:1");
    }

    #[test]
    fn a_new_address_takes_effect_at_once_while_its_node_is_down() {
        let before = finalized(3, &["a", "b", "c"]);
        let mut moved = before.layout.successor();
        moved.members[0].quic = "elsewhere:1".into();
        let after = before.after(&Command::Apply(moved.clone()), |_| false).expect("no data moves");
        assert!(after.is_stable() && after.layout == moved);
    }

    #[test]
    fn settings_and_addresses_change_in_every_phase_and_outlast_the_change() {
        let before = finalized(3, &["a", "b", "c"]);
        let forward = steps(before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up"));
        let aborted = steps(forward[0].after(&Command::Abort { version: 2 }, |_| true).expect("before the switch"));
        let evicting = steps(forward[0].after(&evict("c"), |_| false).expect("a quorum remains"));
        let policy = Policy::new(crate::data::id::Namespace(0), "lock:");
        for record in [forward, aborted, evicting].concat() {
            let mut moved = record.layout.successor();
            moved.members[0].quic = "elsewhere:1".into();
            let commands = [Command::Apply(moved), Command::AddPolicy(policy.clone())];
            let run = |now: Record, command| now.after(command, |_| false).expect("no data moves");
            let after = commands.iter().fold(record.clone(), run);
            assert!(after.phase() == record.phase() && commands.iter().all(|command| after.reflects(command)));
            let later = steps(after);
            for pair in later.windows(2) {
                assert!(pair[0].layout == pair[1].layout || pair[0].layout.version < pair[1].layout.version);
            }
            assert!(later.iter().all(|it| it.layout.members[0].quic == "elsewhere:1" && it.reflects(&commands[1])));
            let end = |records: Vec<Record>| records.last().map(|record| record.layout.hash());
            assert_eq!(end(later), end(steps(record)));
        }
    }

    #[test]
    fn a_new_address_keeps_the_other_addresses_of_the_running_plan() {
        let before = finalized(3, &["a", "b", "c"]);
        let mut planned = Layout { replicas: 2, ..before.layout.successor() };
        planned.members[0].quic = "planned:1".into();
        let copy = before.after(&Command::Apply(planned), |_| true).expect("all are up");
        let mut moved = copy.layout.successor();
        moved.members[0].http = "moved:1".into();
        let after = copy.after(&Command::Apply(moved), |_| true).expect("no data moves");
        let Member { quic, http, .. } = &after.target().members[0];
        assert_eq!([quic, http], ["planned:1", "moved:1"]);
        assert_eq!(after.after(&Command::Abort { version: 2 }, |_| true), Err(CommandError::Stale { current: 2 }));
    }

    #[test]
    fn a_new_address_must_not_be_that_of_a_joining_node() {
        let before = finalized(3, &["a", "b", "c"]);
        let copy = before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up");
        let mut moved = copy.layout.successor();
        moved.members[0].quic = "d:1".into();
        assert!(matches!(copy.after(&Command::Apply(moved), |_| true), Err(CommandError::Invalid(_))));
    }

    #[test]
    fn an_abort_returns_to_the_old_layout_until_reads_have_moved() {
        let before = finalized(3, &["a", "b", "c"]);
        let forward = steps(before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up"));
        let (abort, joiner) = (Command::Abort { version: 2 }, NodeId::from_name("d"));
        let back = steps(forward[2].after(&abort, |node| node != joiner).expect("before the switch"));
        assert!(back[0].reflects(&abort) && !back[0].is_active(joiner));
        assert!(back[2].is_stable() && back[2].layout == before.layout);
        assert_eq!(forward[3].after(&abort, |_| true), Err(CommandError::TooLateToAbort));
    }

    #[test]
    fn evicting_a_new_owner_aborts_a_change_that_would_leave_partitions_without_a_quorum() {
        for (replicas, phase) in [(1, Phase::Drain), (3, Phase::Copy)] {
            let before = finalized(replicas, &["a", "b", "c"]);
            let copy = before.after(&apply(&before, &["a", "b", "c", "d"]), |_| true).expect("all are up");
            let evicted = copy.after(&evict("d"), |_| false).expect("the old owners have all data");
            assert_eq!(evicted.phase(), Some(phase));
            assert!(steps(evicted).iter().all(|record| !record.has_ownerless_partition()));
        }
    }

    #[test]
    fn one_plan_evicts_a_member_and_adds_another() {
        let (before, dead, new) = (finalized(3, &["a", "b", "c"]), NodeId::from_name("c"), NodeId::from_name("d"));
        let begin = |names: &[&str]| {
            let layout = Layout { members: layout(3, names).members, ..before.layout.successor() };
            let joiners = [(new, StoreId(7))].into();
            Command::Begin(Transition { layout, evicted: [dead].into(), accept_data_loss: false, joiners })
        };
        let command = begin(&["a", "b", "d"]);
        assert_eq!(before.after(&command, |_| true), Err(CommandError::StillUp("c".into())));
        assert!(matches!(before.after(&begin(&["a", "c", "d"]), |_| false), Err(CommandError::Invalid(_))));
        let steps = steps(before.after(&command, |node| node != dead).expect("a quorum remains"));
        assert_eq!((steps[0].epoch, steps[0].attendance.joiners[&new]), (before.epoch + 1, StoreId(7)));
        assert!(steps.len() == 7 && steps.iter().all(|record| record.reflects(&command)));
        assert!(steps[6].evicted.is_empty() && steps[6].attendance == Attendance::FULL);
    }

    #[test]
    fn an_aborted_removal_of_an_evicted_member_waits_for_the_next_plan() {
        let removal =
            steps(finalized(3, &["a", "b", "c", "d"]).after(&evict("a"), |_| false).expect("a quorum remains"));
        let aborted = removal[1].after(&Command::Abort { version: 2 }, |_| true).expect("before the switch");
        let resting = steps(aborted).pop().expect("at least the first");
        assert!(resting.is_stable() && resting.layout.members.len() == 4 && resting.evicted.len() == 1);
        let keeping = resting.after(&apply(&resting, &["a", "b", "c", "d", "e"]), |_| true);
        assert!(matches!(keeping, Err(CommandError::Invalid(_))));
        let replacing = resting.after(&apply(&resting, &["b", "c", "d", "e"]), |_| true).expect("the plan drops a");
        assert!(steps(replacing).last().is_some_and(|last| last.evicted.is_empty() && last.layout.version == 2));
    }

    #[test]
    fn an_eviction_removes_a_dead_member_unless_it_holds_the_only_copies() {
        let record = finalized(3, &["a", "b", "c", "d"]);
        assert_eq!(record.after(&evict("a"), |_| true), Err(CommandError::StillUp("a".into())));
        let evicted = record.after(&evict("a"), |_| false).expect("a quorum remains");
        assert!(matches!(evicted.after(&evict("b"), |_| false), Err(CommandError::DataLoss { .. })));
        let last = steps(evicted).pop().expect("at least the first");
        assert!(last.is_stable() && last.layout.members.len() == 3);
        assert!(matches!(finalized(1, &["a", "b"]).after(&evict("a"), |_| false), Err(CommandError::DataLoss { .. })));
        assert_eq!(finalized(1, &["a"]).after(&evict("a"), |_| false), Err(CommandError::LastMember("a".into())));
    }
}
