//! The subscriptions of one connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Interval, MissedTickBehavior};

use super::inbox::{Inbox, Push};
use super::{Broker, Table, Topic, is_match};
use crate::api::resp::client_state::Client;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::data::acl::Action;
use crate::data::collect::CollectTree;
use crate::data::op::RequestError;

/// The most channels and patterns to which one connection can subscribe.
const SUBSCRIPTIONS_MAX: usize = 100_000;
/// The limit on the total length of the channels and patterns of one connection.
const NAME_BYTES_MAX: usize = 8 << 20;
/// The most distinct patterns on one node. Every message is matched against all of them.
const PATTERNS_MAX: usize = 10_000;
/// The approximate memory that a subscription needs besides its name.
const SUBSCRIPTION_BYTES: usize = 256;
/// A connection may use this much memory for subscriptions even if the node's limit for all subscriptions is reached.
const GUARANTEED_BYTES: usize = 16 << 10;
/// How often a subscriber checks that its user may still connect. A subscriber may never send another command.
const USER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection's subscriptions and waiting messages. Dropping it ends the subscriptions.
pub(in crate::api::resp) struct Subscriber {
    broker: Arc<Broker>,
    client: Arc<Client>,
    inbox: Arc<Inbox>,
    /// Indexed by [`Topic`].
    names: [BTreeSet<Bytes>; 3],
    name_bytes: usize,
    user_check: Interval,
}

impl Subscriber {
    pub fn new(broker: Arc<Broker>, client: Arc<Client>) -> Self {
        let mut user_check = tokio::time::interval(USER_CHECK_INTERVAL);
        user_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { broker, client, inbox: Arc::default(), names: Default::default(), name_bytes: 0, user_check }
    }

