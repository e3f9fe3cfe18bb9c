//! Asks the kernel whether a thread of this process is runnable, or is blocked on something other than a CPU.

/// The kernel's ID of a thread. 0 stands for no thread.
pub(super) type ThreadId = i32;

/// Returns the ID of the calling thread. Only a thread's first call enters the kernel.
pub(super) fn current_thread() -> ThreadId {
    // SAFETY: gettid takes no arguments and accesses no memory.
    thread_local!(static ID: ThreadId = unsafe { libc::syscall(libc::SYS_gettid) } as ThreadId);
    ID.with(|id| *id)
}

/// One sample of a thread's use of the CPU.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ThreadActivity {
    /// True if the thread is running or waits for a CPU, as it also does while its CPU quota is used up.
    pub is_runnable: bool,
    /// The thread's CPU time so far, in clock ticks.
    pub cpu_ticks: u64,
}

impl ThreadActivity {
    /// Samples a thread without touching any disk. Returns `None` if the thread does not exist or `/proc` is missing.
    pub(super) fn of(thread: ThreadId) -> Option<Self> {
        let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).ok()?;
        // The second field is the thread's name in parentheses and may contain any character; the last ')' ends it.
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let is_runnable = fields.next()? == "R";
        let cpu_ticks = fields.skip(10).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()?;
        Some(Self { is_runnable, cpu_ticks })
    }
}
