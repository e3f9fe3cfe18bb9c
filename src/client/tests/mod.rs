//! Tests of the client against an in-memory cluster whose nodes misbehave, stall, reject requests or disappear.
//!
//! They check that a call succeeds as long as one node answers, a retried write is applied once, a failure reports
//! whether it may have been applied, no call outlasts its timeout, and the number of requests in flight is bounded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::link::{BoxFuture, Dialled, FrameReceiver, FrameSender, PathStats, SendRefused, Transport};
use super::*;
use crate::data::consistency::{Ack, Level, Receipt};
use crate::data::op::{Outcome, RequestError, Response};
use crate::net::tls::{ClusterAuthority, Identity, Role};
use crate::wire::client::Fitness;
use crate::wire::codec;
use crate::wire::fault::FaultOrder;
use crate::wire::frame::FrameError;
use crate::wire::status::TIME;

mod layout_changes;
mod timeouts;

#[derive(Clone, Debug, PartialEq)]
enum Behavior {
    Answers,
    /// Cannot be dialled, and its open links are broken.
    Down,
    /// Accepts requests and sends no packets.
    Silent,
    /// Acknowledges packets but answers no request.
    Stuck,
    /// Applies the request, then breaks the link before replying.
    BreaksAfterDoing,
    Refuses(RequestError),
    RefusesMutations(RequestError),
    /// Applies the request at once and replies after this delay.
    AnswersAfter(Duration),
    /// Replies with the error after this delay, as if it had waited for its peers.
    RefusesAfter(Duration, RequestError),
    /// Replies with bytes that cannot be decoded.
    RepliesGarbage,
    /// Replies normally, but closes the link on a request larger than this many bytes.
    TakesAtMost(usize),
}

#[derive(Default)]
pub(crate) struct World {
    behaviors: BTreeMap<String, Behavior>,
    asked: BTreeMap<String, usize>,
    strings: BTreeMap<Bytes, Bytes>,
    counters: BTreeMap<Bytes, i64>,
    /// The expiry of each existing key that a test has set up; `None` means that the key never expires.
    pub(crate) deadlines: BTreeMap<Bytes, Option<u64>>,
    done: BTreeSet<OpId>,
    /// The operation ID and `fresh` flag of every attempt, in order of arrival.
    sent: Vec<(OpId, bool)>,
    receivers: Vec<(String, Arc<dyn FrameReceiver>)>,
    /// The layout that the nodes report; `None` selects [`Cluster::layout`].
    layout: Option<Layout>,
    up: Vec<bool>,
    dials: usize,
    /// The links that the client has not closed, by dial number.
    open: BTreeSet<usize>,
    /// The offset of the cluster's time from this machine's clock.
    ahead_ms: i64,
}

impl World {
    fn time_ms(&self) -> u64 {
        entropy::wall_ms().saturating_add_signed(self.ahead_ms)
    }
}

#[derive(Clone)]
pub(crate) struct Cluster(Arc<Mutex<World>>);

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

