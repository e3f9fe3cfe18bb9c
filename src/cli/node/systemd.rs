//! The node's side of systemd's notification protocol (sd_notify(3)): readiness, status and the watchdog.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use crate::host::handle::Handle;

/// Liveness checks per watchdog timeout, so that a single late check does not get the node killed.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The time that a waiting node asks for after each attempt to reach other nodes. It covers the rest of the start too.
const START_EXTENSION: Duration = Duration::from_secs(300);
const REPAIR_NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// The most characters in a status. systemd ignores a notification of over 4,096 bytes.
const STATUS_CHARS_MAX: usize = 500;

/// Keeps systemd from ending a start that waits for other nodes, and shows the reason in `systemctl status`.
pub(super) fn extend_start(why: &str) {
    let status: String = why.replace('\n', " ").chars().take(STATUS_CHARS_MAX).collect();
    notify(&format!("STATUS=starting: {status}\nEXTEND_TIMEOUT_USEC={}", START_EXTENSION.as_micros()));
}

/// Keeps systemd from ending a start that repairs the store, which can take hours. The watchdog is still armed if this process
/// has replaced a running one.
pub(super) async fn allow_repair() -> std::convert::Infallible {
    loop {
        extend_start("repairing the store");
        notify("WATCHDOG=1");
        tokio::time::sleep(REPAIR_NOTICE_INTERVAL).await;
    }
}

/// Sends `state` to systemd if it set `NOTIFY_SOCKET` (`Type=notify`). The protocol is best effort.
pub(super) fn notify(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = || -> io::Result<()> {
        let address = match name.as_encoded_bytes() {
            [b'@', abstract_name @ ..] => SocketAddr::from_abstract_name(abstract_name)?,
            _ => SocketAddr::from_pathname(&name)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A service manager that stops reading must not block the node.
        socket.set_nonblocking(true)?;
        socket.send_to_addr(state.as_bytes(), &address)?;
        Ok(())
    };
    if let Err(error) = send() {
        tracing::warn!("cannot send '{state}' to the service manager: {error}");
    }
}

/// Sends keep-alives to systemd's watchdog (`WatchdogSec=`), if it is enabled, for as long as every lane (the task that
/// runs one shard) makes progress. Never returns.
///
/// A keep-alive therefore proves that the runtime schedules tasks and that no lane is stuck. It does not depend on
/// peers or on the store's health, because a restart cures neither a partition nor damaged data.
pub(super) async fn feed_watchdog(node: Handle) {
    let variable = |name| std::env::var(name).ok();
    let (usec, pid) = (variable("WATCHDOG_USEC"), variable("WATCHDOG_PID"));
    let Some(timeout) = watchdog_timeout(usec.as_deref(), pid.as_deref(), std::process::id()) else {
        return std::future::pending().await;
    };
    let mut progress = Progress { at_last_feed: node.lane_heartbeats() };
    loop {
        // The request wakes idle lanes. Its result is no use here: an overloaded lane works, but may not reply in time.
        node.status().await;
        tokio::time::sleep(timeout / CHECKS_PER_TIMEOUT).await;
        match progress.check(node.lane_heartbeats()) {
            Ok(()) => notify("WATCHDOG=1"),
            Err(lane) => tracing::warn!(lane, "a lane makes no progress: not feeding systemd's watchdog"),
        }
    }
}

/// Returns the watchdog timeout from the values of `WATCHDOG_USEC` and `WATCHDOG_PID`, or `None` if the watchdog is off
/// or is meant for another process.
fn watchdog_timeout(usec: Option<&str>, pid: Option<&str>, own_pid: u32) -> Option<Duration> {
    let usec: u64 = usec?.parse().ok().filter(|usec| *usec > 0)?;
    pid.is_none_or(|pid| pid.parse() == Ok(own_pid)).then(|| Duration::from_micros(usec))
}

/// Detects a stalled lane (the task that runs one shard) from each lane's heartbeat counter.
struct Progress {
    at_last_feed: Vec<u64>,
}

impl Progress {
    /// Succeeds if every counter has changed since the last success. Otherwise returns the index of a stalled lane.
    fn check(&mut self, heartbeats: Vec<u64>) -> Result<(), usize> {
        if let Some(lane) = heartbeats.iter().zip(&self.at_last_feed).position(|(now, before)| now == before) {
            return Err(lane);
        }
        self.at_last_feed = heartbeats;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stalled_lane_starves_the_watchdog_until_it_moves() {
        let mut progress = Progress { at_last_feed: vec![0, 0] };
        assert_eq!(progress.check(vec![2, 2]), Ok(()));
        assert_eq!(progress.check(vec![9, 2]), Err(1));
        assert_eq!(progress.check(vec![50, 2]), Err(1));
        assert_eq!(progress.check(vec![50, 4]), Ok(()), "slow lanes need not move within the same check");
        assert_eq!(progress.check(vec![50, 4]), Err(0));
    }

    #[test]
    fn the_watchdog_is_on_only_for_this_process_and_a_valid_timeout() {
        let two_seconds = Some(Duration::from_secs(2));
        assert_eq!(watchdog_timeout(Some("2000000"), None, 7), two_seconds);
        assert_eq!(watchdog_timeout(Some("2000000"), Some("7"), 7), two_seconds);
        for (usec, pid) in [(None, None), (Some("0"), None), (Some("soon"), None), (Some("2000000"), Some("8"))] {
            assert_eq!(watchdog_timeout(usec, pid, 7), None, "{usec:?} {pid:?}");
        }
    }
}
