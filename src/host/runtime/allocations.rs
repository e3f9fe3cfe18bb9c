//! The allocator of the unit tests. It counts the allocations of one test, whatever other tests run beside it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

thread_local! {
    // The allocator can use this variable because it needs no lazy initialization and no destructor.
    static CURRENT: Cell<Option<AllocationCounter>> = const { Cell::new(None) };
}

/// Counts allocations and reallocations.
#[derive(Clone, Copy)]
pub(crate) struct AllocationCounter(&'static AtomicUsize);

impl Default for AllocationCounter {
    fn default() -> Self {
        Self(Box::leak(Box::default()))
    }
}

impl AllocationCounter {
    /// Runs `work`, and counts its allocations and those of each [`Thread`](super::Thread) that it starts.
    pub fn count<T>(self, work: impl FnOnce() -> T) -> T {
        count_into(Some(self), work)
    }

    /// Returns the count since the previous call.
    pub fn take(self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// Wraps the work of another thread, so that it uses this thread's current counter.
pub(super) fn inherit<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let counter = CURRENT.get();
    move || count_into(counter, work)
}

fn count_into<T>(counter: Option<AllocationCounter>, work: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(counter);
    let output = work();
    CURRENT.set(outer);
    output
}

fn record() {
    if let Some(counter) = CURRENT.get() {
        counter.0.fetch_add(1, Ordering::Relaxed);
    }
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: Each method passes its arguments unchanged to `System`, which has the same contract.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record();
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record();
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record();
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[test]
fn a_counter_sees_only_its_own_work_on_any_thread() {
    let (counter, allocate) = (AllocationCounter::default(), || drop(std::hint::black_box(Box::new(1))));
    counter.count(allocate);
    allocate();
    assert_eq!(counter.take(), 1);
    std::thread::spawn(counter.count(|| inherit(allocate))).join().unwrap();
    std::thread::spawn(inherit(allocate)).join().unwrap();
    assert_eq!(counter.take(), 1);
}
