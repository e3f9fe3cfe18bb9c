//! Gives the suites the paths of the repository and of the programs, and chooses a RocksDB library.

use std::env;
use std::path::PathBuf;

#[path = "../../packaging/rocksdb/link.rs"]
mod rocksdb;

fn main() {
    rocksdb::main();
    // `OUT_DIR` is `TARGET/PROFILE/build/PACKAGE/HASH/out`, and the programs are in `TARGET/PROFILE`.
    for (name, below, levels) in [("REPOSITORY", "CARGO_MANIFEST_DIR", 2), ("PROGRAMS", "OUT_DIR", 4)] {
        let below = PathBuf::from(env::var_os(below).expect("Cargo sets the variable"));
        println!("cargo:rustc-env={name}={}", below.ancestors().nth(levels).expect("an absolute path").display());
    }
}
