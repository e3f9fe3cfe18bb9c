//! Connects the lanes to the script interpreters of the Redis frontend, which starts after them.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::Handle;
use crate::data::bundle::Decline;
use crate::data::op::{Key, Op, Response};
use crate::host::locks::lock_anyway as lock;
use crate::node::coordinator::unit::bundle::{Destination, Interpreter, Output};
use crate::node::coordinator::unit::trial::Halt;

/// The interpreter of one lane. An empty slot declines every script.
#[derive(Default)]
pub(crate) struct InterpreterSlot(Mutex<Option<Arc<dyn Interpreter>>>);

impl InterpreterSlot {
    pub fn fill(&self, interpreter: Arc<dyn Interpreter>) {
        *lock(&self.0) = Some(interpreter);
    }
}

impl Interpreter for InterpreterSlot {
    fn run(
        &self,
        call: &Bytes,
        declared: &[Key],
        wall_ms: u64,
        request: &mut dyn FnMut(Key, Op, Destination) -> Option<Response>,
    ) -> Result<Output, Halt> {
        lock(&self.0).as_ref().ok_or(Decline::NotNow)?.run(call, declared, wall_ms, request)
    }
}

impl Handle {
    /// Returns one slot for each lane.
    pub(crate) fn interpreters(&self) -> &[Arc<InterpreterSlot>] {
        &self.inner.interpreters
    }
}
