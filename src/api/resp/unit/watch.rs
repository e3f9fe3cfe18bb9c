//! Runs `WATCH`, and checks at `EXEC` the watched keys that are not serial. The leader checks the serial ones.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{self, FuturesUnordered, StreamExt};

use super::locks::{KEYS_AT_ONCE, Locks};
use super::runner::Runner;
use crate::api::backend::{Backend, has_bug};
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::booking::Booking;
use crate::api::resp::execute::{self, send_action};
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::plan::{RequestOptions, unexpected};
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::Answer;
use crate::api::resp::watches::PlainWatch;
use crate::data::choices::Choices;
use crate::data::consistency::{Consistency, Level};
use crate::data::id::NodeId;
use crate::data::op::{Key, Op, Reply, RequestError, Response};
use crate::data::terms::{TermsError, Watch};
use crate::data::unit::Action;
use crate::host::clock::mono_us;
use crate::host::runtime;
use crate::node::coordinator::unit::watch::baseline;
use crate::node::injected_bugs::InjectedBug;

/// Once a majority of the owners has replied, each other owner gets this long if its reply matters.
const STRAGGLER_WAIT: Duration = Duration::from_millis(250);

impl Runner {
    /// Records for each key whether it exists, and its serial position or else its baseline.
    pub(super) async fn watch(
        &mut self,
        keys: Vec<Key>,
        is_serial: bool,
        terms: RequestOptions,
        own: Choices,
    ) -> Answer {
        if !is_serial {
            self.book(&keys, terms).await;
        }
        let guarantees = Guarantees { serial: is_serial.then_some(true), own, ..Guarantees::default() };
        let routed = &self.routed(guarantees.without_policy_age());
        let hung_up = &self.budget.hung_up.clone();
        let reads = stream::iter(keys).map(|key| async move {
            let mut since = None;
            if !is_serial {
                let backend = &routed.sender.backend;
                let copies = copies_to_meet(backend, weakest(backend, &key, terms, own).read);
                let contexts =
                    ask_owners(backend, &key, |node| Action::Context { node }, (copies, None), terms).await?;
                since = Some(baseline(&contexts, copies));
            }
            let request = execute::request(routed, key.clone(), Op::Exists, &terms, 0);
            Ok::<_, RequestError>((key, since, routed.sender.send(request, hung_up).await))
        });
        let mut reads = reads.buffer_unordered(KEYS_AT_ONCE);
        while let Some(read) = reads.next().await {
            let (key, since, (Response { result, receipt }, position)) = read?;
            self.keep_receipt(receipt, 1, false);
            let mut watches = self.client.state.guarantees.watches();
            match (result, since, position) {
                (Ok(Reply::Bool(existed)), Some(since), _) => watches.record_plain(PlainWatch { key, since, existed }),
                (Ok(Reply::Bool(existed)), _, Some(position)) => watches.record(Watch { key, position, existed }),
                (Ok(other), ..) => return Ok(unexpected(&other)),
                (Err(error), ..) => {
                    if has_bug(&self.backend, InjectedBug::FailedWatchesIgnored) {
                        watches.clear();
                    }
                    return Err(error.into());
                }
            }
        }
        Ok(Frame::OK)
    }

    /// Books keys if the connection has earned that. A failure only leaves the `WATCH` without a booking.
    async fn book(&self, watched: &[Key], terms: RequestOptions) {
        let connection = &self.client.state.guarantees;
        let Some(keys) = connection.losses().watch(watched, mono_us()) else { return };
        let locks = Locks::book(&self.backend, keys, terms, self.own);
        if locks.route.acquire(&self.backend, &self.budget.hung_up).await.is_ok() {
            let booking = Booking::start(locks.into_reservations());
            connection.watches().booking = Some(booking);
        }
    }