    /// Returns the number of subscriptions of all kinds.
    pub fn count(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// Returns the approximate memory that the subscriptions use.
    pub fn subscription_bytes(&self) -> usize {
        self.name_bytes + self.count() * SUBSCRIPTION_BYTES
    }

    /// Returns the size of the waiting messages, or `None` if the subscriber has fallen too far behind.
    pub fn waiting_bytes(&self) -> Option<usize> {
        self.inbox.bytes()
    }

    /// Registers the task that the next message wakes.
    pub fn register(&self, waker: &Waker) {
        self.inbox.register(waker);
    }

    /// Returns true if a periodic check has found that the connection's user was deleted or disabled. Registers the
    /// task for the next check.
    pub fn is_revoked(&mut self, context: &mut Context<'_>) -> bool {
        let mut is_due = false;
        while self.user_check.poll_tick(context).is_ready() {
            is_due = true;
        }
        is_due && self.client.caller().is_some_and(|caller| !caller.allows(Action::Connect))
    }

    /// Returns true if the connection has subscribed to `channel` by name.
    pub fn has_channel(&self, channel: &[u8]) -> bool {
        self.names[Topic::Channel as usize].contains(channel)
    }

    /// Returns true if one of the connection's patterns matches `channel`.
    pub fn has_pattern_for(&self, channel: &[u8]) -> bool {
        self.names[Topic::Pattern as usize].iter().any(|pattern| is_match(pattern, channel))
    }

    /// Queues a message that only this connection receives, once for each of its subscriptions that matches.
    pub fn deliver(&self, channel: &Bytes, payload: &Bytes) {
        let send = |mut words: Vec<Frame>| {
            words.extend([Frame::Bulk(channel.clone()), Frame::Bulk(payload.clone())]);
            self.inbox.push(Push::new(words, Some(channel.clone())));
        };
        if self.has_channel(channel) {
            send(vec![Frame::text("message")]);
        }
        for pattern in self.names[Topic::Pattern as usize].iter().filter(|pattern| is_match(pattern, channel)) {
            send(vec![Frame::text("pmessage"), Frame::Bulk(pattern.clone())]);
        }
    }

    /// Removes and returns the oldest waiting message.
    pub fn next_push(&self) -> Option<Arc<Push>> {
        self.inbox.pop()
    }

    /// Subscribes to all of `names`, or to none if that would exceed a limit. Each name's confirmation is queued before
    /// its first message. `node_bytes_max` limits the memory of all connections' subscriptions together.
    pub fn subscribe(&mut self, topic: Topic, names: &[Bytes], node_bytes_max: usize) -> Result<(), ErrorReply> {
        let own = &self.names[topic as usize];
        let new: BTreeSet<&Bytes> = names.iter().filter(|name| !own.contains(*name)).collect_tree();
        let new_name_bytes: usize = new.iter().map(|name| name.len()).sum();
        if self.count() + new.len() > SUBSCRIPTIONS_MAX || self.name_bytes + new_name_bytes > NAME_BYTES_MAX {
            return Err(format!(
                "ERR a connection can have at most {SUBSCRIPTIONS_MAX} subscriptions, with names of {NAME_BYTES_MAX} \
                 bytes together"
            )
            .into());
        }
        let broker = self.broker.clone();
        let table = &mut broker.write()[topic as usize];
        if topic == Topic::Pattern
            && table.len() + new.iter().filter(|name| !table.contains_key(**name)).count() > PATTERNS_MAX
        {
            return Err(format!("ERR a node can have at most {PATTERNS_MAX} distinct patterns").into());
        }
        let new_bytes = new_name_bytes + new.len() * SUBSCRIPTION_BYTES;
        if new_bytes > 0
            && self.subscription_bytes() + new_bytes > GUARANTEED_BYTES
            && broker.subscription_bytes.load(Ordering::Relaxed) + new_bytes > node_bytes_max
        {
            let cause = format!("the subscriptions of one node may use {node_bytes_max} bytes (setting memory)");
            return Err(RequestError::overloaded(cause).into());
        }
        broker.subscription_bytes.fetch_add(new_bytes, Ordering::Relaxed);
        for name in names {
            // A slice would keep the connection's whole input buffer in memory.
            let name = Bytes::copy_from_slice(name);
            if self.names[topic as usize].insert(name.clone()) {
                self.name_bytes += name.len();
                table.entry(name.clone()).or_default().insert(self.client.id, self.inbox.clone());
            }
            self.confirm(topic, ["subscribe", "psubscribe", "ssubscribe"], Some(name));
        }
        Ok(())
    }

    /// Ends the subscriptions to `names`, or all subscriptions of this kind if `names` is empty.
    pub fn unsubscribe(&mut self, topic: Topic, names: &[Bytes]) {
        const WORDS: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
        let names =
            if names.is_empty() { self.names[topic as usize].iter().cloned().collect() } else { names.to_vec() };
        if names.is_empty() {
            return self.confirm(topic, WORDS, None);
        }
        let broker = self.broker.clone();
        let table = &mut broker.write()[topic as usize];
        for name in names {
            if self.names[topic as usize].remove(&name) {
                self.name_bytes -= name.len();
                broker.subscription_bytes.fetch_sub(name.len() + SUBSCRIPTION_BYTES, Ordering::Relaxed);
                remove(table, &name, self.client.id);
            }
            self.confirm(topic, WORDS, Some(name));
        }
    }

    /// Queues the reply to a subscription change. `words` has its first element, such as `subscribe`, per [`Topic`].
    fn confirm(&self, topic: Topic, words: [&'static str; 3], name: Option<Bytes>) {
        let of = |topic: Topic| self.names[topic as usize].len();
        self.client.state.subscriptions[topic as usize].store(of(topic), Ordering::Relaxed);
        // As in Redis, shard channels are counted apart from channels and patterns.
        let count = if topic == Topic::Shard { of(topic) } else { of(Topic::Channel) + of(Topic::Pattern) };
        let words = vec![Frame::text(words[topic as usize]), Frame::bulk(name), Frame::Integer(count as i64)];
        self.inbox.push(Push::new(words, None));
    }
}

fn remove(table: &mut Table, name: &Bytes, client: u64) {
    if let Some(inboxes) = table.get_mut(name) {
        inboxes.remove(&client);
        if inboxes.is_empty() {
            table.remove(name);
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        for (table, names) in self.broker.write().iter_mut().zip(&self.names) {
            names.iter().for_each(|name| remove(table, name, self.client.id));
        }
        self.broker.subscription_bytes.fetch_sub(self.subscription_bytes(), Ordering::Relaxed);
        self.client.state.subscriptions.iter().for_each(|count| count.store(0, Ordering::Relaxed));
    }
}
