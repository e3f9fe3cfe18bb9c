//! Wraps `foca` in a handle-and-poll state machine that is restricted to the layout's members.
//!
//! The wrapper adds three things:
//! - Foca stops announcing when all peers are down. Here a node announces itself to down members indefinitely, with
//!   jitter.
//! - Foca compares two processes of a node only when it hears of both. Here a sender whose identity is lower than the
//!   remembered one is told so at once, by an announcement addressed to the remembered identity. The sender then takes
//!   a higher identity, so a node that restarts with a lower generation (start number) can rejoin too.
//! - A stalled process (stopped or starved of CPU) has not read the replies that arrived. Its timers are shifted by the
//!   length of the stall, so that it does not wake up and suspect every peer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use foca::{Foca, Member, Message, NoCustomBroadcast, OwnedNotification, State, Timer, TimerToken};

use super::options::SwimOptions;
use super::packet::{Identity, Packet, PacketCodec};
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, StoreId, mix64};

/// Maximum number of queued outgoing datagrams. Only a host that never polls reaches it.
const TRANSMIT_BOUND: usize = 1_024;
/// Maximum number of queued events. Only a host that never polls reaches it.
const EVENT_BOUND: usize = 1_024;
/// When this many timers are pending, the timers left over from this node's earlier identities are dropped.
const TIMER_BOUND: usize = 128;
/// Maximum number of members announced to in one round. The next round continues with the following members.
const ANNOUNCE_BOUND: usize = 32;
/// Minimum interval between two announcement rounds, and between two identity changes, regardless of incoming packets.
const MIN_INTERVAL_US: u64 = 100_000;

/// A change in a member's liveness. Every member starts as down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipEvent {
    /// The member is reachable. `generation` identifies its process and `store` its data directory.
    Up { node: NodeId, generation: u64, store: StoreId },
    /// The member runs a new process, so its in-memory state is gone. `Up` follows if the member was down, but not if
    /// it restarted before being declared down.
    Restarted { node: NodeId, generation: u64, store: StoreId },
    /// The member was declared down, announced its shutdown, or was removed from the layout.
    Down { node: NodeId },
}

/// Event counters of the failure detector since the process started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MembershipStats {
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Datagrams passed to the host for sending.
    pub datagrams_out: u64,
    /// Datagrams refused because they were malformed or larger than `packet_bytes`.
    pub garbage: u64,
    /// Datagrams refused because the sender is not in this node's layout.
    pub strangers: u64,
    /// Datagrams refused because their header names a different sender than the transport authenticated.
    pub impostors: u64,
    /// Gossiped updates dropped because they concerned a non-member or an earlier process of this node.
    pub news_dropped: u64,
    /// Outgoing datagrams dropped because the host did not poll and the queue was full.
    pub transmits_dropped: u64,
    /// Events dropped because the host did not poll and the queue was full. [`Membership::up`] remains correct.
    pub events_dropped: u64,
    /// Calls into `foca` that returned an error.
    pub refused: u64,
    /// Times this node was declared down and rejoined under a new identity.
    pub rejoins: u64,
    /// Times this node raised its identity because a peer remembered a higher one for it.
    pub stepped_over: u64,
    /// Times this node detected that its process had been stalled.
    pub stalls: u64,
    /// Times this node saw a member go down.
    pub downs: u64,
}

