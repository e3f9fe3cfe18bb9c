//! The HTTP frontend: health probes, metrics, the dashboard and the data API.
//!
//! ```text
//!  TCP -> hyper (parses, bounds) -> axum (path, method) -> admin   /status  /where
//!                                                       -> health  /live  /health  /ready  /caught-up
//!                                                       -> metrics /metrics
//!                                                       -> v1      /v1/...  /openapi.json
//!                                                       -> dashboard  /  /dashboard/...
//! ```
//! This module drives hyper itself, because `axum::serve` can limit neither the wait for a request nor the number of
//! connections. Every connection ends, regardless of the client's behaviour:
//! 1. The head of the next request must be short and arrive within the idle timeout.
//! 2. Each request is answered within the timeout, with 503 if the node has not replied. The routes of `v1` have time
//!    limits of their own, and only they read request bodies.
//! 3. After [`CONNECTION_AGE_MAX`] the next response closes the connection, and the client gets a limited time to read it.
//! 4. At the connection limit, a new connection replaces one that waits for its client (see `slots`).
//!
//! Only the routes of `v1` change or reveal stored data. With `http.tls` the port accepts both TLS and plain HTTP, so
//! that probes keep working.

mod admin;
mod connection;
mod dashboard;
mod health;
mod metrics;
mod response;
mod slots;
#[cfg(test)]
mod tests;
mod url;
mod v1;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::CONNECTION;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::routing::get;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::api::backend::Backend;
use crate::api::stream::AnyStream;
use crate::net::task;
use crate::net::tls::{TlsAcceptor, resp_server_config};
use connection::Connection;
use slots::{Activity, Slots};
pub(crate) use v1::{Api, ApiSettings, JsonReceipt};

/// Settings of the HTTP listener.
#[derive(Clone, Debug)]
pub struct HttpOptions {
    /// Maximum concurrent connections. A further one replaces an idle connection, or else gets a 503 and is closed.
    pub max_connections: usize,
    /// Time limit in milliseconds for each of: receiving a request, getting the node's reply, and sending the response.
    pub timeout_ms: u64,
    /// Largest key that `/where` accepts, in bytes.
    pub key_size_max: usize,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self { max_connections: 256, timeout_ms: 5_000, key_size_max: 32 << 10 }
    }
}

impl HttpOptions {
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

/// Age after which a connection closes with its next response, so that no client holds a slot forever.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum size of the request line and headers, in bytes. hyper itself refuses paths over 64 KiB.
const HEAD_BYTES_MAX: usize = 80 << 10;
/// Maximum excess connections being sent a 503 at once. Further ones are closed without a response.
const REJECTING_MAX: usize = 64;
/// Time limit for sending the 503 response to a connection over the connection limit.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after `accept` fails, for example when file descriptors run out. Retrying at once would only burn CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The first byte of a TLS connection. No HTTP method starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// Serves HTTP/1.1 on `listener` until `shutdown` becomes true or its sender is dropped. Then finishes the requests in
/// flight and returns, within the timeout. With `api`, it also serves the dashboard and the routes under `/v1`.
pub(crate) async fn serve<B: Backend>(
    listener: TcpListener,
    node: B,
    options: HttpOptions,
    api: Option<Api>,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut slots = Slots::new(options.max_connections);
    let reject_slots = Arc::new(Semaphore::new(REJECTING_MAX));
    let tls = api.as_ref().and_then(Api::tls_identity).map(|identity| resp_server_config(identity, false));
    let server = Server {
        tls: tls.transpose().map_err(io::Error::other)?,
        timeout: options.timeout(),
        idle_timeout: api.as_ref().map_or(options.timeout(), Api::idle_timeout),
        request_time_max: if api.is_some() { v1::REQUEST_TIME_MAX } else { options.timeout() },
        router: router(node, options, api),
        stop: shutdown.clone(),
    };
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = shutdown.wait_for(|stop| *stop) => break,
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                report(ended);
                continue;
            }
        };
        match accepted {
            Ok((stream, peer)) => {
                if slots.free_one().await {
                    let activity = Activity::start();
                    let serving = server.clone().accept(stream, peer, activity.clone());
                    slots.insert(activity, connections.spawn(task::boxed(serving)));
                } else if let Ok(slot) = reject_slots.clone().try_acquire_owned() {
                    connections.spawn(task::boxed(async move {
                        reject(stream).await;
                        drop(slot);
                    }));
                }
            }
            Err(error) => {
                tracing::warn!(%error, "an HTTP connection could not be accepted");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    // Every connection ends by itself; see the module comment.
    while let Some(ended) = connections.join_next().await {
        report(ended);
    }
    Ok(())
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "an HTTP connection task panicked");
    }
}

