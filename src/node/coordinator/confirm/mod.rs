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

use std::collections::BTreeMap;

use self::confirmation::Confirmation;
use crate::data::id::{NodeId, Partition};
use crate::data::op::Response;
use crate::wire::message::Ticket;

/// The confirmations of one shard.
#[derive(Default)]
pub(crate) struct Confirmer {
    rounds: round::Rounds,
    questions: confirmation::Questions,
    /// The time of arrival and the confirmation of each probe: the request that checks an owner before a unit sends its bundle.
    probes: BTreeMap<(Partition, u64), (u64, Confirmation)>,
    interruption: doubts::Interruption,
    vouchers: voucher::Vouchers,
    zone_vouchers: zone_voucher::ZoneVouchers,
    zone_replies: zone_reply::ZoneReplies,
    /// A limit on the entries of a session token besides its size, with which tests make tokens fold early.
    session_entries_max: Option<usize>,
}

/// An owner's reply to a forwarded request, which has come ahead of the ordinary one and may now go to the client.
pub(super) struct OwnerReply {
    pub from: NodeId,
    pub ticket: Ticket,
    pub response: Response,
}

impl Confirmer {
    #[inline]
    pub(super) fn rounds(&self) -> &round::Rounds {
        &self.rounds
    }

    pub(super) fn rounds_mut(&mut self) -> &mut round::Rounds {
        &mut self.rounds
    }

    /// Returns the time of the earliest timer, apart from those of the rounds.
    #[inline]
    pub(super) fn due_us(&self) -> Option<u64> {
        self.zone_vouchers.due_us.into_iter().chain(self.zone_replies.due_us).min()
    }

    pub(crate) fn limit_session_entries(&mut self, count: usize) {
        self.session_entries_max = Some(count);
    }

    /// Forgets the requests that have all just failed.
    pub(super) fn stop(&mut self) {
        (self.questions, self.zone_vouchers, self.zone_replies) = Default::default();
    }
}
