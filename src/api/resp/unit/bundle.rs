//! Sends a script, or consecutive commands of a transaction, to the owner of their slot as one request (`data::bundle`).
//!
//! A bundle of requests never removes or replaces a value after a read, because the driver could not get that read's reply again. A
//! transaction in one slot that does so travels as a list of commands (`one_step`), whose reply the owner stores.

use std::collections::VecDeque;
use std::sync::Arc;

use super::order::{Order, has_policy};
use super::route::Routed;
use super::runner::Runner;
use super::step::{ReadyCommand, Work};
use crate::api::backend::{Backend, has_bug};
use crate::api::dyn_backend::DynBackend;
use crate::api::resp::execute::{self, action_request, send_action};
use crate::api::resp::guarantees::Guarantees;
use crate::api::resp::keys::paged_stream::Paged;
use crate::api::resp::keys::{long_removal, paged_read};
use crate::api::resp::plan::{Plan, RequestOptions};
use crate::api::resp::pop::Source;
use crate::api::resp::protocol::outcome::{Answer, ErrorReply};
use crate::api::resp::pubsub;
use crate::api::resp::recovery::BundledPops;
use crate::data::bundle::{self, Bundle, COMMANDS_MAX, Command, Decline, Turn, Verdict};
use crate::data::choices::Choices;
use crate::data::consistency::{Level, Receipt};
use crate::data::id::OpId;
use crate::data::op::{Key, Op, Outcome, Reply, Request, RequestError, Response};
use crate::data::rerun::Rerun;
use crate::data::terms::Terms;
use crate::data::unit::{Action, LockId};
use crate::host::clock::mono_us;
use crate::host::locks::lock_anyway as lock;
use crate::host::runtime;
use crate::node::coordinator::unit::lock_set::TIMEOUTS_MAX;
use crate::node::coordinator::waited_too_long;
use crate::node::injected_bugs::InjectedBug;
use crate::ring::slot::slot;

/// The most bytes of keys and values in the commands of one bundle.
pub(super) const COMMANDS_BYTES_MAX: usize = 256 << 10;
/// An unfit bundle of at most this many commands is not split. One of its commands is probably unfit by itself.
const UNSPLIT_MAX: usize = 16;

/// The options of a bundle's request.
#[derive(Clone, Copy)]
pub(super) struct BundleTerms {
    pub options: RequestOptions,
    /// The level for which the bundle's writes may settle.
    pub fallback: Option<Level>,
}

/// The verdict on a bundle, or the error that leaves its outcome unknown.
type Sent = (Result<Verdict, RequestError>, Receipt);

/// The commands of a transaction that have yet to run, and the answers of those that have run in a bundle.
pub(super) struct Remaining {
    /// Each command comes with its index in the transaction, and so does each answer.
    pub steps: VecDeque<(usize, ReadyCommand)>,
    pub answers: VecDeque<(usize, Answer)>,
    /// The messages that have been sent. Their receivers are counted at the end, so that they share one round trip.
    pub published: Vec<(usize, pubsub::request::Sent, RequestOptions)>,
    /// Set if the transaction is queued at its keys, and gets each with its first bundle there.
    pub stamp: Option<u64>,
    /// The indexes of the first and the last command that use keys.
    keyed: Option<(usize, usize)>,
    /// The commands with a lower index are sent one by one.
    bundled_from: usize,
    /// The most commands in the next bundle. Each bundle that exceeds its owner's limits halves the number.
    commands_max: usize,
}

impl Remaining {
    pub fn new(steps: Vec<(usize, ReadyCommand)>) -> Self {
        let keyed = || steps.iter().filter(|(_, step)| !step.is_keyless()).map(|(at, _)| *at);
        Self {
            keyed: keyed().next().zip(keyed().next_back()),
            steps: steps.into(),
            answers: VecDeque::new(),
            published: Vec::new(),
            stamp: None,
            bundled_from: 0,
            commands_max: COMMANDS_MAX,
        }
    }
}

