//! Accepts connections, starts a task for each, and waits for those tasks at shutdown.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::cluster::failover;
use super::context::{AWAITED_KEYS_MAX, Server};
use super::options::RespOptions;
use super::recovery::POPS_MAX;
use super::{commands, connection};
use crate::api::backend::Backend;
use crate::api::stream::AnyStream;
use crate::net::socket::keep_alive;
use crate::net::task;

/// Turns an accepted TCP connection into the stream to serve, either unchanged or wrapped in TLS.
pub trait Accept: Clone + Send + Sync + 'static {
    type Stream: AsyncRead + AsyncWrite + Unpin + Send;

    /// Performs the handshake, if any. An error closes only this connection.
    fn accept(&self, stream: TcpStream) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

/// Accepts connections without TLS.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plain;

impl Accept for Plain {
    type Stream = TcpStream;

    async fn accept(&self, stream: TcpStream) -> io::Result<TcpStream> {
        Ok(stream)
    }
}

/// How long shutdown waits for commands in flight.
const DRAIN: Duration = Duration::from_secs(5);
/// How long a rejected client has to read the error before its connection is closed.
const REJECT_LINGER: Duration = Duration::from_secs(1);
/// Interval at which the server checks whether the node's store has failed.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after `accept` fails, typically for lack of file descriptors. An immediate retry would only burn CPU.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

impl Server {
    pub fn new(options: RespOptions, port: u16) -> Self {
        Self::with_commands(options, port, commands::all())
    }
}

/// Serves RESP on `listener` until `shutdown` becomes true or its sender is dropped. The server then stops accepting,
/// answers the commands in flight and returns.
///
/// If the node's store fails, open connections are closed, and new connections get the error and are closed. Cluster
/// clients look for another node when a connection closes, but not after an error code they do not know.
///
/// The second listener is for cluster clients; see [`RespOptions::cluster_port_offset`].
pub async fn serve<A: Accept, B: Backend>(
    (listener, cluster_listener): (TcpListener, Option<TcpListener>),
    accept: A,
    backend: B,
    options: RespOptions,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    let port = listener.local_addr()?.port();
    let server = Arc::new(Server::new(options, port));
    if let Some(node) = backend.as_handle() {
        server.attach(node);
        super::unit::host_scripts(&server, node);
    }
    let mut connections = JoinSet::new();
    let (leave, stop) = watch::channel(false);
    let mut failure_check = tokio::time::interval(FAILURE_CHECK_INTERVAL);
    let mut reports = tokio::time::interval(super::cluster::discovery::REPORT_INTERVAL);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(accepted) = accept_if_any(cluster_listener.as_ref()) => accepted,
            _ = shutdown.wait_for(|stop| *stop) => break,
            _ = failure_check.tick() => {
                if !*leave.borrow() && backend.failure().is_some() {
                    tracing::warn!(connections = connections.len(), "the store has failed; closing all RESP connections");
                    leave.send_replace(true);
                }
                continue;
            }
            _ = reports.tick() => {
                server.broker.discovery.report(server.node());
                continue;
            }
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
        };
        match accepted {
            Ok((stream, _)) => {
                connections.spawn(task::boxed(serve_one(
                    stream,
                    accept.clone(),
                    backend.clone(),
                    server.clone(),
                    stop.clone(),
                )));
            }
            Err(error) => {
                tracing::warn!(%error, "a RESP connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop((listener, cluster_listener));
    leave.send_replace(true);
    let drained = tokio::time::timeout(DRAIN, async {
        while connections.join_next().await.is_some() {}
        // Cancelled blocking commands and failed pops may still be putting their elements back.
        drop(server.awaited_keys.acquire_many(AWAITED_KEYS_MAX).await);
        drop(server.pops.acquire_many(POPS_MAX).await);
    })
    .await;
    if drained.is_err() {
        tracing::warn!(
            connections = connections.len(),
            "RESP connections were closed at shutdown with commands in flight"
        );
    }
    Ok(())
}

async fn accept_if_any(listener: Option<&TcpListener>) -> Option<io::Result<(TcpStream, std::net::SocketAddr)>> {
    Some(listener?.accept().await)
}

async fn serve_one<A: Accept, B: Backend>(
    stream: TcpStream,
    accept: A,
    backend: B,
    server: Arc<Server>,
    stop: watch::Receiver<bool>,
) {
    let address =
        |found: io::Result<std::net::SocketAddr>| found.map_or_else(|_| "?".into(), |found| found.to_string());
    let (peer, local) = (address(stream.peer_addr()), address(stream.local_addr()));
    if let Some(error) = backend.failure() {
        let error = failover::with_retry_prefix(error.into(), &server.options, || true);
        return reject(&server, stream, &error.text).await;
    }
    let Some(client) = server.enter(peer, local, backend.wall_ms()) else {
        return reject(&server, stream, "ERR max number of clients reached").await;
    };
    let _registration = Registration { server: &server, id: client.id };
    if stream.local_addr().is_ok_and(|local| local.port() != server.port) {
        client.use_cluster_port();
    }
    // Replies are already batched, so Nagle's algorithm would only delay them.
    let _ = stream.set_nodelay(true);
    keep_alive(&stream);
    match tokio::time::timeout(server.options.stranger_wait, accept.accept(stream)).await {
        Ok(Ok(stream)) => {
            let served = pin!(connection::run(AnyStream::new(stream), backend, server.clone(), client.clone(), stop));
            // The kill is polled first, so that a killed connection starts no further command.
            future::select(pin!(client.killed()), served).await;
        }
        Ok(Err(error)) => tracing::debug!(%error, peer = client.peer, "TLS handshake with a RESP client failed"),
        Err(_) => tracing::debug!(peer = client.peer, "TLS handshake with a RESP client timed out"),
    }
}

async fn reject(server: &Server, mut stream: TcpStream, why: &str) {
    let mut discarded = [0; 1024];
    let sent = tokio::time::timeout(REJECT_LINGER, async {
        stream.write_all(format!("-{why}\r\n").as_bytes()).await?;
        // Closing with unread input resets the connection, and the reset may discard the error before the client reads
        // it.
        if let Ok(_permit) = server.turned_away.try_acquire() {
            stream.shutdown().await?;
            while stream.read(&mut discarded).await? > 0 {}
        }
        io::Result::Ok(())
    });
    // A failure only means that the client does not see the error.
    let _ = sent.await;
}

/// Unregisters a connection when dropped, however the connection ends.
struct Registration<'a> {
    server: &'a Server,
    id: u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.server.leave(self.id);
    }
}