fn address(name: &str) -> String {
    format!("{name}:9001")
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let behaviors = NAMES.iter().map(|name| (name.to_string(), Behavior::Answers)).collect();
        Self(Arc::new(Mutex::new(World { behaviors, up: vec![true; 3], ..World::default() })))
    }

    pub(crate) fn world<T>(&self, look: impl FnOnce(&mut World) -> T) -> T {
        look(&mut self.0.lock().expect("no panic under the lock"))
    }

    fn set_behavior(&self, name: &str, behavior: Behavior) {
        let receivers = self.world(|world| {
            world.behaviors.insert(name.to_owned(), behavior.clone());
            if behavior == Behavior::Down { receivers_of(world, name) } else { Vec::new() }
        });
        for receiver in receivers {
            receiver.on_closed("it was killed");
        }
    }

    fn layout() -> Layout {
        let member = |name: &&str| Member {
            id: NodeId::from_name(name),
            name: name.to_string(),
            zone: "z".into(),
            weight: 1,
            quic: address(name),
            resp: String::new(),
            http: String::new(),
        };
        Layout { version: 1, parent: 0, replicas: 3, partitions: 16, members: NAMES.iter().map(member).collect() }
    }

    pub(crate) async fn client(&self) -> Client {
        self.client_with(|_| {}).await
    }

    async fn client_with(&self, change: impl FnOnce(&mut ClientOptions)) -> Client {
        let mut options = options();
        change(&mut options);
        Client::connect_over(Arc::new(self.clone()), options).await.expect("a seed answers")
    }

    fn handle(&self, name: &str, message: ClientFrame) -> Option<ServerFrame> {
        self.world(|world| {
            *world.asked.entry(name.to_owned()).or_insert(0) += 1;
            match message {
                ClientFrame::Layout { ticket } => {
                    let layout = world.layout.clone().unwrap_or_else(Self::layout);
                    let fitness = Fitness { serves: true, yielding: Vec::new() };
                    Some(ServerFrame::Layout { ticket, layout, up: world.up.clone(), fitness })
                }
                ClientFrame::Request { ticket, request, .. } => {
                    let response = respond(world, name, request);
                    Some(ServerFrame::plain(ticket, response))
                }
                ClientFrame::Scan { ticket, scan } => {
                    let after = scan.after.unwrap_or(0);
                    let keys = vec![(Key::new(format!("{}-{after}", scan.partition)), Type::String)];
                    let next = (after < 2).then_some(after + 1);
                    Some(ServerFrame::ScanPage { ticket, page: Ok(ScanPage { keys, next }) })
                }
                ClientFrame::Fault { ticket, order: FaultOrder::Heal } => {
                    let status = Err(RequestError::FaultRefused("nothing here".into()));
                    Some(ServerFrame::Fault { ticket, status })
                }
                ClientFrame::Status { ticket } => {
                    let mut status = NodeStatus::sample(name);
                    status.counters.insert(TIME.into(), world.time_ms());
                    Some(ServerFrame::Status { ticket, status: Box::new(status) })
                }
                ClientFrame::Fault { .. }
                | ClientFrame::Where { .. }
                | ClientFrame::Explain { .. }
                | ClientFrame::Changes { .. }
                | ClientFrame::Admin { .. }
                | ClientFrame::Scrub { .. } => None,
            }
        })
    }
}

fn receivers_of(world: &mut World, name: &str) -> Vec<Arc<dyn FrameReceiver>> {
    let (gone, left) = std::mem::take(&mut world.receivers).into_iter().partition(|(of, _)| of == name);
    world.receivers = left;
    let gone: Vec<(String, Arc<dyn FrameReceiver>)> = gone;
    gone.into_iter().map(|(_, receiver)| receiver).collect()
}

/// The simulated deduplication window.
const WINDOW_MS: u64 = 600_000;
const FRAME_BYTES_MAX: usize = 1 << 20;

fn respond(world: &mut World, name: &str, request: Request) -> Response {
    let ack = |name: &&str| Ack { node: NodeId::from_name(name), zone: 0, stand_in_for: None, fsynced: false };
    let acks = NAMES.iter().take(2).map(ack);
    let receipt = Receipt { coordinator: Some(NodeId::from_name(name)), acks: acks.collect(), ..Receipt::default() };
    if let Some(op_id) = request.op_id {
        world.sent.push((op_id, request.is_first_attempt()));
    }
    if let Some(Behavior::Refuses(error) | Behavior::RefusesAfter(_, error)) = world.behaviors.get(name) {
        return Response { result: Err(error.clone()), receipt };
    }
    if let Some(Behavior::RefusesMutations(error)) = world.behaviors.get(name).filter(|_| !request.is_read()) {
        return Response { result: Err(error.clone()), receipt };
    }
    let time_ms = world.time_ms();
    if request.op_id.is_some_and(|op_id| op_id.wall_ms().abs_diff(time_ms) > WINDOW_MS) {
        return Response { result: Err(RequestError::OpIdExpired { window_ms: WINDOW_MS }), receipt };
    }
    let again = request.op_id.is_some_and(|op_id| !world.done.insert(op_id));
    let key = request.key.bytes;
    let reply = match request.op {
        Op::Get => Reply::Value(world.strings.get(&key).cloned()),
        Op::Set { value, .. } => {
            world.strings.insert(key, value);
            Reply::Bool(true)
        }
        Op::Increment { by, .. } => {
            let sum = world.counters.entry(key).or_insert(0);
            if !again {
                *sum += by.to_integer().expect("integers in these tests");
            }
            Reply::Integer(*sum)
        }
        Op::Deadline => Reply::Deadline(world.deadlines.get(&key).copied()),
        // The simulated node ignores the condition.
        Op::SetDeadline { at_ms, .. } => Reply::Bool(world.deadlines.insert(key, at_ms).is_some()),
        // A deliberately wrong reply, for the test of unexpected replies.
        _ => Reply::Integer(-1),
    };
    Response { result: Ok(reply), receipt: Receipt { duplicate: again, ..receipt } }
}

