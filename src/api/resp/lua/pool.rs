//! Keeps interpreters between runs, because building one costs as much as several commands.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mlua::{Function, Lua};

use crate::host::locks::lock_anyway as lock;
use crate::wire::unit::ScriptId;

/// The most idle interpreters of a node, and the most memory and compiled scripts of each.
const IDLE_MAX: usize = 64;
const BYTES_MAX: usize = 512 << 10;
const COMPILED_MAX: usize = 64;

/// An interpreter with the sandbox, whose two functions `sandbox.lua` describes.
pub(super) struct Interpreter {
    pub lua: Lua,
    pub protected_call: Function,
    pub reset: Function,
    pub compiled: BTreeMap<ScriptId, Function>,
}

/// The idle interpreters of one node.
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
        if is_clean && (is_small() || lua.gc_collect().is_ok() && is_small()) {
            let mut idle = lock(&self.0);
            if idle.len() < IDLE_MAX {
                idle.push(interpreter);
            }
        }
    }
}
