//! A client that has two keys of one slot to itself, and knows the one outage of its plan.

use std::sync::{Arc, Mutex};

use super::flatten;
use super::model::{Form, Request, Round};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::sim::plan::tail::Outage;
use crate::sim::redis::check::{Excuse, Record};
use crate::sim::redis::client::{Client, Effect, Value};
use crate::sim::redis::workloads::ask_until_answered;
use crate::sim::world::World;

/// The options of a read that meets every majority write.
pub(super) const STRICT: &str = "OWNERS yes";
/// A request takes at most this many message delays in a healthy cluster.
const DELAYS: u64 = 8;

pub(super) struct Probe {
    pub client: Client,
    pub round: Round,
    pub outage: Outage,
    /// The options of the requests under test.
    pub options: &'static str,
    /// A request that begins less than this long before the outage may be in flight then.
    pub flight_us: u64,
    nodes: usize,
    record: Arc<Mutex<Record>>,
}

/// The replies that a read may get.
pub(in crate::sim::redis) struct Expectation {
    pub lines: Vec<String>,
    pub allowed: Vec<Vec<String>>,
    /// The meaning of any other reply.
    pub finding: String,
}

impl Expectation {
    pub fn check(&self, reply: Value, record: &Mutex<Record>) {
        let (Self { lines, allowed, finding }, reply) = (self, flatten(reply));
        if !allowed.contains(&reply) {
            let message = format!("{finding}: {lines:?} got {reply:?} instead of one of {allowed:?}");
            lock(record).wrong_replies.push((Excuse::Never, mono_us(), message));
        }
    }
}

/// Checks the expectations on the converged cluster.
pub(in crate::sim::redis) async fn read_final_state(mut client: Client, record: Arc<Mutex<Record>>) {
    client.consistency = "READ all OWNERS yes".into();
    let expectations = std::mem::take(&mut lock(&record).expectations);
    for expectation in expectations {
        let reply = ask_until_answered(&mut client, &expectation.lines).await.pop();
        expectation.check(reply.unwrap_or(Value::Lost), &record);
    }
}

/// Returns the effect of a whole request. An error that Redis has too counts as a reply, which the model must give.
pub(super) fn effect_of(reply: &Value) -> Effect {
    match (reply, reply.effect()) {
        (_, Effect::NotApplied) if reply.is_error("ERR") || reply.is_error("WRONGTYPE") => Effect::Applied,
        (Value::Array(items), _) if items.iter().any(|item| effect_of(item) != Effect::Applied) => Effect::Unknown,
        (_, effect) => effect,
    }
}

/// Returns a script that gives both keys some content, which differs.
pub(super) fn fill(round: &Round) -> Request {
    let templates: &[&str] = match round.final_read().commands[0].split(' ').next() {
        Some("GET") => &["SET @ 4", "SET % 5"],
        Some("SMEMBERS") => &["SADD @ 1 2 4", "SADD % 3 5"],
        Some("HGETALL") => &["HSET @ 1 4", "HSET @ 2 5", "HSET % 3 6"],
        Some("LRANGE") => &["RPUSH @ 1 2 4", "RPUSH % 3 5"],
        Some("ZRANGE") => &["ZADD @ 4 1", "ZADD @ 5 2", "ZADD % 6 3"],
        read => unreachable!("no round reads with {read:?}"),
    };
    let commands = templates.iter().map(|template| template.replace('@', &round.keys[0]).replace('%', &round.keys[1]));
    Request { form: Form::Script, commands: commands.collect() }
}

/// Returns a transaction that reads the content of both keys, and writes nothing.
pub(super) fn read_content(round: &Round) -> Request {
    let mut read = round.final_read();
    read.commands.retain(|command| !command.starts_with("PERSIST"));
    read
}

impl Probe {
    /// `number` differs for each probe of a run. The failing node is the first owner of most keys.
    pub fn new(mut client: Client, number: usize, world: &World, outage: Outage, record: Arc<Mutex<Record>>) -> Self {
        let is_elsewhere = client.random.chance(200_000);
        let tag = if is_elsewhere { client.random.below(100) } else { world.tag_owned_by(outage.node) };
        let round = Round::new(&format!("j:probe:{{{tag}}}"), number);
        let (options, flight_us) =
            (*client.random.pick(&[STRICT, "OWNERS no"]), DELAYS * world.plan.weather.delay_max_us);
        Self { client, round, outage, options, flight_us, nodes: world.plan.nodes, record }
    }

    pub fn draw(&mut self) -> Request {
        let random = &mut self.client.random;
        self.round.draw(&mut |count| random.below(count as u64) as usize)
    }

    pub fn any_node(&mut self) -> usize {
        self.client.random.below(self.nodes as u64) as usize
    }

    /// Returns any node but the failing one.
    pub fn other_node(&mut self) -> usize {
        (self.outage.node + self.client.random.between(1, self.nodes as u64 - 1) as usize) % self.nodes
    }

    /// Sends a request on a new connection.
    pub async fn send(&mut self, node: usize, options: &str, request: &Request) -> Value {
        self.client.connect_to(node);
        let lines = [vec![format!("TW.CONSISTENCY TIMEOUT 2000 {options}")], self.round.lines(request)].concat();
        self.client.pipeline(&lines).await.pop().unwrap_or(Value::Lost)
    }

    /// Returns true if the outage has not ended. A shrunk plan can end it early.
    pub fn is_before_return(&self) -> bool {
        self.client.takes_load() && mono_us() < self.outage.until_us
    }

    /// Adds one to a coverage counter.
    pub fn cover(&self, name: &'static str) {
        lock(&self.record).covered.push(name);
    }

    pub fn report(&self, message: String) {
        lock(&self.record).wrong_replies.push((Excuse::Never, mono_us(), message));
    }

    pub fn expect_now(&self, expectation: &Expectation, reply: Value) {
        expectation.check(reply, &self.record);
    }

    pub fn expect_finally(&self, expectation: Expectation) {
        lock(&self.record).expectations.push(expectation);
    }
}
