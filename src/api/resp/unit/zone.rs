//! Runs a transaction on several slots at `local-quorum` with one round trip, if only its first bundle leaves the zone.
//!
//! The driver locks the keys of the later commands in its own zone, and sends that *leading bundle* without a lock. The transaction thus
//! has all its keys while the bundle runs. If a key is busy, no command has run, and the transaction can start again in the usual way.

use super::bundle::Remaining;
use super::locks::KEYS_AT_ONCE;
use super::order::Order;
use super::runner::Runner;
use super::step::{ReadyCommand, Work};
use crate::api::backend::Backend;
use crate::api::resp::plan::RequestOptions;
use crate::api::resp::protocol::outcome::ErrorReply;
use crate::data::bundle::{self, Turn, Verdict};
use crate::data::op::Key;
use crate::host::clock::mono_us;

impl Runner {
    /// Returns true if the first owner of `key` that is up is in another zone.
    fn is_in_other_zone(&self, key: &Key) -> bool {
        let Some(view) = self.backend.member().map(|node| node.view()) else { return false };
        let first = view.coordinators(view.partition_of(&key.bytes)).find(|owner| view.is_up(*owner));
        first.is_some_and(|owner| view.zone_of(owner) != view.zone_of(self.backend.me()))
    }

    /// Runs the leading bundle of a transaction whose sorted `keys` are all dispensable, and keeps the locks for the later commands.
    /// Returns false if no command has run.
    pub(super) async fn run_leading(
        &mut self,
        remaining: &mut Remaining,
        keys: &[Key],
        terms: RequestOptions,
    ) -> Result<bool, ErrorReply> {
        let (far, near): (Vec<Key>, Vec<Key>) = keys.iter().cloned().partition(|key| self.is_in_other_zone(key));
        let is_far = |step: &ReadyCommand| step.keys.iter().any(|key| far.contains(key));
        let count = remaining.steps.iter().take_while(|(_, step)| is_far(step)).count();
        let stays_near = remaining.steps.iter().skip(count).all(|(_, step)| {
            matches!(step.work, Work::Plan(_) | Work::Timed(..)) && step.order == Order::Eventual && !is_far(step)
        });
        let may_lead = count > 0 && stays_near && (1..=KEYS_AT_ONCE).contains(&near.len());
        if !may_lead
            || self.next_terms(remaining).fallback.is_some()
            || self.next_commands(remaining, keys).len() != count
        {
            return Ok(false);
        }
        let mut locks = self.declare(near.clone(), None, terms);
        if !locks.route.try_acquire(&self.backend, near).await? {
            return Ok(false);
        }
        self.check_client()?;
        // The commands are planned again, because their TTLs count from now.
        let (mut commands, sent_us) = (self.next_commands(remaining, keys), mono_us());
        if commands.len() != count {
            return Ok(false);
        }
        commands.iter_mut().for_each(|command| command.releases = true);
        let (work, bundle_terms) = (bundle::Work::Commands(commands.clone()), self.next_terms(remaining));
        let sent = self.send_bundle(Turn::Free { probe: None }, work, bundle_terms).await;
        // The unit that has the bundle's key may be waiting for one of these locks, so the bundle is not sent again.
        if matches!(sent.0, Ok(Verdict::Declined(_))) {
            return Ok(false);
        }
        locks.route.visit(&far);
        locks.route.dispensable = keys.into();
        self.locks = Some(locks);
        self.take_results(remaining, commands, sent, sent_us).await;
        Ok(true)
    }
}
