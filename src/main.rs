//! Parse, run, exit code.

use std::process::ExitCode;

// It serves RocksDB too. What is freed is what it gives out next, and still in the processor's cache: a `SET` takes 9 % less CPU than with mimalloc,
// which goes through a whole page first, and than with glibc's, which also locks where one thread frees what another made.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

// Where the kernel gives huge pages unasked, they cost a node memory and gave nothing that could be measured.
// SAFETY: jemalloc reads its settings by this name, as a pointer to text that ends with a zero byte; its own definition is a weak one.
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 10] = b"thp:never\0";

fn main() -> ExitCode {
    tidewater::cli::main()
}
