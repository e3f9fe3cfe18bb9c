//! The state of one run of a script, which its interpreter holds meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use mlua::{AppDataRef, Lua};

use super::meter::Meter;
use super::random::Generator;
use crate::api::resp::protocol::frame::Frame;

/// The state of the current run that the Rust functions behind the Lua libraries use.
pub(super) struct Run {
    pub meter: Arc<Meter>,
    pub call: Box<dyn Fn(Vec<Bytes>) -> Option<Frame> + Send>,
    pub random: Generator,
}

impl Run {
    pub fn of(lua: &Lua) -> AppDataRef<'_, Self> {
        lua.app_data_ref().expect("native functions are called only during a run")
    }
}
