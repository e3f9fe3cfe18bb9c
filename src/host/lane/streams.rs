//! Chooses the stream of each message, so that evidence of life waits behind no data, and a small message behind no large one.

use std::collections::BTreeSet;

use super::outbound::{encoded_size, reply_payload_bytes};
use crate::data::bundle;
use crate::data::collect::CollectTree;
use crate::data::id::{NodeId, Partition};
use crate::host::admission::LARGE_BYTES;
use crate::net::link::Route;
use crate::node::effects::Outgoing;
use crate::node::io::Traffic;
use crate::wire::forwarding::{Forwarding, ForwardingBody};
use crate::wire::frame::Class;
use crate::wire::levels::LevelBody;
use crate::wire::message::Body;
use crate::wire::shard_message::Message;

/// The stream of large replies. Its queue limits how many large reads a lane admits.
pub(super) const LARGE_CLASS: Class = Class::Transfer;

/// Later writes may overtake a write above this size. They never overtake a bundle's message, because they may rest on a part of it.
/// A large write therefore stays on the foreground stream if its batch has a bundle of its partition.
const LARGE_WRITE_BYTES: usize = bundle::BYTES_MAX;

/// The streams of one batch's messages.
pub(crate) struct Streams {
    /// For each peer, the partitions whose writes in this batch take the stream of large writes.
    large_writes: BTreeSet<(NodeId, Partition)>,
}

impl Streams {
    /// Also splits each shared message whose writes need two streams.
    pub fn of(sends: &mut Vec<Outgoing>) -> Self {
        let writes = sends.iter().filter(|send| send.traffic == Traffic::Foreground && is_write(&send.message));
        let large =
            writes.filter(|send| send.message.body().is_some() && encoded_size(&send.message) > LARGE_WRITE_BYTES);
        let mut large_writes: BTreeSet<_> = large.map(|send| (send.to, send.message.partition())).collect_tree();
        if !large_writes.is_empty() {
            large_writes.retain(|(to, partition)| {
                !sends.iter().any(|send| send.to == *to && has_bundle(&send.message, *partition))
            });
            for at in (0..sends.len()).rev() {
                let Outgoing { to, epoch, traffic, ref mut message } = sends[at];
                if let Some(message) = message.split_off_others(|partition| large_writes.contains(&(to, partition))) {
                    sends.insert(at + 1, Outgoing { to, epoch, traffic, message });
                }
            }
        }
        Self { large_writes }
    }

    fn follows_large_write(&self, to: NodeId, message: &Message) -> bool {
        self.large_writes.contains(&(to, message.partition())) && is_write(message)
    }

    /// Returns the stream of a message whose estimated size is `bytes`.
    pub fn route(&self, Outgoing { to, traffic, message, .. }: &Outgoing, bytes: usize) -> Route {
        let is_large = bytes >= LARGE_BYTES;
        match traffic {
            _ if is_large && reply_payload_bytes(message).is_some() => Route::Class(LARGE_CLASS),
            Traffic::Foreground if shows_life(message) => Route::Probes,
            // A write's marker and its stored reply must arrive ahead of it, so the partition's writes share one stream.
            Traffic::Foreground if self.follows_large_write(*to, message) => Route::LargeWrites,
            // A serial leader's proposals and decisions are useful only in their order.
            Traffic::Foreground if is_large && message.is_forward() && message.serial().is_none() => Route::LargeWrites,
            Traffic::Foreground => Route::Class(Class::Foreground),
            _ if message.is_page() => Route::Bulk,
            _ => Route::Class(Class::Background),
        }
    }
}

fn is_write(message: &Message) -> bool {
    matches!(message.main_body(), Some(Body::Replicate { .. } | Body::Repair { .. }))
        || matches!(message.level(), Some(LevelBody::Writes(_)))
}

fn has_bundle(message: &Message, partition: Partition) -> bool {
    match message.level() {
        Some(LevelBody::Writes(batch)) => batch.parts().any(|part| part.partition() == partition && part.is_bundle()),
        Some(LevelBody::Together(_)) => message.partition() == partition && is_write(message),
        _ => false,
    }
}