impl Transport for Cluster {
    fn dial<'a>(
        &'a self,
        at: &'a str,
        name: Option<&'a str>,
        receiver: Arc<dyn FrameReceiver>,
    ) -> BoxFuture<'a, Result<Dialled, String>> {
        Box::pin(async move {
            let node = NAMES.iter().find(|node| address(node) == at).ok_or("no such address")?.to_string();
            assert!(name.is_none_or(|name| name == node), "dialled under the wrong name");
            self.world(|world| {
                world.dials += 1;
                if world.behaviors[&node] == Behavior::Down {
                    return Err("nobody there".to_owned());
                }
                world.receivers.push((node.clone(), receiver.clone()));
                let number = world.dials;
                world.open.insert(number);
                let wire = Box::new(FakeWire {
                    cluster: self.clone(),
                    node: node.clone(),
                    number,
                    receiver,
                    packets: AtomicU64::new(0),
                });
                Ok(Dialled { name: node, wire })
            })
        })
    }

    fn close(&self) {}
}

struct FakeWire {
    cluster: Cluster,
    node: String,
    number: usize,
    receiver: Arc<dyn FrameReceiver>,
    /// The packets received from the node: one more at each poll, for as long as the node is reachable.
    packets: AtomicU64,
}

impl FrameSender for FakeWire {
    fn send(&self, frame: &Bytes) -> Result<(), SendRefused> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendRefused::TooLarge { size: frame.len() as u64, limit: FRAME_BYTES_MAX as u64 });
        }
        let behavior = self.cluster.world(|world| world.behaviors[&self.node].clone());
        let message: ClientFrame =
            codec::decode_message(frame, FRAME_BYTES_MAX).expect("the client sends valid messages");
        let answer = match &behavior {
            Behavior::Down => return Err(SendRefused::Closed),
            Behavior::Silent | Behavior::Stuck => return Ok(()),
            Behavior::RepliesGarbage => Bytes::from_static(b"\x01\xff\xff"),
            Behavior::BreaksAfterDoing => {
                self.cluster.handle(&self.node, message);
                let receiver = self.receiver.clone();
                tokio::spawn(async move { receiver.on_closed("the link was cut") });
                return Ok(());
            }
            Behavior::TakesAtMost(max) if frame.len() > *max => {
                let (receiver, why) =
                    (self.receiver.clone(), FrameError::TooLarge { len: frame.len(), max: *max }.to_string());
                tokio::spawn(async move { receiver.on_closed(&why) });
                return Ok(());
            }
            Behavior::Answers
            | Behavior::AnswersAfter(_)
            | Behavior::TakesAtMost(_)
            | Behavior::Refuses(_)
            | Behavior::RefusesMutations(_)
            | Behavior::RefusesAfter(..) => match self.cluster.handle(&self.node, message) {
                Some(answer) => codec::encode_message(&answer),
                None => return Ok(()),
            },
        };
        let receiver = self.receiver.clone();
        let after = match behavior {
            Behavior::AnswersAfter(after) | Behavior::RefusesAfter(after, _) => after,
            _ => Duration::ZERO,
        };
        tokio::spawn(async move {
            tokio::time::sleep(after).await;
            receiver.on_frames(vec![answer]);
        });
        Ok(())
    }

    fn path_stats(&self) -> PathStats {
        let is_there =
            self.cluster.world(|world| !matches!(world.behaviors[&self.node], Behavior::Down | Behavior::Silent));
        let packets = self.packets.fetch_add(u64::from(is_there), Ordering::Relaxed);
        PathStats { packets, ..PathStats::default() }
    }

    fn close(&self, _: &str) {
        self.cluster.world(|world| world.open.remove(&self.number));
    }
}

fn options() -> ClientOptions {
    options_of(Role::Client)
}

fn options_of(role: Role) -> ClientOptions {
    let wall_ms = entropy::wall_ms();
    let authority = ClusterAuthority::create("test", 30, wall_ms).expect("an authority");
    let issued = authority.issue("tester", role, &[], 30, wall_ms).expect("a certificate");
    let identity = Identity::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem, wall_ms);
    ClientOptions {
        timeout: Duration::from_secs(5),
        first_try_timeout: Duration::from_millis(60),
        dial_timeout: Duration::from_millis(200),
        ..ClientOptions::new(NAMES.map(address), identity.expect("an identity"))
    }
}

#[tokio::test]
async fn a_node_certificate_is_rejected() {
    let refused =
        Client::connect(options_of(Role::Node)).await.expect_err("a client must not use a node's certificate");
    assert!(matches!(refused, ClientError::Identity { .. }), "{refused}");
    assert!(refused.to_string().contains("node tester") && refused.to_string().contains("--role client"), "{refused}");
}

