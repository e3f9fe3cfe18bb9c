//! The demo's writers, and their record of which writes were acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::corpus::Text;
use super::{KILL_AT_PERCENT, REPORTED_MAX, WORKERS};
use crate::admin::progress::Progress;
use crate::client::{Client, ClientError};
use crate::data::op::Outcome;
use crate::net::entropy;
use crate::net::task;

/// The time budget for the write phase. On a slow machine the demo writes fewer files to stay within it.
const WRITING_MAX: Duration = Duration::from_secs(150);

/// The outcome of every write as the client saw it, for comparison with the cluster's data.
#[derive(Default)]
pub(super) struct Ledger {
    pub acknowledged: AtomicU64,
    /// The number of acknowledged writes that needed more than one attempt.
    pub retried: AtomicU64,
    pub errors: AtomicU64,
    pub messages: Mutex<Vec<String>>,
    /// True while the killed node is down.
    pub outage: AtomicBool,
    /// The latency of the slowest write while the killed node was down.
    pub slowest_us: AtomicU64,
    pub words: Mutex<BTreeMap<String, WordLedger>>,
    /// The outcome of writing each file's content, keyed by the file's index in the corpus.
    pub files: Mutex<BTreeMap<usize, Written>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Acknowledged,
    /// The request failed with an unknown outcome.
    Unknown,
}

#[derive(Default)]
pub(super) struct WordLedger {
    pub sum: i64,
    /// The sum of the increments of this word's counter that failed with an unknown outcome.
    pub sum_unknown: i64,
    pub files: BTreeMap<usize, Written>,
}

impl Ledger {
    /// Records the result of a write that started at `began`. Returns `None` if the write was definitely not applied.
    fn note<T>(&self, began: Instant, done: &Result<crate::client::Answer<T>, ClientError>) -> Option<Written> {
        if self.outage.load(Ordering::Relaxed) {
            let us = u64::try_from((entropy::instant() - began).as_micros()).unwrap_or(u64::MAX);
            self.slowest_us.fetch_max(us, Ordering::Relaxed);
        }
        match done {
            Ok(answer) => {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
                self.retried.fetch_add(u64::from(answer.attempts > 1), Ordering::Relaxed);
                Some(Written::Acknowledged)
            }
            Err(error) => {
                self.errors.fetch_add(1, Ordering::Relaxed);
                let mut messages = self.messages.lock().expect("nothing that can panic happens under the lock");
                if messages.len() < REPORTED_MAX {
                    messages.push(error.to_string());
                }
                (error.outcome() == Outcome::Unknown).then_some(Written::Unknown)
            }
        }
    }
}

/// The corpus to write and the state shared by the writer tasks.
pub(super) struct Work {
    pub client: Client,
    pub texts: Vec<Text>,
    /// The number of the demo's input files to write to the cluster; reduced on a slow machine.
    pub total: AtomicUsize,
    pub next: AtomicUsize,
    pub done: AtomicUsize,
    pub progress: Progress,
    pub ledger: Ledger,
}

pub(super) fn file_key(text: &Text) -> String {
    format!("file:{}", text.name)
}

pub(super) fn word_key(word: &str) -> String {
    format!("word:{word}")
}

pub(super) fn index_key(word: &str) -> String {
    format!("files-with:{word}")
}

impl Work {
    pub(super) fn new(client: Client, texts: Vec<Text>) -> Self {
        let total = texts.len();
        Self {
            client,
            total: AtomicUsize::new(total),
            next: AtomicUsize::new(0),
            done: AtomicUsize::new(0),
            progress: Progress::new("writing", "files", Some(total as u64), false),
            ledger: Ledger::default(),
            texts,
        }
    }

    /// Claims and writes files until none remain.
    async fn write_all(&self) {
        loop {
            let at = self.next.fetch_add(1, Ordering::Relaxed);
            if at >= self.total.load(Ordering::Relaxed) {
                return;
            }
            self.write(at).await;
            self.progress.advance(self.texts[at].content.len() as u64);
            self.done.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn write(&self, at: usize) {
        let text = &self.texts[at];
        let ledger = &self.ledger;
        let began = entropy::instant();
        let done = self.client.set(file_key(text), text.content.clone()).await;
        if let Some(written) = ledger.note(began, &done) {
            ledger.files.lock().expect("nothing that can panic happens under the lock").insert(at, written);
        }
        for (word, times) in &text.words {
            let began = entropy::instant();
            let counted = ledger.note(began, &self.client.increment(word_key(word), *times).await);
            let began = entropy::instant();
            let indexed = ledger.note(began, &self.client.add_to_set(index_key(word), [&text.name]).await);
            let mut words = ledger.words.lock().expect("nothing that can panic happens under the lock");
            let word = words.entry(word.clone()).or_default();
            match counted {
                Some(Written::Acknowledged) => word.sum += times,
                Some(Written::Unknown) => word.sum_unknown += times,
                None => {}
            }
            if let Some(written) = indexed {
                word.files.insert(at, written);
            }
        }
    }

    /// Reduces the number of input files to write if, at the rate so far, writing them would take longer than
    /// [`WRITING_MAX`].
    fn fit_to_budget(&self) {
        let (done, elapsed) = (self.done.load(Ordering::Relaxed), self.progress.elapsed());
        if elapsed < Duration::from_secs(5) || done == 0 {
            return;
        }
        let fits = (done as f64 * WRITING_MAX.as_secs_f64() / elapsed.as_secs_f64()) as usize;
        let total = self.total.load(Ordering::Relaxed);
        if fits < total {
            self.total.store(fits.max(self.next.load(Ordering::Relaxed)), Ordering::Relaxed);
            self.progress.set_total(fits as u64);
        }
    }
}

/// The running writer tasks.
pub(super) struct Writing {
    pub work: Arc<Work>,
    pub workers: JoinSet<()>,
}

impl Writing {
    pub(super) fn begin(work: &Arc<Work>) -> Self {
        let mut workers = JoinSet::new();
        for _ in 0..WORKERS {
            let work = work.clone();
            workers.spawn(task::boxed(async move { work.write_all().await }));
        }
        Self { work: work.clone(), workers }
    }

    /// Waits until `percent` of the files have been written.
    pub(super) async fn until(&mut self, percent: usize) {
        loop {
            // Measure the rate only before the kill, so that the outage is not mistaken for a slow machine.
            if percent == KILL_AT_PERCENT {
                self.work.fit_to_budget();
            }
            let (done, total) = (self.work.done.load(Ordering::Relaxed), self.work.total.load(Ordering::Relaxed));
            if done * 100 >= total * percent || self.workers.is_empty() {
                return;
            }
            while self.workers.try_join_next().is_some() {}
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(super) async fn finish(mut self) {
        while self.workers.join_next().await.is_some() {}
        self.work.progress.finish();
    }
}
