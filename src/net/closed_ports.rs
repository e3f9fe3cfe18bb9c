//! Reports the addresses at which a socket's packets have found no process (ICMP "port unreachable").
//!
//! The machine of a killed process says so within one round trip, whereas silence could also be a pause. Linux keeps these
//! errors in a queue that shares the socket's receive buffer, so the owner of a [`ClosedPorts`] must keep reading it.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use socket2::SockAddr;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::udp::watch;

/// The socket options, and also the control messages, of the error queue. An IPv6 socket needs both, as it serves IPv4 too.
const ERROR_OPTIONS: [(libc::c_int, libc::c_int); 2] =
    [(libc::IPPROTO_IP, libc::IP_RECVERR), (libc::IPPROTO_IPV6, libc::IPV6_RECVERR)];

/// The error queue of a socket. It keeps the socket's port bound.
pub(crate) struct ClosedPorts(AsyncFd<UdpSocket>);

impl ClosedPorts {
    /// Must be called within a Tokio runtime.
    pub(super) fn of(socket: &UdpSocket) -> io::Result<Self> {
        let (on, bytes): (libc::c_int, _) = (1, size_of::<libc::c_int>() as libc::socklen_t);
        for (level, name) in ERROR_OPTIONS {
            // SAFETY: the pointer is to a live integer of the stated size. A socket that refuses the option reports nothing.
            unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), bytes) };
        }
        Ok(Self(watch(socket.try_clone()?, Interest::ERROR)?))
    }

    /// Returns the destination of the next packet that has found its port closed.
    pub(crate) async fn next(&self) -> io::Result<SocketAddr> {
        loop {
            if let Some(address) = self.0.async_io(Interest::ERROR, take_error).await? {
                return Ok(address);
            }
        }
    }
}

/// Removes one error from the queue. Returns `None` for any other error than a closed port, such as an unreachable host.
fn take_error(socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
    let mut control = [0_u64; 64];
    // SAFETY: the header points to live, aligned buffers of the stated sizes. The kernel fills in the address and whole
    // control messages, and one of `ERROR_OPTIONS` begins with a `sock_extended_err`.
    let (is_closed, address) = unsafe {
        SockAddr::try_init(|name, name_bytes| {
            let mut header: libc::msghdr = std::mem::zeroed();
            header.msg_name = name.cast();
            header.msg_namelen = *name_bytes;
            header.msg_controllen = size_of_val(&control) as _;
            header.msg_control = control.as_mut_ptr().cast();
            if libc::recvmsg(socket.as_raw_fd(), &mut header, libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT) < 0 {
                return Err(io::Error::last_os_error());
            }
            *name_bytes = header.msg_namelen;
            let mut message = libc::CMSG_FIRSTHDR(&header);
            while !message.is_null() {
                if ERROR_OPTIONS.contains(&((*message).cmsg_level, (*message).cmsg_type)) {
                    let error = libc::CMSG_DATA(message).cast::<libc::sock_extended_err>().read_unaligned();
                    return Ok(error.ee_errno == libc::ECONNREFUSED.cast_unsigned());
                }
                message = libc::CMSG_NXTHDR(&header, message);
            }
            Ok(false)
        })
    }?;
    Ok(address.as_socket().filter(|_| is_closed))
}