#[tokio::test]
async fn a_value_is_written_and_read() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let written = client.set("a", "1").await.expect("written");
    assert_eq!(written.attempts, 1);
    assert!(written.op_id.is_some() && !written.receipt.duplicate);
    let read = client.get("a").await.expect("read");
    assert_eq!(read.value.as_deref(), Some(&b"1"[..]));
    assert_eq!(read.op_id, None);
    assert_eq!(client.get("b").await.expect("read").value, None);
}

#[tokio::test]
async fn seeds_are_tried_in_order_and_listed_when_all_fail() {
    let cluster = Cluster::new();
    cluster.set_behavior("n1", Behavior::Down);
    cluster.set_behavior("n2", Behavior::Silent);
    let client = cluster.client().await;
    assert_eq!(client.layout().0, Cluster::layout());

    cluster.set_behavior("n3", Behavior::RepliesGarbage);
    let failed = Client::connect_over(Arc::new(cluster), options()).await.expect_err("no seed answers");
    let told = failed.to_string();
    for part in ["n1:9001 (nobody there)", "n2:9001 (no answer)", "n3:9001"] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(failed.outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn a_slow_seed_does_not_delay_the_others_and_may_still_win() {
    let patient = |options: &mut ClientOptions| options.dial_timeout = Duration::from_secs(20);
    let cluster = Cluster::new();
    cluster.set_behavior("n1", Behavior::Silent);
    let started = entropy::instant();
    cluster.client_with(patient).await;
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());

    let cluster = Cluster::new();
    cluster.set_behavior("n1", Behavior::RefusesAfter(Duration::from_millis(500), RequestError::WrongType));
    cluster.set_behavior("n2", Behavior::Silent);
    cluster.set_behavior("n3", Behavior::Silent);
    let started = entropy::instant();
    let client = cluster.client_with(patient).await;
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    client.close();
    assert!(cluster.world(|world| world.open.is_empty()), "the links to all three are closed");
}

#[tokio::test]
async fn an_increment_counts_once_however_often_it_is_tried() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for name in ["n1", "n2"] {
        cluster.set_behavior(name, Behavior::BreaksAfterDoing);
    }
    let mut retried = 0;
    for _ in 0..30 {
        retried += client.increment("n", 1).await.expect("some node answers").attempts - 1;
    }
    assert_eq!(cluster.world(|world| world.counters[&Bytes::from("n")]), 30);
    assert!(retried > 0, "the test must have hit a broken link");
    let sent = cluster.world(|world| world.sent.clone());
    let mut seen = BTreeSet::new();
    for (op_id, fresh) in sent {
        assert_eq!(fresh, seen.insert(op_id), "only the first sending is fresh");
    }
}

#[tokio::test]
async fn one_node_down_or_silent_is_no_error() {
    let refuses = Behavior::Refuses;
    for behavior in [
        Behavior::Down,
        Behavior::Silent,
        Behavior::RepliesGarbage,
        refuses(RequestError::Stopping { node: "n2".into() }),
        // The ID was just generated, so this error means that the node's clock is ahead.
        refuses(RequestError::OpIdExpired { window_ms: 600_000 }),
    ] {
        let cluster = Cluster::new();
        let client = cluster.client().await;
        client.set("warm", "up").await.expect("written");
        cluster.set_behavior("n2", behavior.clone());
        let mut calls = tokio::task::JoinSet::new();
        for at in 0..64 {
            let client = client.clone();
            calls.spawn(async move { client.set(format!("k{at}"), "v").await });
        }
        while let Some(done) = calls.join_next().await {
            done.expect("no panic").unwrap_or_else(|error| panic!("{behavior:?}: {error}"));
        }
        assert_eq!(cluster.world(|world| world.strings.len()), 65, "{behavior:?}");
    }
}

#[tokio::test]
async fn a_node_that_is_out_of_service_is_avoided() {
    let failed = RequestError::StoreFailed { node: "n2".into(), cause: "broken".into(), mutation: false };
    for behavior in [Behavior::Silent, Behavior::Refuses(failed)] {
        let cluster = Cluster::new();
        let client = cluster.client().await;
        cluster.set_behavior("n2", behavior.clone());
        let mut slow = 0;
        for at in 0..60 {
            slow += usize::from(client.set(format!("k{at}"), "v").await.expect("written").attempts > 1);
        }
        assert!(slow <= 4, "{slow} of 60 went first to the node that does nothing: {behavior:?}");
    }
}