/// The SWIM failure detector of one node: tracks which members are up. See the [module documentation](super).
///
/// Times are microseconds on any monotonic clock. After every call, drain [`poll_transmit`](Self::poll_transmit) and
/// [`poll_event`](Self::poll_event), then wait until [`poll_timeout`](Self::poll_timeout).
pub struct Membership {
    me: NodeId,
    options: SwimOptions,
    foca: Foca<Identity, PacketCodec, Random, NoCustomBroadcast>,
    effects: Effects,
    /// Every member of the layout except this node.
    peers: BTreeMap<NodeId, Peer>,
    /// Pending foca timers, keyed by (due time, scheduling order).
    timers: BTreeMap<(u64, u64), Timer<Identity>>,
    timer_sequence: u64,
    /// Foca's current timer token. Timers with a different token are obsolete.
    token: TimerToken,
    /// True while foca has at least one active peer. Otherwise it neither pings nor gossips, and this node must
    /// announce itself to all members.
    connected: bool,
    left: bool,
    now_us: u64,
    announce_at_us: u64,
    announced_at_us: Option<u64>,
    /// The last member announced to. The next announcement round continues after it.
    announce_cursor: NodeId,
    outranked_at_us: Option<u64>,
    jitter: Random,
    transmits: VecDeque<(NodeId, Bytes)>,
    events: VecDeque<MembershipEvent>,
    stats: MembershipStats,
}

#[derive(Clone, Copy, Default)]
struct Peer {
    up: bool,
    /// The generation of the peer's process that was last seen up.
    generation: Option<u64>,
}

impl Membership {
    /// Creates the failure detector for node `me`. `members` may include `me`. All peers start as down; the first
    /// [`handle_timeout`](Self::handle_timeout), which is due immediately, announces this node to them.
    ///
    /// `generation` should be higher than at the previous start (a boot count or the wall clock). If it is not, the
    /// node corrects it one round trip later. Out-of-range options are clamped. `seed` determines the ping order and
    /// should differ between nodes.
    pub fn new(
        me: NodeId,
        generation: u64,
        store: StoreId,
        members: &[NodeId],
        options: SwimOptions,
        seed: u64,
    ) -> Self {
        let options = options.clamped();
        let identity = Identity { node: me, generation, renewals: 0, store };
        let peers: BTreeMap<NodeId, Peer> =
            members.iter().filter(|node| **node != me).map(|node| (*node, Peer::default())).collect_tree();
        Self {
            me,
            foca: Foca::new(identity, options.for_members(peers.len() + 1).to_foca(), Random::new(seed), PacketCodec),
            options,
            effects: Effects::default(),
            peers,
            timers: BTreeMap::new(),
            timer_sequence: 0,
            token: TimerToken::default(),
            connected: false,
            left: false,
            now_us: 0,
            announce_at_us: 0,
            announced_at_us: None,
            announce_cursor: me,
            outranked_at_us: None,
            jitter: Random::new(mix64(seed ^ 0x6a09_e667_f3bc_c908)),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            stats: MembershipStats::default(),
        }
    }

    /// Processes a datagram from the authenticated sender `from`. An invalid datagram is counted and ignored.
    pub fn handle_datagram(&mut self, now_us: u64, from: NodeId, bytes: &[u8]) {
        self.advance(now_us);
        self.stats.datagrams_in += 1;
        if self.left {
            return;
        }
        if !self.peers.contains_key(&from) {
            self.stats.strangers += 1;
            return;
        }
        let packet = match Packet::decode(bytes) {
            Ok(packet) if bytes.len() <= self.options.packet_bytes => packet,
            _ => {
                self.stats.garbage += 1;
                return;
            }
        };
        if packet.header.src.node != from {
            self.stats.impostors += 1;
            return;
        }
        if self.reconcile_identities(&packet) {
            return;
        }
        self.feed(packet, bytes);
    }

