//! Socket tuning: buffer sizes and send batching for the UDP socket under quinn, and TCP keep-alive.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Socket, TcpKeepalive, Type};
use tokio::net::TcpStream;

use super::udp::Udp;

/// Idle time before the first TCP keep-alive probe, the same as in Redis. Further probes follow every third of this
/// time.
const KEEPALIVE: Duration = Duration::from_secs(300);
/// Number of unanswered keep-alive probes after which the connection is closed.
const KEEPALIVE_PROBES: u32 = 3;

/// Enables TCP keep-alive. Without it, a client whose machine or network disappears would hold a connection slot
/// forever.
pub fn keep_alive(stream: &TcpStream) {
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3).with_retries(KEEPALIVE_PROBES);
    // Best effort: the connection also works without keep-alive.
    let _ = socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive);
}

/// Binds a UDP socket. On `[::]` it serves IPv4 too, whatever the machine's `net.ipv6.bindv6only` says.
pub(crate) fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Maximum bytes in one segmented (GSO or GRO) send or receive, set by UDP's length field.
const SEGMENTED_BYTES_MAX: usize = 65_507;

/// Requests larger buffers and wraps `socket` for quinn. A burst that overflows the receive buffer is lost, and
/// retransmission costs far more than the memory.
pub(super) fn wrap(socket: UdpSocket, buffer_bytes: usize) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    for warning in request_buffers(&socket, buffer_bytes) {
        tracing::warn!("{warning}");
    }
    Ok(Arc::new(Udp::new(socket)?))
}

/// Requests send and receive buffers of `wanted` bytes. Returns a warning for each buffer that came out smaller.
fn request_buffers(socket: &UdpSocket, wanted: usize) -> Vec<String> {
    let socket = socket2::SockRef::from(socket);
    // The kernel caps both sizes without an error, so only reading them back shows the result.
    let _ = socket.set_recv_buffer_size(wanted);
    let _ = socket.set_send_buffer_size(wanted);
    let buffers = [("receive", "rmem_max", socket.recv_buffer_size()), ("send", "wmem_max", socket.send_buffer_size())];
    let warning = |(buffer, limit, reported): (&str, &str, io::Result<usize>)| {
        // Linux reports twice the granted size, to account for its bookkeeping (socket(7)).
        let granted = reported.ok()? / 2;
        (granted < wanted).then(|| {
            format!(
                "the kernel limits the UDP {buffer} buffer to {granted} bytes instead of {wanted}, so bursts can lose \
                 packets: raise the limit with `sysctl -w net.core.{limit}={wanted}` and restart"
            )
        })
    };
    buffers.into_iter().filter_map(warning).collect()
}

/// A socket wrapper that keeps segmented sends within the kernel's size limit. quinn batches ten packets regardless of
/// their size; above 6.5 KB per packet the kernel rejects the batch and all ten are lost.
#[derive(Debug)]
pub(super) struct Segmented {
    inner: Arc<dyn AsyncUdpSocket>,
    /// Largest packet size seen in a segmented send. It grows as MTU discovery finds larger sizes.
    largest: AtomicUsize,
    packets_received: usize,
}

impl Segmented {
    pub(super) fn new(inner: Arc<dyn AsyncUdpSocket>, udp_bytes_max: u16) -> Self {
        let in_one = (SEGMENTED_BYTES_MAX + 1).div_ceil(usize::from(udp_bytes_max)) + 1;
        let packets_received = inner.max_receive_segments().min(in_one).max(1);
        Self { inner, largest: AtomicUsize::new(1), packets_received }
    }

    /// Splits a batch that exceeds the kernel's limit for one send into several sends. `packet` is the size of each
    /// packet. Needed only for the few batches that quinn built before this wrapper had seen packets of that size.
    fn split(&self, transmit: &Transmit, packet: usize) -> io::Result<()> {
        let together = (SEGMENTED_BYTES_MAX / packet).max(1) * packet;
        for (at, contents) in transmit.contents.chunks(together).enumerate() {
            let part = Transmit {
                destination: transmit.destination,
                ecn: transmit.ecn,
                contents,
                segment_size: Some(packet),
                src_ip: transmit.src_ip,
            };
            match self.inner.try_send(&part) {
                // Returning `WouldBlock` now would make quinn resend the whole batch. Drop the rest; QUIC retransmits
                // it.
                Err(error) if at > 0 && error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                other => other?,
            }
        }
        Ok(())
    }
}

impl AsyncUdpSocket for Segmented {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        if let Some(packet) = transmit.segment_size {
            if packet > self.largest.load(Ordering::Relaxed) {
                self.largest.store(packet, Ordering::Relaxed);
            }
            if transmit.contents.len() > SEGMENTED_BYTES_MAX {
                return self.split(transmit, packet);
            }
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        let fit = SEGMENTED_BYTES_MAX / self.largest.load(Ordering::Relaxed).max(1);
        self.inner.max_transmit_segments().min(fit).max(1)
    }

    fn max_receive_segments(&self) -> usize {
        self.packets_received
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_capped_by_the_kernel_is_reported_with_its_sysctl() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        assert_eq!(request_buffers(&socket, 16 << 10), Vec::<String>::new());
        // Linux never grants more than half of this, whatever its limits are.
        let wanted = i32::MAX as usize;
        let [receive, send] = &request_buffers(&socket, wanted)[..] else { panic!("expected two warnings") };
        assert!(receive.contains(&format!("net.core.rmem_max={wanted}")), "{receive}");
        assert!(send.contains(&format!("net.core.wmem_max={wanted}")), "{send}");
    }
}
