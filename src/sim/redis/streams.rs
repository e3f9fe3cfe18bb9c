//! The stream commands of the simulated Redis clients, and the checker of their replies.
//!
//! 1. An acknowledged entry is present and a refused one is not, also if a transaction or a script adds it.
//! 2. A group delivers every entry or holds it pending, also if a blocked client leaves.
//! 3. Under `SERIAL` or in a healthy cluster, no entry is added or delivered twice, and `XREAD` skips none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use super::check::{Mode, Record};
use super::client::{Client, Effect, Value};
use super::workloads::{LEDGERS, Workload, ask_until_answered, key, number};
use crate::data::stream::StreamId;
use crate::host::locks::lock_anyway as lock;
use crate::sim::exemption::Exemption;
use crate::sim::world::World;

/// It shares a slot with the first ledger.
const STREAM: &str = "{a}stream";
const SCRIPT: &str = "redis.call('XADD', KEYS[1], '*', 'n', ARGV[1]) redis.call('HINCRBY', KEYS[2], ARGV[1], 1)";

/// IDs, each with the number of its `XADD`.
type Entries = Vec<(StreamId, u64)>;

/// The history of one mode's stream.
#[derive(Default)]
pub(super) struct Stream {
    added: BTreeMap<u64, Effect>,
    delivered: Entries,
    /// The entries that the `XREAD`s have returned. Each continues after the highest.
    followed: BTreeSet<(StreamId, u64)>,
    present: Entries,
    /// The pending entries after a last read, if that has succeeded.
    pending: Option<Entries>,
}

fn entries(reply: &Value) -> Entries {
    let entry = |texts: &[String]| Some((StreamId::parse(texts[0].as_bytes())?, number(&texts[2])));
    reply.texts().windows(3).filter(|texts| texts[1] == "n").filter_map(entry).collect()
}

impl Workload {
    pub async fn add_entry(&mut self) {
        let (id, stream) = (self.next_number(), self.key(STREAM));
        let ledger = if self.mode == Mode::Plain { *self.client.random.pick(&[0, 2]) } else { 0 };
        let (add, count) = (format!("XADD {stream} * n {id}"), self.count(ledger, id));
        let script = format!("EVAL \"{SCRIPT}\" 2 {stream} {} {id}", self.key(LEDGERS[ledger]));
        let [added, counted] = match self.client.random.below(4) {
            0 => self.exec([add, count]).await,
            1 => [self.client.ask(&script).await.effect(); 2],
            _ => [self.client.ask(&add).await.effect(), Effect::NotApplied],
        };
        self.note_count(ledger, id, counted);
        lock(&self.record).of(self.mode).stream.added.insert(id, added);
    }

    pub async fn follow_stream(&mut self) {
        let after = lock(&self.record).of(self.mode).stream.followed.last().map_or(StreamId::MIN, |last| last.0);
        let reply = self.client.ask(&format!("XREAD BLOCK 100 STREAMS {} {after}", self.key(STREAM))).await;
        lock(&self.record).of(self.mode).stream.followed.extend(entries(&reply));
    }

    pub async fn consume(&mut self) {
        let stream = self.key(STREAM);
        let reply = self.client.ask(&format!("XREADGROUP GROUP g c COUNT 3 BLOCK 100 STREAMS {stream} >")).await;
        if reply.is_error("NOGROUP") {
            self.client.ask(&format!("XGROUP CREATE {stream} g 0 MKSTREAM")).await;
        }
        for entry in entries(&reply) {
            lock(&self.record).of(self.mode).stream.delivered.push(entry);
            self.client.ask(&format!("XACK {stream} g {}", entry.0)).await;
        }
    }
}

pub(super) async fn read_final_state(client: &mut Client, record: &Mutex<Record>, mode: Mode) {
    if lock(record).of(mode).stream.added.is_empty() {
        return;
    }
    let stream = key(mode, STREAM);
    let present = entries(&ask_until_answered(client, &[format!("XRANGE {stream} - +")]).await[0]);
    let reads = client.pipeline(&[">", "0"].map(|id| format!("XREADGROUP GROUP g c STREAMS {stream} {id}"))).await;
    let record = &mut *lock(record);
    let stream = &mut record.of(mode).stream;
    stream.delivered.extend(entries(&reads[0]));
    stream.pending = reads.iter().all(|reply| reply.effect() == Effect::Applied).then(|| entries(&reads[1]));
    stream.present = present;
}

impl Stream {
    pub fn check(&self, world: &World, mode: Mode) -> Result<(), String> {
        let count = |entries: &Entries, id: u64| entries.iter().filter(|entry| entry.1 == id).count();
        let (name, changes) = (key(mode, STREAM), world.ghost.ledger.changes().iter());
        let mut lost = changes.filter(|it| it.log.key.bytes == name.as_bytes() && world.ghost.is_dot_lost(it.dot));
        let is_plain = mode == Mode::Plain;
        for (&id, &effect) in &self.added {
            let exempts = |exemption, applies| world.exempts_event(exemption, id, applies);
            let is_exact = |exemption| !exempts(exemption, is_plain && !world.is_healthy());
            // Each lost mutation excuses one entry.
            let mut is_kept = || !exempts(Exemption::AllCopiesLost, lost.next().is_some());
            let (copies, deliveries) = (count(&self.present, id), count(&self.delivered, id));
            let is_passed = deliveries == 0 && self.pending.as_ref().is_some_and(|pending| count(pending, id) == 0);
            let is_skipped =
                |entry: &(StreamId, u64)| !self.followed.contains(entry) && self.followed.last() > Some(entry);
            let problem = match self.present.iter().find(|entry| entry.1 == id) {
                Some(_) if effect == Effect::NotApplied => return Err(format!("the refused entry {id} exists")),
                None if effect == Effect::Applied && is_kept() => "lost",
                Some(_) if is_passed && is_kept() => "neither delivered nor pending",
                Some(_) if copies > 1 && is_exact(Exemption::RepeatedWrite) => "present twice",
                Some(_) if deliveries > 1 && is_exact(Exemption::DeliveredTwice) => "delivered twice",
                Some(entry) if is_skipped(entry) && is_exact(Exemption::LateEntry) => "skipped by XREAD",
                _ => continue,
            };
            if !exempts(Exemption::Restore, !is_plain && world.was_restored) {
                return Err(format!("the entry {id} of {name} is {problem}"));
            }
        }
        Ok(())
    }
}
