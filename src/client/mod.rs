//! The asynchronous Rust client, which connects to a cluster over QUIC. It needs a Tokio runtime.
//!
//! A [`Client`] fetches the layout from any node and sends each request to a live owner of its key. If that node does
//! not answer, the client retries at another node with the same operation ID until the call times out. An acknowledged
//! write is therefore applied once however many attempts it took, and a failed call reports whether it may have been
//! applied ([`ClientError::outcome`]).
//!
//! The client authenticates nodes by their certificates and trusts the layout that they send. It does not cache values,
//! batch keys or order concurrent calls. To work on many keys, issue the calls concurrently; they share connections.
//!
//! # Example
//!
//! This program runs against the local cluster that `tidewater dev` starts in the same directory.
//!
//! ```no_run
//! use std::path::Path;
//! use std::time::{SystemTime, UNIX_EPOCH};
//!
//! use tidewater::client::{Client, ClientOptions};
//! use tidewater::net::tls::Identity;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let tls = Path::new("tidewater-data/tls");
//!     let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
//!     let identity = Identity::load(&tls.join("ca.crt"), &tls.join("client.crt"), &tls.join("client.key"), now_ms)?;
//!     let client = Client::connect(ClientOptions::new(["127.0.0.1:9001", "127.0.0.1:9002"], identity)).await?;
//!
//!     client.set("greeting", "hello").await?;
//!     let answer = client.get("greeting").await?;
//!     assert_eq!(answer.value.as_deref(), Some(&b"hello"[..]));
//!     println!("{} owners answered", answer.receipt.owners());
//!     Ok(())
//! }
//! ```

#![warn(missing_docs)]

mod answer;
mod calls;
mod direct;
mod error;
mod feed;
mod lease;
mod link;
mod lists;
mod namespaces;
mod options;
mod pool;
mod proof;
mod quic;
pub(crate) mod routing;
mod sorted_sets;
mod terms;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

pub use answer::{Answer, ListPage, Page, Siblings};
use calls::Calls;
pub use error::ClientError;
use error::{refused, unexpected};
pub use feed::Feed;
pub use options::ClientOptions;
pub use proof::{ProofError, Proving, WithProof};

use crate::data::attempt::Attempt;
use crate::data::choices::{Choices, KeyPolicy};
use crate::data::consistency::{Consistency, Level};
use crate::data::decimal::Decimal;
pub use crate::data::failure::ErrorKind;
use crate::data::id::{Namespace, NodeId, OpId, Partition};
use crate::data::op::{
    Condition, DeadlineCondition, Key, KeyLocation, Op, Reply, Request, ScanPage, ScanRequest, SetExpiry,
};
use crate::data::scan_rounds::{NARROW_ROUND, OrderedScan};
pub use crate::data::terms::{Proof, TermsError};
pub use crate::data::token::SessionToken;
use crate::data::types::Type;
use crate::net::entropy;
use crate::net::tls::PeerIdentity;
use crate::ring::layout::{Layout, Member};
use crate::wire::client::{ClientFrame, ServerFrame};
use crate::wire::fault::{FaultOrder, FaultStatus};
pub use crate::wire::feed::Changes;
use crate::wire::message::PAGE_PLACES;
use crate::wire::status::{KeyStatus, NodeStatus};

/// Compiles the examples of the client guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../docs/rust-client.md")]
struct Guide;

/// A handle to a cluster. Clones are cheap and share connections, the layout and the retry budget.
/// [`with`](Client::with), [`within`](Client::within) and [`named`](Client::named) return clones with different
/// options.
///
/// ```no_run
/// use tidewater::client::Client;
/// use tidewater::data::consistency::{Consistency, Level};
/// use tidewater::data::op::Outcome;
/// # async fn example(client: Client) -> Result<(), tidewater::client::ClientError> {
/// // For this call, every owner must acknowledge and two of them must have fsynced.
/// let durable = Consistency { write: Level::All, durable: Some(Level::Count(2)), ..Consistency::default() };
/// client.with(durable).increment("visits", 1).await?;
///
/// // If the outcome of a write is unknown, repeat it with the same operation ID.
/// if let Err(error) = client.increment("visits", 1).await {
///     match (error.outcome(), error.op_id()) {
///         (Outcome::Unknown, Some(op_id)) => client.named(op_id).increment("visits", 1).await?,
///         _ => return Err(error),
///     };
/// }
///
/// // Concurrent sibling writes are all kept until a client that has read them writes again.
/// let cart = client.siblings("cart").await?.value;
/// client.put_sibling("cart", "[1,2,3]", Some(&cart.context)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    calls: Arc<Calls>,
    settings: CallSettings,
    session: Option<Arc<Mutex<SessionToken>>>,
    /// The string that a key must hold for a write to apply.
    expected: Option<Bytes>,
}

