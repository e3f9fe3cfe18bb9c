//! The Redis frontend of one simulated node, and the backend through which it reaches the node's lanes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use tokio::io::DuplexStream;
use tokio::sync::{oneshot, watch};

use crate::api::backend::{Backend, layout_of, owners_in};
use crate::api::resp::context::Server;
use crate::api::resp::{RespOptions, connection, lane_interpreter};
use crate::data::clock::Now;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanRequest};
use crate::data::path::key_hash;
use crate::data::terms::Terms;
use crate::host::call::Part;
use crate::host::clock;
use crate::host::locks::lock_anyway as lock;
use crate::host::member::Member;
use crate::host::reply::{HungUp, Reply};
use crate::host::runtime::SimulatedProcess;
use crate::host::stall_detector::Absence;
use crate::host::wakeups::{Place, Wakeups, may_wake};
use crate::node::coordinator::AWAITED_US;
use crate::node::coordinator::unit::bundle::Interpreter;
use crate::node::effects::ClientReply;
use crate::node::feed::Round;
use crate::node::flush::FlushOrder;
use crate::node::flush::barrier::Barrier;
use crate::node::health::HealthBoard;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::layout::Layout;
use crate::ring::view::View;
use crate::sim::random::Random;
use crate::sim::world::World;
use crate::sim::world::frontends::Process;
use crate::wire::page_reply::PageReply;
use crate::wire::status::NodeStatus;

/// The frontend of one process. Dropping it is the crash of that process.
pub(super) struct Frontend {
    at: usize,
    pub number: u64,
    now: Now,
    paused_until_us: u64,
    tasks: SimulatedProcess,
    node: Node,
    server: Arc<Server>,
    stop: watch::Sender<bool>,
    running: BTreeMap<u64, Running>,
    /// The rounds of key scans and the flushes, each with the tickets of its pages.
    rounds: Vec<(Vec<u64>, oneshot::Sender<Pages>)>,
    /// The replies that have arrived while the process was paused.
    arrived: Vec<ClientReply>,
    /// The operation IDs of the requests that the node may repeat under their ID.
    pub pops: Vec<OpId>,
}

type Pages = Vec<Result<PageReply, RequestError>>;

struct Running {
    reply: Reply,
    since_us: u64,
    /// The hash of the key of a write.
    written: Option<u64>,
}

impl Frontend {
    pub fn new((at, me): (usize, NodeId), injected_bug: InjectedBug, process: &Process, random: Random) -> Self {
        let state = State {
            view: process.view.clone(),
            failure: None,
            random,
            queued: Vec::new(),
            calls: Vec::new(),
            rounds: Vec::new(),
            flushes: Vec::new(),
            feeds: Vec::new(),
            has_left: false,
        };
        Self {
            at,
            number: process.number,
            now: process.now,
            paused_until_us: 0,
            tasks: SimulatedProcess::default(),
            node: Node(Arc::new(Shared {
                me,
                injected_bug,
                wakeups: Arc::default(),
                barrier: process.barrier.clone(),
                health: process.health.clone(),
                state: Mutex::new(state),
            })),
            server: Arc::new(Server::new(RespOptions::default(), 7000).allowing_flushes()),
            stop: watch::Sender::new(false),
            running: BTreeMap::new(),
            rounds: Vec::new(),
            arrived: Vec::new(),
            pops: Vec::new(),
        }
    }

    /// Takes over the clocks and the condition of the node. As the listener does, a failed store closes the connections.
    pub fn follow(&mut self, Process { now, view, paused_until_us, failure, .. }: Process) {
        (self.now, self.paused_until_us) = (now, paused_until_us);
        if failure.is_some() && !*self.stop.borrow() {
            self.stop.send_replace(true);
        }
        let state = &mut *lock(&self.node.0.state);
        (state.view, state.failure) = (view, failure);
    }

    /// Returns an interpreter for a lane. It has no limit in real time, which would keep a seed from replaying.
    pub fn interpreter(&self) -> Arc<dyn Interpreter> {
        let node = Arc::downgrade(&self.node.0);
        lane_interpreter(&self.server, move || node.upgrade().map(Node), u64::MAX)
    }

    pub fn accept(&self, stream: DuplexStream) {
        let (node, server, stop) = (self.node.clone(), self.server.clone(), self.stop.subscribe());
        self.tasks.spawn(async move {
            let Some(client) = server.enter("client".into(), "node".into(), clock::wall_ms()) else { return };
            let id = client.id;
            connection::run(stream, node, server.clone(), client, stop).await;
            server.leave(id);
        });
    }