/// Covers a seed address that leads to an already connected node, and a node that is redialled after undecodable
/// replies.
#[tokio::test]
async fn no_more_links_stay_open_than_there_are_nodes() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for name in NAMES {
        // Slow enough to time out a request to a member, but not a request to a seed.
        cluster.set_behavior(name, Behavior::RefusesAfter(Duration::from_millis(100), RequestError::WrongType));
    }
    for _ in 0..4 {
        client.refresh_layout().await.expect("a seed answers");
    }
    let (dials, open) = cluster.world(|world| (world.dials, world.open.len()));
    assert!(dials > NAMES.len() && open <= NAMES.len(), "{open} links are open after {dials} dials");
    cluster.set_behavior("n1", Behavior::RepliesGarbage);
    for _ in 0..4 {
        client.status(NodeId::from_name("n1")).await.expect_err("the reply cannot be decoded");
    }
    let open = cluster.world(|world| world.open.len());
    assert!(open <= NAMES.len(), "{open} links are open");
}

/// A partitioned node reports all other members as down.
#[tokio::test]
async fn a_partitioned_node_does_not_attract_requests() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for at in 0..20 {
        client.set(format!("k{at}"), "v").await.expect("written");
    }
    let unavailable = RequestError::Unavailable { needed: 2, reachable: 1, missing: vec!["n2".into(), "n3".into()] };
    cluster.set_behavior("n1", Behavior::Refuses(unavailable));
    cluster.world(|world| world.up = vec![true, false, false]);
    client.refresh_layout().await.expect("refreshed");
    let mut again = 0;
    for at in 0..60 {
        again += usize::from(client.set(format!("k{at}"), "v").await.expect("written").attempts > 1);
    }
    assert!(again <= 2, "{again} of 60 went to the isolated node first");
}

/// The node with the wrong clock still answers reads, but a successful read does not show that it accepts writes again.
#[tokio::test]
async fn a_node_whose_clock_is_ahead_is_asked_for_few_mutations() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for refusal in [RequestError::OpIdExpired { window_ms: 600_000 }, RequestError::ClockAhead { bound_ms: 500 }] {
        cluster.set_behavior("n1", Behavior::RefusesMutations(refusal));
        let mut again = 0;
        for at in 0..200 {
            again += usize::from(client.set(format!("k{at}"), "v").await.expect("written").attempts > 1);
            client.get("k0").await.expect("read");
        }
        assert!((1..=4).contains(&again), "{again} of 200 went to the node with the wrong clock first");
        let before = cluster.world(|world| world.asked["n1"]);
        for at in 0..60 {
            client.get(format!("k{at}")).await.expect("read");
        }
        let asked = cluster.world(|world| world.asked["n1"]) - before;
        assert!(asked > 4, "{asked} of 60 reads went to it, which it can answer as well as the others");
        cluster.set_behavior("n1", Behavior::Answers);
        tokio::time::sleep(Duration::from_millis(600)).await;
        let before = cluster.world(|world| world.asked["n1"]);
        for at in 0..60 {
            client.set(format!("k{at}"), "v").await.expect("written");
        }
        let asked = cluster.world(|world| world.asked["n1"]) - before;
        assert!(asked > 4, "{asked} of 60 went to the node whose clock is right again");
    }
}

#[tokio::test]
async fn a_client_whose_clock_is_wrong_learns_the_time_from_the_nodes() {
    for ahead_ms in [3_600_000, -3_600_000] {
        let cluster = Cluster::new();
        let client = cluster.client().await;
        cluster.world(|world| world.ahead_ms = ahead_ms);
        let answer = client.increment("visits", 1).await.expect("applied under a new operation ID");
        let named = answer.op_id.expect("a write has an operation ID");
        let time_ms = cluster.world(|world| world.time_ms());
        assert!(named.wall_ms().abs_diff(time_ms) < 60_000 && answer.value == 1, "{answer:?}");
        let asked = cluster.world(|world| world.sent.len());
        assert_eq!(client.increment("visits", 1).await.expect("done").value, 2);
        assert_eq!(cluster.world(|world| world.sent.len()), asked + 1, "the client has adopted the cluster's time");
        let own = client.freshly_named(Client::new_op_id());
        let refused = own.increment("visits", 1).await.expect_err("the caller's own name");
        assert!(matches!(refused.refusal(), Some(RequestError::OpIdExpired { .. })), "{refused}");
    }
}

#[tokio::test]
async fn learn_time_corrects_operation_ids_generated_in_advance() {
    for ahead_ms in [3_600_000, -3_600_000] {
        let cluster = Cluster::new();
        let client = cluster.client().await;
        cluster.world(|world| world.ahead_ms = ahead_ms);
        client.learn_time().await;
        let time_ms = cluster.world(|world| world.time_ms());
        assert!(client.time_ms().abs_diff(time_ms) < 60_000, "time_ms follows the cluster's time");
        client
            .freshly_named(client.next_op_id())
            .increment("visits", 1)
            .await
            .expect("the nodes accept the operation ID");
    }
}