#[derive(Clone, Copy, Debug)]
struct CallSettings {
    consistency: Consistency,
    timeout: Duration,
    name: Option<CallOpId>,
    mixes: bool,
    namespace: Namespace,
    serial: Option<bool>,
    max_age_ms: Option<u64>,
    /// The options that override a key's policy.
    own: Choices,
}

#[derive(Clone, Copy, Debug)]
struct CallOpId {
    op_id: OpId,
    fresh: bool,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "Client({:?}, {:?})", self.calls.options().seeds, self.settings)
    }
}

impl Client {
    /// Connects to a cluster by fetching the layout from a seed node. Connections to other nodes are opened on demand.
    ///
    /// # Errors
    /// [`ClientError::NoSeed`] if no seed returns a layout, [`ClientError::Identity`] if the certificate is unusable or
    /// belongs to a node, and [`ClientError::UnknownZone`] if no member is in [`ClientOptions::zone`].
    pub async fn connect(options: ClientOptions) -> Result<Self, ClientError> {
        if let bearer @ PeerIdentity::Node(_) = options.identity.bearer() {
            // Nodes would mistake this client's connections for those of that node.
            let cause = format!(
                "the certificate belongs to {bearer}; issue a client certificate with `tidewater tls issue --dir DIR --name client --role client`"
            );
            return Err(ClientError::Identity { cause });
        }
        let transport =
            quic::Quic::open(&options).map_err(|error| ClientError::Identity { cause: error.to_string() })?;
        Self::connect_over(Arc::new(transport), options).await
    }

    async fn connect_over(transport: Arc<dyn link::Transport>, options: ClientOptions) -> Result<Self, ClientError> {
        let settings = CallSettings {
            consistency: options.consistency,
            timeout: options.timeout,
            name: None,
            mixes: false,
            namespace: Namespace::default(),
            serial: None,
            max_age_ms: None,
            own: Choices::implied(options.consistency),
        };
        let calls = Calls::connect(transport, options).await?;
        Ok(Self { calls, settings, session: None, expected: None })
    }

    /// Closes the connections of this client and all its clones, failing calls in flight. Dropping the last clone does
    /// the same.
    pub fn close(&self) {
        self.calls.close();
    }

    // Per-call options.

    /// Returns a clone that uses `consistency`, whatever levels the policy of a key sets.
    pub fn with(&self, consistency: Consistency) -> Self {
        self.choosing(Choices::exactly(consistency))
    }

    /// Returns a clone that names these options too.
    pub(crate) fn choosing(&self, chosen: Choices) -> Self {
        let (consistency, own) = (chosen.consistency(self.settings.consistency), chosen.or(self.settings.own));
        Self { settings: CallSettings { consistency, own, ..self.settings }, ..self.clone() }
    }

    /// Returns a clone that uses `timeout` for each call, including its retries.
    pub fn within(&self, timeout: Duration) -> Self {
        Self { settings: CallSettings { timeout, ..self.settings }, ..self.clone() }
    }

    /// Returns a clone whose writes ignore other data types in a key, if `mixes` is true. Adding a set member to a
    /// string key then succeeds, and writing a string keeps an existing set. Use it to restore a key that concurrent
    /// writes left with several types.
    pub fn mixing_kinds(&self, mixes: bool) -> Self {
        Self { settings: CallSettings { mixes, ..self.settings }, ..self.clone() }
    }

    /// Returns a clone that writes with the operation ID `op_id`, which may have been sent before. The write is applied
    /// at most once. Use the clone for only one write.
    ///
    /// If no node can evaluate the request, the outcome is [`Unknown`](crate::data::op::Outcome::Unknown), because the
    /// earlier attempt may have been applied.
    pub fn named(&self, op_id: OpId) -> Self {
        self.name(CallOpId { op_id, fresh: false })
    }

