//! Host name resolution that tolerates slow and failing name servers.
//!
//! glibc waits 5 s for a silent name server before it tries the next, which is longer than a whole dial may take. So a
//! lookup runs in its own task, outside the dial's deadline, and its result is kept even if it comes late. A dial uses
//! a fresh answer if one arrives quickly, because a peer's address can change, and the last good answer otherwise.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::task;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a dial waits for the lookup of a host name that has never been resolved. It allows for two silent name
/// servers at glibc's 5 s each.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a dial waits for a new lookup of a host name before it uses the name's last known addresses.
const FRESH_ANSWER_WAIT: Duration = Duration::from_millis(250);
/// The maximum number of host names whose addresses are remembered: well above the 1,000 members that a layout can
/// have.
const NAMES_MAX: usize = 4_096;

type Answer = Result<Vec<SocketAddr>, String>;
type Lookup = dyn Fn(String) -> Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>> + Send + Sync;

/// Resolves `host:port` strings and remembers the last good answer for each. Clones share that memory.
#[derive(Clone)]
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    names: Arc<Mutex<HashMap<String, Name>>>,
    /// How long a dial waits for the lookup of a host name that has never been resolved; [`LOOKUP_TIMEOUT`] by default.
    pub first_answer_wait: Duration,
}

#[derive(Default)]
struct Name {
    last_good: Option<Vec<SocketAddr>>,
    /// The lookup in flight. All dials share it, so a silent name server blocks at most one thread per name.
    pending: Option<watch::Receiver<Option<Answer>>>,
    /// True while lookups of this name fail and dials use its last known addresses, so that an outage is logged only
    /// once.
    is_stale: bool,
}

impl Resolver {
    /// Returns a resolver that uses the operating system's name service.
    pub fn system() -> Self {
        Self::new(|name| async move { Ok(tokio::net::lookup_host(name).await?.collect()) })
    }

    /// Returns a resolver that gets its answers from `lookup`.
    pub fn new<F>(lookup: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let lookup: Arc<Lookup> = Arc::new(move |name| Box::pin(lookup(name)));
        Self { lookup, names: Arc::default(), first_answer_wait: LOOKUP_TIMEOUT }
    }

    /// Returns the addresses of `name` (`host:port`). Fails only if no lookup of the name has succeeded yet.
    pub async fn resolve(&self, name: &str) -> Answer {
        if let Ok(literal) = name.parse() {
            return Ok(vec![literal]);
        }
        let (mut pending, is_known) = self.start_lookup(name);
        let wait = if is_known { FRESH_ANSWER_WAIT } else { self.first_answer_wait };
        let answer = match timeout(wait, pending.wait_for(Option::is_some)).await {
            Ok(answer) => answer.ok().and_then(|answer| answer.clone()),
            Err(_) => Some(Err(format!("no name server answered within {} ms", wait.as_millis()))),
        };
        let answer = answer.unwrap_or_else(|| Err("the lookup was cancelled".to_owned()));
        let mut names = self.names();
        let Some(entry) = names.get_mut(name) else { return answer };
        let was_stale = std::mem::replace(&mut entry.is_stale, answer.is_err() && entry.last_good.is_some());
        match (answer, &entry.last_good) {
            (Err(why), Some(addresses)) => {
                if !was_stale {
                    tracing::warn!(?addresses, "cannot resolve {name}, using its last known addresses: {why}");
                }
                Ok(addresses.clone())
            }
            (answer, _) => answer,
        }
    }

    /// Starts a lookup of `name` unless one is in flight. Returns that lookup, and whether an earlier one succeeded.
    fn start_lookup(&self, name: &str) -> (watch::Receiver<Option<Answer>>, bool) {
        let mut names = self.names();
        if names.len() >= NAMES_MAX && !names.contains_key(name) {
            names.retain(|_, entry| entry.pending.is_some());
        }
        let entry = names.entry(name.to_owned()).or_default();
        let pending = entry.pending.get_or_insert_with(|| {
            let (sender, receiver) = watch::channel(None);
            task::spawn(self.clone().look_up(name.to_owned(), sender));
            receiver
        });
        (pending.clone(), entry.last_good.is_some())
    }