/// Returns the error of a write that has run, but whose effect depends on the command with the index `at`.
fn in_doubt(what: &str, at: usize) -> RequestError {
    let missing = vec![format!("the {what} of command {} of its transaction or group", at + 1)];
    RequestError::Timeout { needed: 0, got: 0, missing, mutation: true }
}

/// Returns true for a write that removes or replaces data.
pub(super) fn destroys(op: &Op) -> bool {
    op.only_removes() || matches!(op, Op::Set { .. } | Op::HashSet { .. })
}

/// Returns true if the write `op` may destroy what one of the `earlier` requests has read. A read of a `dispensable` key may be
/// repeated, and must then see no later write.
fn hides_read<'a>(
    earlier: impl Iterator<Item = (&'a Key, &'a Op)>,
    (key, op): (&Key, &Op),
    dispensable: &[Key],
) -> bool {
    if op.is_read() {
        return false;
    }
    let mut reads = earlier.filter(|(_, op)| op.is_read());
    reads.any(|(read, _)| destroys(op) || read == key && dispensable.binary_search(key).is_ok())
}

/// Returns true if a bundle can run the request.
pub(super) fn fits_bundle(backend: &DynBackend, key: &Key, op: &Op, terms: &RequestOptions) -> bool {
    // The owner confirms nothing at level `one`, nor for a possible retry.
    let is_confirmed = terms.consistency.read != Level::Count(1) && terms.op_id.is_none();
    let is_single = Paged::of(op) != Some(Paged::Group) && !(op.is_read() && paged_read::is_whole(op));
    let may_run = !has_policy(backend, key) && key.bytes.len() + op.payload_bytes() <= COMMANDS_BYTES_MAX;
    is_confirmed && is_single && may_run
}

