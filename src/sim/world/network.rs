//! The simulated network and failure detector: queues, delays, drops and duplicates messages, and updates each node's view of
//! which peers are up.

use super::World;
use super::events::Event;
use super::links::{Link, Segment};
use crate::data::id::{StoreId, hash64};
use crate::node::effects::Outgoing;
use crate::node::event::{Event as Input, News, Received};
use crate::node::lane::Placed;
use crate::node::shard::Shard;
use crate::sim::redis::stream_priorities;
use crate::wire::codec;
use crate::wire::message::{Body, Role};
use crate::wire::shard_message::Message;

/// A message between two shards, on its way.
#[derive(Clone)]
pub(super) struct Packet {
    from: usize,
    /// The sender's store and epoch, and the receiver's process, when the message was sent.
    store: StoreId,
    epoch: u64,
    process: u64,
    to: usize,
    message: Message,
}

impl World {
    /// Sends the messages of one batch of a node's lane.
    pub(super) fn send_all(&mut self, sender: (usize, usize), mut sends: Vec<Outgoing>) {
        let priorities = if self.plan.has_limited_links() { stream_priorities(&mut sends) } else { Vec::new() };
        for (index, send) in sends.into_iter().enumerate() {
            self.send(sender, send, priorities.get(index).copied());
        }
    }

    /// Sends a message of the shard number `lane` of node `from`. `priority` names its stream on a link of limited bandwidth.
    fn send(&mut self, (from, lane): (usize, usize), outgoing: Outgoing, priority: Option<i32>) {
        let Outgoing { to: id, epoch, message, .. } = outgoing;
        let Some(to) = self.number_of(id) else { return };
        if from == to {
            return self.violate("network", format!("node {from} sends to itself: {message:?}"));
        }
        self.check_sent((from, to), epoch, &message);
        if message.serial().is_some_and(|body| self.ambush(from, to, body)) {
            return;
        }
        let weather = self.weather;
        if self.cut[from][to] > self.now_us {
            return self.count("sim_messages_cut", 1);
        }
        if self.net.chance(weather.loss_ppm) {
            return self.count("sim_messages_lost", 1);
        }
        if weather.full_ppm > 0 && self.net.chance(weather.full_ppm) {
            let now_us = self.now_of(from).mono_us;
            self.nodes[from].lanes[lane].core.refuse_unsent(now_us, id, message, "the queue is full".into());
            self.want_batch(from, lane);
            return self.count("sim_messages_not_taken", 1);
        }
        let packet =
            Packet { from, store: self.nodes[from].store, epoch, process: self.nodes[to].process, to, message };
        // A real connection never duplicates, so this is stricter than reality. Forwarded requests are exempt: a
        // duplicate could execute a request that the client was informed had been refused.
        if self.net.chance(weather.double_ppm) && !packet.message.is_forward() {
            self.count("sim_messages_doubled", 1);
            match packet.message.body() {
                Some(Body::Pull { .. }) => self.nodes[from].pulls_doubled += 1,
                Some(Body::PullReply { .. }) => self.nodes[to].pulls_doubled += 1,
                _ => {}
            }
            let wait = self.delay() + self.net.below(2_000_000);
            self.after(wait, Event::Deliver(Box::new(packet.clone())));
        }
        let Some(priority) = priority else {
            let wait = self.delay() + self.link_delay_us(from, to);
            return self.after(wait, Event::Deliver(Box::new(packet)));
        };
        let bytes = codec::encoded_len(&packet.message);
        if self.links.entry((from, to)).or_insert_with(Link::idle).push(priority, bytes, packet) {
            self.after(0, Event::Transmit { from, to });
        }
    }

    /// Sends the next segment on a link of limited bandwidth. A cut or a crash can thus separate the messages of one batch.
    pub(super) fn transmit(&mut self, from: usize, to: usize) {
        let (now_us, delay_us) = (self.now_us, self.delay() + self.link_delay_us(from, to));
        let segment = self.links.get_mut(&(from, to)).and_then(|link| link.transmit(now_us, delay_us));
        let Some(Segment { busy_us, completed }) = segment else { return };
        self.after(busy_us, Event::Transmit { from, to });
        match completed {
            Some(_) if self.cut[from][to] > now_us => self.count("sim_messages_cut", 1),
            Some((packet, arrival_us)) => self.after(arrival_us - now_us, Event::Deliver(Box::new(packet))),
            None => self.count("sim_segments_of_large_messages", 1),
        }
    }

