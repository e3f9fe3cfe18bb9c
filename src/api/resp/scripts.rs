//! Finds scripts by their digest, and limits how many run at once.
//!
//! A client may load a script through one node and call it through another. Each node therefore has a cache, and also
//! copies new scripts to the *script directory*: a cache at the first reachable owner of one fixed key, which the other
//! nodes ask on a miss. Nothing is stored on disk. As with Redis, a client must load a script again after `NOSCRIPT`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::api::backend::Backend;
use crate::api::resp::execute::send_action;
use crate::api::resp::limits::memory::{self, ClientMemory};
use crate::api::resp::lua::{self, Failure, Meter, Pool, TimeSlices};
use crate::api::resp::options::RespOptions;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::data::op::{Key, Reply};
use crate::data::unit::{Action, ScriptId};
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime;
use crate::node::script_cache::ScriptCache;

/// The longest wait of a script's reply for a directory with an unresponsive owner.
const DIRECTORY_WAIT: Duration = Duration::from_millis(25);
/// The maximum number of scripts that run on one node at once. Each has a thread.
const RUNNING_MAX: usize = 64;
/// A script that has not fitted into a lane keeps its other [`Venue`] for this long, because its next attempts would be wasted too.
const UNFIT_US: u64 = 60_000_000;
/// The most pairs of such a script and a slot that a node remembers. It forgets the oldest first.
const UNFIT_MAX: usize = 1_024;
/// The key whose first reachable owner keeps the script directory. The key itself is never read or written.
const DIRECTORY_KEY: &str = "tidewater:scripts";

/// The place where a script in one slot runs. It travels in the script's bundle, and is encoded by position.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Venue {
    Lane,
    /// The driver holds the declared keys until it has published the script's messages, which keeps those in order.
    LaneUnderLocks,
    Thread,
    /// The call lists commands in place of a script (`unit::one_step`).
    Commands,
}

/// A script and the slot of its keys. A script that is too long for one queue may still be short for all others.
pub(super) type Placed = (ScriptId, u16);

/// The scripts of one RESP server.
pub(super) struct Scripts {
    timeout_ms: u64,
    memory_bytes: u64,
    cache: Mutex<ScriptCache>,
    /// The scripts that a lane has found unfit, each with its venue and the monotonic time until which that applies.
    unfit: Mutex<BTreeMap<Placed, (Venue, u64)>>,
    threads: Arc<Semaphore>,
    slices: Arc<TimeSlices>,
    pub pool: Arc<Pool>,
    memory: Arc<ClientMemory>,
}

/// A `SCRIPT` subcommand that may involve the script directory.
pub(super) enum CacheCommand {
    Load(Bytes),
    /// The digests to look for; `None` for an argument that is not a digest.
    Exists(Vec<Option<ScriptId>>),
    Flush,
}

pub(super) fn parse_id(text: &[u8]) -> Option<ScriptId> {
    let mut id = ScriptId::default();
    hex::decode_to_slice(text, &mut id).ok().map(|()| id)
}

impl Scripts {
    pub fn new(options: &RespOptions, memory: Arc<ClientMemory>) -> Self {
        Self {
            timeout_ms: options.script_timeout_ms,
            memory_bytes: options.script_memory_bytes,
            cache: Mutex::default(),
            unfit: Mutex::default(),
            threads: Arc::new(Semaphore::new(RUNNING_MAX)),
            slices: Arc::default(),
            pool: Arc::default(),
            memory,
        }
    }

    /// Returns the limits for one run of a script.
    pub(super) fn meter(&self) -> Meter {
        Meter::new(self.memory_bytes as usize, self.memory.clone(), self.slices.clone())
    }

    /// Returns the limits for one run in a lane.
    pub(super) fn brief_meter(&self, until_us: u64) -> Meter {
        Meter::brief(self.memory_bytes as usize, self.memory.clone(), until_us)
    }

    pub(super) fn venue(&self, script: Placed, now_us: u64) -> Venue {
        lock(&self.unfit)
            .get(&script)
            .filter(|(_, until_us)| *until_us > now_us)
            .map_or(Venue::Lane, |(venue, _)| *venue)
    }