impl Runner {
    /// Returns the key and the operation of a command that a bundle may contain.
    pub(super) fn bundled<'a>(&self, step: &'a ReadyCommand) -> Option<(&'a Key, &'a Op)> {
        let (Work::Plan(Plan::One(key, op, _)) | Work::Timed(Plan::One(key, op, _), ..)) = &step.work else {
            return None;
        };
        let is_plain =
            step.order == Order::Eventual && step.guarantees.promise().is_none() && step.guarantees.if_equal.is_none();
        let keeps_levels = step.levels(&self.backend).0 == step.terms.consistency;
        (is_plain && keeps_levels && fits_bundle(&self.backend, key, op, &step.terms)).then_some((key, op))
    }

    /// Returns the first attempt of a command, for a bundle.
    pub(super) fn command(&self, key: Key, op: Op, terms: &RequestOptions) -> Command {
        let request = execute::request(&self.backend, key, op, terms, 0);
        let Request { key, op, op_id, .. } = long_removal::first_attempt(&self.backend, request);
        Command { key, op, op_id, is_timed: false, releases: false }
    }

    /// Returns the options of the bundle that begins with the next command.
    pub(super) fn next_terms(&self, remaining: &Remaining) -> BundleTerms {
        let (_, step) = &remaining.steps[0];
        BundleTerms { options: step.terms, fallback: step.levels(&self.backend).1 }
    }

    /// Returns the next commands, as far as they may share a bundle.
    pub(super) fn next_commands(&self, remaining: &mut Remaining, dispensable: &[Key]) -> Vec<Command> {
        let (mut commands, budget) = (Vec::<Command>::new(), self.command_budget());
        let (mut common, mut bytes) = (None, 0);
        for (_, step) in remaining.steps.iter_mut().take(remaining.commands_max) {
            let is_planned = self.refresh(&mut step.work).is_ok();
            let Some((key, op)) = self.bundled(step).filter(|_| is_planned) else { break };
            let lock_id = self.locks.as_ref().and_then(|locks| locks.route.lock_id(key));
            let own = (slot(&key.bytes), lock_id, step.levels(&self.backend), step.terms.timeout_us);
            bytes += key.bytes.len() + op.payload_bytes();
            let earlier = commands.iter().map(|earlier| (&earlier.key, &earlier.op));
            if *common.get_or_insert(own) != own
                || bytes > COMMANDS_BYTES_MAX
                || hides_read(earlier, (key, op), dispensable)
                || execute::refusal(key, op, &step.terms, &budget).is_some()
            {
                break;
            }
            let is_timed =
                matches!(step.work, Work::Timed(..)) && !has_bug(&self.backend, InjectedBug::TtlsCountFromQueueing);
            commands.push(Command { is_timed, ..self.command(key.clone(), op.clone(), &step.terms) });
        }
        // A page of the log keeps the writes with such IDs together.
        if let Some(bundle) = commands.iter().find_map(|command| command.op_id) {
            let ids = commands.iter_mut().filter_map(|command| command.op_id.as_mut());
            ids.enumerate().for_each(|(index, op_id)| *op_id = bundle.of_command(index));
        }
        commands
    }

    /// Returns true if all commands that use keys are single requests that may share a bundle, and a repetition of that bundle on the
    /// `dispensable` keys would neither stop halfway nor change the order of the writes to a key. A write that changes nothing stores
    /// no operation ID, so a repetition runs it again, after the later writes. For example, a repeated `HDEL k f` of an absent field
    /// would remove the value that the next command, `HSET k f v`, has stored.
    pub(super) fn is_one_bundle(&self, remaining: &Remaining, dispensable: &[Key]) -> bool {
        let count = remaining.steps.iter().rposition(|(_, step)| !step.is_keyless()).map_or(0, |last| last + 1);
        let steps = remaining.steps.iter().take(count);
        let Some(requests) = steps.map(|(_, step)| self.bundled(step)).collect::<Option<Vec<_>>>() else {
            return false;
        };
        let is_dispensable = |key: &Key| dispensable.binary_search(key).is_ok();
        requests.iter().enumerate().all(|(index, &(key, op))| {
            let (earlier, later) = (&requests[..index], &requests[index + 1..]);
            let is_repeatable = || {
                op.operation().rerun() != Rerun::Irreversible
                    && later.iter().all(|&(other, op)| op.is_read() || other != key && is_dispensable(other))
            };
            !hides_read(earlier.iter().copied(), (key, op), dispensable)
                && (op.is_read() || !is_dispensable(key) || is_repeatable())
        })
    }

    pub(super) async fn send_bundle(&self, turn: Turn, work: bundle::Work, terms: BundleTerms) -> Sent {
        self.send_bundle_as(|| self.backend.op_id(), turn, work, terms).await
    }

    /// Like [`Self::send_bundle`]. `op_id` returns the operation ID of a bundle that may write.
    pub(super) async fn send_bundle_as(
        &self,
        op_id: impl FnOnce() -> OpId,
        turn: Turn,
        work: bundle::Work,
        terms: BundleTerms,
    ) -> Sent {
        let declined = Ok(Verdict::Declined(Decline::NotNow));
        let Some((key, node)) = work.keys().next().cloned().zip(self.backend.member()) else {
            return (declined, Receipt::default());
        };
        let mut request = action_request(key, Action::Bundle(Box::new(Bundle { turn, work })), terms.options);
        request.op_id = (!request.is_read()).then(op_id);
        let (fallback, hung_up) = (terms.fallback, self.hung_up());
        let (Response { result, receipt }, _) =
            node.submit_terms(request, Terms { fallback, ..Terms::default() }, &hung_up).await;
        if fallback.is_some() && result.is_ok() && receipt.is_degraded() {
            lock(&self.findings).has_settled = true;
        }
        let verdict = match result {
            Ok(Reply::Verdict(verdict)) => Ok(*verdict),
            Ok(_) => Err(RequestError::Protocol("a bundle got no verdict".into())),
            Err(error) if error.outcome() == Outcome::Unknown => Err(error),
            Err(_) => declined,
        };
        (verdict, receipt)
    }

    /// Puts back the elements that a bundle with these terms has popped, because its client gets an error.
    pub(super) fn recover(&self, pops: BundledPops, terms: BundleTerms) {
        pops.recover(self.routed_on(terms).sender, &self.server.pops);
    }

    /// Returns the backend for the requests that follow a bundle with these terms.
    fn routed_on(&self, BundleTerms { options, fallback }: BundleTerms) -> Routed {
        let own = Choices { fallback: fallback.into(), ..Choices::exactly(options.consistency) };
        self.routed(Guarantees { own, ..Guarantees::default() })
    }

    /// Returns the turn of a bundle at the first owner of `key` that answers.
    pub(super) async fn probe(&self, key: &Key, terms: RequestOptions) -> Option<Turn> {
        let unit = self.backend.random_u64();
        let Response { result, receipt } = send_action(&self.backend, key, Action::Prepare { unit }, terms).await;
        let node = receipt.coordinator.filter(|_| result.is_ok() && self.check_client().is_ok())?;
        Some(Turn::Free { probe: Some(LockId { unit, node }) })
    }

    /// Returns the turn in which a declined bundle is sent again, or `None` if its unit must take the locks. A unit under locks
    /// keeps other bundles waiting, so one wait in vain must not make those take locks too.
    pub(super) async fn next_turn(
        &self,
        reason: Decline,
        key: &Key,
        terms: RequestOptions,
        began_us: u64,
    ) -> Option<Turn> {
        let may_wait = mono_us() - began_us < terms.timeout_us / 4 && self.check_client().is_ok();
        match reason {
            // An owner whose order of coordinators keeps differing answers each probe in the end, but declines each bundle.
            Decline::OwnerUnheard if mono_us() - began_us < terms.timeout_us => Box::pin(self.probe(key, terms)).await,
            Decline::Queued if may_wait => Some(Turn::Free { probe: None }),
            _ => None,
        }
    }

    /// Returns true if the first owner of `key` that is up is another node.
    pub(super) fn is_remote(&self, key: &Key) -> bool {
        let Some(view) = self.backend.member().map(|node| node.view()) else { return false };
        let first = view.coordinators(view.partition_of(&key.bytes)).find(|owner| view.is_up(*owner));
        first.is_some_and(|owner| owner != self.backend.me())
    }

    /// Returns true if a transaction probes the owner of `key` before it sends its requests or its list of commands. At a local quorum
    /// the coordinator decides instead, because an owner in another zone gets no probe.
    pub(super) fn transaction_probes(&self, key: &Key, terms: RequestOptions) -> bool {
        !terms.consistency.stays_in_zone() && self.is_remote(key)
    }

    /// Runs a whole transaction as one bundle, without locks. Returns false if it has changed nothing. A failed command on one of
    /// the `dispensable` keys is repeated.
    pub(super) async fn run_whole(&mut self, remaining: &mut Remaining, dispensable: &[Key]) -> bool {
        let (mut next, began_us) = (Some(Turn::Free { probe: None }), mono_us());
        while let Some(turn) = next.take() {
            let (commands, sent_us) = (self.next_commands(remaining, dispensable), mono_us());
            if commands.is_empty() || commands.len() < remaining.steps.len() {
                break;
            }
            let bundle_terms @ BundleTerms { options: terms, .. } = self.next_terms(remaining);
            if matches!(turn, Turn::Free { probe: None }) && self.transaction_probes(&commands[0].key, terms) {
                next = Box::pin(self.probe(&commands[0].key, terms)).await;
                continue;
            }
            let work = bundle::Work::Commands(commands.clone());
            let sent = self.send_bundle(turn, work, bundle_terms).await;
            if let Ok(Verdict::Declined(reason)) = sent.0 {
                next = self.next_turn(reason, &commands[0].key, terms, began_us).await;
                continue;
            }
            self.allow_repeats(dispensable, terms, &sent);
            self.take_results(remaining, commands, sent, sent_us).await;
            return true;
        }
        false
    }

    /// Prepares the repetition of commands on the `dispensable` keys, if a bundle without locks has had an error.
    pub(super) fn allow_repeats(&mut self, dispensable: &[Key], terms: RequestOptions, (verdict, _): &Sent) {
        if !matches!(verdict, Ok(Verdict::Results(results)) if results.iter().all(Result::is_ok)) {
            let mut locks = self.declare(Vec::new(), None, terms);
            locks.route.visit(dispensable);
            self.locks = Some(locks);
        }
    }

    /// Runs the next commands as a bundle under the transaction's locks, if all earlier answers were taken. Fails only if
    /// the transaction has run no command.
    pub(super) async fn run_held(&mut self, remaining: &mut Remaining) -> Result<(), ErrorReply> {
        let Some(locks) = self.locks.as_ref().map(|locks| locks.route.clone()) else { return Ok(()) };
        let Some((at, terms)) = remaining.steps.front().map(|(at, step)| (*at, step.terms)) else { return Ok(()) };
        if at < remaining.bundled_from || !remaining.answers.is_empty() || self.is_serial() {
            return Ok(());
        }
        let (began_us, stamp, mut announces) = (mono_us(), remaining.stamp, false);
        loop {
            let (mut commands, sent_us) = (self.next_commands(remaining, &locks.dispensable), mono_us());
            let Some(lock_id) = commands.first().and_then(|first| locks.lock_id(&first.key)) else { return Ok(()) };
            self.mark_releases(&mut commands, remaining);
            match stamp {
                Some(stamp) if announces => runtime::spawn(locks.announce(&self.backend, stamp, &commands[0].key)),
                None if matches!(&commands[..], [only] if !only.releases) => return Ok(()),
                _ => {}
            }
            let work = bundle::Work::Commands(commands.clone());
            match self.send_bundle(Turn::Held { lock_id, stamp }, work, self.next_terms(remaining)).await {
                // The transaction ahead may be waiting for a stamp that was lost.
                (Ok(Verdict::Declined(Decline::Queued)), _) => announces = true,
                (Ok(Verdict::Declined(Decline::Unfit)), _) if commands.len() > UNSPLIT_MAX => {
                    remaining.commands_max = commands.len().div_ceil(2);
                }
                (Ok(Verdict::Declined(_)), _) => {
                    remaining.bundled_from = at + commands.len();
                    return Ok(());
                }
                sent => {
                    let released = commands.iter().filter(|command| command.releases && sent.0.is_ok());
                    released.for_each(|command| locks.note_released(&command.key));
                    self.take_results(remaining, commands, sent, sent_us).await;
                    return Ok(());
                }
            }
            if at == 0 {
                self.check_client()?;
                if mono_us() - began_us >= terms.timeout_us.saturating_mul(TIMEOUTS_MAX) {
                    return Err(waited_too_long().into());
                }
            }
        }
    }

    /// Marks the next `commands` after which the transaction needs neither their key nor one that it has yet to take. A `PUBLISH`
    /// needs all keys, so that messages leave in the order of their transactions.
    fn mark_releases(&self, commands: &mut [Command], remaining: &Remaining) {
        let (Some(locks), Some(first), count) = (&self.locks, commands.first(), commands.len()) else { return };
        let may_release = remaining.published.is_empty()
            && (remaining.stamp.is_some() || locks.route.may_release(slot(&first.key.bytes)));
        for command in commands {
            let is_finished = remaining.steps.iter().skip(count).all(|(_, later)| match &later.work {
                Work::Plan(Plan::Now(_)) => true,
                Work::Plan(Plan::One(key, ..)) | Work::Timed(Plan::One(key, ..), ..) => {
                    *key != command.key && locks.route.lock_id(key).is_some()
                }
                _ => false,
            });
            command.releases = may_release && is_finished || has_bug(&self.backend, InjectedBug::KeysReleasedEarly);
        }
    }

    /// Turns the results of a bundle that may have run into answers. After a failure, its final reads stay among the steps.
    pub(super) async fn take_results(
        &mut self,
        remaining: &mut Remaining,
        commands: Vec<Command>,
        sent: Sent,
        sent_us: u64,
    ) {
        let numbers = Vec::from_iter(remaining.steps.iter().take(commands.len()).map(|(at, _)| *at));
        // A bundle that holds the whole transaction is whole or absent, and a repetition must not change that.
        let is_whole = remaining.keyed == numbers.first().copied().zip(numbers.last().copied());
        if is_whole
            && self.locks.as_ref().is_some_and(|locks| !self.is_one_bundle(remaining, &locks.route.dispensable))
            && let Some(locks) = &mut self.locks
        {
            locks.route.dispensable = Arc::default();
        }
        let commands = commands.into_iter().zip(numbers).collect();
        for (response, is_write) in self.settle(commands, self.next_terms(remaining), sent, sent_us).await {
            let Some((
                at,
                ReadyCommand { work: Work::Plan(Plan::One(.., shape)) | Work::Timed(Plan::One(.., shape), ..), .. },
            )) = remaining.steps.pop_front()
            else {
                unreachable!("the step has a request")
            };
            self.keep_receipt(response.receipt, 1, is_write);
            let answer = shape.answer(response.result);
            remaining.answers.push_back((at, answer));
        }
    }

    /// Returns the response to each command of a bundle that may have run, and whether that command is a write. Each command comes with
    /// its index in the transaction. This repeats a failed command on a dispensable key, and omits the final reads after a failure.
    pub(super) async fn settle(
        &self,
        commands: Vec<(Command, usize)>,
        terms: BundleTerms,
        (verdict, receipt): Sent,
        sent_us: u64,
    ) -> Vec<(Response, bool)> {
        let written = commands.iter().rposition(|(command, _)| !command.op.is_read()).map_or(0, |last| last + 1);
        let results = match verdict {
            Ok(Verdict::Results(results)) if results.len() == commands.len() => results,
            Ok(_) => vec![Err(RequestError::Protocol("a bundle got the wrong verdict".into())); written],
            Err(error) => vec![Err(error); written],
        };
        let first_attempt = |Command { key, op, op_id, .. }: &Command| {
            let request = execute::request(&self.backend, key.clone(), op.clone(), &terms.options, 0);
            Request { op_id: *op_id, remember: Source::of(op).is_some(), ..request }
        };
        // The first command that has failed, and the positions of the writes that have changed data only in their second attempts.
        let (mut failed, mut redone) = (None, Vec::<usize>::new());
        let mut responses: Vec<(Response, bool)> = Vec::with_capacity(results.len());
        for (index, ((command, at), result)) in commands.iter().zip(results).enumerate() {
            if failed.is_some() && index >= written {
                break;
            }
            let (key, is_write, mut has_rerun) = (&command.key, !command.op.is_read(), false);
            let mut response = Response { result, receipt: receipt.clone() };
            let may_repeat = failed.is_none() && response.result.is_err();
            if let Some(locks) = self.locks.as_ref().filter(|locks| may_repeat && locks.route.is_dispensable(key)) {
                let (routed, request, hung_up) = (self.routed_on(terms), first_attempt(command), self.hung_up());
                response = Box::pin(routed.repeat(&locks.route, request, response, sent_us, &hung_up)).await;
                has_rerun = is_write && response.result.is_ok() && !response.receipt.duplicate;
            }
            if is_write && response.result.is_ok() {
                // The write may rest on one that too few replicas have.
                let mut doubt = failed.map(|at| in_doubt("replication", at));
                // If the write has taken effect before an earlier one, neither reply holds.
                for earlier in redone.iter().filter(|earlier| !has_rerun && commands[**earlier].0.key == *key) {
                    let error = in_doubt("first attempt", commands[*earlier].1);
                    responses[*earlier].0.result = Err(doubt.get_or_insert(error).clone());
                }
                response.result = doubt.map_or(response.result, Err);
            }
            if response.result.as_ref().is_err_and(|error| ErrorReply::from(error.clone()).is_cluster_failure()) {
                failed = failed.or(Some(*at));
            }
            redone.extend((has_rerun && !response.receipt.unchanged).then_some(index));
            responses.push((response, is_write));
        }
        let is_open = |((command, _), (response, _)): &(&(Command, usize), &(Response, bool))| {
            response.result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown)
                && Source::of(&command.op).is_some()
        };
        let open = commands.iter().zip(&responses).filter(is_open);
        let pops = Vec::from_iter(open.map(|((command, _), _)| first_attempt(command)));
        if !pops.is_empty() {
            self.recover(BundledPops::Known(pops), terms);
        }
        responses
    }
}