    /// Passes a message to its lane.
    pub(super) fn deliver(&mut self, Packet { from, store, epoch, process, to, mut message }: Packet) {
        if !self.nodes[to].is_running() {
            return self.bounce(from, to);
        }
        if let Some(message) = message.split_off_others(|partition| self.nodes[to].lane_of(partition)) {
            self.deliver(Packet { from, store, epoch, process, to, message });
        }
        let (sender, node) = (self.nodes[from].id, &self.nodes[to]);
        let Some(lane) = node.lane_of(message.partition()) else { return };
        let is_handover = matches!(message, Message::Handover(_));
        // Messages from a fenced store are lost with its connection, which closes before the node rejoins.
        let is_fenced = self.nodes[from].store != store && node.has_fenced(sender, store);
        // A real connection ends with its process. To be stricter, a few messages still reach the next process, except
        // forwarded requests: executing one again would be a violation that no real node could cause.
        if is_fenced
            || is_handover && self.now_us < self.deaf_until_us(to).1
            || node.process != process && (message.is_forward() || is_handover || !self.net.chance(50_000))
        {
            return;
        }
        self.trace.mark(&[self.now_us, 1, to as u64, from as u64, hash64(&codec::encode(&message))]);
        self.trace.line(|| format!("{:>10} {from} -> {to} in epoch {epoch} {message:?}", self.now_us));
        if let Some(Body::Replicate { delta, role: Role::OwnerOfHint, .. }) = message.body() {
            self.handed_off.extend(delta.mutations.iter().map(|mutation| (to, (message.partition(), mutation.dot))));
        }
        let node = &mut self.nodes[to];
        let (held, mut arrived_us) = (&mut node.lanes[lane], self.now_us + node.mono_offset_us);
        if Shard::work_of(&message).is_none() {
            // A paused process reads its sockets only when it continues.
            arrived_us += node.paused_until.saturating_sub(self.now_us);
        }
        if let Placed::Foreground(received) =
            held.core.receive(Received { from: sender, epoch, arrived_us, message }, 0)
        {
            held.inbox.push_back(Input::Peer(received));
        }
        self.want_batch(to, lane);
    }

    /// Lets a paused node continue before its time, so it also reads its waiting messages earlier.
    pub(super) fn end_pause(&mut self, at: usize) {
        let (mono_us, node) = (self.now_of(at).mono_us, &mut self.nodes[at]);
        node.paused_until = self.now_us;
        for input in node.lanes.iter_mut().flat_map(|lane| &mut lane.inbox) {
            if let Input::Peer(received) = input {
                received.arrived_us = received.arrived_us.min(mono_us);
            }
        }
        let process = node.process;
        self.after(1, Event::Resume { node: at, process });
    }

    pub(super) fn delay(&mut self) -> u64 {
        self.weather.delay(&mut self.net)
    }

    pub(crate) fn is_reachable(&self, at: usize, of: usize) -> bool {
        let other = &self.nodes[of];
        let passes = self.cut[at][of] <= self.now_us && self.cut[of][at] <= self.now_us;
        other.is_running() && other.paused_until <= self.now_us && passes
    }

    /// Returns true if node `at` believes that node `of` is up with its present store, and accepts that store.
    pub(crate) fn accepts(&self, at: usize, of: usize) -> bool {
        let (node, other) = (&self.nodes[at], &self.nodes[of]);
        at == of || node.up[of] && node.stores[of] == other.store && !node.has_fenced(other.id, other.store)
    }

    /// Makes every other node learn this node's current liveness after a random delay.
    pub(super) fn announce_liveness(&mut self, of: usize) {
        for at in (0..self.nodes.len()).filter(|at| *at != of) {
            let wait = self.chaos.between(10_000, 2_000_000);
            self.after(wait, Event::Notice { at, of, forced: None });
        }
    }

    pub(super) fn notice(&mut self, at: usize, of: usize, forced: Option<bool>) {
        let up = forced.unwrap_or_else(|| self.is_reachable(at, of));
        let store = if up { self.nodes[of].store } else { self.nodes[at].stores[of] };
        let known = self.nodes[at].up[of] == up && self.nodes[at].stores[of] == store;
        if at == of || !self.nodes[at].is_running() || known {
            return;
        }
        if up {
            self.shake_hands(at, of);
        }
        self.nodes[at].up[of] = up;
        self.nodes[at].stores[of] = store;
        self.trace.line(|| format!("{:>10} {at} believes {of} is {}", self.now_us, if up { "up" } else { "down" }));
        let view = self.view_of(at);
        self.push_input(at, Input::News(News::View(view)));
        if up && !self.plan.is_calm() && self.chaos.chance(500_000) {
            let process = self.nodes[at].process;
            let wait = self.chaos.below(500_000);
            self.after(wait, Event::Input { to: at, process, input: Input::News(News::LinkUp(self.nodes[of].id)) });
        }
    }
}