    /// Like [`named`](Client::named), for an operation ID that was never sent or is known not to have been applied.
    /// This saves the coordinator a search for earlier attempts.
    ///
    /// You may retry the write with `named` only until one attempt gets a reply. If the write changed no data, the
    /// nodes do not remember its ID, so a retry after the reply would run it again and could change data.
    pub fn freshly_named(&self, op_id: OpId) -> Self {
        self.name(CallOpId { op_id, fresh: true })
    }

    fn name(&self, name: CallOpId) -> Self {
        Self { settings: CallSettings { name: Some(name), ..self.settings }, ..self.clone() }
    }

    /// Generates an operation ID from this machine's clock and 74 random bits.
    pub fn new_op_id() -> OpId {
        Self::op_id_at(entropy::wall_ms())
    }

    /// Generates an operation ID like [`new_op_id`](Client::new_op_id), but uses the cluster's time if the client has
    /// found this machine's clock to be wrong.
    pub fn next_op_id(&self) -> OpId {
        Self::op_id_at(self.calls.wall_ms())
    }

    /// Fetches the cluster's time, and adopts it if this machine's clock is off by more than a second. Does nothing if
    /// no node answers.
    ///
    /// Nodes reject operation IDs whose time is far from theirs, and the client replaces only the IDs that it generated
    /// itself. Call this before generating IDs in advance with [`next_op_id`](Client::next_op_id).
    pub async fn learn_time(&self) {
        self.calls.learn_time(self.settings.timeout).await;
    }

    /// Returns the client's current time in Unix milliseconds. Nodes evaluate expiry by their own time, so call
    /// [`learn_time`](Client::learn_time) before computing an expiry from this value.
    pub fn time_ms(&self) -> u64 {
        self.calls.wall_ms()
    }

    fn op_id_at(wall_ms: u64) -> OpId {
        OpId::new(wall_ms, entropy::random_bytes())
    }

    // Any type.

    /// Runs any [`Op`] on `key`. The other key methods are typed wrappers around this one.
    pub async fn request(&self, key: impl AsRef<[u8]>, op: Op) -> Result<Answer<Reply>, ClientError> {
        let name = if op.is_read() {
            None
        } else {
            Some(self.settings.name.unwrap_or_else(|| CallOpId { op_id: self.next_op_id(), fresh: true }))
        };
        let mut request = Request {
            consistency: self.settings.consistency,
            op_id: name.map(|name| name.op_id),
            attempt: Attempt::marked(name.is_none_or(|name| name.fresh)),
            remember: name.is_some(),
            mixes: self.settings.mixes,
            ..Request::new(self.key(copy(&key)), op)
        };
        let began = entropy::instant();
        let left = || self.settings.timeout.saturating_sub(entropy::instant() - began);
        let mut result = self.call(&mut request, self.settings.timeout).await;
        if let Err(error) = &result
            && let Some(window_ms) = error.expired_op_id_window_ms()
            && let Some(op_id) = request.op_id.filter(|_| self.settings.name.is_none())
            && tokio::time::timeout(left(), self.calls.needs_new_op_id(op_id, window_ms, left())).await == Ok(true)
        {
            // No node applied the write under the old ID, so a new ID cannot duplicate it.
            request.op_id = Some(self.next_op_id());
            result = self.call(&mut request, left()).await;
        }
        let result = result?;
        Ok(Answer { value: result.reply, receipt: result.receipt, op_id: request.op_id, attempts: result.attempts })
    }

