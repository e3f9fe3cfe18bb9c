//! Erases the type of a [`Backend`].
//!
//! Code that is generic over the backend is compiled once for the real node and once for the simulated one. That pays off
//! only for single requests such as `GET` and `SET`. Transactions, scripts and blocking commands use a [`DynBackend`].

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::backend::Backend;
use crate::data::consistency::Consistency;
use crate::data::id::{NodeId, OpId, Partition};
use crate::data::op::{Key, KeyLocation, Request, RequestError, Response, ScanRequest};
use crate::host::access::Access;
use crate::host::handle::Handle;
use crate::host::member::Member;
use crate::host::reply::{HungUp, Reply};
use crate::host::stall_detector::Absence;
use crate::ring::layout::Layout;
use crate::wire::page_reply::PageReply;
use crate::wire::status::NodeStatus;

/// Any backend, behind a trait object. Each asynchronous call costs an allocation.
#[derive(Clone)]
pub(super) struct DynBackend(Arc<dyn Erased>);

impl DynBackend {
    pub fn new(backend: impl Backend) -> Self {
        Self(Arc::new(backend))
    }
}

/// Defines `Erased` from the synchronous methods of [`Backend`], and forwards each trait's methods to the other's.
macro_rules! erase {
    ($(fn $name:ident(&self $(, $parameter:ident: $type:ty)*) $(-> $result:ty)?;)+) => {
        /// [`Backend`] with boxed futures, so that it can be a trait object.
        trait Erased: Send + Sync {
            fn submit<'a>(&'a self, request: Request, hung_up: &'a Arc<HungUp>) -> BoxFuture<'a, Response>;
            fn scan(&self, scan: ScanRequest) -> BoxFuture<'_, Result<PageReply, RequestError>>;
            fn status(&self) -> BoxFuture<'_, NodeStatus>;
            $(fn $name(&self $(, $parameter: $type)*) $(-> $result)?;)+
        }

        impl<B: Backend> Erased for B {
            fn submit<'a>(&'a self, request: Request, hung_up: &'a Arc<HungUp>) -> BoxFuture<'a, Response> {
                Box::pin(Backend::submit(self, request, hung_up))
            }

            fn scan(&self, scan: ScanRequest) -> BoxFuture<'_, Result<PageReply, RequestError>> {
                Box::pin(Backend::scan(self, scan))
            }

            fn status(&self) -> BoxFuture<'_, NodeStatus> {
                Box::pin(Backend::status(self))
            }

            $(fn $name(&self $(, $parameter: $type)*) $(-> $result)? {
                Backend::$name(self $(, $parameter)*)
            })+
        }

        // A default method that is not forwarded would ignore the wrapped backend's own version.
        #[deny(clippy::missing_trait_methods)]
        impl Backend for DynBackend {
            async fn submit(&self, request: Request, hung_up: &Arc<HungUp>) -> Response {
                self.0.submit(request, hung_up).await
            }

            async fn scan(&self, scan: ScanRequest) -> Result<PageReply, RequestError> {
                self.0.scan(scan).await
            }

            async fn status(&self) -> NodeStatus {
                self.0.status().await
            }

            $(fn $name(&self $(, $parameter: $type)*) $(-> $result)? {
                self.0.$name($($parameter),*)
            })+
        }
    };
}

erase! {
    fn submit_with(&self, request: Request, reply: Reply);
    fn left(&self);
    fn pipeline_window(&self) -> usize;
    fn last_away(&self) -> Option<Absence>;
    fn lost(&self, mutation: bool) -> Response;
    fn whereabouts(&self, key: &Key) -> KeyLocation;
    fn layout(&self) -> (Arc<Layout>, Vec<bool>);
    fn owners(&self, partition: Partition) -> Vec<usize>;
    fn failure(&self) -> Option<RequestError>;
    fn fenced(&self) -> Option<String>;
    fn misfit(&self) -> Option<&'static str>;
    fn takes_requests(&self) -> bool;
    fn scan_round(&self, scans: Vec<ScanRequest>) -> BoxFuture<'_, Vec<Result<PageReply, RequestError>>>;
    fn as_handle(&self) -> Option<&Handle>;
    fn member(&self) -> Option<&dyn Member>;
    fn node(&self) -> Option<&dyn Member>;
    fn holds_keys(&self) -> bool;
    fn access(&self) -> Access;
    fn is_serial(&self, key: &Key) -> bool;
    fn me(&self) -> NodeId;
    fn wall_ms(&self) -> u64;
    fn op_id(&self) -> OpId;
    fn random_u64(&self) -> u64;
    fn consistency_of(&self, key: &Key, asked: Consistency) -> Consistency;
}
