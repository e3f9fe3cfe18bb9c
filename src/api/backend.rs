//! The interface between the frontends and their node. It is a trait so that frontend tests can use a mock node.

use std::future::Future;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};

use crate::data::consistency::Consistency;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanRequest};
use crate::host::access::Access;
use crate::host::clock;
use crate::host::handle::Handle;
use crate::host::member::Member;
use crate::host::paged_delete::StepExecutor;
use crate::host::reply::{HungUp, Reply};
use crate::host::stall_detector::Absence;
use crate::node::availability::PartitionNodes;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::layout::Layout;
use crate::ring::view::View;
use crate::wire::page_reply::PageReply;
use crate::wire::status::NodeStatus;

/// The node operations that the RESP and HTTP frontends need. Cheap to clone: each connection holds a clone.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Runs one request and always returns a response, at the latest shortly after the request's deadline. An
    /// overloaded node returns `Overloaded`. The caller marks `hung_up` and calls [`Backend::left`] if the client
    /// disconnects.
    fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> impl Future<Output = Response> + Send;

    /// Like [`Backend::submit`], but passes the response to `reply`, possibly on another thread. If `reply` is dropped
    /// unanswered, the caller uses [`Backend::lost`] as the response.
    fn submit_with(&self, request: Request, reply: Reply);

    /// Notifies the node that a client with requests in flight has disconnected, so that the node can cancel the
    /// requests it has not started.
    fn left(&self);

    /// Returns how many commands one connection should have in flight now; at least 1. A busy node lowers this to slow
    /// pipelines down instead of refusing their commands.
    fn pipeline_window(&self) -> usize {
        usize::MAX
    }

    /// Returns this node's latest stall or network partition, as long as commands sent during it may still arrive.
    fn last_away(&self) -> Option<Absence>;

    /// Returns the error response for a request whose reply was dropped unanswered. `mutation` is true for a write,
    /// whose outcome is then unknown.
    fn lost(&self, mutation: bool) -> Response;

    /// Returns one page of the keys of one partition.
    fn scan(&self, scan: ScanRequest) -> impl Future<Output = Result<PageReply, RequestError>> + Send;

    /// Returns the pages for `scans`, in the same order. A node asks each peer once per lane for all of them.
    fn scan_round(&self, scans: Vec<ScanRequest>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>> {
        Box::pin(join_all(scans.into_iter().map(|scan| self.scan(scan))))
    }

    /// Returns the slot, partition, owners and fallback nodes of `key`, and which of those nodes are up.
    fn whereabouts(&self, key: &Key) -> KeyLocation;

    /// Returns the cluster layout and one flag per member, true if this node considers the member up.
    fn layout(&self) -> (Arc<Layout>, Vec<bool>);

    /// Returns the owners of `partition` in preference order, as indices into the layout's members.
    fn owners(&self, partition: Partition) -> Vec<usize>;

    /// Collects this node's status report.
    fn status(&self) -> impl Future<Output = NodeStatus> + Send;

    /// Returns the error with which this node rejects all requests until it is restarted, if its store has failed.
    fn failure(&self) -> Option<RequestError>;

    /// Returns the cause if the store has fail-stopped. Unlike [`Backend::status`], this does not wait for shard tasks.
    fn fenced(&self) -> Option<String>;

    /// Returns the configuration error, if any, that makes this node reject requests, such as a layout that differs
    /// from the majority's.
    fn misfit(&self) -> Option<&'static str>;

    /// Returns false if this node rejects requests because it has not joined the layout yet, or has left it.
    fn takes_requests(&self) -> bool {
        true
    }

    /// Returns the node if this backend is a real one. A mock has no peers, so it lacks the features that need them.
    fn as_handle(&self) -> Option<&Handle> {
        None
    }

    /// Returns the node if it is a member of a real or simulated cluster.
    #[expect(private_interfaces, reason = "only this crate has members")]
    fn member(&self) -> Option<&dyn Member> {
        self.as_handle().map(Handle::as_member)
    }

    /// Like [`Backend::member`], even if requests must not bypass this backend.
    #[expect(private_interfaces, reason = "only this crate has members")]
    fn node(&self) -> Option<&dyn Member> {
        self.member()
    }

    /// Returns true if the requests run under the locks of a transaction or script.
    fn holds_keys(&self) -> bool {
        false
    }

    /// Returns the node's access rules. A mock has only the user `default`, with every right.
    fn access(&self) -> Access {
        self.as_handle().map_or_else(|| Access::standalone(&[]), |node| node.access().clone())
    }

    /// Returns true if this backend runs the writes to `key` as serial commands.
    fn is_serial(&self, key: &Key) -> bool {
        self.member().is_some_and(|node| node.is_serial(key))
    }

    /// Returns the consistency of a request for `asked` on `key`, after the key's policy has completed it.
    fn consistency_of(&self, key: &Key, asked: Consistency) -> Consistency {
        self.member().map_or(asked, |node| node.levels_of(key, asked, Default::default()).0)
    }

    /// Returns this node's ID.
    fn me(&self) -> NodeId;

    /// Returns the node's wall clock in milliseconds since the Unix epoch.
    fn wall_ms(&self) -> u64;

    /// Generates a new operation ID from the node's clock.
    fn op_id(&self) -> OpId;

    /// Returns 64 random bits.
    fn random_u64(&self) -> u64;
}