/// Returns true for the messages whose delay would make a healthy node seem to have failed.
fn shows_life(message: &Message) -> bool {
    use ForwardingBody::{AskClock, Clock, Renew};
    matches!(message.body(), Some(Body::Probe { .. } | Body::ProbeReply { .. }))
        || matches!(
            message.level(),
            Some(LevelBody::Forwarding(Forwarding { body: AskClock { .. } | Clock { .. } | Renew { .. }, .. }))
        )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::Hlc;
    use crate::data::mutation::Delta;
    use crate::data::op::{Key, Op, Request};
    use crate::wire::forwarding::Leg;
    use crate::wire::levels::LevelMessage;
    use crate::wire::message::{PeerMessage, Role};
    use crate::wire::write_batch::{EncodedDelta, WriteBatch};

    const SMALL: Route = Route::Class(Class::Foreground);
    const LARGE: Route = Route::LargeWrites;

    fn data(partition: u16, body: Body) -> Message {
        PeerMessage { partition: Partition(partition), body }.into()
    }

    fn delta(bytes: usize) -> std::sync::Arc<Delta> {
        let (key, mutations) = (Key::new("k".repeat(bytes)), Vec::new());
        Delta { key, op_id: None, remember: false, made: Hlc(0), basis: None, mutations }.into()
    }

    fn write(partition: u16, bytes: usize) -> Message {
        data(partition, Body::Replicate { ticket: 7, delta: delta(bytes), role: Role::Owner, sync: false })
    }

    /// Returns a shared message with one write for each of `partitions`.
    fn shared(partitions: &[u16]) -> Message {
        let (mut batch, delta) = (WriteBatch::new(0), EncodedDelta::new(delta(1), bytes::Bytes::copy_from_slice));
        assert!(partitions.iter().zip(0..).all(|(number, ticket)| batch.add(ticket, Partition(*number), &delta)));
        LevelMessage { partition: Partition(partitions[0]), body: LevelBody::Writes(batch) }.into()
    }

    fn large() -> Message {
        write(0, 2 * LARGE_WRITE_BYTES)
    }

    fn routes<const N: usize>(messages: [Message; N]) -> Vec<Route> {
        let outgoing = |message| Outgoing { to: NodeId(1), epoch: 1, traffic: Traffic::Foreground, message };
        let mut sends = Vec::from(messages.map(outgoing));
        let streams = Streams::of(&mut sends);
        sends.iter().map(|send| streams.route(send, encoded_size(&send.message))).collect()
    }

    #[test]
    fn a_large_write_takes_only_the_writes_of_its_batch_and_partition_along() {
        let forward = |bytes| {
            let request = Request::new(Key::new("k"), Op::SetAdd { members: vec![vec![0; bytes].into()] });
            data(0, Body::Forward { ticket: 7, extra: None, request })
        };
        assert_eq!(routes([write(0, 1), large(), shared(&[0, 0]), forward(LARGE_BYTES)]), [LARGE; 4]);
        assert_eq!(routes([shared(&[1, 0, 2]), write(2, 1), large()]), [SMALL, LARGE, SMALL, LARGE]);
        assert_eq!(routes([shared(&[0, 1]), large()]), [LARGE, SMALL, LARGE]);
        assert_eq!(routes([large(), write(1, 1), shared(&[1, 2]), forward(1)])[1..], [SMALL; 3]);
        assert_eq!(routes([write(0, 1)]), [SMALL]);
    }

    #[test]
    fn a_bundle_never_takes_the_stream_that_later_writes_overtake() {
        let bundle = |partition| {
            let mut message = shared(&[partition; 2]);
            let alone = message.write_batch_mut().unwrap().join().alone();
            [message, alone]
        };
        for message in bundle(0) {
            assert_eq!(routes([write(0, 1), large(), message]), [SMALL; 3]);
        }
        for message in bundle(1) {
            assert_eq!(routes([large(), message]), [LARGE, SMALL]);
        }
    }

    #[test]
    fn probes_searches_and_renewals_wait_behind_no_data() {
        let relayed = |body| {
            let body = LevelBody::Forwarding(Forwarding { leg: Leg::To(NodeId(2)), body });
            Message::from(LevelMessage { partition: Partition(0), body })
        };
        let batch = [
            data(0, Body::Probe { ticket: 7 }),
            data(0, Body::ProbeReply { ticket: 7, is_refused: false }),
            relayed(ForwardingBody::AskClock { asked_us: 1, is_urgent: true }),
            relayed(ForwardingBody::Clock { asked_us: 1, mono_us: 2, wall_ms: 3 }),
            relayed(ForwardingBody::Renew { ticket: 7, until_us: 4 }),
        ];
        assert_eq!(routes(batch), [Route::Probes; 5]);
    }
}
