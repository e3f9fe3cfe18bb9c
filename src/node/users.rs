//! Replicates the table of users to every node.
//!
//! ```text
//! change:        fsync here --Entries--> every member: merge, fsync --Stored--> the outcome for the client
//! anti-entropy:  --Summary--> a member with another table --Entries ..., Summary--> merge, fsync
//! Meta 'U'  ->   UsersState
//! ```
//!
//! A node that starts with an empty store cannot tell a new cluster from the loss of its disk, so its table counts as
//! *incomplete*, and the node refuses requests that depend on the table. That ends when the table equals another
//! member's complete table, or when the cluster proves to be new. The caller fsyncs and publishes the state before it
//! sends the messages of an outbox.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::in_turn::in_turn;
use crate::data::acl::table::{Entry, Table, Writer};
use crate::data::acl::user::User;
use crate::data::id::{NodeId, hash64};
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::users::UsersMessage;

/// The storage key of [`UsersState`].
pub(super) const KEY: &[u8] = b"U";
/// The interval of [`UserSync::tick`], at which unconfirmed changes are resent.
pub(crate) const TICK_US: u64 = 250_000;
/// The interval at which a node sends a few peers the hash of its user table, once that table is known to be complete.
const SUMMARY_INTERVAL_US: u64 = 1_000_000;
/// How long a change to the user table waits for the other members to confirm that they have stored it.
const CONFIRM_WAIT_US: u64 = 3_000_000;
/// The size limit of the encoded user table. Once it is reached, only changes that grant no new rights are accepted.
pub(crate) const TABLE_BYTES_MAX: usize = 1 << 20;
/// User entries are added to a message until it has this many bytes. The limit is low enough that a message whose last
/// entry overshoots it still fits the smallest frame.
const PAGE_BYTES: usize = 16 << 10;
/// Maximum number of changes to the user table that may wait for other members' confirmations at once.
const PENDING_MAX: usize = 256;

/// The stored state of user replication: the table of users, and whether that table is known to be complete.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UsersState {
    pub table: Table,
    /// False while this node, which started with an empty store, may lack users.
    pub is_complete: bool,
}

impl UsersState {
    /// Reads the stored state, if there is one.
    pub(crate) fn load(store: &dyn Storage) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = store.get(Space::Meta, KEY)? else { return Ok(None) };
        let state = codec::decode_revised(&bytes, codec::MESSAGE_BYTES_MAX);
        state
            .map(Some)
            .map_err(|error| StoreError::Corrupt { doing: "decoding the table of users", message: error.to_string() })
    }

    /// Returns the batch that stores this state. The commit must be fsynced.
    pub(crate) fn batch(&self) -> Batch {
        let mut batch = Batch::new();
        batch.put(Space::Meta, KEY, codec::encode_revised(self));
        batch
    }
}

/// This node's current knowledge of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    /// The members other than this node.
    pub others: Vec<NodeId>,
    /// The members of `others` that this node considers up.
    pub up: BTreeSet<NodeId>,
    /// False while this node has neither found nor founded its cluster.
    pub is_founded: bool,
    /// True while this node lists no other member but may have lost the record of a larger cluster.
    pub may_be_more: bool,
}

/// The result of replicating one change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Confirmed {
    /// The number of members that have stored the change, including this node.
    pub stored: usize,
    pub members: usize,
}

impl Confirmed {
    pub(crate) fn is_majority(&self) -> bool {
        self.stored > self.members / 2
    }
}

/// The reason why a change was not made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteError {
    Incomplete,
    TableFull,
    Busy,
}

/// The work that a [`UserSync`] call leaves to its caller: store the state, send messages and report finished changes.
#[derive(Debug, Default)]
pub(crate) struct UsersOutbox {
    pub must_store: bool,
    pub sends: Vec<(NodeId, UsersMessage)>,
    /// The finished changes, by the ticket from [`UserSync::write`].
    pub outcomes: Vec<(u64, Confirmed)>,
}

