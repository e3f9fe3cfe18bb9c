//! A summary of the channels that have subscribers on one node.

use serde::{Deserialize, Serialize};

use super::relay::{Publication, Topic};
use crate::ring::slot;

/// The number of groups into which channels are hashed. An announcement takes about one bit for each.
const GROUPS: usize = 4_096;

/// A superset of the messages for which a node has subscribers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Interest {
    /// One bit for each group of channels, without trailing zero bytes.
    groups: Vec<u8>,
    /// True if the node has a pattern, which any channel of `PUBLISH` may match.
    has_patterns: bool,
}

/// Returns the byte and the bit of a channel's group.
fn place(channel: &[u8]) -> (usize, u8) {
    let group = usize::from(slot::slot(channel)) % GROUPS;
    (group / 8, 1 << (group % 8))
}

impl Interest {
    /// Adds a subscription to a channel or pattern.
    pub(crate) fn add(&mut self, topic: Topic, name: &[u8]) {
        if topic == Topic::Pattern {
            self.has_patterns = true;
        } else {
            let (byte, bit) = place(name);
            self.groups.resize(self.groups.len().max(byte + 1), 0);
            self.groups[byte] |= bit;
        }
    }

    pub(crate) fn covers(&self, publication: &Publication) -> bool {
        let (byte, bit) = place(&publication.channel);
        self.has_patterns && !publication.is_sharded || self.byte(byte) & bit != 0
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        let groups = (0..self.groups.len().max(other.groups.len())).map(|at| self.byte(at) | other.byte(at)).collect();
        Self { groups, has_patterns: self.has_patterns || other.has_patterns }
    }

    fn byte(&self, at: usize) -> u8 {
        self.groups.get(at).copied().unwrap_or(0)
    }
}

/// A node's interest. Of two announcements of one `process`, the one with the higher `number` counts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub process: u64,
    pub number: u64,
    pub interest: Interest,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interest_covers_its_channels_and_a_pattern_covers_every_plain_message() {
        let of = |topic, name: &str| {
            let mut interest = Interest::default();
            interest.add(topic, name.as_bytes());
            interest
        };
        let message =
            |is_sharded, channel: &'static str| Publication { is_sharded, channel: channel.into(), payload: "".into() };
        let messages =
            [message(false, "news"), message(true, "orders"), message(false, "other"), message(true, "other")];
        let channels = of(Topic::Channel, "news").union(&of(Topic::Shard, "orders"));
        for (interest, wanted) in [
            (Interest::default(), [false; 4]),
            (channels, [true, true, false, false]),
            (of(Topic::Pattern, "n*"), [true, false, true, false]),
        ] {
            assert_eq!(messages.each_ref().map(|message| interest.covers(message)), wanted);
        }
    }
}
