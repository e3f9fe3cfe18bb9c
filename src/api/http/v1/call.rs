//! One admitted request, and the path by which its operations reach the node.

use std::sync::Arc;

use axum::extract::Request as HttpRequest;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::memory::Charge;
use super::problem::Problem;
use super::query::{self, Query};
use super::receipt::Receipt;
use super::route::{Handler, Input, Route};
use super::state::Api;
use super::terms::CallTerms;
use super::{body, guard, login};
use crate::api::http::connection::Connection;
use crate::api::http::response;
use crate::data::acl::commands::Scope;
use crate::data::acl::{Action, Category, Denial};
use crate::data::attempt::Attempt;
use crate::data::choices::Choices;
use crate::data::consistency::Consistency;
use crate::data::id::{Namespace, OpId, hash64, mix64};
use crate::data::op::{Key, Op, Reply, Request, RequestError};
use crate::data::terms::Proof;
use crate::host::access::Caller;
use crate::host::reply::HungUp;
use crate::host::{clock, submit};

pub(super) const IDEMPOTENCY_KEY: &str = "idempotency-key";
pub(super) const TRACEPARENT: &str = "traceparent";
/// A JSON body may be this large even if `limits.value_size_max` is small.
const JSON_BYTES_MIN: u64 = 1 << 20;

/// A request that has passed the guards and the login, with its body received.
pub(super) struct Call {
    pub api: Arc<Api>,
    pub route: &'static Route,
    /// `None` only on a route that is open to everyone.
    caller: Option<Caller>,
    pub head: Parts,
    pub query: Query,
    /// The key in the path; empty if the route has none.
    pub key: Bytes,
    pub body: Bytes,
    pub namespace: Namespace,
    pub charge: Charge,
    pub connection: Arc<Connection>,
    pub terms: CallTerms,
    consistency: Consistency,
    /// The options that override a key's policy.
    own: Choices,
    idempotency_key: Option<OpId>,
    /// The monotonic time at which the whole body had arrived. The request times out at `deadline_us`.
    began_us: u64,
    deadline_us: u64,
    hung_up: Arc<HungUp>,
}

impl Call {
    /// Checks a request and receives its body. The body of a request that is refused is never read.
    pub async fn admit(api: Arc<Api>, route: &'static Route, request: HttpRequest) -> Result<Self, Problem> {
        let (head, unread) = request.into_parts();
        let connection = Connection::of(&head);
        let caller = authenticate(&api, route, &head, &connection).await?.map(|caller| caller.within(scope(route)));
        guard::check_addressee(&head.headers, api.node.name())?;
        guard::check_unsupported_headers(&head.headers)?;
        let query = Query::parse(head.uri.query().unwrap_or_default(), &route.parameters())?;
        let key = match route.path.strip_suffix("{key}").and_then(|prefix| head.uri.path().strip_prefix(prefix)) {
            Some(encoded) => query::decode(encoded)?,
            None => Bytes::new(),
        };
        if let Some(caller) = &caller {
            caller.authorize(least_right(route, &key, caller), &route.name())?;
        }
        let namespace = query.number(&query::DB).and_then(|db| Namespace::numbered(db.into())).unwrap_or_default();
        // Like SCAN, a listing needs only one owner of each partition unless it asks for more.
        let default = if matches!(route.handler, Handler::Keys) { Consistency::ONE } else { api.config.consistency };
        let own = query.choices()?;
        let consistency = own.consistency(default);
        let terms = CallTerms::parse(route, &query, &head.headers)?;
        let block_ms = query.number(&query::BLOCK).map_or(0, u64::from);
        let timeout_ms = query::TIMEOUT_MAX_MS.min(query.timeout_ms(api.config.timeout_ms)? + block_ms);
        let idempotency_key = idempotency_key(&head, route)?;
        let charge = Charge::new(api.memory.clone());
        let value_max = api.config.limits.value_bytes_max;
        let body = match route.input {
            Input::None => Bytes::new(),
            Input::Raw => body::receive(unread, value_max as usize, "setting limits.value_size_max", &charge).await?,
            Input::Json(_) => {
                let limit = (2 * value_max).max(JSON_BYTES_MIN) as usize;
                body::receive(unread, limit, "twice the setting limits.value_size_max", &charge).await?
            }
        };
        let began_us = clock::mono_us();
        Ok(Self {
            api,
            route,
            caller,
            head,
            query,
            key,
            body,
            namespace,
            charge,
            connection,
            terms,
            consistency,
            own,
            idempotency_key,
            began_us,
            deadline_us: began_us + timeout_ms * 1_000,
            hung_up: Arc::default(),
        })
    }

