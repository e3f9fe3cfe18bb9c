//! Keeps interpreters between runs, because building one costs as much as several commands.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::Mutex;

use mlua::{Function, Lua, ffi};

use crate::data::unit::ScriptId;
use crate::host::locks::lock_anyway as lock;

/// The most idle interpreters of a node, and the most memory and compiled scripts of each.
const IDLE_MAX: usize = 64;
const BYTES_MAX: usize = 512 << 10;
const COMPILED_MAX: usize = 64;
/// A garbage collection only halves the buffer in which Lua concatenates strings, so an interpreter may need several.
const COLLECTIONS_MAX: usize = 6;

/// An interpreter with the sandbox, whose two functions `sandbox.lua` describes.
pub(super) struct Interpreter {
    pub lua: Lua,
    pub protected_call: Function,
    pub reset: Function,
    pub compiled: BTreeMap<ScriptId, Function>,
}

/// The idle interpreters of one lane, or of the script threads of one node.
#[derive(Default)]
pub(in crate::api::resp) struct Pool(Mutex<Vec<Interpreter>>);

impl Pool {
    pub(super) fn take(&self) -> Option<Interpreter> {
        lock(&self.0).pop()
    }

    /// Keeps an interpreter whose run has ended, unless that run has changed it or it exceeds a limit.
    pub(super) fn keep(&self, interpreter: Interpreter) {
        let Interpreter { lua, reset, compiled, .. } = &interpreter;
        let is_small = || lua.used_memory() <= BYTES_MAX;
        let is_clean = compiled.len() <= COMPILED_MAX && reset.call(()).unwrap_or(false);
        if is_clean && (is_small() || (0..COLLECTIONS_MAX).any(|_| lua.gc_collect().is_ok() && is_small())) {
            let mut idle = lock(&self.0);
            if idle.len() < IDLE_MAX {
                idle.push(interpreter);
            }
        }
    }
}

/// Returns a Lua function that takes a table and a copy of it. The function returns the number of the table's entries, or
/// nothing if the copy lacks one of them. It visits every shared table after each run, so it uses Lua's C API directly.
pub(super) fn count_equal(lua: &Lua) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn count(state: *mut ffi::lua_State) -> c_int {
        let mut entries = 0.0;
        // SAFETY: Both arguments are checked to be tables. Lua gives a C function 20 free slots, and this one uses three.
        // None of the calls allocates, runs a metamethod or raises an error.
        unsafe {
            if ffi::lua_type(state, 1) != ffi::LUA_TTABLE || ffi::lua_type(state, 2) != ffi::LUA_TTABLE {
                return 0;
            }
            ffi::lua_pushnil(state);
            while ffi::lua_next(state, 1) != 0 {
                ffi::lua_pushvalue(state, -2);
                ffi::lua_rawget(state, 2);
                if ffi::lua_rawequal(state, -1, -2) == 0 {
                    return 0;
                }
                ffi::lua_pop(state, 2);
                entries += 1.0;
            }
            ffi::lua_pushnumber(state, entries);
        }
        1
    }
    // SAFETY: `count` is sound for any arguments.
    unsafe { lua.create_c_function(count) }
}