/// Until the partition is detected, every request at the node waits for its peers. Only one caller at a time should pay
/// that cost, and the node should get its share of requests back after the partition heals.
#[tokio::test]
async fn one_caller_at_a_time_probes_a_newly_partitioned_node() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let timeout = RequestError::Timeout { needed: 2, got: 1, missing: vec!["n2".into(), "n3".into()], mutation: true };
    cluster.set_behavior("n1", Behavior::RefusesAfter(Duration::from_millis(40), timeout));
    let work = async |rounds: u32| {
        let before = cluster.world(|world| world.asked.get("n1").copied().unwrap_or(0));
        let callers = (0..16).map(|caller| {
            let client = client.clone();
            tokio::spawn(async move {
                for round in 0..rounds {
                    client.set(format!("{caller}-{round}"), "v").await.expect("written");
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            })
        });
        for caller in callers.collect::<Vec<_>>() {
            caller.await.expect("no panic");
        }
        cluster.world(|world| world.asked["n1"]) - before
    };
    let asked = work(400).await;
    assert!((1..=40).contains(&asked), "{asked} of 6,400 requests went to the node that is cut off");
    cluster.set_behavior("n1", Behavior::Answers);
    tokio::time::sleep(Duration::from_millis(600)).await;
    let asked = work(400).await;
    assert!(asked > 1_000, "{asked} of 6,400 requests went to the node that is healed");
}

#[tokio::test]
async fn an_operation_id_that_has_expired_for_all_is_refused() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Refuses(RequestError::OpIdExpired { window_ms: 600_000 }));
    }
    let error = client.set("a", "1").await.expect_err("refused");
    assert!(matches!(error, ClientError::Refused { attempts, .. } if attempts as usize == NAMES.len()), "{error}");
    let old = OpId::new(1, [0; 10]);
    let error = client.named(old).set("a", "1").await.expect_err("refused");
    assert!(matches!(error, ClientError::Refused { attempts: 1, .. }), "{error}");
    assert_eq!(error.outcome(), Outcome::Unknown, "it may have been applied before the ID expired");
    let error = client.freshly_named(old).set("a", "1").await.expect_err("refused");
    assert_eq!(error.outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn a_repeated_call_has_an_unknown_outcome_until_a_node_evaluates_it() {
    let unavailable = RequestError::Unavailable { needed: 2, reachable: 1, missing: vec!["n2".into(), "n3".into()] };
    for (behavior, wanted) in [
        (Behavior::Down, Outcome::Unknown),
        (Behavior::Refuses(unavailable), Outcome::Unknown),
        (Behavior::Refuses(RequestError::OpIdExpired { window_ms: WINDOW_MS }), Outcome::Unknown),
        (Behavior::Refuses(RequestError::WrongType), Outcome::NotApplied),
    ] {
        let cluster = Cluster::new();
        let client = cluster.client().await.within(Duration::from_millis(300));
        for name in NAMES {
            cluster.set_behavior(name, behavior.clone());
        }
        let op_id = Client::new_op_id();
        let first = client.freshly_named(op_id).increment("n", 1).await.expect_err("every node rejects the write");
        assert_eq!(first.outcome(), Outcome::NotApplied, "{behavior:?}: {first}");
        let again = client.named(op_id).increment("n", 1).await.expect_err("every node rejects the write");
        assert_eq!((again.outcome(), again.op_id()), (wanted, Some(op_id)), "{behavior:?}: {again}");
    }
}

#[tokio::test]
async fn a_permanent_error_is_not_retried() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for refusal in [RequestError::WrongType, RequestError::CollectionTooLarge { entries: 0, bytes: 1 << 20 }] {
        for name in NAMES {
            cluster.set_behavior(name, Behavior::Refuses(refusal.clone()));
        }
        let error = client.set("a", "1").await.expect_err("refused");
        assert_eq!(error.refusal(), Some(&refusal));
        assert_eq!(error.outcome(), Outcome::NotApplied);
        assert!(matches!(error, ClientError::Refused { attempts: 1, .. }));
    }
}

#[tokio::test]
async fn an_oversized_request_is_rejected_before_it_is_sent() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let one = client.set("a", vec![0_u8; FRAME_BYTES_MAX]).await.expect_err("too large");
    assert!(matches!(one.refusal(), Some(RequestError::ValueTooLarge { .. })), "{one}");
    let many = client.add_to_set("a", vec![vec![0_u8; FRAME_BYTES_MAX / 2]; 2]).await.expect_err("too large");
    assert!(matches!(many.refusal(), Some(RequestError::CollectionTooLarge { .. })), "{many}");
    for error in [one, many] {
        assert!(matches!(error, ClientError::Refused { attempts: 1, outcome: Outcome::NotApplied, .. }), "{error:?}");
    }
    assert!(cluster.world(|world| world.sent.is_empty()));
}