/// A change to the user table that waits for the other members to confirm that they have stored it.
struct PendingChange {
    ticket: u64,
    entries: Vec<(String, Entry)>,
    confirmed: BTreeSet<NodeId>,
    deadline_us: u64,
}

impl PendingChange {
    fn send(&self, members: &Members, out: &mut UsersOutbox) {
        let message = UsersMessage::Entries { ticket: Some(self.ticket), entries: self.entries.clone() };
        let unconfirmed = members.others.iter().filter(|member| !self.confirmed.contains(member));
        out.sends.extend(unconfirmed.map(|member| (*member, message.clone())));
    }
}

/// One node's part in the replication of users.
pub(crate) struct UserSync {
    state: UsersState,
    /// The hash and the size of the encoded table.
    digest: u64,
    table_bytes: usize,
    writer: Writer,
    next_ticket: u64,
    next_summary_us: u64,
    /// Selects the peers that get the next periodic summary.
    summary_turn: u64,
    pending: Vec<PendingChange>,
    /// The members that have reported the same user table as this node's, but started empty and may lack users too.
    incomplete_peers: BTreeSet<NodeId>,
}

impl UserSync {
    /// Resumes from `state`. `writer` identifies this node's changes; it must be random and new for each process.
    pub(crate) fn new(state: UsersState, writer: Writer) -> Self {
        let mut sync = Self {
            state,
            digest: 0,
            table_bytes: 0,
            writer,
            // A confirmation for an earlier process must not match a new ticket.
            next_ticket: writer,
            next_summary_us: 0,
            summary_turn: writer,
            pending: Vec::new(),
            incomplete_peers: BTreeSet::new(),
        };
        sync.measure();
        sync
    }

    pub(crate) fn state(&self) -> &UsersState {
        &self.state
    }

    /// Returns true if the table has reached its size limit.
    pub(crate) fn is_full(&self) -> bool {
        self.table_bytes >= TABLE_BYTES_MAX
    }

    fn measure(&mut self) {
        let bytes = codec::encode_revised(&self.state.table);
        (self.digest, self.table_bytes) = (hash64(&bytes), bytes.len());
    }

    /// Writes `users` to the table and sends the change to the other members. Returns the ticket under which
    /// [`UsersOutbox::outcomes`] will report how many members stored the change.
    pub(crate) fn write(
        &mut self,
        now_us: u64,
        users: Vec<(String, User)>,
        members: &Members,
        out: &mut UsersOutbox,
    ) -> Result<u64, WriteError> {
        let only_removes = || users.iter().all(|(name, user)| user.is_within(&self.state.table.user(name)));
        if !self.state.is_complete || !members.is_founded {
            return Err(WriteError::Incomplete);
        } else if self.is_full() && !only_removes() {
            return Err(WriteError::TableFull);
        } else if self.pending.len() >= PENDING_MAX {
            return Err(WriteError::Busy);
        }
        let mut entries = Vec::new();
        for (name, user) in users {
            let entry = self.state.table.write(self.writer, &name, user);
            entries.push((name, entry));
        }
        self.measure();
        out.must_store = true;
        let ticket = self.next_ticket;
        self.next_ticket = ticket.wrapping_add(1);
        let deadline_us = now_us + CONFIRM_WAIT_US;
        let change = PendingChange { ticket, entries, confirmed: BTreeSet::new(), deadline_us };
        change.send(members, out);
        self.pending.push(change);
        self.settle(now_us, members, out);
        Ok(ticket)
    }

    /// Resends unconfirmed changes, and sends the periodic summaries.
    pub(crate) fn tick(&mut self, now_us: u64, members: &Members, out: &mut UsersOutbox) {
        self.settle(now_us, members, out);
        for change in &self.pending {
            change.send(members, out);
        }
        if !self.state.is_complete || now_us >= self.next_summary_us {
            self.next_summary_us = now_us + SUMMARY_INTERVAL_US;
            self.summary_turn = self.summary_turn.wrapping_add(1);
            out.sends.extend(in_turn(&members.others, self.summary_turn).map(|member| (member, self.summary(false))));
        }
    }

