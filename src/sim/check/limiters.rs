//! A rate limiter's key always expires.
//!
//! Clients add to a key, and a client that receives the reply 1 sets the key's TTL. After the last window has passed, the
//! key must be gone. A key is exempt if one of its requests failed, was retried or had a degraded quorum: the client that
//! should have set the TTL may then have missed its reply, or the TTL may have missed the write.

use super::super::history::{Call, End};
use super::super::world::World;
use super::Objects;

pub(crate) fn check(world: &World, objects: &Objects) -> Result<(), String> {
    let is_clean = |call: &Call| {
        let receipt = call.receipt.as_ref().filter(|receipt| !receipt.is_degraded());
        call.end == End::Acked && call.tries == 1 && receipt.is_some()
    };
    for (key, object) in objects.iter().filter(|(key, _)| key.bytes.starts_with(b"l")) {
        let mut calls = world.history.mutations(b'l').filter(|(_, call)| call.request.key == *key);
        if object.is_visible(u64::MAX) && calls.all(|(_, call)| is_clean(call)) {
            return Err(format!("{key:?} has no TTL and never expires; rows {object:?}"));
        }
    }
    Ok(())
}
