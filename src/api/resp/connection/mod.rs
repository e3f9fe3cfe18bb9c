//! The task that serves one connection: it reads, starts every complete command, and writes replies in order, once per
//! batch.
//!
//! ```text
//!  stream -> buffer -> Parser -> dispatch -> Queue -> backend (mailbox or future) -> Queue -> out -> stream
//! ```
//!
//! A single-request command goes to the backend, which delivers the response to the connection's mailbox. A
//! multi-request command is a future that this task polls. Only units and blocking commands are tasks of their own.
//!
//! Unanswered commands are limited by count, by argument size and by expected reply size. If the client does not read
//! its replies, no more commands are started. Its input is still read ahead, because many clients start reading only
//! after they have sent a whole pipeline. All buffers also count against a node-wide budget (see `buffers`).

mod buffers;
mod combine;
mod in_flight;
mod intake;
mod jobs;
mod pacing;
mod pipeline;
mod pushes;
mod replies;
mod state;
mod steering;
mod stream;
mod waits;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::stream::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::unconstrained;

use crate::api::backend::Backend;
use crate::api::resp::client_state::Client;
use crate::api::resp::context::Server;
use crate::api::resp::mailbox::IDLE_CAPACITY;
use crate::host::clock;
use in_flight::InFlight;
use state::{Connection, OUT_BYTES_HIGH};

/// Serves one connection until it closes or fails, or until `stop` becomes true. On `stop`, commands in flight are
/// still answered.
pub async fn run<S, B>(stream: S, backend: B, server: Arc<Server>, client: Arc<Client>, mut stop: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
    B: Backend,
{
    let mut connection = Connection::new(stream, &backend, server, client);
    let stop_changes = stop.clone();
    // A dropped sender also means stop. Polling this future takes a lock shared by all connections, so it is polled
    // once to register the waker and afterwards only when the channel has changed.
    let mut stopping = pin!(unconstrained(async move {
        let _ = stop.wait_for(|stop| *stop).await;
    }));
    let (mut registered, mut stopped) = (false, false);
    let mut in_flight = InFlight::new(&connection, &backend);
    let (mut delivered, mut started) = (Vec::new(), Vec::new());
    let mut waited = false;
    loop {
        connection.confirm_deliveries();
        if connection.pacing.is_held() && connection.sample_backlog().await {
            in_flight.hung_up.give_up();
        }
        if std::mem::take(&mut connection.has_new_input) && connection.was_abandoned(&backend).await {
            in_flight.hung_up.give_up();
        }
        if std::mem::take(&mut connection.was_delayed) && connection.has_left_meanwhile().await {
            in_flight.hung_up.give_up();
        }
        connection.dispatch(&backend, &mut started);
        in_flight.start_all(&mut connection, &mut started);
        connection.encode_replies(&backend);
        // A reply that `CLIENT REPLY` suppresses is never written.
        connection.confirm_deliveries();
        if let Some((ticket, work)) = connection.next_deferred() {
            in_flight.start(ticket, work);
        }
        connection.limit_incomplete_command();
        connection.charge();
        if in_flight.is_empty() && delivered.capacity().max(started.capacity()) > IDLE_CAPACITY {
            (delivered, started) = (Vec::new(), Vec::new());
        }
        if connection.is_over() {
            break;
        }
        if connection.ended {
            in_flight.give_up();
        }
        if connection.can_resume() {
            tokio::task::yield_now().await;
            continue;
        }
        if connection.pipeline.awaits_end() && connection.extends_pipeline().await {
            continue;
        }
        // More responses of the same batch are probably about to arrive. Yield once so that they share this write.
        if !waited && !connection.out.is_empty() && connection.out.len() < OUT_BYTES_HIGH && !in_flight.is_empty() {
            waited = true;
            tokio::task::yield_now().await;
        }
        let alive = poll_fn(|context| {
            if connection.poll_auth_deadline(context).is_ready() {
                return Poll::Ready(false);
            }
            if let Poll::Ready(alive) = connection.poll_backpressure(context) {
                return Poll::Ready(alive);
            }
            connection.observer.tick();
            let mut progress = connection.poll_awaited(context).is_ready();
            progress |= connection.poll_wait(context).is_ready();
            in_flight.mailbox.take(context, &mut delivered);
            for response in delivered.drain(..) {
                connection.receive(response, &backend, &mut started);
                progress = true;
            }
            while !in_flight.futures.is_empty()
                && let Poll::Ready(Some(finished)) = in_flight.futures.poll_next_unpin(context)
            {
                connection.finish_job(finished, &mut started);
                progress = true;
            }
            // Reading the clock has a cost, and the time is needed only while commands are in flight.
            if progress && !in_flight.is_empty() {
                in_flight.answered_us = clock::mono_us();
            }
            in_flight.start_all(&mut connection, &mut started);
            if progress {
                return Poll::Ready(true);
            }
            let has_changed =
                !std::mem::replace(&mut registered, true) || !matches!(stop_changes.has_changed(), Ok(false));
            if !stopped && has_changed && stopping.as_mut().poll(context).is_ready() {
                stopped = true;
                connection.session.closing = true;
                return Poll::Ready(true);
            }
            if connection.poll_steering(context).is_ready() {
                return Poll::Ready(true);
            }
            if let Poll::Ready(alive) = connection.poll_pushes(context) {
                return Poll::Ready(alive);
            }
            match connection.poll_stream(context) {
                Poll::Ready(Ok(wrote)) => {
                    waited &= !wrote;
                    Poll::Ready(true)
                }
                Poll::Ready(Err(_)) => Poll::Ready(false),
                Poll::Pending => Poll::Pending,
            }
        })
        .await;
        if !alive {
            return;
        }
    }
    let _ = connection.stream.shutdown().await;
}