    /// Compares tables with a peer that has just connected.
    pub(crate) fn greet(&mut self, now_us: u64, peer: NodeId, members: &Members, out: &mut UsersOutbox) {
        self.settle(now_us, members, out);
        out.sends.push((peer, self.summary(false)));
    }

    /// Handles a message. A node that is not a member, such as one that waits to be added, may only fetch the table.
    pub(crate) fn handle(
        &mut self,
        now_us: u64,
        from: NodeId,
        message: UsersMessage,
        members: &Members,
        out: &mut UsersOutbox,
    ) {
        let is_member = members.others.contains(&from);
        match message {
            UsersMessage::Summary { digest, is_complete, is_reply } => {
                let is_equal = digest == self.digest;
                if is_member && is_equal && !self.state.is_complete {
                    if is_complete {
                        self.complete(out);
                    } else {
                        self.incomplete_peers.insert(from);
                    }
                }
                self.settle(now_us, members, out);
                if !is_reply && !is_equal {
                    self.send_table(from, out);
                }
                let is_in_sync = is_equal && is_complete;
                if !is_reply && !is_in_sync {
                    out.sends.push((from, self.summary(true)));
                }
            }
            UsersMessage::Entries { ticket, entries } if is_member => {
                let mut has_changed = false;
                for (name, entry) in &entries {
                    has_changed |= self.state.table.merge(name, entry);
                }
                if has_changed {
                    self.measure();
                    self.incomplete_peers.clear();
                    out.must_store = true;
                }
                out.sends.extend(ticket.map(|ticket| (from, UsersMessage::Stored { ticket })));
            }
            UsersMessage::Entries { .. } => {}
            UsersMessage::Stored { ticket } => {
                if let Some(change) = self.pending.iter_mut().find(|change| change.ticket == ticket && is_member) {
                    change.confirmed.insert(from);
                }
                self.settle(now_us, members, out);
            }
        }
    }

    fn summary(&self, is_reply: bool) -> UsersMessage {
        UsersMessage::Summary { digest: self.digest, is_complete: self.state.is_complete, is_reply }
    }

    fn send_table(&self, to: NodeId, out: &mut UsersOutbox) {
        let (mut page, mut page_bytes) = (Vec::new(), 0);
        let mut entries = self.state.table.entries().peekable();
        while let Some((name, entry)) = entries.next() {
            page_bytes += name.len() + codec::encoded_len(entry);
            page.push((name.clone(), entry.clone()));
            if page_bytes >= PAGE_BYTES || entries.peek().is_none() {
                out.sends.push((to, UsersMessage::Entries { ticket: None, entries: std::mem::take(&mut page) }));
                page_bytes = 0;
            }
        }
    }

    fn complete(&mut self, out: &mut UsersOutbox) {
        self.state.is_complete = true;
        out.must_store = true;
    }