    /// Returns the key's data type, or `None` if the key does not exist.
    pub async fn kind(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Type>>, ClientError> {
        let answer = self.request(key, Op::Kind).await?;
        sorted_sets::decode(answer, "a kind", |reply| Some(Type::of_reply(reply)?.first().copied()))
    }

    /// Returns every data type that the key holds, as [`Client::types`] does.
    pub async fn kinds(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<Type>>, ClientError> {
        self.types(key).await
    }

    /// Returns true if the key exists.
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::Exists).await?)
    }

    /// Deletes the key; a concurrent write that the delete did not observe survives. Returns true if the key existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::Delete).await?)
    }

    /// Returns `None` if the key does not exist, `Some(None)` if it never expires, or else its expiry in Unix
    /// milliseconds.
    pub async fn deadline(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Option<u64>>>, ClientError> {
        let answer = self.request(key, Op::Deadline).await?;
        expect(answer, "a deadline", |reply| if let Reply::Deadline(at) = reply { Ok(at) } else { Err(reply) })
    }

    /// Sets the key's expiry to `at_ms` in Unix milliseconds, or clears it if `None`. Returns false if the key does not
    /// exist or there was no expiry to clear.
    pub async fn expire_at(&self, key: impl AsRef<[u8]>, at_ms: Option<u64>) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::SetDeadline { at_ms, condition: DeadlineCondition::Always }).await?)
    }

    // Strings and counters.

    /// Returns the key's string, or `None` if the key does not exist. A counter is returned as decimal text.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Answer<Option<Bytes>>, ClientError> {
        value(self.request(key, Op::Get).await?)
    }

    /// Writes a string that never expires.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Answer<()>, ClientError> {
        Ok(self.set_if(key, value, Condition::Always, SetExpiry::Never).await?.map(|_| ()))
    }

    /// Writes a string if `condition` holds, and returns whether it did. Unless the call is
    /// [serial](Client::serial), two concurrent writers may both find that the condition holds.
    pub async fn set_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        condition: Condition,
        expiry: SetExpiry,
    ) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::Set { value: value.into(), expiry, condition, old: false }).await?)
    }

    /// Adds `by` to a counter. Returns the counter's new value as the coordinator sees it, which may omit concurrent
    /// increments unless the call is [serial](Client::serial).
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, Op::Increment { by: Decimal::from_integer(by), integer: true }).await?)
    }

    /// Adds a decimal number to a counter. Returns the counter's new value as the coordinator sees it.
    pub async fn increment_decimal(&self, key: impl AsRef<[u8]>, by: Decimal) -> Result<Answer<Decimal>, ClientError> {
        decimal(self.request(key, Op::Increment { by, integer: false }).await?)
    }

    // Sets.

    /// Adds members to a set. Returns the number of members that were new to the coordinator.
    pub async fn add_to_set(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, Op::SetAdd { members: list(members) }).await?)
    }

    /// Removes members from a set; a concurrent add wins. Returns the number of members that were present.
    pub async fn remove_from_set(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, Op::SetRemove { members: list(members) }).await?)
    }

    /// Returns all members, sorted. A set of more than 10,000 members or 1 MiB is read page by page, with the timeout
    /// applying to each page, so the result is not a snapshot. The receipt combines those of all pages. A
    /// [serial](Client::serial) client reads the set in one request, which fails if the set is too large for a reply.
    pub async fn set_members(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<Bytes>>, ClientError> {
        let key = key.as_ref();
        if self.settings.serial == Some(true) {
            return expect(self.request(key, Op::SetMembers).await?, "members", |reply| match reply {
                Reply::Members(members) => Ok(sorted(members)),
                other => Err(other),
            });
        }
        self.read_all_pages(|from| self.set_page(key, from, PAGE_PLACES)).await
    }

    /// Returns one page of about `limit` members. Pass 0 as `from` for the first page, then [`Page::next`] until it is
    /// `None`. `limit` is clamped to between 1 and 10,000, and large members give shorter pages. The cost depends on
    /// the page size, not on the size of the set.
    pub async fn set_page(
        &self,
        key: impl AsRef<[u8]>,
        from: u64,
        limit: u32,
    ) -> Result<Answer<Page<Bytes>>, ClientError> {
        let answer = self.request(key, Op::SetPage { from, limit }).await?;
        expect(answer, "a page of members", |reply| match reply {
            Reply::MemberPage { members, next } => Ok(Page { items: members, next }),
            other => Err(other),
        })
    }

    /// Returns, for each of `members` in order, whether the set contains it.
    pub async fn set_contains(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<Vec<bool>>, ClientError> {
        let answer = self.request(key, Op::SetContains { members: list(members) }).await?;
        expect(answer, "a list of booleans", |reply| if let Reply::Bools(each) = reply { Ok(each) } else { Err(reply) })
    }

    /// Returns the number of members. This reads the whole set in one request, so it is slow for a large set.
    pub async fn set_length(&self, key: impl AsRef<[u8]>) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, Op::SetLength).await?)
    }

    // Hashes.

    /// Writes hash fields. Returns the number of fields that were new to the coordinator.
    pub async fn hash_set(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<Answer<i64>, ClientError> {
        let pair = |(field, value): (_, _)| (copy(field), copy(value));
        let fields = fields.into_iter().map(pair).collect();
        integer(self.request(key, Op::HashSet { fields, absent_only: false }).await?)
    }

    /// Returns the value of each of `fields` in order, or `None` for an absent field.
    pub async fn hash_get(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<Vec<Option<Bytes>>>, ClientError> {
        let answer = self.request(key, Op::HashGet { fields: list(fields) }).await?;
        expect(answer, "values", |reply| if let Reply::Values(each) = reply { Ok(each) } else { Err(reply) })
    }

    /// Returns all fields and values, sorted by field. A large hash is read page by page, as in
    /// [`Client::set_members`].
    pub async fn hash_all(&self, key: impl AsRef<[u8]>) -> Result<Answer<Vec<(Bytes, Bytes)>>, ClientError> {
        let key = key.as_ref();
        if self.settings.serial == Some(true) {
            return expect(self.request(key, Op::HashAll).await?, "fields", |reply| match reply {
                Reply::Pairs(pairs) => Ok(sorted(pairs)),
                other => Err(other),
            });
        }
        self.read_all_pages(|from| self.hash_page(key, from, PAGE_PLACES)).await
    }

    /// Returns one page of about `limit` fields and values. Paging works as in [`Client::set_page`].
    pub async fn hash_page(
        &self,
        key: impl AsRef<[u8]>,
        from: u64,
        limit: u32,
    ) -> Result<Answer<Page<(Bytes, Bytes)>>, ClientError> {
        let answer = self.request(key, Op::HashPage { from, limit }).await?;
        expect(answer, "a page of fields", |reply| match reply {
            Reply::PairPage { pairs, next } => Ok(Page { items: pairs, next }),
            other => Err(other),
        })
    }

    /// Removes hash fields; a concurrent write wins. Returns the number of fields that were present.
    pub async fn hash_remove(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Answer<i64>, ClientError> {
        integer(self.request(key, Op::HashRemove { fields: list(fields) }).await?)
    }

    /// Adds `by` to the counter in a hash field. Returns the counter's new value as the coordinator sees it.
    pub async fn hash_increment(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        by: i64,
    ) -> Result<Answer<i64>, ClientError> {
        let op = Op::HashIncrement { field: copy(field), by: Decimal::from_integer(by), integer: true };
        integer(self.request(key, op).await?)
    }

    /// Reads every page of a collection and combines them into one sorted answer.
    async fn read_all_pages<T: Ord, F>(&self, page: impl Fn(u64) -> F) -> Result<Answer<Vec<T>>, ClientError>
    where
        F: Future<Output = Result<Answer<Page<T>>, ClientError>>,
    {
        let Answer { value: Page { mut items, mut next }, mut receipt, op_id, mut attempts } = page(0).await?;
        while let Some(from) = next {
            let more = page(from).await?;
            items.extend(more.value.items);
            next = more.value.next;
            receipt = receipt.and(more.receipt);
            attempts = attempts.max(more.attempts);
        }
        Ok(Answer { value: sorted(items), receipt, op_id, attempts })
    }

    // Siblings and flags.

    /// Returns the key's concurrent values, and the context to pass to [`put_sibling`](Client::put_sibling).
    pub async fn siblings(&self, key: impl AsRef<[u8]>) -> Result<Answer<Siblings>, ClientError> {
        siblings(self.request(key, Op::SiblingsGet).await?)
    }

    /// Writes a value that replaces exactly the siblings read with `context`. With `None` it replaces none and adds a
    /// sibling. Returns the siblings after the write.
    pub async fn put_sibling(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: Option<&Bytes>,
    ) -> Result<Answer<Siblings>, ClientError> {
        siblings(self.request(key, Op::SiblingsPut { value: value.into(), context: context.cloned() }).await?)
    }

    /// Returns true if the flag is on.
    pub async fn flag(&self, key: impl AsRef<[u8]>) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::FlagGet).await?)
    }

    /// Sets the flag; turning it on wins over a concurrent turning off. Returns the previous state.
    pub async fn set_flag(&self, key: impl AsRef<[u8]>, on: bool) -> Result<Answer<bool>, ClientError> {
        boolean(self.request(key, Op::FlagSet { on }).await?)
    }

    // The cluster.

    /// Starts a scan of all keys in the namespace, partition by partition, in pages of about `page` keys. It is not a
    /// snapshot: keys written during the scan may or may not appear. Unless the read level is `one`, each page needs a
    /// majority of its partition's owners.
    pub fn scan(&self, page: u32) -> Scan {
        let partitions = self.calls.map().layout.partitions;
        let width_max = (self.calls.in_flight_max() / 2).min(NARROW_ROUND.into()) as u16;
        Scan {
            client: self.clone(),
            namespace: Some(self.settings.namespace),
            limit: page.max(1),
            seen: 0,
            pages: OrderedScan::new(0..partitions, None, width_max),
        }
    }

    /// Returns one page of one partition's keys, for callers that scan partitions in parallel. `after` is `None` for
    /// the first page, then [`ScanPage::next`].
    pub async fn scan_page(
        &self,
        partition: Partition,
        after: Option<u64>,
        limit: u32,
    ) -> Result<ScanPage, ClientError> {
        self.scan_page_of(Some(self.settings.namespace), partition, after, limit).await
    }

    /// Like [`scan_page`](Client::scan_page), in `namespace`, or in all namespaces if it is `None`.
    async fn scan_page_of(
        &self,
        namespace: Option<Namespace>,
        partition: Partition,
        after: Option<u64>,
        limit: u32,
    ) -> Result<ScanPage, ClientError> {
        let majority = self.settings.consistency.read != Level::Count(1);
        let scan = ScanRequest { after, limit, timeout_us: 0, majority, namespace, ..ScanRequest::new(partition) };
        self.calls.scan(scan, self.settings.timeout).await
    }

    /// Returns a key's slot, partition, owners and fallback nodes.
    pub async fn whereabouts(&self, key: impl AsRef<[u8]>) -> Result<KeyLocation, ClientError> {
        Ok(self.locate(key).await?.0)
    }

    /// Like [`Client::whereabouts`], and also returns the key's policy.
    pub(crate) async fn locate(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<(KeyLocation, Option<Arc<KeyPolicy>>), ClientError> {
        let key = self.key(copy(key));
        let build_message = |ticket| ClientFrame::Where { ticket, key: key.clone() };
        match self.calls.ask_any(Some(&key), build_message, self.settings.timeout).await? {
            ServerFrame::Where { whereabouts, policy, .. } => Ok((whereabouts, policy)),
            other => Err(unexpected("a key location", &other)),
        }
    }

    /// Returns the status that `node` reports.
    pub async fn status(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        self.ask_status(node, |ticket| ClientFrame::Status { ticket }).await
    }

    /// Starts a scrub, in which `node` compares all its rows with the other owners. [`NodeStatus::scrub`] shows its
    /// progress.
    pub async fn scrub(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        self.ask_status(node, |ticket| ClientFrame::Scrub { ticket }).await
    }

    async fn ask_status(&self, node: NodeId, build: fn(u64) -> ClientFrame) -> Result<NodeStatus, ClientError> {
        match self.calls.ask_node(node, build, 2, self.settings.timeout).await? {
            ServerFrame::Status { status, .. } => Ok(*status),
            other => Err(unexpected("a status", &other)),
        }
    }

    /// Injects or heals a fault at `node`, which must have been started with `allow_faults`. Returns the faults then
    /// active there.
    ///
    /// For [`FaultOrder::Kill`], [`FaultOrder::Wipe`] and [`FaultOrder::Pause`] the node replies about 50 ms before it
    /// acts. These orders are never retried; if no reply arrives, the error says whether they may have been carried
    /// out.
    pub async fn fault(&self, node: NodeId, order: FaultOrder) -> Result<FaultStatus, ClientError> {
        let tries = if order.is_repeatable() { 2 } else { 1 };
        let build_message = |ticket| ClientFrame::Fault { ticket, order: order.clone() };
        match self.calls.ask_node(node, build_message, tries, self.settings.timeout).await? {
            ServerFrame::Fault { status: Ok(status), .. } => Ok(*status),
            ServerFrame::Fault { status: Err(error), .. } => Err(refused(error)),
            other => Err(unexpected("a fault status", &other)),
        }
    }

    /// Returns the rows, causal context and hints that `node` stores for a key.
    pub async fn explain(&self, node: NodeId, key: impl Into<Bytes>) -> Result<KeyStatus, ClientError> {
        let key = self.key(key.into());
        let build_message = |ticket| ClientFrame::Explain { ticket, key: key.clone() };
        match self.calls.ask_node(node, build_message, 2, self.settings.timeout).await? {
            ServerFrame::Explained { known: Ok(known), .. } => Ok(*known),
            ServerFrame::Explained { known: Err(error), .. } => Err(refused(error)),
            other => Err(unexpected("an explanation", &other)),
        }
    }

    /// Returns the client's cached layout, and for each of its members whether it is up.
    pub fn layout(&self) -> (Layout, Vec<bool>) {
        let map = self.calls.map();
        (map.layout.clone(), map.up.clone())
    }

    /// Fetches the current layout and liveness from the cluster, and returns them as [`layout`](Client::layout) does.
    pub async fn refresh_layout(&self) -> Result<(Layout, Vec<bool>), ClientError> {
        let refreshed = self.calls.refresh().await;
        let map = refreshed.map_err(|why| ClientError::NoSeed { tried: vec![("the cluster".into(), why)] })?;
        Ok((map.layout.clone(), map.up.clone()))
    }

    /// Returns the member called `name`, or [`ClientError::UnknownNode`].
    pub fn member(&self, name: &str) -> Result<Member, ClientError> {
        let map = self.calls.map();
        let found = map.layout.members.iter().find(|member| member.name == name);
        found.cloned().ok_or_else(|| map.unknown(name))
    }
}