    pub fn caller(&self) -> Result<&Caller, Denial> {
        self.caller.as_ref().ok_or(Denial::Unauthenticated)
    }

    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        body::parse(&self.body, &self.charge)
    }

    /// Returns a successful response whose body stays charged to the memory budget until it is sent.
    pub fn respond(&self, media_type: &'static str, body: Bytes) -> Response {
        response::page(StatusCode::OK, media_type, self.charge.hold(body))
    }

    pub fn respond_json(&self, value: &impl Serialize) -> Response {
        self.respond(response::JSON, response::json_line(value).into())
    }

    /// Returns the time until the deadline, or a timeout error if none is left.
    pub fn time_left_us(&self) -> Result<u64, RequestError> {
        match self.deadline_us.saturating_sub(clock::mono_us()) {
            0 => Err(RequestError::Timeout { needed: 0, got: 0, missing: Vec::new(), mutation: false }),
            left_us => Ok(left_us),
        }
    }

    /// Returns the key with this name in the request's namespace.
    pub fn key_named(&self, bytes: Bytes) -> Result<Key, RequestError> {
        let (size, limit) = (bytes.len() as u64, self.api.config.limits.key_bytes_max);
        if size > limit {
            return Err(RequestError::KeyTooLarge { size, limit });
        }
        Ok(Key { namespace: self.namespace, bytes })
    }

    /// Fails if the client gave up on this request while the node was stalled or partitioned.
    pub async fn check_not_abandoned(&self) -> Result<(), RequestError> {
        let outage = self.api.node.last_away();
        if self.connection.was_abandoned(outage).await { Err(RequestError::given_up()) } else { Ok(()) }
    }

    /// Returns true if the request or a policy makes the operations on this key serial.
    pub fn is_serial(&self, key: &Bytes) -> bool {
        self.terms.serial.unwrap_or_else(|| {
            self.api.node.as_member().is_serial(&Key { namespace: self.namespace, bytes: key.clone() })
        })
    }

    /// Runs one operation on a key. `number` is its position in a batch, or 0.
    pub async fn execute(
        &self,
        key: Bytes,
        op: Op,
        if_equal: Option<Bytes>,
        number: usize,
    ) -> Result<(Reply, Receipt), Problem> {
        let node = &self.api.node;
        let key = self.key_named(key)?;
        let caller = &self.caller()?.performing(&op);
        submit::authorize(caller, &key, &op, Some(&self.route.name()))?;
        if if_equal.is_some() {
            caller.authorize(Action::ReadWrite(&key.bytes), &self.route.name())?;
        }
        let mut terms = self.terms.of(&op, if_equal);
        self.check_consistency()?;
        if !op.is_read() {
            self.check_not_abandoned().await?;
        }
        let given_id = self.idempotency_key.filter(|_| !op.is_read()).map(|id| derive_op_id(id, &key, number));
        let mut request = Request {
            consistency: self.consistency,
            timeout_us: self.time_left_us()?,
            op_id: given_id.or_else(|| (!op.is_read()).then(|| node.op_id())),
            // A client that supplies an ID does not say whether this is its first attempt.
            attempt: if given_id.is_some() { Attempt::Unmarked } else { Attempt::First },
            remember: given_id.is_some(),
            ..Request::new(key, op)
        };
        node.as_member().complete(&mut request, &mut terms, self.own);
        let in_flight = CancelOnDrop(self);
        let (response, proof) = submit::run_terms(node, request, terms.clone(), &self.hung_up, self.deadline_us).await;
        std::mem::forget(in_flight);
        let proof = Proof { policy: terms.policy, ..proof.unwrap_or_default() };
        self.terms.extend(&proof, terms.session.as_ref())?;
        let receipt = Receipt::new(&response.receipt, &node.view().layout).with_proof(&proof);
        match response.result {
            Ok(reply) => Ok((reply, receipt)),
            Err(error) => Err(Problem::from(error).with_receipt(receipt)),
        }
    }

    pub fn check_consistency(&self) -> Result<(), RequestError> {
        let view = self.api.node.view();
        let replicas = u8::try_from(view.owner_count()).unwrap_or(u8::MAX);
        let checked = self.consistency.check(replicas);
        checked
            .and_then(|()| self.consistency.check_zones(view.zone_names().len()))
            .map_err(RequestError::BadConsistency)
    }
}

