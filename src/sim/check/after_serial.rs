//! Checks that an acknowledged serial write is in the past for plain requests at a strict quorum.
//!
//! One client uses each `Z` key, and sends a request only after the previous one was answered. Every read must therefore
//! give the sequential model's reply, unless a loss of data can have hidden one of the writes.

use std::collections::BTreeMap;

use super::attempts::has_one_effect;
use super::model::Model;
use super::{Reader, may_loss_hide};
use crate::data::op::Key;
use crate::sim::exemption::Exemption;
use crate::sim::world::World;

pub(crate) fn check(world: &World) -> Result<(), String> {
    let mut keys = BTreeMap::<&Key, Vec<usize>>::new();
    for number in world.levels.calls.keys() {
        let key = &world.history.calls[*number].request.key;
        if key.bytes.starts_with(b"Z") {
            keys.entry(key).or_default().push(*number);
        }
    }
    keys.into_iter().try_for_each(|(key, calls)| replay(world, key, &calls))
}

fn replay(world: &World, key: &Key, calls: &[usize]) -> Result<(), String> {
    let (mut model, mut writes) = (Model::default(), Vec::new());
    for number in calls {
        let call = &world.history.calls[*number];
        let Some(answer) = &world.levels.calls[number].answer else { break };
        let may_run_twice = !call.op().is_read()
            && call.tries > 1
            && !world.levels.calls[number].is_serial
            && !has_one_effect(world, call);
        if !call.op().is_read() {
            writes.push(call);
        }
        let is_plain_read = call.op().is_read() && !world.levels.calls[number].is_serial;
        let reader = if is_plain_read { Reader::Strict } else { Reader::AnyMajority };
        let is_hidden = writes.iter().any(|write| may_loss_hide(world, write, reader, (write.begun_us, call.ended_us)));
        if may_run_twice || world.exempts(Exemption::CopyLost, call, is_hidden) {
            break;
        }
        let expected = model.run(call.op(), None, 0);
        if call.op().is_read() && answer.result != expected {
            return Err(format!("{key:?} is {model:?} after the calls {calls:?}, but call {number} gets {answer:?}"));
        }
    }
    Ok(())
}
