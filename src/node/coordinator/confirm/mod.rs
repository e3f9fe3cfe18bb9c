//! Establishes that this owner's copy of a key is recent enough for a request, without reading rows from other replicas.
//!
//! A batch's `round` asks other owners for their causal contexts. `light_read` applies the answers to plain reads, and
//! `confirmation` to all other requests. A `voucher` saves that round trip, because the owner that
//! forwards a write sends its context along. `unshared` covers the opposite direction: it finds the writes that only this
//! copy has. `bounds` compares a copy with a client's session token or maximum age instead. `doubts` decides whether an
//! addition needs a confirmation at all.
//!
//! `zone_voucher` and `zone_reply` let a request at `LocalQuorum` use a first owner in another zone with one round trip.

pub(super) mod bounds;
pub(super) mod confirmation;
pub(super) mod doubts;
pub(super) mod light_read;
pub(super) mod round;
pub(super) mod unshared;
pub(super) mod voucher;
pub(super) mod zone_reply;
pub(super) mod zone_voucher;
