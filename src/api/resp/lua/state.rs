//! The state of one run of a script, which its interpreter holds meanwhile.

use std::sync::Arc;

use mlua::{AppDataRef, Lua};

use super::meter::Meter;
use super::random::Generator;

/// The state of the current run that the Rust functions behind the Lua libraries use.
pub(super) struct Run {
    pub meter: Arc<Meter>,
    pub random: Generator,
}

impl Run {
    pub fn of(lua: &Lua) -> AppDataRef<'_, Self> {
        lua.app_data_ref().expect("native functions are called only during a run")
    }
}