/// Serves connections. Each connection has a clone.
#[derive(Clone)]
struct Server {
    router: Router,
    tls: Option<TlsAcceptor>,
    timeout: Duration,
    /// The time limit for receiving the head of the first or next request.
    idle_timeout: Duration,
    /// The time that a connection gets to finish its last request once it accepts no more.
    request_time_max: Duration,
    stop: watch::Receiver<bool>,
}

impl Server {
    async fn accept(self, stream: TcpStream, peer: SocketAddr, activity: Arc<Activity>) {
        // Responses are written in one piece, so Nagle's algorithm would only delay them.
        let _ = stream.set_nodelay(true);
        let mut connection = Connection::new(&stream, peer, activity);
        let Some(tls) = self.tls.clone() else { return self.serve(AnyStream::new(stream), connection).await };
        let mut first = [0];
        let mut stop = self.stop.clone();
        let has_sent = tokio::select! {
            peeked = timeout(self.idle_timeout, stream.peek(&mut first)) => matches!(peeked, Ok(Ok(1))),
            () = stopped(&mut stop) => false,
        };
        if !has_sent {
            return;
        }
        if first != [TLS_HANDSHAKE] {
            return self.serve(AnyStream::new(stream), connection).await;
        }
        connection.is_tls = true;
        match timeout(self.timeout, tls.accept(stream)).await {
            Ok(Ok(stream)) => self.serve(AnyStream::new(stream), connection).await,
            Ok(Err(error)) => tracing::debug!(%error, %peer, "TLS handshake with an HTTP client failed"),
            Err(_) => tracing::debug!(%peer, "TLS handshake with an HTTP client timed out"),
        }
    }

    async fn serve(self, stream: AnyStream, connection: Connection) {
        let Self { router, timeout: limit, idle_timeout, request_time_max, mut stop, .. } = self;
        let (connection, router) = (Arc::new(connection), TowerToHyperService::new(router));
        let service = service_fn(move |mut request: Request<Incoming>| {
            let connection = connection.clone();
            connection.activity.begin_request();
            request.extensions_mut().insert(connection.clone());
            let responding = router.call(request);
            async move {
                let mut response: Response = responding.await?;
                connection.activity.end_request();
                announce_lifetime(response.headers_mut(), connection.age(), idle_timeout);
                Ok::<_, Infallible>(response)
            }
        });
        let mut serving = pin!(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(idle_timeout)
                .max_header_size(HEAD_BYTES_MAX)
                // hyper would otherwise copy a body into a buffer that the memory budget does not cover.
                .writev(true)
                .serve_connection(TokioIo::new(stream), service)
        );
        let ended = tokio::select! {
            ended = serving.as_mut() => Some(ended),
            () = stopped(&mut stop) => None,
            // By then, the idle time that any response has promised is over.
            () = sleep(CONNECTION_AGE_MAX + idle_timeout) => None,
        };
        let ended = match ended {
            Some(ended) => Some(ended),
            None => {
                serving.as_mut().graceful_shutdown();
                let stopping = async {
                    stopped(&mut stop).await;
                    sleep(limit).await;
                };
                tokio::select! {
                    ended = timeout(request_time_max, serving) => ended.ok(),
                    () = stopping => None,
                }
            }
        };
        match ended {
            Some(Ok(())) => {}
            Some(Err(error)) => tracing::debug!(%error, "an HTTP connection broke"),
            None => tracing::debug!("an HTTP connection was closed because its client did not read the response"),
        }
    }
}

