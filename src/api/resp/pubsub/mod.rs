//! Publish/subscribe. Messages are never stored, and a subscriber receives each one at most once.
//!
//! ```text
//!  PUBLISH -> Broker -> the inbox of each local subscriber -> its connection
//!               '-> each member that may want it (`host::handle::relay`) -> its Broker -> ...
//! ```
//!
//! The other members know only a summary of a node's subscriptions (`host::handle::interest`). No message is skipped without
//! notice while the members are up and linked: a publisher waits for congested links (see [`pace`]), and a subscriber
//! whose inbox overflows is disconnected.

mod inbox;
pub(super) mod request;
pub(super) mod subscriber;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;

use crate::api::resp::cluster::discovery::Discovery;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::frame::Frame;
use crate::api::resp::protocol::glob::Matcher;
use crate::host::handle::Handle;
use crate::host::handle::relay::Subscribers;
use crate::wire::interest::Interest;
pub(super) use crate::wire::relay::Topic;
use crate::wire::relay::{Audience, Publication, Question};

use inbox::{Inbox, Push};

/// The work limit for matching one pattern against one message's channel name, in glob steps beyond a linear scan.
const PATTERN_STEPS: usize = 4_096;

/// A change to the subscriptions of one kind.
#[derive(Clone, Copy)]
pub(super) enum Change {
    Subscribe(Topic),
    Unsubscribe(Topic),
}

impl Change {
    /// Returns the change that the command `name` makes to the subscriptions, if any.
    pub fn of(name: &str) -> Option<Self> {
        Some(match name {
            "subscribe" => Self::Subscribe(Topic::Channel),
            "psubscribe" => Self::Subscribe(Topic::Pattern),
            "ssubscribe" => Self::Subscribe(Topic::Shard),
            "unsubscribe" => Self::Unsubscribe(Topic::Channel),
            "punsubscribe" => Self::Unsubscribe(Topic::Pattern),
            "sunsubscribe" => Self::Unsubscribe(Topic::Shard),
            _ => return None,
        })
    }
}

/// Returns true if the command `name`, in lower case, publishes a message.
pub(super) fn publishes(name: &str) -> bool {
    matches!(name, "publish" | "spublish")
}

/// Slows a publisher down to the speed of the links of `node`, waiting at most the request timeout. The request must be
/// sent directly afterwards; it fails if a link is still too congested.
pub(super) async fn pace(node: Option<Handle>, terms: RequestOptions) {
    if let Some(node) = node {
        node.wait_to_broadcast(Duration::from_micros(terms.timeout_us)).await;
    }
}

/// The inboxes of the subscribers to each channel or pattern, by client ID.
type Table = HashMap<Bytes, BTreeMap<u64, Arc<Inbox>>>;

/// The subscriptions of all connections to one node.
#[derive(Default)]
pub(super) struct Broker {
    /// Indexed by [`Topic`].
    tables: RwLock<[Table; 3]>,
    /// The approximate memory that all subscriptions use.
    subscription_bytes: AtomicUsize,
    /// The number of subscribers that were disconnected because they read too slowly.
    pub disconnected: AtomicU64,
    /// The other members report to it through the relay, whose recipient is the broker.
    pub discovery: Discovery,
}

impl Broker {
    fn read(&self) -> RwLockReadGuard<'_, [Table; 3]> {
        self.tables.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, [Table; 3]> {
        self.tables.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the channels or patterns that have a subscriber.
    pub fn names(&self, topic: Topic) -> Vec<Bytes> {
        self.read()[topic as usize].keys().cloned().collect()
    }

    /// Returns the number of channels or patterns that have a subscriber.
    pub fn name_count(&self, topic: Topic) -> usize {
        self.read()[topic as usize].len()
    }

    /// Returns the number of subscribers to one channel.
    pub fn subscriber_count(&self, topic: Topic, name: &[u8]) -> usize {
        self.read()[topic as usize].get(name).map_or(0, BTreeMap::len)
    }

    /// Returns the number of subscriptions that a message to `channel` would reach.
    pub fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize {
        if is_sharded {
            return self.subscriber_count(Topic::Shard, channel);
        }
        let named = self.subscriber_count(Topic::Channel, channel);
        let tables = self.read();
        let patterns = tables[Topic::Pattern as usize].iter().filter(|(pattern, _)| is_match(pattern, channel));
        named + patterns.map(|(_, inboxes)| inboxes.len()).sum::<usize>()
    }

    /// Counts a subscriber that was disconnected because it read too slowly.
    pub fn note_disconnected(&self) {
        self.disconnected.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns true if `pattern` matches `channel` within the matcher's work limit.
fn is_match(pattern: &[u8], channel: &[u8]) -> bool {
    Matcher::with_steps(PATTERN_STEPS).matches(pattern, channel).unwrap_or(false)
}

impl Subscribers for Broker {
    fn answer(&self, question: &Question) -> Audience {
        Audience::Counts(match question {
            Question::Deliver(publication) => vec![self.deliver(publication) as u64],
            Question::Receivers { is_sharded, channel } => vec![self.receivers(*is_sharded, channel) as u64],
            Question::Subscribers { topic, channels } => {
                channels.iter().map(|channel| self.subscriber_count(*topic, channel) as u64).collect()
            }
            Question::Discovered => {
                self.discovery.receive();
                Vec::new()
            }
            Question::Names { topic, pattern } => {
                let names = Matcher::default().filter(pattern.as_ref(), self.names(*topic), |name| name);
                return names.map_or_else(|refusal| Audience::Refused(refusal.into()), Audience::Names);
            }
        })
    }

    fn interest(&self) -> Interest {
        let mut interest = Interest::default();
        for topic in [Topic::Channel, Topic::Pattern, Topic::Shard] {
            self.read()[topic as usize].keys().for_each(|name| interest.add(topic, name));
        }
        interest
    }
}

impl Broker {
    /// Queues a message for each matching subscriber, and returns their number.
    fn deliver(&self, publication: &Publication) -> usize {
        let Publication { is_sharded, channel, payload } = publication;
        let (topic, word) = if *is_sharded { (Topic::Shard, "smessage") } else { (Topic::Channel, "message") };
        let mut receivers = 0;
        let mut send = |inboxes: &BTreeMap<u64, Arc<Inbox>>, mut words: Vec<Frame>| {
            words.extend([Frame::Bulk(channel.clone()), Frame::Bulk(payload.clone())]);
            let push = Push::new(words, Some(channel.clone()));
            receivers += inboxes.values().filter(|inbox| inbox.push(push.clone())).count();
        };
        let tables = self.read();
        if let Some(inboxes) = tables[topic as usize].get(channel) {
            send(inboxes, vec![Frame::text(word)]);
        }
        if !is_sharded {
            for (pattern, inboxes) in &tables[Topic::Pattern as usize] {
                if is_match(pattern, channel) {
                    send(inboxes, vec![Frame::text("pmessage"), Frame::Bulk(pattern.clone())]);
                }
            }
        }
        receivers
    }
}