    /// Runs the probes, gossip and announcements that are due at `now_us`. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now_us: u64) {
        self.advance(now_us);
        if self.left {
            return;
        }
        self.compensate_for_stall();
        while let Some(entry) = self.timers.first_entry()
            && entry.key().0 <= self.now_us
        {
            let timer = entry.remove();
            let outcome = self.foca.handle_timer(timer, &mut self.effects);
            self.apply_effects(outcome);
        }
        if self.announce_at_us <= self.now_us {
            self.announce_round();
        }
    }

    /// Returns the time at which [`handle_timeout`](Self::handle_timeout) should next be called, or `None` after
    /// [`leave`](Self::leave).
    pub fn poll_timeout(&self) -> Option<u64> {
        if self.left {
            return None;
        }
        let timer = self.timers.first_key_value().map(|((due_us, _), _)| *due_us);
        Some(timer.map_or(self.announce_at_us, |due_us| due_us.min(self.announce_at_us)))
    }

    /// Returns the next datagram to send, with its recipient. The protocol tolerates its loss or delay.
    pub fn poll_transmit(&mut self) -> Option<(NodeId, Bytes)> {
        let transmit = self.transmits.pop_front();
        self.stats.datagrams_out += u64::from(transmit.is_some());
        transmit
    }

    /// Returns the next change in a member's liveness.
    pub fn poll_event(&mut self) -> Option<MembershipEvent> {
        self.events.pop_front()
    }

    /// Returns true if `node` is a member that has not been declared down; suspected members count as up. This node is
    /// up until it leaves.
    pub fn is_up(&self, node: NodeId) -> bool {
        if node == self.me { !self.left } else { self.peers.get(&node).is_some_and(|peer| peer.up) }
    }

    /// Returns all members that are up, including this node.
    pub fn up(&self) -> BTreeSet<NodeId> {
        let mine = (!self.left).then_some(self.me);
        self.peers.iter().filter(|(_, peer)| peer.up).map(|(node, _)| *node).chain(mine).collect_tree()
    }

    /// Returns the generation under which peers know this process. It differs from the one passed to [`new`](Self::new)
    /// only if a peer remembered a higher generation.
    pub fn generation(&self) -> u64 {
        self.foca.identity().generation
    }

    pub fn stats(&self) -> MembershipStats {
        self.stats
    }

    /// Installs the member list of a new layout. Announces this node to added members, and forgets removed ones after
    /// emitting `Down` for those that were up.
    pub fn set_members(&mut self, now_us: u64, members: &[NodeId]) {
        self.advance(now_us);
        let wanted: BTreeSet<NodeId> = members.iter().copied().filter(|node| *node != self.me).collect_tree();
        let gone: Vec<NodeId> = self.peers.keys().copied().filter(|node| !wanted.contains(node)).collect();
        for node in gone {
            self.forget(node);
        }
        let fresh: Vec<NodeId> = wanted.into_iter().filter(|node| !self.peers.contains_key(node)).collect();
        for node in fresh {
            self.peers.insert(node, Peer::default());
            self.announce(node);
        }
        if !self.left {
            let outcome = self.foca.set_config(self.scaled_options().to_foca());
            self.apply_effects(outcome);
        }
    }

    /// Reports a new connection to `node`. This node announces itself immediately, so that a returning peer is up after
    /// one round trip.
    pub fn link_up(&mut self, now_us: u64, node: NodeId) {
        self.advance(now_us);
        self.announce(node);
    }

    /// Reports a lost connection to `node` and marks it as suspect. A live peer learns of the suspicion by gossip and
    /// refutes it.
    pub fn link_down(&mut self, now_us: u64, node: NodeId) {
        self.advance(now_us);
        if self.left || !self.connected || !self.peers.contains_key(&node) {
            return;
        }
        let Some(member) = self.known(node).filter(|member| member.state() == State::Alive).cloned() else {
            return;
        };
        let suspect = Member::new(*member.id(), member.incarnation(), State::Suspect);
        let outcome = self.foca.apply_many(std::iter::once(suspect), true, &mut self.effects);
        self.effects.timers.push((
            Timer::ChangeSuspectToDown {
                member_id: *member.id(),
                incarnation: member.incarnation(),
                token: self.token,
            },
            Duration::from_millis(self.scaled_options().suspect_ms),
        ));
        self.apply_effects(outcome);
    }

    /// Announces this node's shutdown, so that peers mark it down without waiting for a suspicion timeout. Send the
    /// datagrams from [`poll_transmit`](Self::poll_transmit) before closing; all later input is ignored.
    pub fn leave(&mut self, now_us: u64) {
        self.advance(now_us);
        if self.left {
            return;
        }
        // Notify every peer directly, because this process will not be there to retransmit.
        let mut notify_all = self.options.clone();
        notify_all.indirect_probes = self.peers.len().max(1);
        notify_all.transmissions = u8::MAX;
        let outcome = self.foca.set_config(notify_all.to_foca());
        self.apply_effects(outcome);
        let outcome = self.foca.leave_cluster(&mut self.effects);
        self.apply_effects(outcome);
        // Send it once more in case of packet loss.
        let outcome = self.foca.gossip(&mut self.effects);
        self.apply_effects(outcome);
        self.left = true;
        self.timers.clear();
    }

    /// Returns the total number of stored timers, datagrams, events, members and pending updates.
    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        let members = self.foca.iter_membership_state().len() + self.peers.len();
        self.timers.len() + self.transmits.len() + self.events.len() + members + self.foca.updates_backlog()
    }

    fn scaled_options(&self) -> SwimOptions {
        self.options.for_members(self.peers.len() + 1)
    }

    fn advance(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
    }

    /// Resolves disagreements between the sender and this node about each other's identity. Returns true if the packet
    /// needs no further processing.
    fn reconcile_identities(&mut self, packet: &Packet) -> bool {
        let header = &packet.header;
        let about_me = packet.updates.iter().flatten().map(|member| *member.id()).filter(|id| id.node == self.me);
        let remembered = std::iter::once(header.dst).filter(|id| id.node == self.me).chain(about_me).max();
        if let Some(remembered) = remembered.filter(|remembered| *remembered > *self.foca.identity()) {
            // The sender remembers a higher identity for this node, which can only be outranked, not refuted. Until
            // then, a reply under the lower identity would just trigger another reminder.
            if !self.outrank(remembered) {
                return true;
            }
        }
        if let Some(known) = self.known(header.src.node).map(|member| *member.id()).filter(|known| *known > header.src)
        {
            // This node knows a higher identity for the sender. Either the packet is late or the sender must outrank
            // it.
            self.announce(known.node);
            return true;
        }
        if header.dst.node == self.me && header.dst < *self.foca.identity() && header.message != Message::Announce {
            // The sender used an old identity of this node, to which foca would not reply.
            self.announce(header.src.node);
        }
        false
    }

    /// Switches to an identity that outranks `remembered`. Returns false if that is rate-limited or impossible.
    fn outrank(&mut self, remembered: Identity) -> bool {
        // Two processes with the same node ID would outrank each other forever, so limit the rate.
        if self.outranked_at_us.is_some_and(|at_us| self.now_us < at_us + MIN_INTERVAL_US) {
            return false;
        }
        let Some(identity) = self.foca.identity().above(remembered) else {
            return false;
        };
        self.outranked_at_us = Some(self.now_us);
        self.stats.stepped_over += 1;
        self.connected = false;
        let outcome = self.foca.change_identity(identity, &mut self.effects);
        self.apply_effects(outcome);
        self.hasten_announce();
        true
    }

    /// Passes a packet to foca after removing updates about non-members and about earlier processes of this node.
    fn feed(&mut self, mut packet: Packet, bytes: &[u8]) {
        let me = *self.foca.identity();
        let mut dropped = 0;
        if let Some(updates) = &mut packet.updates {
            let before = updates.len();
            updates.retain(|member| {
                let id = *member.id();
                if id.node == self.me { id == me } else { self.peers.contains_key(&id.node) }
            });
            dropped = before - updates.len();
        }
        let outcome = if dropped == 0 {
            self.foca.handle_data(bytes, &mut self.effects)
        } else {
            self.stats.news_dropped += dropped as u64;
            match packet.encode() {
                Ok(bytes) => self.foca.handle_data(&bytes, &mut self.effects),
                Err(error) => Err(foca::Error::Encode(Box::new(error))),
            }
        };
        self.apply_effects(outcome);
    }

    /// Returns foca's record of a node, whether the node is up or down.
    fn known(&self, node: NodeId) -> Option<&Member<Identity>> {
        self.foca.iter_membership_state().find(|member| member.id().node == node)
    }

    /// Announces this node to a member now, whatever the period of the announcement rounds.
    pub(crate) fn announce(&mut self, node: NodeId) {
        if self.left || !self.peers.contains_key(&node) {
            return;
        }
        let identity = self.known(node).map_or(Identity::anyone(node), |member| *member.id());
        let outcome = self.foca.announce(identity, &mut self.effects);
        self.apply_effects(outcome);
    }

    /// Announces this node to members that are down, or to all members if foca has no active peer.
    fn announce_round(&mut self) {
        let wanted = |peer: &Peer| !peer.up || !self.connected;
        let after = self.peers.range((std::ops::Bound::Excluded(self.announce_cursor), std::ops::Bound::Unbounded));
        let before = self.peers.range(..=self.announce_cursor);
        let chosen: Vec<NodeId> =
            after.chain(before).filter(|(_, peer)| wanted(peer)).map(|(node, _)| *node).take(ANNOUNCE_BOUND).collect();
        for node in chosen {
            self.announce(node);
            self.announce_cursor = node;
        }
        let period_us = self.options.announce_period_ms * 1_000;
        let jitter_us = self.jitter.next() % (period_us / 4).max(1);
        self.announced_at_us = Some(self.now_us);
        self.announce_at_us = self.now_us + period_us - period_us / 8 + jitter_us;
    }

    /// Schedules the next announcement round as early as [`MIN_INTERVAL_US`] allows.
    fn hasten_announce(&mut self) {
        let soon_us = self.announced_at_us.map_or(self.now_us, |at_us| self.now_us.max(at_us + MIN_INTERVAL_US));
        self.announce_at_us = self.announce_at_us.min(soon_us);
    }

    fn forget(&mut self, node: NodeId) {
        if let Some(id) = self.known(node).map(|member| *member.id()) {
            let outcome = self.foca.apply_many(std::iter::once(Member::down(id)), false, &mut self.effects);
            self.apply_effects(outcome);
            let outcome = self.foca.handle_timer(Timer::RemoveDown(id), &mut self.effects);
            self.apply_effects(outcome);
        }
        self.peers.remove(&node);
    }

    /// Detects a stall of this process: the earliest timer is late by more than a round trip. Shifts all timers by the
    /// delay, so that replies waiting in the socket are read before any peer is suspected.
    fn compensate_for_stall(&mut self) {
        let Some(((due_us, _), _)) = self.timers.first_key_value() else {
            return;
        };
        let late_us = self.now_us.saturating_sub(*due_us);
        if late_us <= self.options.probe_rtt_ms * 1_000 {
            return;
        }
        self.stats.stalls += 1;
        let timers = std::mem::take(&mut self.timers);
        self.timers =
            timers.into_iter().map(|((due_us, sequence), timer)| ((due_us + late_us, sequence), timer)).collect_tree();
    }

    /// Applies the timers, datagrams and notifications that foca produced in the call that returned `outcome`.
    fn apply_effects(&mut self, outcome: Result<(), foca::Error>) {
        self.stats.refused += u64::from(outcome.is_err());
        let effects = std::mem::take(&mut self.effects);
        for (timer, after) in effects.timers {
            self.schedule(timer, after);
        }
        for (to, bytes) in effects.transmits {
            self.transmit(to.node, bytes);
        }
        for notification in effects.notifications {
            self.note(notification);
        }
    }

    fn schedule(&mut self, timer: Timer<Identity>, after: Duration) {
        if let Timer::ProbeRandomMember(token) = timer {
            self.token = token;
        }
        if self.timers.len() >= TIMER_BOUND {
            let token = self.token;
            self.timers.retain(|_, timer| token_of(timer).is_none_or(|of| of == token));
        }
        let due_us = self.now_us.saturating_add(u64::try_from(after.as_micros()).unwrap_or(u64::MAX));
        self.timers.insert((due_us, self.timer_sequence), timer);
        self.timer_sequence += 1;
    }

    fn transmit(&mut self, to: NodeId, bytes: Bytes) {
        // An indirect probe request can name any target, so send only to members.
        if !self.peers.contains_key(&to) {
            return;
        }
        if self.transmits.len() >= TRANSMIT_BOUND {
            self.transmits.pop_front();
            self.stats.transmits_dropped += 1;
        }
        self.transmits.push_back((to, bytes));
    }

    fn note(&mut self, notification: OwnedNotification<Identity>) {
        match notification {
            OwnedNotification::MemberUp(id) => self.note_up(id),
            OwnedNotification::MemberDown(id) => self.note_down(id),
            OwnedNotification::Rename(_, id) => self.note_renamed(id),
            OwnedNotification::Active => self.connected = true,
            OwnedNotification::Idle | OwnedNotification::Defunct => self.connected = false,
            OwnedNotification::Rejoin(_) => {
                self.stats.rejoins += 1;
                self.connected = false;
                self.hasten_announce();
            }
        }
    }

    fn emit(&mut self, event: MembershipEvent) {
        if self.events.len() >= EVENT_BOUND {
            self.events.pop_front();
            self.stats.events_dropped += 1;
        }
        self.events.push_back(event);
    }

    fn note_up(&mut self, id: Identity) {
        self.note_renamed(id);
        if let Some(peer) = self.peers.get_mut(&id.node) {
            peer.up = true;
            peer.generation = Some(id.generation);
            self.emit(MembershipEvent::Up { node: id.node, generation: id.generation, store: id.store });
        }
    }

    fn note_down(&mut self, id: Identity) {
        if let Some(peer) = self.peers.get_mut(&id.node) {
            peer.up = false;
            self.stats.downs += 1;
            self.emit(MembershipEvent::Down { node: id.node });
        }
    }

    /// Emits `Restarted` if the peer's generation changed. A renewal keeps the generation, because it is the same
    /// process.
    fn note_renamed(&mut self, id: Identity) {
        if let Some(peer) = self.peers.get_mut(&id.node)
            && let Some(before) = peer.generation
            && before != id.generation
        {
            peer.generation = Some(id.generation);
            self.emit(MembershipEvent::Restarted { node: id.node, generation: id.generation, store: id.store });
        }
    }
}

