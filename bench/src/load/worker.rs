//! A worker: it chooses an operation, sends it, passes the reply to the checker and records the latency.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::clients::Clients;
use super::keys::Chooser;
use super::open_loop::Slots;
use super::recorder::Recorder;
use super::values::{Name, Seen, Value};
use super::workload::{FIELDS, Kind, Label, Model};
use super::world::World;
use crate::check::freshness::{Known, Miss};
use crate::check::members::{Change, MembersBefore};
use crate::check::register::{Before, End, Verdict};
use crate::check::tally::Circumstances;
use crate::results::StaleReads;
use crate::target::{Answer, Call, ReceiptSummary, Refusal, Response, Target, Verb};

/// Pause after a failed request in a closed loop, so that immediate rejections do not cause a busy loop.
const PAUSE: Duration = Duration::from_millis(10);
/// Random attempts to find a key with no write in flight, before falling back to a linear search.
const DRAWS: u32 = 8;
/// Maximum number of keys that a scan requests.
const SCAN_MOST: u32 = 100;
/// Number of siblings written concurrently by one operation.
const RIVALS: usize = 2;
const NO_KEY: Refusal = Refusal { why: "every key was being written", may_have_happened: false };

/// The checker state saved when a request is sent, and needed to process its reply.
#[derive(Clone, Copy, Debug)]
enum Expected {
    Nothing,
    Read(Before),
    Members(MembersBefore),
    Siblings(Before),
    Write { sequence: u32, deletes: bool },
    Sibling { sequence: u32 },
    Count,
    Change(Change),
}

struct Pending {
    kind: Kind,
    expected: Expected,
    began_us: u64,
}

pub struct Worker<T> {
    pub world: Arc<World>,
    pub target: T,
    pub number: usize,
    recorder: Arc<Mutex<Recorder>>,
    pub(super) clients: Arc<Clients>,
    known: Known,
    random: SmallRng,
    chooser: Chooser,
    calls: Vec<Call>,
    pending: Vec<Pending>,
    answers: Vec<Answer>,
}

impl<T: Target> Worker<T> {
    pub fn new(world: Arc<World>, target: T, number: usize, recorder: Arc<Mutex<Recorder>>) -> Self {
        let random = SmallRng::seed_from_u64(u64::from(world.ledger.run) << 32 | number as u64);
        let chooser = Chooser::new(world.distribution);
        let (calls, pending, answers) = (Vec::new(), Vec::new(), Vec::new());
        let (clients, known) = Default::default();
        Self { world, target, number, recorder, clients, known, random, chooser, calls, pending, answers }
    }