    pub fn awaits(&self, ticket: u64) -> bool {
        self.running.contains_key(&ticket)
    }

    pub fn has_requests(&self) -> bool {
        !self.running.is_empty()
    }

    pub fn receive(&mut self, reply: ClientReply) {
        self.arrived.push(reply);
    }

    pub fn wake(&self, hashes: &[u64]) {
        self.node.0.wakeups.wake(hashes);
        hashes.iter().for_each(|hash| self.node.0.wakeups.wake_readers(*hash));
    }

    /// Runs the frontend's tasks, and submits their requests. Adds the hashes of the keys whose writes have been answered
    /// to `written`. Returns false if there was nothing to do.
    pub fn run(&mut self, world: &mut World, written: &mut Vec<u64>) -> bool {
        if self.paused_until_us > world.now_us {
            return false;
        }
        for ClientReply { ticket, response, proof } in self.arrived.drain(..) {
            let Some(Running { mut reply, written: hash, .. }) = self.running.remove(&ticket) else { continue };
            written.extend(hash);
            proof.into_iter().for_each(|proof| reply.record_proof(*proof));
            reply.answer(response);
        }
        for (tickets, reply) in std::mem::take(&mut self.rounds) {
            match world.take_round(&tickets) {
                Some(pages) => drop(reply.send(pages)),
                None => self.rounds.push((tickets, reply)),
            }
        }
        let has_run = self.tasks.run(self.now);
        let state = &mut *lock(&self.node.0.state);
        for (scans, reply) in state.rounds.drain(..) {
            self.rounds.push((world.submit_round(self.at, scans), reply));
        }
        for (order, reply) in state.flushes.drain(..) {
            self.rounds.push((world.submit_flush(self.at, &order), reply));
        }
        for (round, reply) in state.feeds.drain(..) {
            self.rounds.push((world.submit_feed(self.at, &round), reply));
        }
        state.queued.extend(state.calls.drain(..).flatten().map(Queued::of_part));
        for Queued { request, terms, reply, sole } in state.queued.drain(..) {
            let written = may_wake(&request).then(|| key_hash(&request.key));
            self.pops.extend(request.op_id.filter(|_| request.only_removes() && request.is_first_attempt()));
            let running = Running { reply, since_us: self.now.mono_us, written };
            self.running.insert(world.submit(self.at, request, terms, sole), running);
        }
        if std::mem::take(&mut state.has_left) {
            let has_given_up =
                |it: &Running| it.reply.hung_up_us().is_some_and(|at_us| at_us >= it.since_us + AWAITED_US);
            world.cancel(
                self.at,
                self.running.iter().filter(|(_, it)| has_given_up(it)).map(|(ticket, _)| *ticket).collect_tree(),
            );
        }
        has_run
    }

    /// Returns the simulated time of the next timer, given the present one.
    pub fn due_us(&self, now_us: u64) -> Option<u64> {
        if self.paused_until_us > now_us {
            // The end of the faults also ends a pause early.
            return Some(self.paused_until_us.min(now_us + 100_000));
        }
        self.tasks.due_us().map(|due_us| now_us.saturating_add(due_us.saturating_sub(self.now.mono_us)))
    }
}

impl Drop for Frontend {
    fn drop(&mut self) {
        self.tasks.kill(self.now);
    }
}

/// A simulated node as the backend of its frontend.
#[derive(Clone)]
struct Node(Arc<Shared>);

struct Shared {
    me: NodeId,
    injected_bug: InjectedBug,
    wakeups: Arc<Wakeups>,
    barrier: Barrier,
    health: HealthBoard,
    state: Mutex<State>,
}

struct State {
    view: Arc<View>,
    failure: Option<RequestError>,
    random: Random,
    queued: Vec<Queued>,
    calls: Vec<Vec<(Request, Part)>>,
    rounds: Vec<(Vec<ScanRequest>, oneshot::Sender<Pages>)>,
    flushes: Vec<(Arc<FlushOrder>, oneshot::Sender<Pages>)>,
    feeds: Vec<(Arc<Round>, oneshot::Sender<Pages>)>,
    /// True if a client has disconnected with requests in flight.
    has_left: bool,
}

pub(super) struct Queued {
    pub request: Request,
    pub terms: Option<Box<Terms>>,
    pub reply: Reply,
    pub sole: bool,
}

impl Queued {
    fn of_part((request, part): (Request, Part)) -> Self {
        Self { request, terms: None, reply: Box::new(part), sole: true }
    }
}

impl Member for Node {
    fn shared(&self) -> Arc<dyn Member> {
        Arc::new(self.clone())
    }

    fn view(&self) -> Arc<View> {
        lock(&self.0.state).view.clone()
    }

