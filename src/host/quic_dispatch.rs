//! Dispatches incoming QUIC traffic: peer frames to lanes and the control task, client frames to the handle and
//! datagrams to gossip.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::data::id::NodeId;
use crate::data::op::ScanRequest;
use crate::data::terms::Terms;
use crate::host::access::quic as access;
use crate::host::clock;
use crate::host::faults;
use crate::host::gossip::{GossipInput, GossipSender};
use crate::host::handle::{Handle, WeakHandle};
use crate::host::inbox::{Arrival, PeerMessages};
use crate::host::peers::Inbound;
use crate::host::reply::{ScanReplyTo, send_to_client};
use crate::host::shared::TrafficCounts;
use crate::net::link::{CloseCode, Link};
use crate::net::tls::Role;
use crate::node::event::News;
use crate::ring::lanes::LaneMap;
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::codec;
use crate::wire::frame::Class;
use crate::wire::levels::LevelBody;
use crate::wire::peer_frame::{MessageBatch, PeerFrame};
use crate::wire::shard_message::Message;
use crate::wire::trace::TracedTicket;

/// The approximate memory a decoded message needs beyond its encoded size.
const MESSAGE_BYTES: usize = 512;

/// The scans that a client has sent together, with their tickets.
type Round = Vec<(u64, ScanRequest)>;

/// Routes a node's incoming QUIC traffic. Frames that arrive before the node is ready or after it has stopped are
/// dropped.
pub struct QuicDispatcher {
    /// Weak because the node owns the network: a reference cycle would keep the store open forever.
    handle: OnceLock<WeakHandle>,
    gossip: GossipSender,
    frame_bytes_max: usize,
    runtime: tokio::runtime::Handle,
    traffic: Arc<TrafficCounts>,
}

impl QuicDispatcher {
    pub fn new(gossip: GossipSender, frame_bytes_max: usize, traffic: Arc<TrafficCounts>) -> Self {
        let runtime = tokio::runtime::Handle::current();
        Self { handle: OnceLock::new(), gossip, frame_bytes_max, runtime, traffic }
    }

    pub fn ready(&self, handle: &Handle) {
        let _ = self.handle.set(handle.downgrade());
        handle.announce_interest(None);
    }

    fn handle(&self) -> Option<Handle> {
        self.handle.get().and_then(WeakHandle::upgrade)
    }

    /// Counts an undecodable frame. Returns the new total, for logging, only if it is a power of two, so that a flood
    /// of bad frames cannot flood the log.
    fn refuse(&self) -> Option<u64> {
        let refused = self.traffic.refused.fetch_add(1, Ordering::Relaxed) + 1;
        refused.is_power_of_two().then_some(refused)
    }

    fn send_to_gossip(&self, input: GossipInput) {
        // Gossip tolerates loss, so drop the input if the queue is full.
        drop(self.gossip.try_send(input));
    }