/// Returns the token that a foca timer is valid for, or `None` if the timer stays valid across identity changes.
fn token_of(timer: &Timer<Identity>) -> Option<TimerToken> {
    match timer {
        Timer::ProbeRandomMember(token)
        | Timer::SendIndirectProbe { token, .. }
        | Timer::ChangeSuspectToDown { token, .. }
        | Timer::PeriodicAnnounce(token)
        | Timer::PeriodicAnnounceDown(token)
        | Timer::PeriodicGossip(token) => Some(*token),
        Timer::RemoveDown(_) => None,
    }
}

/// Collects the timers, datagrams and notifications that foca produces during one call.
#[derive(Default)]
struct Effects {
    timers: Vec<(Timer<Identity>, Duration)>,
    transmits: Vec<(Identity, Bytes)>,
    notifications: Vec<OwnedNotification<Identity>>,
}

impl foca::Runtime<Identity> for Effects {
    fn notify(&mut self, notification: foca::Notification<'_, Identity>) {
        self.notifications.push(notification.to_owned());
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.transmits.push((to, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        self.timers.push((event, after));
    }
}

/// A seeded, portable splitmix64 generator for probe order and jitter. It is not cryptographically secure.
struct Random {
    state: u64,
}

impl Random {
    fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix64(self.state)
    }
}

impl rand::TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok((self.next() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.next())
    }

    fn try_fill_bytes(&mut self, dst: &mut [u8]) -> Result<(), Infallible> {
        for chunk in dst.chunks_mut(8) {
            let bytes = self.next().to_le_bytes();
            chunk.copy_from_slice(&bytes[..chunk.len()]);
        }
        Ok(())
    }
}
