//! Charges a script's memory to the node's client memory budget, and ends the script if the budget refuses.
//!
//! The interpreter enforces the limit of one script but does not report allocations, and a single instruction can
//! allocate up to that limit. The memory is therefore measured at *checkpoints*, and a script needs a [`TimeSlice`] to run
//! from one checkpoint to the next. There are so few time slices that the memory not yet measured fits in the budget.
//! A script that waits for a time slice or for a command's reply is charged in full.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mlua::Lua;

use super::errors::{out_of_memory, stopped};
use super::time_slices::{Size, TimeSlice, TimeSlices};
use crate::api::resp::limits::memory::{Account, ClientMemory, Threshold};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;

/// The memory that a script may use even when the budget is exhausted.
const GUARANTEED_BYTES: usize = 1 << 20;
/// A script passes its time slice on at the first checkpoint after it has had the time slice for this long.
const SLICE_US: u64 = 1_000;

/// The limits of one run of a script, shared by the interpreter's thread and the task that runs the script's commands.
/// Dropping the meter releases the script's memory.
pub(in crate::api::resp) struct Meter {
    /// The limit on the interpreter's memory, and on each value that the script passes out of the interpreter.
    pub(super) bytes_max: usize,
    slices: Arc<TimeSlices>,
    slice_count: usize,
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
        Self {
            bytes_max,
            slices,
            slice_count: (memory.limit() / 2 / bytes_max.max(1)).max(1),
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
        if usage.slice.as_ref().is_none_or(|(_, since_us)| mono_us() >= since_us + SLICE_US) {
            usage.slice = None;
            let size = if usage.bytes > GUARANTEED_BYTES { Size::Large } else { Size::Small };
            usage.slice = Some((TimeSlice::take(&self.slices, size, self.slice_count), mono_us()));
        }
        self.check_stop()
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
