//! Gives the simulated links the host's choice of a stream. It is here because only this part of the simulator runs host code.

use crate::host::lane::outbound::encoded_size;
use crate::host::lane::streams::Streams;
use crate::node::effects::Outgoing;

/// Splits the messages of one batch as the host does, and returns the priority of the stream of each.
pub(crate) fn stream_priorities(sends: &mut Vec<Outgoing>) -> Vec<i32> {
    let streams = Streams::of(sends);
    sends.iter().map(|send| streams.route(send, encoded_size(&send.message)).priority()).collect()
}
