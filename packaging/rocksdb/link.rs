//! The part of the build scripts that chooses between the two RocksDB libraries of `use.sh`.
//!
//! Cargo gives every profile the same `ROCKSDB_LIB_DIR`. If that directory has a `prebuilt` folder, development builds
//! link the shared library in it. That library lacks hardware CRC32, so optimized builds link the compiled one.

use std::env;
use std::path::PathBuf;
use std::process::Command;

pub(crate) fn main() {
    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    let Some(directory) = env::var_os("ROCKSDB_LIB_DIR").map(PathBuf::from) else { return };
    let prebuilt = directory.join("prebuilt");
    if env::var_os("CARGO_FEATURE_ROCKS").is_none() {
        return;
    }
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        // The linker ignores a missing folder, so this output still holds if the folder appears later.
        println!("cargo:rustc-link-search=native={}", prebuilt.display());
        // The folder also has the newer C++ runtime that the library needs.
        println!("cargo:rustc-link-arg=-Wl,-rpath,{}", prebuilt.display());
    } else if prebuilt.is_dir() && !directory.join("librocksdb.a").exists() {
        let compiled = Command::new("bash").arg(directory.join("compile.sh")).status();
        assert!(
            compiled.is_ok_and(|status| status.success()),
            "cannot compile RocksDB; run `make setup-optimized` to see why"
        );
    }
}