/// When dropped, reports the client's disconnect to the node. hyper drops a request's future when its connection ends.
struct CancelOnDrop<'a>(&'a Call);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let Call { api, hung_up, began_us, .. } = self.0;
        hung_up.begin(Some(*began_us));
        api.node.left();
    }
}

/// Returns the sender of a request, or `None` if the route is open to everyone.
async fn authenticate(
    api: &Api,
    route: &Route,
    head: &Parts,
    connection: &Connection,
) -> Result<Option<Caller>, Problem> {
    match route.handler {
        _ if api.settings.data_api => {}
        Handler::Cluster if api.settings.protect_status => {}
        // This route reports no more than `/status`, which is open, and the dashboard needs it.
        Handler::Cluster => return Ok(None),
        _ => return Err(Problem::forbidden("DISABLED", "the data API is off at this node: set http.data_api = true")),
    }
    let view = api.node.view();
    let advertised = view.member(api.node.me()).into_iter().chain(api.config.member()).map(|member| &member.http);
    guard::check_host(&head.headers, advertised.chain(&api.settings.hosts).map(String::as_str))?;
    guard::check_origin(&head.headers)?;
    login::log_in(api, &head.headers, connection).await.map(Some)
}

/// Returns the scope in which a request to `route` is admitted. The command of a data request depends on its body.
fn scope(route: &Route) -> Scope {
    match route.handler {
        Handler::Action(_) | Handler::Batch => Scope::Step,
        Handler::Keys => Scope::Command("scan"),
        Handler::Changes => Scope::Command(crate::host::feed::COMMAND),
        Handler::Replica | Handler::Cluster | Handler::Faults => Scope::Unnamed,
    }
}

/// Returns the minimum right that a request to `route` needs. It is checked before the body is read, and each operation
/// is checked again when it runs.
fn least_right<'a>(route: &Route, key: &'a [u8], caller: &Caller) -> Action<'a> {
    match route.handler {
        Handler::Action(_) if route.verb.is_write() => Action::Write(key),
        Handler::Action(_) | Handler::Replica => Action::Read(key),
        Handler::Batch if caller.allows(Action::Use(Category::Write)) => Action::Use(Category::Write),
        Handler::Batch => Action::Use(Category::Read),
        Handler::Keys | Handler::Changes => Action::Scan,
        Handler::Cluster => Action::Monitor,
        Handler::Faults => Action::Maintain,
    }
}

fn idempotency_key(head: &Parts, route: &Route) -> Result<Option<OpId>, Problem> {
    let mut values = head.headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next().filter(|_| route.verb.is_write()) else { return Ok(None) };
    if !route.takes_idempotency_key() || values.next().is_some() {
        return Err(Problem::malformed("only requests that write keys take an Idempotency-Key, and only one"));
    }
    value.to_str().ok().and_then(|text| OpId::parse(text.trim_matches('"'))).map(Some).ok_or_else(|| {
        Problem::malformed(
            "the Idempotency-Key must be a version 7 UUID made from the current time: the cluster remembers a key for \
             a limited time (setting op_id_window), and needs the UUID's timestamp to recognise a retry that is too late",
        )
    })
}

/// Derives the operation ID of one write from `id`, the request's `Idempotency-Key`, keeping its timestamp. The data
/// `key` is hashed in, so a write that reuses an `Idempotency-Key` on another data key is not dropped as a duplicate.
fn derive_op_id(id: OpId, key: &Key, number: usize) -> OpId {
    let seed = [&id.0[..], &(number as u64).to_be_bytes(), &key.namespace.0.to_be_bytes(), &key.bytes].concat();
    let hash = hash64(&seed);
    let mut random = [0; 10];
    // The UUID's version and variant overwrite bits of the first three bytes.
    random[..2].copy_from_slice(&mix64(hash).to_be_bytes()[..2]);
    random[2..].copy_from_slice(&hash.to_be_bytes());
    OpId::new(id.wall_ms(), random)
}