#[tokio::test]
async fn a_request_over_the_nodes_frame_limit_is_not_applied_or_retried() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    for name in NAMES {
        cluster.set_behavior(name, Behavior::TakesAtMost(1 << 10));
    }
    let error = client.set("a", vec![0_u8; 2 << 10]).await.expect_err("too large");
    assert!(matches!(error.refusal(), Some(RequestError::ValueTooLarge { limit: 1_024, .. })), "{error}");
    assert!(matches!(error, ClientError::Refused { attempts: 1, outcome: Outcome::NotApplied, .. }), "{error:?}");
    client.set("a", "1").await.expect("a small request succeeds");
}

#[tokio::test]
async fn an_impossible_consistency_is_refused_before_it_is_sent() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let impossible = Consistency { write: Level::Count(4), ..Consistency::default() };
    let error = client.with(impossible).set("a", "1").await.expect_err("refused");
    assert!(matches!(error.refusal(), Some(RequestError::BadConsistency(_))));
    assert!(cluster.world(|world| world.sent.is_empty()));
}

#[tokio::test]
async fn a_failure_says_whether_it_may_have_been_applied() {
    let cluster = Cluster::new();
    let client = cluster.client().await.within(Duration::from_millis(300));

    // Every node rejects the write before applying it: not applied.
    let unavailable = RequestError::Unavailable { needed: 3, reachable: 2, missing: vec!["n4".into()] };
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Refuses(unavailable.clone()));
    }
    let error = client.increment("n", 1).await.expect_err("unavailable");
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert_eq!(error.refusal(), Some(&unavailable));

    // No node replies: the outcome is unknown for a write, and not applied for a read.
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Silent);
    }
    let started = entropy::instant();
    let error = client.increment("n", 1).await.expect_err("silence");
    assert!(started.elapsed() < Duration::from_millis(600), "{:?}", started.elapsed());
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert!(error.op_id().is_some(), "the error carries the operation ID");
    assert_eq!(client.get("n").await.expect_err("silence").outcome(), Outcome::NotApplied);

    // No node can be dialled: not applied.
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Down);
    }
    assert_eq!(client.increment("n", 1).await.expect_err("down").outcome(), Outcome::NotApplied);
}

#[tokio::test]
async fn a_node_reported_down_is_probed_before_it_is_sent_a_write() {
    let cluster = Cluster::new();
    cluster.world(|world| world.up = vec![true, false, false]);
    let unavailable = RequestError::Unavailable { needed: 2, reachable: 1, missing: vec!["n2".into(), "n3".into()] };
    cluster.set_behavior("n1", Behavior::Refuses(unavailable.clone()));
    cluster.set_behavior("n2", Behavior::Silent);
    cluster.set_behavior("n3", Behavior::Silent);
    let client = cluster.client_with(|options| options.seeds = vec![address("n1")]).await;
    let error = client.within(Duration::from_secs(3)).set("a", "1").await.expect_err("n1 is alone");
    assert_eq!(error.outcome(), Outcome::NotApplied, "{error}");
    // The other nodes are partitioned only from n1, so they answer the probe and receive the write.
    cluster.set_behavior("n2", Behavior::Answers);
    client.within(Duration::from_secs(10)).set("a", "1").await.expect("n2 answers");
}

#[tokio::test]
async fn an_earlier_attempt_keeps_the_outcome_unknown() {
    let cluster = Cluster::new();
    let client = cluster.client().await.within(Duration::from_millis(400));
    for name in NAMES {
        cluster.set_behavior(name, Behavior::BreaksAfterDoing);
    }
    let waiting = tokio::spawn(async move { client.increment("n", 1).await });
    tokio::time::sleep(Duration::from_millis(5)).await;
    for name in NAMES {
        cluster.set_behavior(
            name,
            Behavior::Refuses(RequestError::Unavailable { needed: 2, reachable: 1, missing: vec![] }),
        );
    }
    let error = waiting.await.expect("no panic").expect_err("unavailable in the end");
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(cluster.world(|world| world.counters[&Bytes::from("n")]), 1);
}

#[tokio::test]
async fn two_calls_with_one_operation_id_count_once() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let op_id = Client::new_op_id();
    client.freshly_named(op_id).increment("n", 5).await.expect("counted");
    let again = client.named(op_id).increment("n", 5).await.expect("not counted again");
    assert_eq!(again.value, 5);
    assert!(again.receipt.duplicate);
    assert_eq!(cluster.world(|world| world.sent.clone()), [(op_id, true), (op_id, false)]);
}