    async fn look_up(self, name: String, result: watch::Sender<Option<Answer>>) {
        let answer = match (self.lookup)(name.clone()).await {
            Ok(addresses) if addresses.is_empty() => Err("the name has no address".to_owned()),
            answer => answer.map_err(|error| error.to_string()),
        };
        if let Some(entry) = self.names().get_mut(&name) {
            entry.pending = None;
            if let Ok(addresses) = &answer {
                entry.last_good = Some(addresses.clone());
            }
        }
        result.send_replace(Some(answer));
    }

    /// Locks the table of known host names. Ignores lock poisoning: every update leaves the map usable.
    fn names(&self) -> MutexGuard<'_, HashMap<String, Name>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    const NAME: &str = "n2.invalid:9001";

    type Query = oneshot::Sender<io::Result<Vec<SocketAddr>>>;

    /// Returns a resolver whose lookups the test answers, or leaves unanswered, through the channel.
    fn scripted() -> (Resolver, mpsc::UnboundedReceiver<Query>) {
        let (sender, queries) = mpsc::unbounded_channel();
        let resolver = Resolver::new(move |_| {
            let (query, answer) = oneshot::channel();
            sender.send(query).unwrap();
            async move { answer.await.unwrap_or_else(|_| Err(io::Error::other("dropped"))) }
        });
        (resolver, queries)
    }

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    async fn resolve_with(
        resolver: &Resolver,
        queries: &mut mpsc::UnboundedReceiver<Query>,
        answer: io::Result<Vec<SocketAddr>>,
    ) -> Answer {
        let reply = async { queries.recv().await.unwrap().send(answer).unwrap() };
        tokio::join!(resolver.resolve(NAME), reply).0
    }

    #[tokio::test]
    async fn a_fresh_answer_wins_and_a_failure_falls_back_to_the_last_one() {
        let (resolver, mut queries) = scripted();
        let failure = || Err(io::Error::other("server failure"));
        assert_eq!(resolve_with(&resolver, &mut queries, failure()).await, Err("server failure".to_owned()));
        assert_eq!(resolve_with(&resolver, &mut queries, Ok(at(1))).await, Ok(at(1)));
        assert_eq!(resolve_with(&resolver, &mut queries, Ok(at(2))).await, Ok(at(2)));
        assert_eq!(resolve_with(&resolver, &mut queries, failure()).await, Ok(at(2)));
        assert_eq!(resolve_with(&resolver, &mut queries, Ok(Vec::new())).await, Ok(at(2)));
    }

    #[tokio::test]
    async fn dials_share_one_lookup_and_its_late_answer_is_kept() {
        let (mut resolver, mut queries) = scripted();
        resolver.first_answer_wait = Duration::from_millis(10);
        for _ in 0..3 {
            assert_eq!(resolver.resolve(NAME).await, Err("no name server answered within 10 ms".to_owned()));
        }
        let query = queries.recv().await.unwrap();
        assert!(queries.is_empty(), "only one lookup was started");
        query.send(Ok(at(1))).unwrap();
        while resolver.names()[NAME].pending.is_some() {
            tokio::task::yield_now().await;
        }
        assert_eq!(resolver.resolve(NAME).await, Ok(at(1)), "although the next lookup is never answered");
    }

    #[tokio::test]
    async fn an_ip_address_needs_no_lookup() {
        let (resolver, queries) = scripted();
        assert_eq!(resolver.resolve("127.0.0.1:7").await, Ok(at(7)));
        assert!(queries.is_empty() && resolver.names().is_empty());
    }

    #[tokio::test]
    async fn the_number_of_remembered_names_is_bounded() {
        let resolver = Resolver::new(|_| async { Ok(at(1)) });
        for number in 0..=NAMES_MAX {
            assert_eq!(resolver.resolve(&format!("n{number}.invalid:1")).await, Ok(at(1)));
        }
        assert!(resolver.names().len() <= NAMES_MAX);
    }
}
