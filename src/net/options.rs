//! QUIC tuning parameters and the reasons for their values.

use std::sync::Arc;
use std::time::Duration;

use quinn::congestion::CubicConfig;
use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use super::link::STREAMS_MAX;
use crate::wire::frame::FRAME_BYTES_MAX_DEFAULT;

/// Transport settings for an endpoint's links. Sizes are in bytes and times in milliseconds. [`NetOptions::clamped`]
/// enforces the stated ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetOptions {
    /// Maximum payload of one frame, sent or received. Must be equal on all nodes and clients. 1 KiB to 256 MiB.
    pub frame_bytes_max: usize,
    /// Bytes that may be queued per link and class before `send` returns `Full`; one frame may overshoot. At least 64
    /// KiB. Keep it well above the largest frame: frames that find the queue full are dropped, and their requests time
    /// out.
    pub queue_bytes_max: usize,
    /// Frames that may be queued per link and class before `send` returns `Full`. At least 16.
    pub queue_frames_max: usize,
    /// Time limit for the handshake and the peer's welcome when dialling. Name lookup is not included. 10 to 60,000.
    pub dial_timeout_ms: u64,
    /// Maximum concurrent incoming handshakes; more are refused. One host may use a quarter of them, which by default
    /// is more than a local cluster and its clients start at once. 1 to 4096.
    pub handshakes_max: usize,
    /// Idle time after which a keep-alive is sent. At most a third of the idle timeout.
    pub keep_alive_ms: u64,
    /// Idle time after which a link is closed. This is not the failure detector; SWIM is, and it reacts sooner. 1,000
    /// to 600,000.
    pub idle_timeout_ms: u64,
    /// Flow-control window of one stream. It should be at least the bandwidth-delay product, so that a transfer fills
    /// the network, but not much more, because a transfer's packets in flight delay all other packets. 64 KiB to 256
    /// MiB.
    pub stream_window_bytes: u32,
    /// Upper bound for path MTU discovery (1,200 to 32,000). On plain Ethernet, discovery settles near 1,472 regardless
    /// of this value.
    pub udp_bytes_max: u16,
    /// Number of received packets that triggers an acknowledgement. 1 to 64.
    pub ack_packets: u32,
    /// Longest time an acknowledgement is delayed while fewer than `ack_packets` packets have arrived. 1 to 25.
    pub ack_delay_ms: u64,
    /// Send and receive buffer size requested for the UDP socket. The kernel caps it at `net.core.{r,w}mem_max`.
    pub socket_buffer_bytes: usize,
}

impl Default for NetOptions {
    fn default() -> Self {
        Self {
            frame_bytes_max: FRAME_BYTES_MAX_DEFAULT,
            queue_bytes_max: 4 * FRAME_BYTES_MAX_DEFAULT,
            queue_frames_max: 32 << 10,
            dial_timeout_ms: 3_000,
            handshakes_max: 256,
            keep_alive_ms: 1_500,
            idle_timeout_ms: 8_000,
            stream_window_bytes: 2 << 20,
            udp_bytes_max: 16_000,
            ack_packets: 10,
            ack_delay_ms: 5,
            socket_buffer_bytes: 4 << 20,
        }
    }
}

impl NetOptions {
    /// Returns the defaults for the given maximum frame size, with a queue that holds at least four such frames.
    pub fn for_frames(frame_bytes_max: usize) -> Self {
        let default = Self::default();
        Self { frame_bytes_max, queue_bytes_max: default.queue_bytes_max.max(4 * frame_bytes_max), ..default }
    }

    /// Returns these options with every value clamped to its range.
    pub fn clamped(mut self) -> Self {
        self.frame_bytes_max = self.frame_bytes_max.clamp(1 << 10, 256 << 20);
        self.queue_bytes_max = self.queue_bytes_max.max(64 << 10);
        self.queue_frames_max = self.queue_frames_max.max(16);
        self.dial_timeout_ms = self.dial_timeout_ms.clamp(10, 60_000);
        self.handshakes_max = self.handshakes_max.clamp(1, 4096);
        self.idle_timeout_ms = self.idle_timeout_ms.clamp(1_000, 600_000);
        self.keep_alive_ms = self.keep_alive_ms.clamp(100, self.idle_timeout_ms / 3);
        self.stream_window_bytes = self.stream_window_bytes.clamp(64 << 10, 256 << 20);
        self.udp_bytes_max = self.udp_bytes_max.clamp(1_200, 32_000);
        self.ack_packets = self.ack_packets.clamp(1, 64);
        self.ack_delay_ms = self.ack_delay_ms.clamp(1, 25);
        self
    }

    /// Builds quinn's transport configuration. The options must already be clamped.
    pub(super) fn transport(&self) -> TransportConfig {
        let mut transport = TransportConfig::default();
        let idle = IdleTimeout::from(VarInt::from_u32(self.idle_timeout_ms as u32));
        transport.max_idle_timeout(Some(idle)).keep_alive_interval(Some(Duration::from_millis(self.keep_alive_ms)));

        // A peer learns from this limit which streams it may use.
        transport.max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX as u32));
        transport.max_concurrent_bidi_streams(VarInt::from_u32(0));

        // This isolates the classes. Each stream is limited to its own window, and the connection windows hold all
        // stream windows twice (quinn keeps a chunk until all of it is acknowledged). So a stuck class cannot use up
        // another's capacity.
        let stream = u64::from(self.stream_window_bytes);
        let link = stream * STREAMS_MAX as u64 * 2;
        transport.stream_receive_window(VarInt::from_u32(self.stream_window_bytes));
        transport.receive_window(VarInt::from_u64(link).expect("the clamped windows fit in 62 bits"));
        transport.send_window(link);
        // Without fairness, quinn continues a stream until its buffer is empty, even if one of higher priority has data.
        transport.send_fairness(true);

        // SWIM sends a few datagrams of about a kilobyte per second, and old ones are worthless, so small buffers
        // suffice.
        transport.datagram_receive_buffer_size(Some(256 << 10)).datagram_send_buffer_size(256 << 10);

        // Encryption, headers and quinn's processing are paid per packet, so larger packets are cheaper where the path
        // carries them, as loopback and data-centre networks do.
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(self.udp_bytes_max);
        transport.mtu_discovery_config(Some(mtu));

        // By default every second packet is acknowledged at once, with a system call of its own. A delayed
        // acknowledgement can usually ride on the reply.
        let mut acks = AckFrequencyConfig::default();
        acks.ack_eliciting_threshold(VarInt::from_u32(self.ack_packets));
        acks.max_ack_delay(Some(Duration::from_millis(self.ack_delay_ms)));
        transport.ack_frequency_config(Some(acks));

        // Cubic, because quinn marks its BBR as experimental. The initial window is large because acknowledgements are
        // infrequent (see above) and peers share a data centre; the usual ten packets would stall.
        let mut cubic = CubicConfig::default();
        cubic.initial_window(1 << 20);
        transport.congestion_controller_factory(Arc::new(cubic));
        // Round trips between nodes are short. The standard's initial guess of 333 ms would delay the first
        // retransmission.
        transport.initial_rtt(Duration::from_millis(50));
        transport.allow_spin(false);
        transport
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_within_their_own_limits() {
        assert_eq!(NetOptions::default().clamped(), NetOptions::default());
        let wild =
            NetOptions { idle_timeout_ms: 0, keep_alive_ms: u64::MAX, udp_bytes_max: 0, ..NetOptions::default() };
        let tame = wild.clamped();
        assert!(tame.keep_alive_ms * 3 <= tame.idle_timeout_ms);
        tame.transport();
    }
}