/// A scan of all keys in the cluster, started by [`Client::scan`].
pub struct Scan {
    client: Client,
    /// `None` selects every namespace.
    namespace: Option<Namespace>,
    limit: u32,
    /// The number of keys returned so far.
    seen: usize,
    pages: OrderedScan,
}

impl Scan {
    /// Returns the next page of keys with their types, or `None` after the last partition. A page may be empty. After
    /// an error, calling this again retries the same page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<(Key, Type)>>, ClientError> {
        if let Some(round) = self.pages.next_round(self.seen, self.limit as usize) {
            // The requests leave together, so each node runs its share as one round.
            let read =
                |number| self.client.scan_page_of(self.namespace, Partition(number), self.pages.after, self.limit);
            let mut results = join_all(round.map(read)).await.into_iter();
            let first = results.next().transpose()?;
            self.pages.accept(first.into_iter().chain(results.map_while(Result::ok)).collect());
        }
        let keys = self.pages.take_page();
        self.seen += keys.as_ref().map_or(0, Vec::len);
        Ok(keys)
    }

    /// Returns the number of finished partitions and the total number of partitions.
    pub fn progress(&self) -> (u16, u16) {
        (self.pages.rest.start, self.pages.rest.end)
    }
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort_unstable();
    items
}

fn copy(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

fn list(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Bytes> {
    items.into_iter().map(copy).collect()
}

/// Extracts the reply variant that the calling method expects, or returns [`ClientError::UnexpectedReply`].
fn expect<T>(
    answer: Answer<Reply>,
    wanted: &'static str,
    read: impl FnOnce(Reply) -> Result<T, Reply>,
) -> Result<Answer<T>, ClientError> {
    let Answer { value, receipt, op_id, attempts } = answer;
    match read(value) {
        Ok(value) => Ok(Answer { value, receipt, op_id, attempts }),
        Err(other) => Err(ClientError::UnexpectedReply { wanted, got: format!("{other:?}") }),
    }
}

fn boolean(answer: Answer<Reply>) -> Result<Answer<bool>, ClientError> {
    expect(answer, "a boolean", |reply| if let Reply::Bool(yes) = reply { Ok(yes) } else { Err(reply) })
}

fn integer(answer: Answer<Reply>) -> Result<Answer<i64>, ClientError> {
    expect(answer, "an integer", |reply| if let Reply::Integer(number) = reply { Ok(number) } else { Err(reply) })
}

fn decimal(answer: Answer<Reply>) -> Result<Answer<Decimal>, ClientError> {
    expect(answer, "a number", |reply| match reply {
        Reply::Decimal(number) => Ok(number),
        Reply::Integer(number) => Ok(Decimal::from_integer(number)),
        other => Err(other),
    })
}

fn value(answer: Answer<Reply>) -> Result<Answer<Option<Bytes>>, ClientError> {
    expect(answer, "a value", |reply| if let Reply::Value(value) = reply { Ok(value) } else { Err(reply) })
}

fn siblings(answer: Answer<Reply>) -> Result<Answer<Siblings>, ClientError> {
    expect(answer, "siblings", |reply| match reply {
        Reply::Siblings { values, context } => Ok(Siblings { values, context }),
        other => Err(other),
    })
}