/// Adapts a backend to [`StepExecutor`] for one client: submits the client's requests, including each step of a paged
/// delete, and reports whether the client has disconnected.
pub struct Through<'a, B> {
    pub door: &'a B,
    pub hung_up: &'a Arc<HungUp>,
}

impl<B: Backend> StepExecutor for Through<'_, B> {
    fn step(&self, request: Request) -> impl Future<Output = Response> + Send {
        self.door.submit(request, self.hung_up)
    }

    fn step_id(&self) -> OpId {
        self.door.op_id()
    }

    fn is_given_up(&self) -> bool {
        self.hung_up.has_begun()
    }
}

impl Backend for Handle {
    async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
        Handle::submit_for(self, request, hung_up).await
    }

    fn submit_with(&self, request: Request, reply: Reply) {
        Handle::submit_with(self, request, reply);
    }

    fn left(&self) {
        Handle::left(self);
    }

    fn pipeline_window(&self) -> usize {
        Handle::pipeline_window(self)
    }

    fn last_away(&self) -> Option<Absence> {
        Handle::last_away(self)
    }

    fn lost(&self, mutation: bool) -> Response {
        Handle::lost(self, mutation)
    }

    async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
        Handle::scan(self, scan).await
    }

    fn scan_round(&self, scans: Vec<ScanRequest>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>> {
        Box::pin(Handle::scan_round(self, scans))
    }

    fn whereabouts(&self, key: &Key) -> KeyLocation {
        Handle::whereabouts(self, key)
    }

    fn layout(&self) -> (Arc<Layout>, Vec<bool>) {
        layout_of(&self.view())
    }

    fn owners(&self, partition: Partition) -> Vec<usize> {
        owners_in(&self.view(), partition)
    }

    async fn status(&self) -> NodeStatus {
        Handle::status(self).await
    }

    fn failure(&self) -> Option<RequestError> {
        Handle::failure(self)
    }

    fn fenced(&self) -> Option<String> {
        Handle::fenced(self)
    }

    fn misfit(&self) -> Option<&'static str> {
        Handle::misfit(self)
    }

    fn takes_requests(&self) -> bool {
        Handle::takes_requests(self)
    }

    fn as_handle(&self) -> Option<&Handle> {
        Some(self)
    }

    fn me(&self) -> NodeId {
        Handle::me(self)
    }

    fn wall_ms(&self) -> u64 {
        clock::wall_ms()
    }

    fn op_id(&self) -> OpId {
        Handle::op_id(self)
    }

    fn random_u64(&self) -> u64 {
        clock::random_u64()
    }
}

/// Returns the bug that the simulator has injected into the backend's node.
pub(super) fn injected_bug(backend: &impl Backend) -> InjectedBug {
    backend.member().map_or(InjectedBug::None, |node| node.injected_bug())
}

pub(super) fn has_bug(backend: &impl Backend, bug: InjectedBug) -> bool {
    injected_bug(backend) == bug
}

/// See [`Backend::layout`].
pub(crate) fn layout_of(view: &View) -> (Arc<Layout>, Vec<bool>) {
    (view.layout.clone(), view.layout.members.iter().map(|member| view.is_up(member.id)).collect())
}

/// See [`Backend::owners`].
pub(crate) fn owners_in(view: &View, partition: Partition) -> Vec<usize> {
    view.owners(partition).filter_map(|owner| view.layout.index_of(owner)).collect()
}

/// Returns the owners and fallback nodes of a partition, as `backend` knows them.
pub(crate) fn nodes_of(backend: &impl Backend, partition: Partition) -> PartitionNodes {
    let view = backend.member().map(Member::view).filter(|view| view.has_circles());
    PartitionNodes {
        owners: backend.owners(partition),
        fallbacks: view.map(|view| view.stand_ins(partition).collect()),
    }
}
