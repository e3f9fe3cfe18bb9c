//! Asks an owner to leave the garbage out of its rows. The request travels as a digest that no rows have, so an owner that does
//! not know it sends all its rows, which serves the coordinator too.

/// The digest's upper bits. The lower 64 hold the coordinator's time, and the next one says whether expired entries are left out.
const RESERVED: u128 = u128::MAX << 65;
const OMITS_EXPIRED: u128 = 1 << 64;

pub(crate) fn encode(omits_expired: bool, wall_ms: u64) -> u128 {
    RESERVED | u128::from(wall_ms) | if omits_expired { OMITS_EXPIRED } else { 0 }
}

pub(crate) fn decode(digest: u128) -> Option<(bool, u64)> {
    (digest >= RESERVED).then_some((digest & OMITS_EXPIRED != 0, digest as u64))
}