    fn has_policies(&self) -> bool {
        self.view().has_policies()
    }

    fn enter_with(&self, request: Request, terms: Option<Box<Terms>>, reply: Reply, sole: bool) {
        lock(&self.0.state).queued.push(Queued { request, terms, reply, sole });
    }

    fn enter_call(&self, parts: Vec<(Request, Part)>) {
        lock(&self.0.state).calls.push(parts);
    }

    fn lost(&self, mutation: bool) -> Response {
        let node = self.view().name_of(self.0.me).into();
        Response { result: Err(RequestError::Disconnected { node, mutation }), receipt: Default::default() }
    }

    fn flush(&self, order: Arc<FlushOrder>) -> BoxFuture<'_, Pages> {
        let (reply, pages) = oneshot::channel();
        lock(&self.0.state).flushes.push((order, reply));
        Box::pin(async { pages.await.expect("a frontend outlives its tasks") })
    }

    fn feed(&self, round: Arc<Round>) -> BoxFuture<'_, Pages> {
        let (reply, pages) = oneshot::channel();
        lock(&self.0.state).feeds.push((round, reply));
        Box::pin(async { pages.await.expect("a frontend outlives its tasks") })
    }

    fn health(&self) -> &HealthBoard {
        &self.0.health
    }

    fn flush_barrier(&self) -> &Barrier {
        &self.0.barrier
    }

    fn wakeups(&self) -> &Arc<Wakeups> {
        &self.0.wakeups
    }

    /// Sends nothing, because the simulation offers every wake-up to every node.
    fn announce(&self, place: &Place) {
        self.0.wakeups.take_due(place, clock::mono_us());
    }

    fn injected_bug(&self) -> InjectedBug {
        self.0.injected_bug
    }
}

impl Backend for Node {
    async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        (self as &dyn Member).submit_terms(request, Terms::default(), hung_up).await.0
    }

    fn submit_with(&self, request: Request, reply: Reply) {
        self.enter_with(request, None, reply, true);
    }

    fn left(&self) {
        lock(&self.0.state).has_left = true;
    }

    fn last_away(&self) -> Option<Absence> {
        None
    }

    fn lost(&self, mutation: bool) -> Response {
        Member::lost(self, mutation)
    }

    async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
        self.scan_round(vec![scan]).await.remove(0)
    }

    fn scan_round(&self, scans: Vec<ScanRequest>) -> BoxFuture<'_, Pages> {
        let (reply, pages) = oneshot::channel();
        lock(&self.0.state).rounds.push((scans, reply));
        Box::pin(async { pages.await.expect("a frontend outlives its tasks") })
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        self.view().whereabouts(key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        layout_of(&self.view())
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        owners_in(&self.view(), partition)
    }

    async fn status(&self) -> NodeStatus {
        unreachable!("simulated Redis clients ask for no status")
    }

    fn failure(&self) -> Option<RequestError> {
        lock(&self.0.state).failure.clone()
    }

    fn fenced(&self) -> Option<String> {
        self.failure().map(|failure| failure.to_string())
    }

    fn misfit(&self) -> Option<&'static str> {
        None
    }

    fn takes_requests(&self) -> bool {
        self.view().takes_requests(self.0.me)
    }

    fn member(&self) -> Option<&dyn Member> {
        Some(self)
    }

    fn me(&self) -> NodeId {
        self.0.me
    }

    fn wall_ms(&self) -> u64 {
        clock::wall_ms()
    }

    fn op_id(&self) -> OpId {
        let mut random = [0; 10];
        random[2..].copy_from_slice(&self.random_u64().to_be_bytes());
        OpId::new(clock::wall_ms(), random)
    }

    fn random_u64(&self) -> u64 {
        lock(&self.0.state).random.draw()
    }
}

/// Lets a test drive the frontend without a world.
#[cfg(test)]
impl Frontend {
    pub fn is_due(&self, now: Now) -> bool {
        self.tasks.due_us().is_some_and(|due_us| due_us <= now.mono_us)
    }

    pub fn run_tasks(&mut self, now: Now) {
        self.now = now;
        self.tasks.run(now);
    }

    /// Returns the requests of each call. A single request counts as one. The queues keep their capacity, so that they add
    /// nothing to the allocations of the tasks.
    pub fn take_calls(&self) -> Vec<Vec<Queued>> {
        let state = &mut *lock(&self.node.0.state);
        let calls = state.calls.drain(..).map(|parts| parts.into_iter().map(Queued::of_part).collect());
        state.queued.drain(..).map(|request| vec![request]).chain(calls).collect()
    }
}