    /// Moves the sorted messages to their lanes' inboxes, or drops them where one is full. If they are from a traced
    /// frame, each lane gets the frame's whole list of `traced` tickets.
    fn deliver(&self, handle: &Handle, from: NodeId, sorted: &mut Sorted, traced: Option<Arc<[TracedTicket]>>) {
        let shares = handle.lanes().iter().zip(&mut sorted.by_lane).filter(|(_, share)| !share.messages.is_empty());
        for (lane, share) in shares {
            let Share { messages, bytes } = std::mem::take(share);
            let (count, epoch, arrived_us) = (messages.len() as u64, sorted.epoch, clock::mono_us());
            let messages = PeerMessages { from, epoch, messages, traced: traced.clone(), bytes, arrived_us };
            if !(handle.has_room(lane, bytes) && lane.offer(Arrival::Messages(messages)).is_ok()) {
                // Anti-entropy repairs dropped writes, and the senders' requests time out.
                self.traffic.dropped.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    /// Adds the messages of a frame of `frame_bytes` to those that are `sorted` already.
    fn take_batch(&self, handle: &Handle, from: NodeId, batch: MessageBatch, frame_bytes: usize, sorted: &mut Sorted) {
        let MessageBatch { epoch, mut messages, traced } = batch;
        if messages.iter().any(Message::is_page) {
            handle.control().count_page(frame_bytes);
        }
        if handle.is_starting() {
            messages = handle.refuse_while_starting(from, messages);
        }
        if epoch != sorted.epoch || !traced.is_empty() {
            // The messages of earlier frames must reach the lanes first.
            self.deliver(handle, from, sorted, None);
            sorted.epoch = epoch;
        }
        sorted.add(messages, frame_bytes);
        if !traced.is_empty() {
            self.deliver(handle, from, sorted, Some(traced.into()));
        }
    }

    /// Decodes and handles one frame from a client link. Returns the reason if the frame is not acceptable.
    fn handle_client_frame(&self, handle: &Handle, link: &Link, frame: &[u8], round: &mut Round) -> Result<(), String> {
        let message = codec::decode_message(frame, self.frame_bytes_max).map_err(|error| error.to_string())?;
        if link.peer().role() != Role::Client && !matches!(message, ClientFrame::Admin { .. }) {
            return Err("a node certificate allows only admin requests on a client link".to_owned());
        }
        if access::admit(handle.access(), link, &message) {
            self.handle_client_message(handle, link, message, round);
        }
        Ok(())
    }

    fn start_round(&self, handle: Handle, link: &Link, round: Round) {
        if link.user().is_some() {
            self.runtime.spawn(access::scan_for_user(handle, link.clone(), round));
        } else {
            let with_reply = |(ticket, scan)| (scan, ScanReplyTo::Native { link: link.clone(), ticket });
            handle.offer_round(round.into_iter().map(with_reply).collect());
        }
    }

    fn handle_client_message(&self, handle: &Handle, link: &Link, message: ClientFrame, round: &mut Round) {
        match message {
            ClientFrame::Request { ticket, request, terms, own, lease_us } => {
                let terms = terms.map(|terms| Box::new(Terms::from(*terms)));
                handle.submit_native(request, terms, own, link.clone(), ticket, lease_us);
            }
            ClientFrame::Scan { ticket, scan } => round.push((ticket, scan)),
            ClientFrame::Where { ticket, key } => {
                let (whereabouts, policy) = (handle.whereabouts(&key), handle.as_member().policy_of(&key));
                send_to_client(link, &ServerFrame::Where { ticket, whereabouts, policy });
            }
            ClientFrame::Status { ticket } | ClientFrame::Scrub { ticket } => {
                let scrub = matches!(message, ClientFrame::Scrub { .. });
                let (handle, link) = (handle.clone(), link.clone());
                self.runtime.spawn(async move {
                    for lane in handle.lanes().iter().filter(|_| scrub) {
                        lane.notify(Arrival::News(News::Scrub));
                    }
                    let status = Box::new(handle.status().await);
                    send_to_client(&link, &ServerFrame::Status { ticket, status });
                });
            }
            ClientFrame::Explain { ticket, key } => {
                let (handle, link) = (handle.clone(), link.clone());
                self.runtime.spawn(async move {
                    let known = handle.explain(key).await.map(Box::new);
                    send_to_client(&link, &ServerFrame::Explained { ticket, known });
                });
            }
            ClientFrame::Fault { ticket, order } => {
                let (handle, link) = (handle.clone(), link.clone());
                self.runtime.spawn(async move {
                    let status = handle.fault(order, link.peer().name()).await.map(Box::new);
                    let doom = status.as_ref().ok().and_then(|status| status.soon);
                    send_to_client(&link, &ServerFrame::Fault { ticket, status });
                    if let Some(doom) = doom {
                        faults::meet(doom, &link).await;
                    }
                });
            }
            ClientFrame::Layout { ticket } => send_to_client(link, &layout_reply(handle, ticket)),
            ClientFrame::Admin { ticket, request } => handle.control().ask(link, ticket, request),
            ClientFrame::Changes { ticket, query } => {
                crate::host::runtime::spawn(access::changes_for_user(handle.clone(), link.clone(), ticket, query));
            }
        }
    }
}

impl Inbound for QuicDispatcher {
    fn on_frames(&self, from: NodeId, _: Class, frames: Vec<Bytes>) {
        let Some(handle) = self.handle() else { return };
        let mut sorted = Sorted::new(handle.lane_map());
        for frame in frames {
            match PeerFrame::decode_shared(&frame, self.frame_bytes_max) {
                Ok(PeerFrame::Control(message)) => handle.control().receive(from, message),
                Ok(PeerFrame::Relay(message)) => handle.receive_relayed(from, message),
                Ok(PeerFrame::Users(message)) => handle.access().receive(from, message),
                Ok(other) => self.take_batch(&handle, from, other.into_batch(), frame.len(), &mut sorted),
                Err(error) => {
                    if let Some(refused) = self.refuse() {
                        tracing::warn!(?from, refused, %error, "cannot decode a peer's frame");
                    }
                }
            }
        }
        self.deliver(&handle, from, &mut sorted, None);
    }

    fn on_datagram(&self, from: NodeId, datagram: Bytes) {
        self.send_to_gossip(GossipInput::Datagram { from, bytes: datagram });
    }

    fn on_up(&self, node: NodeId) {
        self.send_to_gossip(GossipInput::LinkUp(node));
        if let Some(handle) = self.handle() {
            handle.control().greet(node);
            handle.access().greet(node);
            // The caller holds the locks of the link.
            self.runtime.spawn(async move { handle.announce_interest(Some(node)) });
        }
    }

    fn on_down(&self, node: NodeId, why: &str) {
        tracing::debug!(?node, why, "the link is down");
        self.send_to_gossip(GossipInput::LinkDown(node));
        if let Some(handle) = self.handle() {
            handle.forget_interest(node);
        }
    }

    fn on_client_frames(&self, link: &Link, frames: Vec<Bytes>) {
        let Some(handle) = self.handle() else { return };
        let mut round = Round::new();
        for frame in frames {
            if let Err(error) = self.handle_client_frame(&handle, link, &frame, &mut round) {
                if let Some(refused) = self.refuse() {
                    let client = link.peer().name();
                    tracing::warn!(client, remote = %link.remote(), refused, %error, "cannot decode a client's frame");
                }
                return link.close(CloseCode::BadFrame, &error);
            }
        }
        if !round.is_empty() {
            self.start_round(handle, link, round);
        }
    }

    fn on_client_gone(&self, _: &Link) {
        if let Some(handle) = self.handle() {
            handle.left();
        }
    }
}

/// The messages of one epoch from one network read, by lane.
struct Sorted<'a> {
    map: &'a LaneMap,
    epoch: u64,
    by_lane: Vec<Share>,
}

#[derive(Default)]
struct Share {
    messages: Vec<Message>,
    bytes: usize,
}

/// Estimates the memory of a message beyond its encoded size.
fn decoded_bytes(message: &Message) -> usize {
    let batched = if let Some(LevelBody::Writes(batch)) = message.level() { batch.writes.len() } else { 1 };
    MESSAGE_BYTES * batched.max(message.data_bodies().len())
}

impl<'a> Sorted<'a> {
    fn new(map: &'a LaneMap) -> Self {
        Self { map, epoch: 0, by_lane: (0..map.count()).map(|_| Share::default()).collect() }
    }

    /// Distributes the messages of one frame to their lanes and accounts for their memory.
    fn add(&mut self, messages: Vec<Message>, frame_bytes: usize) {
        if let [only] = &mut self.by_lane[..]
            && only.messages.is_empty()
        {
            *only = Share { bytes: frame_bytes + messages.iter().map(decoded_bytes).sum::<usize>(), messages };
            return;
        }
        // Peers usually have the same number of lanes and each lane builds its own frames, so a frame rarely splits.
        let each_bytes = frame_bytes / messages.len().max(1);
        for message in messages {
            let mut rest = Some(message);
            while let Some(mut message) = rest {
                rest = message.split_off_others(|partition| self.map.lane_of(partition));
                let share = &mut self.by_lane[self.map.lane_of(message.partition())];
                share.bytes += each_bytes + decoded_bytes(&message);
                share.messages.push(message);
            }
        }
    }
}

fn layout_reply(handle: &Handle, ticket: u64) -> ServerFrame {
    let view = handle.view();
    let up = view.layout.members.iter().map(|member| view.is_up(member.id)).collect();
    ServerFrame::Layout { ticket, layout: (*view.layout).clone(), up, fitness: handle.fitness() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::context::Context;
    use crate::data::id::Partition;
    use crate::wire::message::{Body, PeerMessage};

    #[test]
    fn messages_are_routed_by_partition_and_charged_their_frame_size() {
        let message = |partition| {
            Message::from(PeerMessage {
                partition: Partition(partition),
                body: Body::Pull { have: Context::default() },
            })
        };
        for map in [1, 2].map(LaneMap::by_number) {
            let mut sorted = Sorted::new(&map);
            sorted.add(vec![message(0), message(1), message(2), message(4)], 4_000);
            sorted.add(vec![message(4)], 100);
            sorted.add(Vec::new(), 1);
            let partitions =
                |share: &Share| -> Vec<u16> { share.messages.iter().map(|message| message.partition().0).collect() };
            let bytes: usize = sorted.by_lane.iter().map(|share| share.bytes).sum();
            assert_eq!(bytes, 4_100 + 5 * MESSAGE_BYTES);
            match &sorted.by_lane[..] {
                [all] => assert_eq!(partitions(all), [0, 1, 2, 4, 4]),
                [even, odd] => {
                    assert_eq!((partitions(even), partitions(odd)), (vec![0, 2, 4, 4], vec![1]));
                    assert_eq!(odd.bytes, 1_000 + MESSAGE_BYTES);
                }
                _ => unreachable!("one lane or two"),
            }
        }
    }
}
