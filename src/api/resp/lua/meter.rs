//! Charges a script's memory to the node's client memory budget, and ends the script if the budget refuses.
//!
//! The interpreter enforces the limit of one script but does not report allocations, and a single instruction can
//! allocate up to that limit. The memory is therefore measured at *checkpoints*, and a script needs a [`TimeSlice`] to run
//! from one checkpoint to the next. There are so few time slices that the memory not yet measured fits in the budget.
//! A script that waits for a time slice or for a command's reply is charged in full.
//!
//! A script in a lane must not wait. It takes no time slice, and is stopped before it outgrows its guaranteed memory.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use mlua::Lua;

use super::errors::{NO_MEMORY, out_of_memory, stopped};
use super::time_slices::{Size, TimeSlice, TimeSlices};
use crate::api::resp::limits::memory::{Account, ClientMemory, Threshold};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;

/// The memory that a script may use even when the budget is exhausted.
const GUARANTEED_BYTES: usize = 1 << 20;
/// A script passes its time slice on at the first checkpoint after it has had the time slice for this long.
const SLICE_US: u64 = 1_000;
/// The most instructions of a script in a lane.
const BRIEF_INSTRUCTIONS: u64 = 50_000;

/// The way in which a script shares the processor.
enum Pace {
    /// The script has a thread, and needs one of `count` time slices.
    Sliced { slices: Arc<TimeSlices>, count: usize },
    /// The script occupies a lane. `until_us` bounds its time too, because one instruction can copy a long string.
    Brief { instructions: AtomicU64, until_us: u64 },
}

/// The limits of one run of a script, shared by the interpreter's thread and the task that runs the script's commands.
/// Dropping the meter releases the script's memory.
pub(in crate::api::resp) struct Meter {
    /// The limit on the interpreter's memory, and on each value that the script passes out of the interpreter.
    pub(super) bytes_max: usize,
    pace: Pace,
    is_stopped: AtomicBool,
    /// True if the script was stopped because the budget refused it memory.
    is_denied: AtomicBool,
    has_written: AtomicBool,
    /// Only the interpreter's thread locks this, and it keeps the lock while it waits for a time slice.
    usage: Mutex<Usage>,
}

struct Usage {
    account: Account,
    /// The script's memory at its last checkpoint.
    bytes: usize,
    /// The script's time slice, and the time at which the script took it.
    slice: Option<(TimeSlice, u64)>,
}

impl Meter {
    pub fn new(bytes_max: usize, memory: Arc<ClientMemory>, slices: Arc<TimeSlices>) -> Self {
        let count = (memory.limit() / 2 / bytes_max.max(1)).max(1);
        Self::at_pace(bytes_max, memory, Pace::Sliced { slices, count })
    }

    /// Returns the limits of a run in a lane, which ends at the monotonic time `until_us` at the latest.
    pub fn brief(bytes_max: usize, memory: Arc<ClientMemory>, until_us: u64) -> Self {
        Self::at_pace(
            bytes_max.min(GUARANTEED_BYTES),
            memory,
            Pace::Brief { instructions: AtomicU64::new(0), until_us },
        )
    }

    fn at_pace(bytes_max: usize, memory: Arc<ClientMemory>, pace: Pace) -> Self {
        Self {
            bytes_max,
            pace,
            is_stopped: AtomicBool::new(false),
            is_denied: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
            usage: Mutex::new(Usage { account: Account::new(memory), bytes: 0, slice: None }),
        }
    }

    /// Ends the script at its next checkpoint.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Records that the script has changed data. A client cannot safely retry such a script, so it may grow until
    /// other clients hold the whole budget. Other scripts leave half of the budget to large commands and replies.
    pub fn record_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    pub(super) fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::Relaxed)
    }

    /// Charges the interpreter's memory and `outside_bytes`, and blocks until the script has a time slice. Fails if the script
    /// must end.
    pub(super) fn checkpoint(&self, lua: &Lua, outside_bytes: usize) -> mlua::Result<()> {
        let mut usage = lock(&self.usage);
        self.charge(&mut usage, lua.used_memory() + outside_bytes)?;
        match &self.pace {
            Pace::Brief { until_us, .. } if mono_us() >= *until_us => self.stop(),
            Pace::Sliced { slices, count }
                if usage.slice.as_ref().is_none_or(|(_, since_us)| mono_us() >= since_us + SLICE_US) =>
            {
                usage.slice = None;
                let size = if usage.bytes > GUARANTEED_BYTES { Size::Large } else { Size::Small };
                usage.slice = Some((TimeSlice::take(slices, size, *count), mono_us()));
            }
            _ => {}
        }
        self.check_stop()
    }

    /// Like [`Self::checkpoint`], after the script has executed `count` further instructions.
    pub(super) fn advance(&self, lua: &Lua, count: u64) -> mlua::Result<()> {
        if let Pace::Brief { instructions, .. } = &self.pace
            && instructions.fetch_add(count, Ordering::Relaxed) >= BRIEF_INSTRUCTIONS
        {
            self.stop();
        }
        self.checkpoint(lua, 0)
    }

    /// Returns true if the script or its client may see the error `text`. A lack of memory stops a brief run instead,
    /// because the script has a right to more.
    pub(super) fn may_report(&self, text: &str) -> bool {
        if matches!(self.pace, Pace::Brief { .. }) && text.contains(NO_MEMORY) {
            self.stop();
        }
        !self.is_stopped()
    }

    /// Like [`Self::checkpoint`], for a string of `bytes` that is being built outside the interpreter.
    pub(super) fn reserve(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        if bytes > self.bytes_max { Err(out_of_memory()) } else { self.checkpoint(lua, bytes) }
    }

    /// Charges the interpreter's memory and `outside_bytes`, and gives up the script's time slice until its next checkpoint.
    /// Fails if the script must end.
    pub(super) fn pause(&self, lua: &Lua, outside_bytes: usize) -> mlua::Result<()> {
        let mut usage = lock(&self.usage);
        self.charge(&mut usage, lua.used_memory() + outside_bytes)?;
        usage.slice = None;
        Ok(())
    }

    /// Records that the interpreter is closed and only a reply of `reply_bytes` remains. Gives up the script's time slice.
    pub(super) fn finish(&self, reply_bytes: usize) {
        let mut usage = lock(&self.usage);
        if self.charge(&mut usage, reply_bytes).is_err() {
            usage.account.charge(0);
        }
        usage.slice = None;
    }

    /// A script that is refused keeps its time slice, because its uncharged memory exists until its interpreter is closed.
    fn charge(&self, usage: &mut Usage, bytes: usize) -> mlua::Result<()> {
        self.check_stop()?;
        let threshold = if self.has_written.load(Ordering::Relaxed) { Threshold::Reject } else { Threshold::Throttle };
        if bytes > usage.bytes.max(GUARANTEED_BYTES) && !usage.account.allows(bytes, threshold) {
            self.is_denied.store(true, Ordering::Relaxed);
            self.stop();
            return Err(stopped());
        }
        usage.account.charge(bytes);
        usage.bytes = bytes;
        Ok(())
    }

    /// Fails if the script must end.
    pub(super) fn check_stop(&self) -> mlua::Result<()> {
        if self.is_stopped() { Err(stopped()) } else { Ok(()) }
    }
}
