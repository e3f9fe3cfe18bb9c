//! Checks that an acknowledged serial write is in the past for plain requests at a strict quorum.
//!
//! One client uses each `Z` key, and sends a request only after the previous one was answered. Every read must therefore
//! give the sequential model's reply, unless a node has lost data meanwhile.

use std::collections::BTreeMap;

use super::attempts::has_one_effect;
use super::model::Model;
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
    let (mut model, begun_us) = (Model::default(), world.history.calls[calls[0]].begun_us);
    for number in calls {
        let call = &world.history.calls[*number];
        let Some(answer) = &world.levels.calls[number].answer else { break };
        let may_run_twice = !call.op().is_read()
            && call.tries > 1
            && !world.levels.calls[number].is_serial
            && !has_one_effect(world, call);
        if may_run_twice
            || world.exempts(
                Exemption::CopyLost,
                call,
                super::has_holder_lost_data(world, key, begun_us, call.ended_us),
            )
        {
            break;
        }
        let expected = model.run(call.op(), None);
        if call.op().is_read() && answer.result != expected {
            return Err(format!("{key:?} is {model:?} after the calls {calls:?}, but call {number} gets {answer:?}"));
        }
    }
    Ok(())
}
