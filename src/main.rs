//! The `tidewater` binary: selects the allocator and runs the command line.

use std::process::ExitCode;

// RocksDB uses this allocator too. jemalloc reuses the most recently freed block first, while it is still in the CPU
// cache. A `SET` takes 9 % less CPU than with mimalloc (which cycles through a whole page first) or glibc (which also
// takes a lock when one thread frees another thread's allocation).
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

// Disables transparent huge pages: they increased a node's memory use without a measurable speed-up.
// Keeps freed blocks of 8 MiB or more for reuse, like smaller ones. Each copy of a large value would otherwise fault its
// pages in again, which doubles the time for which the value holds its lane.
// SAFETY: jemalloc reads its options from this symbol as a pointer to a NUL-terminated string. Its own definition of
// the symbol is weak.
#[cfg(feature = "jemalloc")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 31] = b"thp:never,oversize_threshold:0\0";

fn main() -> ExitCode {
    tidewater::internal::cli::main()
}