#[tokio::test]
async fn requests_in_flight_are_bounded() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.in_flight_max = 4).await.within(Duration::from_millis(150));
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Silent);
    }
    let mut calls = tokio::task::JoinSet::new();
    for at in 0..100 {
        let client = client.clone();
        calls.spawn(async move { client.set(format!("k{at}"), "v").await });
    }
    let mut overloaded = 0;
    while let Some(done) = calls.join_next().await {
        let error = done.expect("no panic").expect_err("nobody answers");
        overloaded += usize::from(matches!(error.refusal(), Some(RequestError::Overloaded(_))));
    }
    assert!(overloaded > 0, "some must have been refused here");
}

#[tokio::test]
async fn a_dropped_call_gives_its_ticket_back() {
    let cluster = Cluster::new();
    let client = cluster.client_with(|options| options.in_flight_max = 2).await;
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Silent);
    }
    for _ in 0..20 {
        let _ = tokio::time::timeout(Duration::from_millis(1), client.get("a")).await;
    }
    for name in NAMES {
        cluster.set_behavior(name, Behavior::Answers);
    }
    client.get("a").await.expect("the ticket was released");
}

#[tokio::test]
async fn many_callers_share_one_dial() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let before = cluster.world(|world| world.dials);
    let mut calls = tokio::task::JoinSet::new();
    for at in 0..50 {
        let client = client.clone();
        calls.spawn(async move { client.set(format!("k{at}"), "v").await.map(|_| ()) });
    }
    while let Some(done) = calls.join_next().await {
        done.expect("no panic").expect("written");
    }
    assert!(cluster.world(|world| world.dials) - before <= 2, "one dial per node that was not a seed");
}

#[tokio::test]
async fn liveness_is_learnt_from_other_nodes() {
    let cluster = Cluster::new();
    cluster.world(|world| world.up = vec![true, true, false]);
    // Seed only with n1, so that the client has never had a reply from n3.
    let client = cluster.client_with(|options| options.seeds = vec![address("n1")]).await;
    let (_, up) = client.refresh_layout().await.expect("refreshed");
    assert_eq!(up, [true, true, false]);
    cluster.world(|world| world.asked.clear());
    for at in 0..30 {
        client.set(format!("k{at}"), "v").await.expect("written");
    }
    assert_eq!(cluster.world(|world| world.asked.get("n3").copied()), None);
}

#[tokio::test]
async fn a_reply_of_the_wrong_type_is_an_error() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let error = client.set_members("a").await.expect_err("an integer is no page of members");
    assert!(matches!(error, ClientError::UnexpectedReply { wanted: "a page of members", .. }));
    assert!(matches!(client.status(NodeId(5)).await, Err(ClientError::UnknownNode { .. })));
    assert!(client.member("n9").expect_err("no such member").to_string().contains("n1, n2, n3"));
}

#[tokio::test]
async fn an_unknown_zone_is_rejected() {
    let options = ClientOptions { zone: Some("y".into()), ..options() };
    let error = Client::connect_over(Arc::new(Cluster::new()), options).await.expect_err("all are in zone z");
    assert!(matches!(error, ClientError::UnknownZone { .. }), "{error}");
}

#[tokio::test]
async fn a_scan_walks_every_page_of_every_partition() {
    let cluster = Cluster::new();
    let client = cluster.client().await;
    let mut scan = client.scan(10);
    let mut keys = Vec::new();
    while let Some(page) = scan.next_page().await.expect("a page") {
        keys.extend(page);
    }
    assert_eq!(keys.len(), 16 * 3);
    assert_eq!(scan.progress(), (16, 16));
}

#[tokio::test]
async fn a_kill_order_is_sent_once_and_has_an_unknown_outcome_without_a_reply() {
    let cluster = Cluster::new();
    let client = cluster.client().await.within(Duration::from_millis(200));
    let node = NodeId::from_name("n2");
    let asked = || cluster.world(|world| world.asked.get("n2").copied().unwrap_or(0));
    let before = asked();
    let error = client.fault(node, FaultOrder::Kill).await.expect_err("no answer comes");
    assert_eq!((error.outcome(), asked()), (Outcome::Unknown, before + 1));
    let error = client.fault(node, FaultOrder::Heal).await.expect_err("it is refused");
    assert_eq!(error.refusal(), Some(&RequestError::FaultRefused("nothing here".into())));
    assert_eq!(error.outcome(), Outcome::NotApplied);
}
