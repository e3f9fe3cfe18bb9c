//! A UDP socket for quinn that needs fewer system calls and wake-ups than quinn's own tokio socket:
//!
//! - The socket is polled for writability only while the send buffer is full. Otherwise every sent packet would free
//!   buffer space and wake the process.
//! - A read that returns fewer packets than requested has drained the queue, so it is not repeated just to get
//!   `WouldBlock`.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The most system calls for one send. On a socket that reports closed ports, the error of an earlier packet fails the next
/// send, whatever its destination.
const SENDS_MAX: usize = 4;

pub(super) struct Udp {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Set when a send found the kernel's buffer full; cleared when a poller starts waiting for writability.
    is_full: AtomicBool,
}

impl Udp {
    /// Makes `socket` non-blocking and registers it with Tokio. Must be called within a Tokio runtime.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let state = UdpSocketState::new((&socket).into())?;
        let socket = watch(socket, Interest::READABLE)?;
        Ok(Self { socket, state, is_full: AtomicBool::new(false) })
    }
}

pub(super) fn watch(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    // SAFETY: a standard library socket owns its descriptor until it is dropped, and this module never replaces the
    // socket.
    Ok(unsafe { AsyncFd::register_with_interest(socket, interest) }?)
}

impl fmt::Debug for Udp {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.debug_tuple("Udp").field(self.socket.get_ref()).finish()
    }
}

impl AsyncUdpSocket for Udp {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller { udp: self, awaited: None })
    }

    fn try_send(&self, transmit: &Transmit) -> io::Result<()> {
        if (1..SENDS_MAX).any(|_| self.state.try_send(self.socket.get_ref().into(), transmit).is_ok()) {
            return Ok(());
        }
        let result = self.state.send(self.socket.get_ref().into(), transmit);
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        result
    }

    fn poll_recv(
        &self,
        context: &mut Context,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            // The guard covers only readiness seen so far. Clearing it below does not lose packets that arrive later.
            let mut ready = ready!(self.socket.poll_read_ready(context))?;
            match self.state.recv(self.socket.get_ref().into(), buffers, meta) {
                Ok(count) => {
                    if count < buffers.len() {
                        ready.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                // The error concerns an earlier send, for example to a closed port. `closed_ports` reports that.
                Err(_) => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

/// A poller that waits for space in the socket's send buffer.
#[derive(Debug)]
struct WritePoller {
    udp: Arc<Udp>,
    /// A duplicate of the socket, registered for writability only while this poller waits.
    awaited: Option<AsyncFd<UdpSocket>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let awaited = match &this.awaited {
            Some(awaited) => awaited,
            None => {
                // This poller may consume a flag set by another connection's send. That connection then fails one more
                // send, sets the flag again and waits too.
                let is_full = &this.udp.is_full;
                if !is_full.load(Ordering::Relaxed) || !is_full.swap(false, Ordering::Relaxed) {
                    return Poll::Ready(Ok(()));
                }
                let same = this.udp.socket.get_ref().try_clone();
                match same.and_then(|same| watch(same, Interest::WRITABLE)) {
                    Ok(awaited) => this.awaited.insert(awaited),
                    // For example, too many open files. An error would close the link, so poll again instead.
                    Err(_) => {
                        is_full.store(true, Ordering::Relaxed);
                        context.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                }
            }
        };
        let result = ready!(awaited.poll_write_ready(context)).map(drop);
        this.awaited = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;
    use crate::net::closed_ports::ClosedPorts;

    fn packet(to: SocketAddr, contents: &[u8]) -> Transmit<'_> {
        Transmit { destination: to, ecn: None, contents, segment_size: None, src_ip: None }
    }

    async fn receive(socket: &Udp) -> usize {
        let mut bytes = [[0; 100]; 4];
        let mut buffers = bytes.each_mut().map(|bytes| IoSliceMut::new(bytes));
        let mut meta = [RecvMeta::default(); 4];
        let received = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta));
        tokio::time::timeout(Duration::from_secs(10), received).await.expect("a packet comes").unwrap()
    }

    #[tokio::test]
    async fn a_closed_port_is_reported_and_costs_no_packet_to_another() {
        let [own, live, closed] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        // A connected socket keeps its port, which is closed to all other senders.
        closed.connect(live.local_addr().unwrap()).unwrap();
        let ports = ClosedPorts::of(&own).unwrap();
        let (own, live) = (Udp::new(own).unwrap(), Udp::new(live).unwrap());
        for _ in 0..3 {
            own.try_send(&packet(closed.local_addr().unwrap(), b"lost")).unwrap();
            own.try_send(&packet(live.local_addr().unwrap(), b"hello")).unwrap();
            assert_eq!(receive(&live).await, 1);
            let reported = tokio::time::timeout(Duration::from_secs(10), ports.next()).await.expect("a report comes");
            assert_eq!(reported.unwrap(), closed.local_addr().unwrap());
        }
    }

    #[tokio::test]
    async fn packets_are_received_whether_they_arrive_before_or_during_the_wait() {
        let bind = || Arc::new(Udp::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let (one, two) = (bind(), bind());
        let to = two.local_addr().unwrap();
        for round in 0..100 {
            let count = 1 + round % 9;
            let sender = one.clone();
            let send = async move {
                if round % 2 == 0 {
                    tokio::task::yield_now().await;
                }
                for _ in 0..count {
                    sender.try_send(&packet(to, b"hello")).unwrap();
                }
            };
            let receive = async {
                let mut received = 0;
                while received < count {
                    received += receive(&two).await;
                }
                assert_eq!(received, count);
            };
            tokio::join!(send, receive);
        }
    }

    #[tokio::test]
    async fn a_blocked_sender_is_woken_when_the_buffer_has_space() {
        let socket = Arc::new(Udp::new(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap());
        let mut poller = socket.clone().create_io_poller();
        for _ in 0..3 {
            poll_fn(|context| poller.as_mut().poll_writable(context)).await.unwrap();
            socket.is_full.store(true, Ordering::Relaxed);
        }
        let writable = poll_fn(|context| poller.as_mut().poll_writable(context));
        tokio::time::timeout(Duration::from_secs(10), writable).await.expect("the socket becomes writable").unwrap();
        assert!(!socket.is_full.load(Ordering::Relaxed), "the poller cleared the flag");
    }
}