    /// Returns true if a watched key has been written or has expired. The unit holds the keys' locks.
    ///
    /// The previous unit may have released a key while only the owner that grants its locks had the write, so that owner must answer.
    pub(super) async fn has_changes(
        &mut self,
        watches: Vec<PlainWatch>,
        terms: RequestOptions,
        own: Choices,
    ) -> Result<bool, RequestError> {
        let routed = &self.routed(Guarantees { own, ..Guarantees::default() }.without_policy_age());
        let locks = &self.locks.as_ref().map(|locks| locks.route.clone());
        let checks = stream::iter(watches).map(|PlainWatch { key, since, existed }| async move {
            // An expiry has no dot.
            let request = execute::request(routed, key.clone(), Op::Exists, &terms, 0);
            if existed && routed.submit(request, &Arc::default()).await.result? != Reply::Bool(true) {
                return Ok(true);
            }
            let copies =
                copies_to_meet(&routed.sender.backend, weakest(&routed.sender.backend, &key, terms, own).write);
            let ask = |node| Action::Changed { node, since: since.clone() };
            let grantor = locks.as_ref().and_then(|locks| locks.lock_id(&key)).map(|lock_id| lock_id.node);
            let replies = ask_owners(&routed.sender.backend, &key, ask, (copies, grantor), terms).await?;
            Ok(replies.contains(&Reply::Bool(true)))
        });
        let mut checks = checks.buffer_unordered(KEYS_AT_ONCE);
        while let Some(has_changed) = checks.next().await {
            if has_changed != Ok(false) {
                return has_changed;
            }
        }
        Ok(false)
    }
}

/// Returns the lowest consistency at which the connection's requests on `key` may run.
fn weakest(backend: &DynBackend, key: &Key, terms: RequestOptions, own: Choices) -> Consistency {
    let Some(node) = backend.member() else { return terms.consistency };
    let (consistency, fallback) = node.levels_of(key, terms.consistency, own);
    fallback.map_or(consistency, |level| consistency.lowered(level, node.view().layout.replicas))
}

/// Returns a number of owners that intersects every majority, and every set of owners that satisfies `level`.
fn copies_to_meet(backend: &DynBackend, level: Level) -> usize {
    let replicas = backend.layout().0.replicas;
    usize::from(if matches!(level, Level::Quorum | Level::All) { replicas / 2 + 1 } else { replicas })
}

/// Returns the replies of the key's reachable owners, or only of the first `enough` if those agree. Fails if none replies, or
/// if `required` is an owner and does not.
async fn ask_owners(
    backend: &DynBackend,
    key: &Key,
    action: impl Fn(NodeId) -> Action,
    (enough, required): (usize, Option<NodeId>),
    terms: RequestOptions,
) -> Result<Vec<Reply>, RequestError> {
    let view = backend.member().ok_or_else(TermsError::without_cluster)?.view();
    let (mut asked, mut missing, mut awaited) = (FuturesUnordered::new(), Vec::new(), None);
    for owner in view.owners(view.partition_of(&key.bytes)) {
        missing.push(view.name_of(owner).to_string());
        awaited = awaited.or(required.filter(|required| *required == owner));
        let ask = || send_action(backend, key, action(owner), terms).map(move |response| (owner, response));
        asked.extend((view.is_up(owner) || required == Some(owner)).then(ask));
    }
    let (mut replies, mut failure) = (Vec::new(), RequestError::Unavailable { needed: 1, reachable: 0, missing });
    while awaited.is_some() || replies.len() < enough || replies.windows(2).any(|pair| pair[0] != pair[1]) {
        let may_end = awaited.is_none() && replies.len() > view.owner_count() / 2;
        let limit = if may_end { STRAGGLER_WAIT } else { Duration::MAX };
        let Ok(Some((owner, response))) = runtime::timeout(limit, asked.next()).await else { break };
        let is_required = awaited.take_if(|awaited| *awaited == owner).is_some();
        match response.result {
            Ok(reply) => replies.push(reply),
            Err(error) if is_required => return Err(error),
            Err(error) => failure = error,
        }
    }
    if replies.is_empty() { Err(failure) } else { Ok(replies) }
}
