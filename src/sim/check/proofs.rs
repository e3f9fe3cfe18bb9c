//! Checks each reply of the level workload as its node sends it.
//!
//! 1. The reply has the proof that its terms ask for: a position, an age within the bound, or a token of at most 512 bytes.
//!    The token after a `SET` includes the dot of its latest timestamp.
//! 2. A serial answer rests on a consent that another owner gave after the call began, and uses a plausible time.
//! 3. A retry of a serial write, or of a plain write that ran once, gets the reply and the position of the first attempt.
//!    Under a fault, a node's own resend may end with an unknown outcome instead.
//! 4. If a run has one lasting fault, the nodes that reach a majority answer serial commands within three seconds of it,
//!    and keep answering.
//! 5. A reply meets the level that the request and its policy ask for, unless it has a fallback level and says `degraded`.

use super::receipts;
use crate::data::consistency::Level;
use crate::data::op::{Op, RequestError, Response};
use crate::data::terms::Proof;
use crate::data::token::KeyGroup;
use crate::sim::exemption::Exemption;
use crate::sim::history::Call;
use crate::sim::level_load::has_clock_leap;
use crate::sim::plan::{Kind, NetworkConditions};
use crate::sim::world::World;
use crate::sim::world::level_clients::{Evaluated, LevelCall};

const TOKEN_BYTES_MAX: usize = 512;
/// An attempt that begins this long after a fault must succeed within `ANSWER_US`.
const FAILOVER_US: u64 = 2_000_000;
const ANSWER_US: u64 = 1_000_000;
/// The tolerance for the drift of a clock during a run.
pub(super) const DRIFT_MS: u64 = 200;

/// A reply of node `at` to an attempt that it began to handle at `admitted_us`.
pub(crate) struct Sent<'a> {
    pub at: usize,
    pub admitted_us: u64,
    pub call: &'a Call,
    pub level: &'a LevelCall,
    pub response: &'a Response,
}