    /// Marks the user table as complete if the cluster proves to be new. Also reports each pending change that has
    /// timed out, or that a majority and all live members have stored.
    fn settle(&mut self, now_us: u64, members: &Members, out: &mut UsersOutbox) {
        let all = members.others.len() + 1;
        if !self.state.is_complete && !members.may_be_more {
            let empty = 1 + members.others.iter().filter(|member| self.incomplete_peers.contains(member)).count();
            // A new cluster must start without waiting for every member. A founded cluster is not new.
            if empty == all || (!members.is_founded && empty > all / 2) {
                self.complete(out);
            }
        }
        self.pending.retain(|change| {
            let confirmed = Confirmed { stored: change.confirmed.len() + 1, members: all };
            let is_done = confirmed.is_majority() && members.up.is_subset(&change.confirmed);
            let is_over = is_done || now_us >= change.deadline_us;
            if is_over {
                out.outcomes.push((change.ticket, confirmed));
            }
            !is_over
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::acl::rules::{self, Rule};
    use crate::storage::MemoryStore;

    fn members(others: u64, is_founded: bool) -> Members {
        Members { others: (1..=others).map(NodeId).collect(), is_founded, ..Members::default() }
    }

    /// Returns true if a node that started empty marks its user table complete once `empty_peers` report empty tables.
    fn completes(members: &Members, empty_peers: &[u64]) -> bool {
        let (mut sync, mut out) = (UserSync::new(UsersState::default(), 7), UsersOutbox::default());
        sync.tick(0, members, &mut out);
        for peer in empty_peers {
            sync.handle(0, NodeId(*peer), sync.summary(false), members, &mut out);
        }
        sync.state.is_complete
    }

    #[test]
    fn an_empty_node_needs_evidence_that_the_cluster_has_no_users() {
        assert!(completes(&members(0, false), &[]), "it is the only member");
        assert!(!completes(&Members { may_be_more: true, ..members(0, false) }, &[]));
        assert!(!completes(&members(2, false), &[]) && completes(&members(2, false), &[1]));
        assert!(!completes(&members(2, false), &[9]), "that node is not a member");
        assert!(!completes(&members(4, false), &[1, 1]) && completes(&members(4, false), &[1, 2]));
        assert!(!completes(&members(2, true), &[1]) && completes(&members(2, true), &[1, 2]));
    }

    #[test]
    fn a_tick_sends_as_many_summaries_among_a_hundred_members_as_among_five() {
        let sent = |others| {
            let mut out = UsersOutbox::default();
            UserSync::new(UsersState::default(), 1).tick(0, &members(others, true), &mut out);
            out.sends.len()
        };
        assert_eq!([2, 4, 99].map(sent), [2, 4, 4]);
    }

    #[test]
    fn the_stored_table_keeps_its_encoding() {
        let rules = [b"+get", b"-del"].map(|rule| Rule::parse(rule).unwrap());
        let user = rules::apply(&User::initial_default(), &rules, Default::default()).unwrap();
        let mut sync = UserSync::new(UsersState { is_complete: true, ..UsersState::default() }, 8);
        let mut out = UsersOutbox::default();
        assert_eq!(sync.write(0, vec![("a".into(), user)], &members(1, true), &mut out), Ok(8));
        let store = MemoryStore::new();
        store.commit(&sync.state.batch(), true).unwrap();
        let entries =
            "01016101080101080103676574010364656c010101010000000000000000000000000000000000001f01012a01012a01012a00";
        assert_eq!(hex::encode(store.get(Space::Meta, KEY).unwrap().unwrap()), format!("07{entries}01"));
        assert_eq!(UsersState::load(&store), Ok(Some(sync.state)));
    }

    #[test]
    fn a_full_table_is_sent_in_pages_and_still_accepts_deletions() {
        let (members, mut out) = (members(1, true), UsersOutbox::default());
        let mut state = UsersState { is_complete: true, ..UsersState::default() };
        for number in 0..TABLE_BYTES_MAX / 100 {
            state.table.write(u64::MAX, &format!("{number:064}"), User::initial_default());
        }
        let mut sync = UserSync::new(state, 7);
        let mut write = |name: String, user| sync.write(0, vec![(name, user)], &members, &mut out).map(drop);
        assert_eq!(write("new".into(), User::initial_default()), Err(WriteError::TableFull));
        assert_eq!(write(format!("{:064}", 0), User::initial_default().deleted()), Ok(()));

        let (mut empty, mut out) = (UserSync::new(UsersState::default(), 8), UsersOutbox::default());
        sync.handle(0, NodeId(1), empty.summary(false), &members, &mut out);
        for (_, message) in out.sends {
            assert!(!empty.state.is_complete && codec::encode(&message).len() < 2 * PAGE_BYTES);
            empty.handle(0, NodeId(1), message, &members, &mut UsersOutbox::default());
        }
        assert!(empty.state == sync.state);
    }
}