    pub fn recorder(&self) -> MutexGuard<'_, Recorder> {
        crate::lock(&self.recorder)
    }

    /// Sends one request at a time until the load ends. A [`Pool`](super::pool::Pool) adds workers to an open loop instead.
    pub async fn run(&mut self) -> std::io::Result<()> {
        self.closed_loop().await;
        let (world, recorder) = (self.world.clone(), self.recorder.clone());
        let Some(pace) = world.pace.get() else { return Ok(()) };
        let slots = Slots::new(&world, pace, &recorder)?;
        while let Some(number) = slots.next().await? {
            self.operate(None, pace.due_us(number)).await;
        }
        Ok(())
    }

    /// Sends a request after each reply, until the load ends or becomes an open loop.
    pub(super) async fn closed_loop(&mut self) {
        while self.world.left_us() > 0 && self.world.pace.get().is_none() {
            if !self.operate(None, self.world.now_us()).await {
                sleep(PAUSE).await;
            }
        }
    }

    /// Runs one operation or one pipeline, of `kind` or of random kinds. Returns false if any request failed.
    pub(crate) async fn operate(&mut self, kind: Option<Kind>, intended_us: u64) -> bool {
        if let (Some(workload), Some(target)) = (&self.clients.contended, self.target.as_resp()) {
            let (label, told) = Box::pin(workload.step(&self.world, target, &mut self.random)).await;
            self.record(label, intended_us, self.world.now_us(), told, None);
            return told.is_ok();
        }
        self.calls.clear();
        self.pending.clear();
        for _ in 0..self.world.pipeline {
            let kind = kind.unwrap_or_else(|| self.world.workload.choose(&mut self.random));
            self.prepare(kind);
        }
        if self.calls.is_empty() {
            self.record(Kind::Update, intended_us, intended_us, Err(NO_KEY), None);
            return false;
        }
        match self.pending[..] {
            [Pending { kind: Kind::ReadModifyWrite, .. }] => return self.read_then_write(intended_us).await,
            [Pending { kind: Kind::WriteSiblings, .. }] => return self.replace_siblings(intended_us).await,
            _ => {}
        }
        self.answers.clear();
        self.target.call(&self.calls, &mut self.answers).await;
        let now = self.world.now_us();
        let mut all_succeeded = true;
        let mut answers = std::mem::take(&mut self.answers);
        for (at, answer) in answers.drain(..).enumerate() {
            let receipt = answer.receipt;
            let told = self.process_reply(at, answer, now);
            all_succeeded &= told.is_ok();
            self.record(self.pending[at].kind, intended_us, now, told.map(|_| ()), receipt);
        }
        self.answers = answers;
        all_succeeded
    }

    /// Records the result of one operation.
    ///
    /// Per-second statistics count it at its reply time, to match the servers' CPU samples. Per-kind and per-state
    /// statistics count it only if it was due in the measured period. In an overloaded open loop the two times are far
    /// apart.
    fn record(
        &self,
        kind: impl Into<Label>,
        intended_us: u64,
        now_us: u64,
        told: Result<(), Refusal>,
        receipt: Option<ReceiptSummary>,
    ) {
        let measured_from = self.world.measured_from_us.load(Ordering::Relaxed);
        let mut recorder = self.recorder();
        if now_us < measured_from {
            recorder.warm_up += u64::from(told.is_ok());
            return;
        }
        let took_us = now_us.saturating_sub(intended_us);
        let is_due = intended_us >= measured_from;
        if told == Err(NO_KEY) {
            recorder.limits.no_free_key += u64::from(is_due);
            return;
        }
        let kind: Label = kind.into();
        if is_due {
            let side = self.clients.side_of(self.number);
            recorder.events.record(&self.world, (side, kind.name), intended_us..now_us, told.is_ok());
            let side = recorder.sides.of(&self.world.health, intended_us, side);
            let outcomes = if kind.is_read { &mut side.reads } else { &mut side.writes };
            match told {
                Ok(()) => outcomes.histogram.saturating_record(took_us.max(1)),
                Err(_) => outcomes.errors += 1,
            }
            recorder.in_company(self.world.health.company_since(intended_us), told.is_ok().then_some(took_us));
            if told.is_err() {
                *recorder.errors_by_second.entry((intended_us - measured_from) / 1_000_000).or_default() += 1;
            }
        }
        let health = self.world.health.at(intended_us);
        match self.world.resizes.then(|| self.world.health.change_at(intended_us)).flatten() {
            Some(change) if told.is_ok() => recorder.done_in_change(change, took_us),
            Some(change) => recorder.failed_in_change(change, 1),
            None => {}
        }
        match told {
            Ok(()) if is_due => recorder.done(kind, health, took_us, receipt),
            Ok(()) => recorder.second.answered(took_us),
            Err(refusal) if is_due => recorder.failed(kind, health, refusal.why, 1),
            Err(_) => recorder.second.errors += 1,
        }
    }

    /// Runs a read-modify-write: a checked read, then the prepared write.
    async fn read_then_write(&mut self, intended_us: u64) -> bool {
        let write = self.calls[0].clone();
        let expected = self.pending[0].expected;
        let before = self.world.ledger.register(write.value.item).before();
        self.calls[0].verb = Verb::Get;
        self.pending[0].expected = Expected::Read(before);
        self.answers.clear();
        self.target.call(&self.calls, &mut self.answers).await;
        let answer = self.answers.pop().expect("as many answers as calls");
        let told = self.process_reply(0, answer, self.world.now_us());
        self.pending[0].expected = expected;
        let (answer, now) = match told {
            Ok(_) => {
                self.calls[0] = write;
                self.target.call(&self.calls, &mut self.answers).await;
                (self.answers.pop().expect("as many answers as calls"), self.world.now_us())
            }
            // The read failed, so the write was never sent.
            Err(refusal) => (Answer::plain(Err(Refusal { may_have_happened: false, ..refusal })), self.world.now_us()),
        };
        let receipt = answer.receipt;
        let told = self.process_reply(0, answer, now).map(|_| ());
        self.record(Kind::ReadModifyWrite, intended_us, now, told, receipt);
        told.is_ok()
    }

    /// Reads a key's siblings, then writes concurrent values that each replace them. The new values have not seen each
    /// other, so all must survive.
    async fn replace_siblings(&mut self, intended_us: u64) -> bool {
        let world = self.world.clone();
        self.answers.clear();
        self.target.call(&self.calls, &mut self.answers).await;
        let answer = self.answers.pop().expect("as many answers as calls");
        let now = world.now_us();
        let (read, context) = match self.process_reply(0, answer, now) {
            Ok(Response::Siblings(each, context)) => (sequences(&each), (!context.is_empty()).then_some(context)),
            told => {
                self.record(Kind::WriteSiblings, intended_us, now, told.map(|_| ()), None);
                return false;
            }
        };
        let first = self.calls.remove(0);
        self.pending.clear();
        for _ in 0..RIVALS {
            let Some(sequence) = world.ledger.siblings(first.number).begin(&read) else { break };
            let value = Value { sequence, length: world.length(&mut self.random), ..first.value };
            self.calls.push(Call { verb: Verb::PutSibling, value, context: context.clone(), ..first });
            let expected = Expected::Sibling { sequence };
            self.pending.push(Pending { kind: Kind::WriteSiblings, expected, began_us: world.now_us() });
        }
        self.target.call(&self.calls, &mut self.answers).await;
        let now = world.now_us();
        let (mut told, mut receipt) = (if self.calls.is_empty() { Err(NO_KEY) } else { Ok(()) }, None);
        let mut answers = std::mem::take(&mut self.answers);
        for (at, answer) in answers.drain(..).enumerate() {
            receipt = answer.receipt;
            told = told.and(self.process_reply(at, answer, now).map(|_| ()));
        }
        self.answers = answers;
        self.record(Kind::WriteSiblings, intended_us, now, told, receipt);
        told.is_ok()
    }

    /// Chooses a key and queues a call for it. Queues nothing if every key has a write in flight.
    fn prepare(&mut self, kind: Kind) {
        let world = self.world.clone();
        let ledger = &world.ledger;
        let began_us = world.now_us();
        let read = |item| Expected::Read(ledger.register(item).before());
        let key = self.chooser.choose(ledger.count(), &mut self.random);
        let field = self.random.random_range(0..FIELDS);
        let (verb, key, item, part, expected) = match kind {
            Kind::Read => (Verb::Get, key, key, 0, read(key)),
            // A sibling write starts with a read.
            Kind::ReadSiblings | Kind::WriteSiblings => {
                (Verb::Siblings, key, key, 0, Expected::Siblings(ledger.siblings(key).before()))
            }
            Kind::GetField => {
                // One in five reads is of the map's counter field.
                if self.random.random_range(0..=FIELDS) == FIELDS {
                    (Verb::GetFieldCounter, key, key, FIELDS, Expected::Read(ledger.counter(key).before()))
                } else {
                    (Verb::GetField, key, key * FIELDS + field, field, read(key * FIELDS + field))
                }
            }
            Kind::ReadCounter => (Verb::GetCounter, key, key, 0, Expected::Read(ledger.counter(key).before())),
            Kind::Members => (Verb::Members, key, key, 0, Expected::Members(ledger.members(key).before())),
            Kind::Contains => {
                let members = ledger.members(key);
                let member = members.pick(self.random.random());
                (Verb::Contains, key, key, member, Expected::Members(members.before()))
            }
            Kind::Scan => {
                (Verb::Scan, self.random.random(), 0, self.random.random_range(1..=SCAN_MOST), Expected::Nothing)
            }
            Kind::Increment | Kind::IncrementField => {
                ledger.counter(key).begin();
                let verb = if kind == Kind::Increment { Verb::Increment } else { Verb::IncrementField };
                (verb, key, key, FIELDS, Expected::Count)
            }
            Kind::AddMember | Kind::RemoveMember => {
                let adds = kind == Kind::AddMember;
                let Some((key, change)) = self.claim(key, |key| ledger.members(key).begin(adds)) else { return };
                let verb = if change.adds { Verb::Add } else { Verb::Remove };
                (verb, key, key, change.member, Expected::Change(change))
            }
            Kind::Insert => {
                // At the key limit, an insert becomes an update.
                let claimed = ledger.claim().and_then(|key| Some((key, ledger.register(key).begin(false)?)));
                let key = claimed.or_else(|| self.claim(key, |key| ledger.register(key).begin(false)));
                let Some((key, sequence)) = key else { return };
                (Verb::Set, key, key, 0, Expected::Write { sequence, deletes: false })
            }
            Kind::Update | Kind::Delete | Kind::ReadModifyWrite => {
                let deletes = kind == Kind::Delete;
                let Some((key, sequence)) = self.claim(key, |key| ledger.register(key).begin(deletes)) else { return };
                let verb = if deletes { Verb::Delete } else { Verb::Set };
                (verb, key, key, 0, Expected::Write { sequence, deletes })
            }
            Kind::SetField => {
                let begin = |key: u32| ledger.register(key * FIELDS + field).begin(false);
                let Some((key, sequence)) = self.claim(key, begin) else { return };
                (Verb::SetField, key, key * FIELDS + field, field, Expected::Write { sequence, deletes: false })
            }
        };
        let sequence = if let Expected::Write { sequence, .. } = expected { sequence } else { 0 };
        let kind = match expected {
            // The set's model may have turned an addition into a removal, or the reverse.
            Expected::Change(change) => {
                if change.adds {
                    Kind::AddMember
                } else {
                    Kind::RemoveMember
                }
            }
            _ => kind,
        };
        let value = Value { run: ledger.run, item, sequence, length: world.length(&mut self.random) };
        self.pending.push(Pending { kind, expected, began_us });
        self.calls.push(Call { verb, key: Name::of(ledger.run, key), number: key, part, value, context: None });
    }

    /// Starts a write on a key with no write in flight. Tries `first`, then random keys, then the following keys in
    /// order.
    fn claim<B>(&mut self, first: u32, begin: impl Fn(u32) -> Option<B>) -> Option<(u32, B)> {
        let count = self.world.ledger.count();
        let mut key = first;
        for _ in 0..DRAWS {
            if let Some(begun) = begin(key) {
                return Some((key, begun));
            }
            key = self.chooser.choose(count, &mut self.random);
        }
        (0..count.min(10_000)).find_map(|step| {
            let next = ((u64::from(key) + u64::from(step)) % u64::from(count)) as u32;
            begin(next).map(|begun| (next, begun))
        })
    }

    /// Records the outcome of the write at index `at` in the ledger, or checks the reply if it is a read.
    fn process_reply(&mut self, at: usize, mut answer: Answer, now_us: u64) -> Result<Response, Refusal> {
        let world = self.world.clone();
        if let Some(receipt) = &mut answer.receipt {
            receipt.owner_nodes = world.owners_of(receipt);
        }
        let (pending, call) = (&self.pending[at], &self.calls[at]);
        let end = answer.end(now_us, world.owners_unseen(pending.began_us));
        let done_once = answer.sent_once && !world.may_have_retried(pending.began_us, now_us);
        let ledger = &world.ledger;
        match pending.expected {
            Expected::Write { sequence, deletes } => {
                // Intersecting quorums rarely allow a stale read, so such a run saves the memory.
                if answer.told.is_ok() && !world.intersecting {
                    ledger.note_write_time(call.value.item, sequence, now_us);
                }
                ledger.register(call.value.item).end(sequence, deletes, end);
                if pending.kind == Kind::Insert {
                    ledger.inserted(call.number);
                }
            }
            Expected::Count => ledger.counter(call.number).end(end),
            Expected::Change(change) => {
                // Members are never added again, so a removal that found its member is final even if it was retried.
                let certain = if change.adds { done_once } else { matches!(answer.told, Ok(Response::There(true))) };
                ledger.members(call.number).end(change, end, certain);
            }
            Expected::Sibling { sequence } => ledger.siblings(call.number).end(sequence, end, done_once),
            Expected::Nothing | Expected::Read(_) | Expected::Members(_) | Expected::Siblings(_) => {}
        }
        let is_read = call.verb.is_read();
        if end == End::Unknown && !is_read {
            self.recorder().tally.check.unknown += 1;
        }
        if let Ok(told) = &answer.told {
            let seen_before = self.remember(at, told);
            if is_read {
                self.judge(at, told, answer.receipt, seen_before, now_us);
            }
        }
        answer.told
    }

    /// Notes the register value that the call at index `at` wrote or read. Returns the newest one that this client knew
    /// before, or 0. The calls of a pipeline are concurrent, so they know nothing of each other.
    fn remember(&mut self, at: usize, told: &Response) -> u32 {
        let number = match (self.pending[at].expected, told) {
            _ if self.world.pipeline > 1 || self.world.intersecting => return 0,
            (Expected::Write { sequence, .. }, _) => sequence,
            (_, Response::Value(seen)) => sequence(*seen).unwrap_or(0),
            _ => return 0,
        };
        let known = self.known.of(self.target.session(), self.calls[at].value.item);
        std::mem::replace(known, number.max(*known))
    }

    fn judge(&self, at: usize, told: &Response, backing: Option<ReceiptSummary>, seen_before: u32, now_us: u64) {
        let (world, pending, call) = (&self.world, &self.pending[at], &self.calls[at]);
        let ledger = &world.ledger;
        let (verdict, before, known) = match (&pending.expected, told) {
            (Expected::Read(before), Response::Value(Seen::Foreign)) => (Verdict::Invented, *before, None),
            (Expected::Read(before), Response::Value(seen)) => {
                let register = ledger.register(call.value.item);
                let verdict = register.judge(*before, sequence(*seen));
                (verdict, *before, (verdict != Verdict::Fresh).then(|| register.told()))
            }
            (Expected::Siblings(before), Response::Siblings(each, _)) => {
                let siblings = ledger.siblings(call.number);
                let verdict = match each.contains(&Seen::Foreign) {
                    true => Verdict::Invented,
                    false => siblings.judge(pending.began_us, &sequences(each)),
                };
                (verdict, *before, (verdict != Verdict::Fresh).then(|| siblings.told()))
            }
            (Expected::Read(before), Response::Sum(sum)) => {
                let counter = ledger.counter(call.number);
                let doubted = backing.map_or(0, |backing| backing.doubted);
                let verdict = counter.judge(*before, *sum, doubted);
                if verdict == Verdict::Open {
                    self.recorder().tally.check.doubted += 1;
                }
                (verdict, *before, (verdict != Verdict::Fresh).then(|| counter.told()))
            }
            (Expected::Members(before), Response::Members(members, foreign)) => {
                let set = ledger.members(call.number);
                let verdict = if *foreign { Verdict::Invented } else { set.judge(*before, members) };
                (verdict, before.before, (verdict != Verdict::Fresh).then(|| set.told()))
            }
            (Expected::Members(before), Response::There(there)) => {
                let set = ledger.members(call.number);
                let verdict = set.judge_one(*before, call.part, *there);
                (verdict, before.before, (verdict != Verdict::Fresh).then(|| set.told()))
            }
            (Expected::Nothing, Response::Keys(keys)) => {
                let invented = keys.iter().any(|key| !ledger.is_written(*key));
                let verdict = if invented { Verdict::Invented } else { Verdict::Fresh };
                (verdict, Before::default(), None)
            }
            _ => return,
        };
        let measured_from = world.measured_from_us.load(Ordering::Relaxed);
        let measured = pending.began_us >= measured_from;
        let health = world.health.worst_since(pending.began_us);
        let stand_ins = backing.is_some_and(|backing| backing.stand_ins > 0);
        let miss = (verdict == Verdict::Stale).then(|| {
            let (missed, at_us) = match told {
                Response::Value(seen) => ledger.write_times(call.value.item).first_missed(sequence(*seen), before),
                _ => (u32::MAX, before.at_us),
            };
            Miss { age_us: pending.began_us.saturating_sub(at_us), was_known: missed <= seen_before }
        });
        // A bound on staleness covers only the writes of a majority, and only their order is certain.
        let is_forbidden = |miss| self.clients.guarantees.forbid(miss) && world.owners_unseen(0) != 0;
        let intersecting = world.intersecting || miss.is_some_and(is_forbidden);
        let circumstances = Circumstances { intersecting, stand_ins, health, measured };
        let mut recorder = self.recorder();
        if measured && verdict != Verdict::Open {
            recorder.sides.of(&world.health, pending.began_us, self.clients.side_of(self.number)).add_stale(
                StaleReads {
                    checked: 1,
                    count: miss.is_some().into(),
                    age_max_us: miss.map_or(0, |miss| miss.age_us),
                    backwards: miss.is_some_and(|miss| miss.was_known).into(),
                    violations: (miss.is_some() && circumstances.forbid_missing(before)).into(),
                },
            );
        }
        // Per-second statistics go by reply time.
        if now_us >= measured_from {
            recorder.second.judged += u64::from(verdict != Verdict::Open);
            recorder.second.stale += u64::from(verdict == Verdict::Stale);
        }
        recorder.tally.take(verdict, before, pending.began_us, circumstances, || {
            let at_s = world.at_s(now_us);
            let name = String::from_utf8_lossy(call.key.as_bytes()).into_owned();
            let (kind, faults) = (pending.kind.name(), world.faults_text());
            let known = known.unwrap_or_default();
            let age_ms = pending.began_us.saturating_sub(before.at_us) as f64 / 1e3;
            let (writers, readers) = (world.names(before.nodes), world.names(backing.map_or(0, |backing| backing.nodes)));
            format!(
                "at {at_s:.3} s, {kind} of {name}: {verdict:?}: got {} from {readers}; {known}; when it began, number {} had been \
                 acknowledged for {age_ms:.1} ms by {writers}; {faults}",
                brief(told),
                before.acknowledged
            )
        });
    }
}

