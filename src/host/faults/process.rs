//! Faults that pause or kill the node's own process.

use std::io;

/// Stops all threads of this process with SIGSTOP for `for_ms`, and returns once it resumes. Sockets stay open and the
/// kernel keeps receiving packets.
///
/// A kernel timer sends the SIGCONT. Unlike a child process, a timer cannot be killed separately or signal a reused
/// process ID. It repeats every second until it is deleted, in case it fires before the stop. An external `kill -CONT`
/// ends the pause early.
pub fn pause(for_ms: u64) -> io::Result<()> {
    // SAFETY: all zeroes is a valid value of this plain C struct.
    let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
    event.sigev_notify = libc::SIGEV_SIGNAL;
    event.sigev_signo = libc::SIGCONT;
    let mut timer: libc::timer_t = std::ptr::null_mut();
    // SAFETY: both pointers are to live locals; the timer is deleted below on every path.
    check(unsafe { libc::timer_create(libc::CLOCK_MONOTONIC, &mut event, &mut timer) })?;
    let time = libc::itimerspec {
        it_value: libc::timespec { tv_sec: (for_ms / 1_000) as _, tv_nsec: (for_ms % 1_000 * 1_000_000) as _ },
        it_interval: libc::timespec { tv_sec: 1, tv_nsec: 0 },
    };
    // SAFETY: `timer` was created above, `time` is live, and the old value is not requested. `raise` touches no memory
    // and returns only after the process has stopped and resumed, so the timer is not deleted too early.
    unsafe {
        let stopped = check(libc::timer_settime(timer, 0, &time, std::ptr::null_mut()))
            .and_then(|()| check(libc::raise(libc::SIGSTOP)));
        libc::timer_delete(timer);
        stopped
    }
}

/// Kills the process with SIGKILL, without flushing the store or notifying peers.
pub fn kill() -> ! {
    // SAFETY: `raise` touches no memory.
    unsafe { libc::raise(libc::SIGKILL) };
    // Not reached: this signal cannot be caught, blocked or ignored.
    std::process::abort()
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