impl Sent<'_> {
    /// Returns the checker's name and message if the reply breaks a rule. `answer` is set if the command has run.
    pub fn check(&self, world: &World, answer: Option<&Evaluated>) -> Result<(), (&'static str, String)> {
        let fail = |checker, what: &str| {
            let Self { at, call, level, response, .. } = self;
            Err((checker, format!("node {at} {what}: {response:?} with {answer:?} for {:?}, {level:?}", call.request)))
        };
        if self.must_succeed(world) && (answer.is_none() || world.now_us > self.admitted_us + ANSWER_US) {
            return fail("progress", "reaches a majority, but does not answer in time");
        }
        if self.level.is_serial
            && self.response.result == Err(RequestError::ReplyLost)
            && !self.meets_wrong_clock(world)
            && !self.may_be_resent(world)
        {
            return fail("retries", "has lost the reply to the first attempt");
        }
        if let Err(message) = self.meets_wish(world) {
            return fail("levels", &message);
        }
        match answer {
            Some(answer) if !self.is_complete(&answer.proof) || self.omits_write(world, &answer.proof) => {
                fail("proofs", "gives an insufficient proof")
            }
            Some(answer) if self.level.is_serial && !self.is_backed(world, answer) => {
                fail("proofs", "answers without the required votes, or at a false time")
            }
            Some(answer) if self.contradicts_first(world, answer) => fail("retries", "contradicts the first attempt"),
            _ => Ok(()),
        }
    }

    fn has_settled(&self) -> bool {
        self.level.wish.is_some_and(|wish| wish.fallback.is_some()) && self.response.receipt.is_degraded()
    }

    fn meets_wish(&self, world: &World) -> Result<(), String> {
        let Some(wish) = self.level.wish.filter(|_| self.response.result.is_ok() && !self.has_settled()) else {
            return Ok(());
        };
        let (receipt, mut call) = (&self.response.receipt, self.call.clone());
        call.request.consistency = wish.expected;
        // A maximum age replaces the read level, and the zones decide what their levels need.
        let is_counted = self.level.terms.max_age_ms.is_none()
            && !matches!(wish.expected.read, Level::LocalQuorum | Level::EachQuorum);
        let owners = world.fewest_owners_around(receipt.layout);
        if call.op().is_read() && is_counted && receipt.needed < wish.expected.read.needed(owners).min(owners) {
            return Err("reads at too low a level".to_owned());
        }
        receipts::check(world, self.at, &call, self.response)
    }

    fn is_complete(&self, proof: &Proof) -> bool {
        let terms = &self.level.terms;
        let has_token = || proof.session.as_ref().is_some_and(|token| token.to_string().len() <= TOKEN_BYTES_MAX);
        proof.position.is_some() == self.level.is_serial
            && terms
                .max_age_ms
                .is_none_or(|bound_ms| proof.age_ms.map_or(self.has_settled(), |age_ms| age_ms <= bound_ms))
            && (terms.session.is_none() || has_token())
    }

    fn omits_write(&self, world: &World, proof: &Proof) -> bool {
        let (Some(token), Op::Set { .. }, 1) = (&proof.session, self.call.op(), self.call.tries) else { return false };
        let last = world.ghost.minted(self.call.op_id()).max().filter(|_| world.ghost.is_plain(self.call.op_id()));
        last.is_some_and(|((partition, dot), _)| {
            let dots = token.dots_for(KeyGroup::of(partition, &self.call.request.key));
            let is_folded = token.floor_ms() >= token.time_ms();
            !is_folded && !self.response.receipt.duplicate && dots.without(&[dot].into_iter().collect()) == dots
        })
    }

    fn is_backed(&self, world: &World, answer: &Evaluated) -> bool {
        let (receipt, request) = (&self.response.receipt, &self.call.request);
        let writes = !answer.unchanged && !request.is_read();
        let owners = world.fewest_owners_around(receipt.layout);
        let needed = if writes && request.consistency.write == Level::All { owners } else { owners / 2 + 1 };
        let has_votes = if writes { receipt.fsynced() } else { receipt.owners() } >= usize::from(needed);
        let partition = world.partition_of(&request.key);
        let consented_us = receipt.coordinator.and_then(|node| world.levels.votes.consented_us.get(&(partition, node)));
        let slack_ms = world.plan.skew_ms + DRIFT_MS;
        let times = world.wall_at(self.call.begun_us) - slack_ms..=world.true_ms() + slack_ms;
        let is_recent = (owners == 1 || consented_us >= Some(&self.admitted_us))
            && (answer.proof.time_ms.is_some_and(|time_ms| times.contains(&time_ms)) || self.meets_wrong_clock(world));
        has_votes && is_recent
    }

    fn contradicts_first(&self, world: &World, answer: &Evaluated) -> bool {
        let Some(first) = self.level.first.as_ref().filter(|_| !self.call.op().is_read()) else { return false };
        let is_bound = || match self.level.is_serial {
            // A clock that leaps ahead expires the stored reply.
            true => !first.unchanged || !self.meets_wrong_clock(world),
            false => self.response.receipt.duplicate && !first.unchanged && world.ghost.is_single(self.call.op_id()),
        };
        (first.result != answer.result || first.proof.position != answer.proof.position) && is_bound()
    }

    /// A write that its client never repeats stores no reply, so its node's resend may find none at the next leader.
    fn may_be_resent(&self, world: &World) -> bool {
        let applies = self.call.sole && !world.is_healthy_between(self.admitted_us, world.now_us);
        world.exempts(Exemption::FirstReplyMissing, self.call, applies)
    }

    fn meets_wrong_clock(&self, world: &World) -> bool {
        world.exempts(Exemption::WrongClock, self.call, has_clock_leap(&world.plan))
    }

    fn must_succeed(&self, world: &World) -> bool {
        let (plan, request) = (&world.plan, &self.call.request);
        let [fault] = &plan.faults[..] else { return false };
        let is_zoned = request.consistency.zones > 1 || request.consistency.durable == Some(Level::EachQuorum);
        self.level.is_serial
            && fault.for_us >= 2 * plan.hurt_us
            && plan.weather == NetworkConditions::FAIR
            && (self.at != fault.node || matches!(fault.kind, Kind::Cut | Kind::CutOneWay))
            && self.admitted_us >= fault.at_us + FAILOVER_US
            && world.now_us < plan.hurt_us
            && request.timeout_us >= 2 * ANSWER_US
            && self.admitted_us < self.call.begun_us + plan.op_id_window_ms * 500
            && !matches!(request.consistency.write, Level::All | Level::EachQuorum)
            && !is_zoned
    }
}