/// Formats a reply for a violation report.
pub fn brief(told: &Response) -> String {
    let mut text = match told {
        Response::Value(Seen::Sequence(sequence)) => format!("number {sequence}"),
        Response::Value(Seen::Nothing) => "nothing".into(),
        Response::Value(Seen::Foreign) => "a value that was never written to this key".into(),
        other => format!("{other:?}"),
    };
    if text.len() > 500 {
        text = text.chars().take(500).chain(" ...".chars()).collect();
    }
    text
}

pub fn sequence(seen: Seen) -> Option<u32> {
    match seen {
        Seen::Sequence(sequence) => Some(sequence),
        Seen::Nothing | Seen::Foreign => None,
    }
}

pub fn sequences(each: &[Seen]) -> Vec<u32> {
    each.iter().filter_map(|seen| sequence(*seen)).collect()
}

/// Returns the writes that preload one key.
pub fn fill_kinds(model: Model) -> &'static [Verb] {
    match model {
        Model::Strings => &[Verb::Set],
        Model::Counters => &[Verb::Increment],
        Model::Sets => &[Verb::Add],
        Model::Maps => &[Verb::SetField, Verb::SetField, Verb::SetField, Verb::SetField],
        Model::Siblings => &[Verb::PutSibling],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::freshness::Guarantees;
    use crate::check::register::Wrong;
    use crate::load::workload::Workload;
    use crate::results::Health;

    struct NullTarget;

    impl Target for NullTarget {
        async fn call(&mut self, _: &[Call], _: &mut Vec<Answer>) {}

        async fn call_all(&mut self, _: &[Call], _: &mut Vec<Answer>) {}
    }

    #[test]
    fn seconds_count_by_reply_time_and_kinds_by_due_time() {
        let world = World::sample(Workload::named("c", None, 0.0).expect("a workload"), 1);
        world.measured_from_us.store(1_000, Ordering::Relaxed);
        let recorder = Arc::new(Mutex::new(Recorder::default()));
        let worker = Worker::new(Arc::new(world), NullTarget, 0, recorder);
        let refusal = Refusal { why: "timeout", may_have_happened: false };
        for (intended_us, now_us) in [(0, 900), (0, 1_100), (1_000, 1_300)] {
            worker.record(Kind::Read, intended_us, now_us, Ok(()), None);
            worker.record(Kind::Read, intended_us, now_us, Err(refusal), None);
        }
        let recorder = worker.recorder();
        assert_eq!((recorder.second.done, recorder.second.errors, recorder.second.histogram.max()), (2, 2, 1_100));
        let read = &recorder.operations(|_| String::new())[0];
        assert_eq!((read.latency.count, read.latency.max_us, read.errors[0].1), (1, 300, 1));
    }

    #[test]
    fn request_counts_for_the_state_at_its_due_time() {
        let world = World::sample(Workload::named("c", None, 0.0).expect("a workload"), 1);
        world.until_us.store(1_000_000, Ordering::Relaxed);
        world.health.note(1_000, Health::Hurt);
        world.health.note(2_000, Health::Healing);
        let worker = Worker::new(Arc::new(world), NullTarget, 0, Arc::new(Mutex::new(Recorder::default())));
        worker.record(Kind::Read, 1_500, 900_000, Ok(()), None);
        let counted: Vec<(Health, u64, u64)> =
            worker.recorder().by_health().iter().map(|one| (one.health, one.latency.count, one.errors)).collect();
        assert_eq!(counted, [(Health::Hurt, 1, 0)]);
    }

    /// Writes a key at 1, 2 and 2.4 s, and reads its first value at `read_ms`. Returns the number of violations and the
    /// read's staleness in milliseconds.
    fn stale_read(guarantees: Guarantees, read_ms: u64, is_writer: bool) -> (u64, u64) {
        let world = World { intersecting: false, ..World::sample(Workload::named("mix", None, 0.0).unwrap(), 1) };
        let mut worker = Worker::new(Arc::new(world), NullTarget, 0, Arc::default());
        worker.clients = Arc::new(Clients { guarantees, ..Clients::default() });
        for (at, ms) in [1_000, 2_000, 2_400].into_iter().enumerate() {
            worker.prepare(Kind::Update);
            worker.process_reply(at, Answer::plain(Ok(Response::Done)), ms * 1_000).unwrap();
        }
        if !is_writer {
            worker.known = Known::default();
        }
        worker.prepare(Kind::Read);
        worker.pending[3].began_us = read_ms * 1_000;
        worker.process_reply(3, Answer::plain(Ok(Response::Value(Seen::Sequence(1)))), read_ms * 1_000).unwrap();
        let stale = worker.recorder().sides.figures(&worker.clients, Some)[0].stale;
        assert_eq!(stale.violations, worker.recorder().tally.check.stale_against_promise);
        (stale.violations, stale.age_max_us / 1_000)
    }

    #[test]
    fn each_guarantee_forbids_its_own_stale_reads() {
        let none = Guarantees::default();
        assert_eq!(stale_read(none, 9_000, true), (0, 7_000));
        let session = Guarantees { session: true, ..none };
        assert_eq!([false, true].map(|is_writer| stale_read(session, 9_000, is_writer).0), [0, 1]);
        let bounded = Guarantees { max_age: Some(Duration::from_millis(500)), ..none };
        assert_eq!([2_500, 2_501].map(|ms| stale_read(bounded, ms, true)), [(0, 500), (1, 501)]);
    }

    #[test]
    fn retried_set_changes_are_still_checked() {
        let world = Arc::new(World::sample(Workload::named("set", None, 0.0).expect("a workload"), 1));
        let mut worker = Worker::new(world.clone(), NullTarget, 0, Arc::new(Mutex::new(Recorder::default())));
        let changes = [
            (Kind::AddMember, Response::Done, true, &[][..], Wrong::Lost),
            (Kind::RemoveMember, Response::There(true), false, &[0], Wrong::Resurrected),
            (Kind::AddMember, Response::Done, false, &[], Wrong::Lost),
        ];
        for (at, (kind, told, sent_once, got, wrong)) in changes.into_iter().enumerate() {
            worker.prepare(kind);
            let answer = Answer { told: Ok(told), receipt: None, sent_once };
            worker.process_reply(at, answer, world.now_us()).expect("it was done");
            let judged = world.ledger.members(0).judge_last(got);
            assert_eq!(judged.map(|(wrong, _)| wrong), Some(wrong), "{kind:?}");
        }
    }
}
