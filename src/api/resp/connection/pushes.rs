//! The part of a connection that serves its subscriptions: it changes them and writes their messages.
//!
//! Waiting messages are written before waiting replies. The confirmation of a subscription change is queued as a
//! message, but keeps its place among the replies because such a command runs alone on its connection.

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::state::{Announcing, Connection, OUT_BYTES_HIGH};
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::limits::memory::{self, Threshold};
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::error;
use crate::api::resp::protocol::frame::{Frame, Version};
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::api::resp::pubsub::subscriber::Subscriber;
use crate::api::resp::pubsub::{Change, Topic};
use crate::data::acl::Action;
use crate::wire::interest::Interest;

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(super) fn change_subscriptions(
        &mut self,
        change: Change,
        names: &[Bytes],
        terms: RequestOptions,
    ) -> Result<(), ErrorReply> {
        let was_subscribed = self.is_subscribed();
        let subscriber = self
            .subscriber
            .get_or_insert_with(|| Subscriber::new(self.server.broker.clone(), self.session.client.clone()));
        match change {
            Change::Subscribe(topic) => {
                let bytes = subscriber.subscription_bytes() + names.iter().map(Bytes::len).sum::<usize>();
                if !self.backpressure.account.allows(bytes, Threshold::Reject) {
                    return Err(memory::exhausted().into());
                }
                subscriber.subscribe(topic, names, self.server.memory.subscription_bytes_max())?;
                self.announcing = self.announce(topic, names, terms);
                if !was_subscribed {
                    // The first check records the master against which later ones compare.
                    self.announce_switch();
                }
                Ok(())
            }
            Change::Unsubscribe(topic) => {
                subscriber.unsubscribe(topic, names);
                Ok(())
            }
        }
    }

    /// Tells the other members of new subscriptions. Returns the wait for their acknowledgements, if one is needed.
    fn announce(&self, topic: Topic, names: &[Bytes], terms: RequestOptions) -> Option<Announcing> {
        let (node, mut added) = (self.server.node()?, Interest::default());
        names.iter().for_each(|name| added.add(topic, name));
        let (number, timeout) = (node.widen_interest(&added)?, Duration::from_micros(terms.timeout_us / 2));
        Some(Box::pin(async move { node.until_interest_is_known(number, timeout).await }))
    }

    /// Returns the reply to a command that a subscribed connection treats differently. In RESP2 a message looks like a
    /// reply, so such a connection can run only a few commands. `RESET` ends all subscriptions.
    pub(super) fn reply_while_subscribed(&mut self, resolved: &Resolved) -> Option<Frame> {
        let is_restricted = self.subscriber.as_ref()?.count() > 0 && self.session.version == Version::Two;
        match (resolved.name(), resolved.arguments()) {
            ("reset", _) => {
                self.encode_pushes(usize::MAX);
                self.subscriber = None;
                None
            }
            (name, _) if !is_restricted || name == "quit" || Change::of(name).is_some() => None,
            ("ping", [_]) => Some(Frame::Array(vec![Frame::text("pong"), Frame::text("")])),
            ("ping", [_, message]) => Some(Frame::Array(vec![Frame::text("pong"), Frame::Bulk(message.clone())])),
            ("ping", _) => Some(Frame::Error(error::wrong_arity("ping"))),
            (name, _) => Some(Frame::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed \
                 in this context"
            ))),
        }
    }

    /// Returns false while a confirmation waits for the other members. Also returns false once a closing connection has
    /// encoded its last reply, so that a busy channel cannot keep it open.
    fn takes_pushes(&self) -> bool {
        self.announcing.is_none() && (!self.session.closing || !self.queue.is_empty())
    }

    /// Encodes waiting messages until the output buffer holds `out_bytes_max` bytes.
    pub(super) fn encode_pushes(&mut self, out_bytes_max: usize) {
        let Some(subscriber) = self.subscriber.as_ref().filter(|_| self.takes_pushes()) else { return };
        let caller = self.session.client.caller();
        let may_receive =
            |channel: &Bytes| caller.as_ref().is_some_and(|caller| caller.allows(Action::Channel(channel)));
        while self.out.len() < out_bytes_max
            && let Some(push) = subscriber.next_push()
        {
            if !push.channel.as_ref().is_none_or(may_receive) {
                // The user has lost the right since it subscribed. An open connection would hide that from the client.
                (self.subscriber, self.session.closing) = (None, true);
                return;
            }
            push.encode(self.session.version, &mut self.out);
        }
    }

    /// Returns the memory that the connection's subscriptions and waiting messages use.
    pub(super) fn subscriber_bytes(&self) -> usize {
        let bytes = |subscriber: &Subscriber| subscriber.subscription_bytes() + subscriber.waiting_bytes().unwrap_or(0);
        self.subscriber.as_ref().map_or(0, bytes)
    }

    /// Returns `Ready(true)` if messages can be encoded, and `Ready(false)` if the connection must be closed because it
    /// has fallen too far behind or its user has been revoked.
    pub(super) fn poll_pushes(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        let Some(subscriber) = &mut self.subscriber else { return Poll::Pending };
        if self.announcing.take_if(|announcing| announcing.as_mut().poll(context).is_ready()).is_some() {
            return Poll::Ready(true);
        }
        if subscriber.is_revoked(context) {
            return Poll::Ready(false);
        }
        subscriber.register(context.waker());
        let account = &self.backpressure.account;
        let fits = |bytes: &usize| *bytes < OUT_BYTES_HIGH || account.allows(*bytes, Threshold::Critical);
        match subscriber.waiting_bytes().filter(fits) {
            None => {
                tracing::warn!(
                    peer = self.session.client.peer,
                    "closing a subscriber that reads its messages too slowly"
                );
                self.server.broker.note_disconnected();
                Poll::Ready(false)
            }
            Some(0) => Poll::Pending,
            Some(_) if self.out.len() < self.out_bytes_high() && self.takes_pushes() => Poll::Ready(true),
            Some(_) => {
                self.charge();
                Poll::Pending
            }
        }
    }
}
