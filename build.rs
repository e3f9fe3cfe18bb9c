//! Compiles Lua 5.1 with the string hash of `src/api/resp/lua/string_hash.h`, and chooses a RocksDB library.

use std::env;

#[path = "packaging/rocksdb/link.rs"]
mod rocksdb;

const FOLDER: &str = "src/api/resp/lua";
const HEADER: &str = "string_hash.h";

fn main() {
    rocksdb::main();
    println!("cargo:rerun-if-changed={FOLDER}/{HEADER}");
    // `lua_src` takes compiler flags only from the environment.
    let flags = format!("{} -I{FOLDER} -DLUA_USER_H=<{HEADER}>", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: this process has only one thread.
    unsafe { env::set_var("CFLAGS", flags) };
    let lua = lua_src::Build::new().opt_level("2").debug(false).build(lua_src::Lua51);
    println!("cargo:rustc-link-search=native={}", lua.lib_dir().display());
    for library in lua.libs() {
        // The linker reads this library before `mlua`, so it does not know yet which functions are needed.
        println!("cargo:rustc-link-lib=static:+whole-archive={library}");
    }
}