/// Adds the response header that either closes a connection of this `age` or says how long it may stay idle. A proxy
/// that knows neither could send a request just as the node closes the connection.
fn announce_lifetime(headers: &mut HeaderMap, age: Duration, idle_timeout: Duration) {
    if age >= CONNECTION_AGE_MAX {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    if headers.contains_key(CONNECTION) {
        // A relayed response has the other member's header.
        headers.remove("keep-alive");
    } else if let Ok(value) = HeaderValue::try_from(format!("timeout={}", idle_timeout.as_secs())) {
        headers.insert("keep-alive", value);
    }
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // A dropped sender also means stop.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Sends a 503 to a connection over the limit, so that a probe can distinguish a busy node from a dead one.
async fn reject(mut stream: TcpStream) {
    let body = "{\"status\":\"overloaded\",\"reason\":\"too many HTTP connections at this node: try again\"}\n";
    let answer = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: {}\r\ncontent-length: {}\r\nretry-after: 1\r\n\
         connection: close\r\n\r\n{body}",
        response::JSON,
        body.len()
    );
    let mut request = [0; 4096];
    let rejection = timeout(REJECT_TIMEOUT, async {
        // Closing with unread bytes resets the connection, which can discard the response.
        if stream.read(&mut request).await? > 0 {
            stream.write_all(answer.as_bytes()).await?;
            stream.shutdown().await?;
            while stream.read(&mut request).await? > 0 {}
        }
        io::Result::Ok(())
    });
    let _ = rejection.await;
}

/// State shared by all route handlers.
#[derive(Clone)]
struct AppState<B> {
    node: B,
    key_size_max: usize,
}

fn router<B: Backend>(node: B, options: HttpOptions, api: Option<Api>) -> Router {
    let state = AppState { node, key_size_max: options.key_size_max };
    let api = api.map(Arc::new);
    let mut reports = Router::new()
        .route("/status", get(admin::status::<B>))
        .route("/metrics", get(metrics::metrics::<B>))
        .route("/where", get(admin::key_location::<B>));
    if let Some(api) = &api {
        reports = reports.route_layer(middleware::from_fn_with_state(api.clone(), v1::protect_status));
    }
    let router = reports
        .route("/", if api.is_some() { get(dashboard::index) } else { get(admin::index::<B>) })
        .route("/live", get(health::live::<B>))
        .route("/health", get(health::health::<B>))
        .route("/ready", get(health::ready::<B>))
        .route("/caught-up", get(health::caught_up::<B>))
        .fallback(unknown)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn_with_state(options.timeout(), with_timeout))
        .with_state(state);
    match api {
        Some(api) => router.merge(api.router()).merge(dashboard::files()),
        None => router,
    }
}

async fn unknown(uri: Uri) -> Response {
    if uri.path().starts_with("/v1/") {
        return v1::unknown_route(uri.path());
    }
    let reason = format!("there is no route {}: GET / lists the routes", uri.path());
    response::error(StatusCode::NOT_FOUND, "not found", &reason)
}

async fn wrong_method(method: Method) -> Response {
    let reason = format!("{method} is not supported: this route is read-only, use GET or HEAD");
    response::error(StatusCode::METHOD_NOT_ALLOWED, "method not allowed", &reason)
}

/// Middleware that responds with 503 if the handler does not finish within the timeout.
async fn with_timeout(State(limit): State<Duration>, request: Request, next: Next) -> Response {
    timeout(limit, next.run(request)).await.unwrap_or_else(|_| {
        let reason = format!("the node did not report its status within {} ms", limit.as_millis());
        response::error(StatusCode::SERVICE_UNAVAILABLE, "timeout", &reason)
    })
}