    pub(super) fn set_venue(&self, script: Placed, venue: Venue, now_us: u64) {
        let mut unfit = lock(&self.unfit);
        unfit.insert(script, (venue, now_us + UNFIT_US));
        if unfit.len() > UNFIT_MAX {
            let oldest_us = unfit.values().map(|(_, until_us)| *until_us).min().unwrap_or(0);
            unfit.retain(|_, (_, until_us)| *until_us > oldest_us.max(now_us));
        }
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, ScriptCache> {
        lock(&self.cache)
    }

    /// Returns the permission to run another script, if that needs no wait.
    pub(super) fn free_thread(&self) -> Option<OwnedSemaphorePermit> {
        self.threads.clone().try_acquire_owned().ok()
    }

    /// Waits, for at most the request timeout, until another script may run.
    pub(super) async fn thread(&self, terms: RequestOptions) -> Result<OwnedSemaphorePermit, ErrorReply> {
        let permit = runtime::timeout(Duration::from_micros(terms.timeout_us), self.threads.clone().acquire_owned());
        permit.await.ok().and_then(Result::ok).ok_or_else(|| {
            ErrorReply::overloaded(&format!("{RUNNING_MAX} scripts are running on this node; retry after a pause"))
        })
    }

    /// Returns a script from this node's cache, or else from the directory.
    pub(super) async fn find<B: Backend>(&self, id: ScriptId, backend: &B, terms: RequestOptions) -> Option<Bytes> {
        let cached = self.cache().get(&id);
        if cached.is_some() {
            return cached;
        }
        let Some(Reply::Value(Some(source))) = ask_directory(Action::FetchScript { id }, backend, terms).await else {
            return None;
        };
        let source = Some(source).filter(|source| lua::digest(source) == id)?;
        self.cache().insert(id, &source);
        Some(source)
    }

    pub(super) async fn run<B: Backend>(&self, command: CacheCommand, backend: &B, terms: RequestOptions) -> Answer {
        match command {
            CacheCommand::Load(source) => self.load(source, backend, terms).await,
            CacheCommand::Exists(ids) => {
                let mut replies = Vec::with_capacity(ids.len());
                for id in ids {
                    let exists = match id {
                        Some(id) => self.find(id, backend, terms).await.is_some(),
                        None => false,
                    };
                    replies.push(Frame::Integer(i64::from(exists)));
                }
                Ok(Frame::Array(replies))
            }
            CacheCommand::Flush => {
                ask_directory(Action::FlushScripts, backend, terms).await;
                *self.cache() = ScriptCache::default();
                Ok(Frame::OK)
            }
        }
    }

    async fn load<B: Backend>(&self, source: Bytes, backend: &B, terms: RequestOptions) -> Answer {
        let (id, permit) = (lua::digest(&source), self.thread(terms).await?);
        let (text, meter) = (source.clone(), self.meter());
        let checked = tokio::task::spawn_blocking(move || (lua::check(&text, &meter), permit).0).await;
        checked.unwrap_or(Err(Failure::Stopped)).map_err(|failure| self.describe(failure, id))?;
        self.cache().insert(id, &source);
        ask_directory(Action::StoreScript { id, source }, backend, terms).await;
        Ok(Frame::text(hex::encode(id)))
    }

    /// Returns the error reply for a script that failed.
    pub(super) fn describe(&self, failure: Failure, id: ScriptId) -> ErrorReply {
        let (ms, bytes) = (self.timeout_ms, self.memory_bytes);
        match failure {
            Failure::Syntax(text) => format!("ERR Error compiling script (new function): {text}").into(),
            Failure::Raised(text) => ErrorReply::of_script(format!("{text} script: {}", hex::encode(id))),
            Failure::OutOfMemory => {
                format!("ERR the script needs over {bytes} bytes (setting resp.script_memory)").into()
            }
            Failure::Overloaded => memory::exhausted().into(),
            Failure::Stopped => {
                format!("ERR the script was stopped after {ms} ms (setting resp.script_timeout)").into()
            }
        }
    }
}

/// Copies a script that has run to the directory. The script's reply does not wait for a takeover there.
pub(super) async fn share_script<B: Backend>(id: ScriptId, source: Bytes, backend: &B, terms: RequestOptions) {
    let action = Action::StoreScript { id, source };
    let may_stall = backend.member().is_some_and(|node| {
        let view = node.view();
        let mut owners = view.owners(view.partition_of(&Key::new(DIRECTORY_KEY).bytes));
        owners.any(|owner| view.is_up(owner) && node.health().is_unresponsive(owner))
    });
    if may_stall {
        let (backend, (done, stored)) = (backend.clone(), oneshot::channel());
        runtime::spawn(async move {
            ask_directory(action, &backend, terms).await;
            let _ = done.send(());
        });
        let _ = runtime::timeout(DIRECTORY_WAIT, stored).await;
    } else {
        ask_directory(action, backend, terms).await;
    }
}

/// Sends one request to the script directory. A failure is not an error, because the directory is only a cache.
pub(super) async fn ask_directory<B: Backend>(action: Action, backend: &B, terms: RequestOptions) -> Option<Reply> {
    send_action(backend, &Key::new(DIRECTORY_KEY), action, terms).await.result.ok()
}
