//! Starts and ends a scenario's faults on time, publishes the cluster's health to the workers and measures convergence.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidewater::Client;
use tidewater::internal::admin::ClusterStatus;
use tokio::sync::watch;
use tokio::time::sleep;

use super::injector::{Injector, try_each};
use super::observed::{Change, Observer, down_links};
use super::schedule::Schedule;
use super::step_runner::StepRunner;
use super::steps::Step;
use crate::cluster::Outcome;
use crate::load::events::Edge;
use crate::load::world::World;
use crate::results::{FaultSpan, Healing, Health};

/// Shortest interval between status polls. Also the interval for noticing that the load ended early.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Poll interval while latency is being measured and no recovery is being timed. A status request visits every
/// partition, and five polls a second raised the p99 by a fifth.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// For this many seconds at the start, polling is fast so that the baseline backlog is known before an early fault.
const BASELINE_S: f64 = 2.0;
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// Under load, recovery ends after this many consecutive polls with a backlog at or below the baseline.
const CALM_POLLS: u32 = 5;
/// The nodes observe a fault within about this many seconds. The backlog of that time is no part of the baseline.
const DETECTION_S: f64 = 10.0;
/// Maximum number of backlog samples kept per recovery, and of rises of the baseline.
const SAMPLES_MAX: usize = 3_000;

/// The result of one status poll of all nodes. `level` is true if the replicas are in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct StatusSample {
    pub at_us: u64,
    pub level: bool,
    /// Replication backlog in mutations and hints, or `None` if a node did not report it.
    pub behind: Option<u64>,
    /// The hints within that backlog. A healthy cluster has none.
    pub hints: u64,
}

impl StatusSample {
    /// Explains why the replicas do not count as converged.
    pub fn told(&self) -> String {
        match self.behind {
            None => "a node does not answer, or has not yet received its peers' anti-entropy reports".into(),
            Some(0) => "a node's store has failed, or more time is needed".into(),
            Some(behind) => format!("{behind} mutations and hints were still waiting for replication"),
        }
    }
}

/// Polls the nodes' status and publishes each result until all receivers are dropped.
pub async fn look(client: Client, world: Arc<World>, publish: watch::Sender<Option<StatusSample>>) {
    while !publish.is_closed() {
        let status = ClusterStatus::poll(&client, POLL_TIMEOUT).await;
        let statuses = || status.nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
        let hints = statuses().map(|status| status.hints).sum();
        let backlogs = statuses().map(|status| status.hints + status.behind + status.peer_lag.values().sum::<u64>());
        world.health.note_backlog(backlogs.reduce(u64::saturating_add));
        if let Some(links) = down_links(&status) {
            world.health.note_down_links(links);
        }
        let look = StatusSample { at_us: world.now_us(), level: status.is_in_sync(), behind: status.behind(), hints };
        publish.send_replace(Some(look));
        sleep(POLL_INTERVAL).await;
        while world.now_us() < look.at_us + poll_interval(&world).as_micros() as u64 {
            sleep(POLL_INTERVAL / 4).await;
        }
    }
}

fn poll_interval(world: &World) -> Duration {
    let is_measured = world.at_s(world.now_us()) >= BASELINE_S && world.left_us() > 0;
    if is_measured && world.health.now() != Health::Healing { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }
}

/// The faults that were injected or observed, and the recoveries that followed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Played {
    pub spans: Vec<FaultSpan>,
    pub healings: Vec<Healing>,
}

pub struct Player<S> {
    pub surgeon: S,
    pub schedule: Schedule,
    pub world: Arc<World>,
    /// The latest status poll. Never updated if the servers have no status API.
    pub looks: watch::Receiver<Option<StatusSample>>,
    pub played: Played,
    /// Carries out the scenario's steps, if it has any. Their schedule indices follow those of the faults.
    pub(crate) runner: Option<StepRunner>,
    /// Active faults and steps, as (index in the schedule, index in `played.spans`).
    active: Vec<(usize, usize)>,
    /// Schedule indices of the active faults that end when their nodes come back.
    awaited: Vec<usize>,
    /// Baseline: the largest backlog seen before the first fault.
    baseline: u64,
    /// The time of each rise of the baseline, and its value before.
    rises: Vec<(f64, u64)>,
    /// Start time and poll count of the current streak of polls at or below the baseline.
    calm: Option<(f64, u32)>,
    /// Set if the player also records the faults that it did not inject.
    observer: Option<Observer>,
    /// The index in `played.spans` of the observed fault that is active.
    observed: Option<usize>,
}

impl<S: Injector> Player<S> {
    pub fn new(
        surgeon: S,
        schedule: Schedule,
        world: Arc<World>,
        looks: watch::Receiver<Option<StatusSample>>,
    ) -> Self {
        let (active, awaited) = (Vec::new(), Vec::new());
        Self {
            surgeon,
            schedule,
            world,
            looks,
            played: Played::default(),
            runner: None,
            active,
            awaited,
            baseline: 0,
            rises: Vec::new(),
            calm: None,
            observer: None,
            observed: None,
        }
    }

    /// Makes the player record the faults that the nodes observe during the measured period, whoever caused them.
    pub(crate) fn observe_faults(&mut self) {
        self.observer = Some(Observer::default());
    }

    fn steps(&self) -> &[Step] {
        self.runner.as_ref().map_or(&[], StepRunner::steps)
    }

    /// Returns the index among the steps, unless the schedule index `at` is that of a fault.
    fn step_index(&self, at: usize) -> Option<usize> {
        at.checked_sub(self.schedule.faults.len())
    }

    fn text(&self, at: usize) -> String {
        self.step_index(at)
            .map_or_else(|| self.schedule.faults[at].text.clone(), |step| self.steps()[step].text.clone())
    }

    /// Returns the nodes that an active fault has paused or killed.
    fn away(&self) -> Vec<String> {
        let faults = self.active.iter().filter_map(|(at, _)| self.schedule.faults.get(*at));
        faults.filter(|fault| fault.action.silences()).flat_map(|fault| fault.nodes().cloned()).collect()
    }

    fn now_s(&self) -> f64 {
        self.world.at_s(self.world.now_us())
    }

    /// The time at which the load ends.
    fn end_s(&self) -> f64 {
        self.world.at_s(self.world.until_us.load(Ordering::Relaxed))
    }

    /// Processes status polls until `until_s` without starting any fault.
    pub async fn play_nothing(&mut self, until_s: f64) {
        self.watch(until_s).await;
    }

    /// Plays the schedule until `until_s` or the end of the load, then tries to end the remaining faults; see
    /// [`Player::is_hurt`]. Calls `changed` after each scheduled start or end of a fault.
    pub async fn play(&mut self, until_s: f64, changed: impl Fn(&S)) -> Outcome<()> {
        let mut moments: Vec<(Duration, bool, usize)> = Vec::new();
        for (at, fault) in self.schedule.faults.iter().enumerate() {
            moments.push((fault.at, true, at));
            moments.extend(fault.ends().map(|end| (end, false, at)));
        }
        for (at, step) in (self.schedule.faults.len()..).zip(self.steps()) {
            moments.push((step.at, true, at));
            moments.extend(step.ends().map(|end| (end, false, at)));
        }
        // At equal times, ends sort before starts.
        moments.sort();
        for (time, begins, at) in moments {
            self.pass(time.as_secs_f64().min(until_s)).await?;
            // Wait for a node that is still down before stopping it again.
            while begins && self.is_awaited(at) && self.now_s() < self.end_s().min(until_s) {
                self.pass(until_s.min(self.now_s() + POLL_INTERVAL.as_secs_f64())).await?;
            }
            if self.end_s() < time.as_secs_f64() || begins && self.is_awaited(at) {
                break;
            }
            let done = if begins { self.begin(at).await } else { self.end(at, true).await };
            done.map_err(|error| self.describe_error(at, time, &*error))?;
            changed(&self.surgeon);
        }
        self.pass(until_s).await?;
        // A fault that cannot be ended stays active; the measurements remain valid.
        drop(self.heal().await);
        Ok(())
    }

    /// Returns true if any injected fault is active.
    pub fn is_hurt(&self) -> bool {
        !self.active.is_empty()
    }

    /// Ends all active faults. A failure does not stop the others from being ended; all errors are returned together.
    pub async fn heal(&mut self) -> Outcome<()> {
        let mut active: Vec<usize> = self.active.iter().map(|(at, _)| *at).collect();
        // Bring stopped nodes back first, so that they receive the commands that end the other faults. A layout change
        // comes last, because it cannot finish during a fault.
        let action = |at: &usize| self.schedule.faults.get(*at).map(|fault| &fault.action);
        active.sort_by_key(|at| action(at).map_or((false, true), |action| (action.resizes(), !action.silences())));
        try_each(active, async |at| self.end(at, false).await).await
    }

    /// Processes status polls until `until_s`, and meanwhile ends the faults whose nodes have come back.
    async fn pass(&mut self, until_s: f64) -> Outcome<()> {
        loop {
            for at in self.awaited.clone() {
                let (begun, is_over) = match self.step_index(at).zip(self.runner.as_ref()) {
                    Some((step, runner)) => (runner.steps()[step].at, Ok(runner.is_over(step))),
                    None => (self.schedule.faults[at].at, self.surgeon.is_over(&self.schedule.faults[at])),
                };
                let done = match is_over {
                    Ok(true) => self.end(at, true).await,
                    result => result.map(|_| ()),
                };
                done.map_err(|error| self.describe_error(at, begun, &*error))?;
            }
            let next_s = if self.awaited.is_empty() { until_s } else { self.now_s() + POLL_INTERVAL.as_secs_f64() };
            self.watch(next_s.min(until_s)).await;
            if self.now_s() >= until_s.min(self.end_s()) {
                return Ok(());
            }
        }
    }

    /// Returns true if the fault at index `at` must wait for a node that is still down, or for a layout change.
    fn is_awaited(&self, at: usize) -> bool {
        let Some(fault) = self.schedule.faults.get(at) else { return false };
        self.awaited.iter().filter_map(|awaited| self.schedule.faults.get(*awaited)).any(|other| fault.waits_for(other))
    }

    fn describe_error(&self, at: usize, time: Duration, error: &dyn std::error::Error) -> String {
        format!("'{}' at {} s: {error}", self.text(at), time.as_secs_f64())
    }

    async fn begin(&mut self, at: usize) -> Outcome<()> {
        let (text, from_s, step, away) = (self.text(at), self.now_s(), self.step_index(at), self.away());
        self.played.spans.push(FaultSpan { from_s, to_s: None, text: text.clone() });
        self.active.push((at, self.played.spans.len() - 1));
        if let Some(observer) = &mut self.observer {
            match step.zip(self.runner.as_ref()) {
                Some((step, runner)) => observer.explain(runner.steps()[step].nodes()),
                None => observer.explain(self.schedule.faults[at].nodes()),
            }
        }
        self.publish();
        self.world.health.begin_event(self.world.now_us(), Edge::Start, &text);
        let is_awaited = match step.zip(self.runner.as_mut()) {
            Some((step, runner)) => {
                if runner.steps()[step].is_neighbour() {
                    self.world.health.begin_neighbour(step, self.world.now_us());
                }
                runner.begin(step, &away).await?
            }
            None => self.surgeon.begin(&self.schedule.faults[at]).await?,
        };
        if is_awaited {
            self.awaited.push(at);
        }
        self.world.health.finish_event(self.world.now_us());
        Ok(())
    }

    /// Ends the fault at index `at`. See [`Injector::end`] for `is_due`.
    async fn end(&mut self, at: usize, is_due: bool) -> Outcome<()> {
        let Some(place) = self.active.iter().position(|(active, _)| *active == at) else { return Ok(()) };
        let (step, away) = (self.step_index(at), self.away());
        self.world.health.begin_event(self.world.now_us(), Edge::End, &self.text(at));
        match step.zip(self.runner.as_mut()) {
            Some((step, runner)) => {
                self.world.health.end_neighbour(step, self.world.now_us());
                runner.end(step, is_due, &away).await?;
            }
            None => self.surgeon.end(&self.schedule.faults[at], is_due).await?,
        }
        self.world.health.finish_event(self.world.now_us());
        let (_, span) = self.active.remove(place);
        self.awaited.retain(|awaited| *awaited != at);
        self.close_span(span);
        match &self.runner {
            Some(runner) if step.is_none() && is_due => runner.restore(&self.away()).await,
            _ => Ok(()),
        }
    }

    /// Records the end of a fault that is no longer active. The recovery begins if it was the last one.
    fn close_span(&mut self, span: usize) {
        let now_s = self.now_s();
        self.played.spans[span].to_s = Some(now_s);
        if self.active.is_empty() && self.observed.is_none() {
            self.played.healings.push(Healing { healed_at_s: now_s, level_after_s: None, behind: Vec::new() });
        }
        self.publish();
    }

    /// Begins, extends or ends the observed fault according to the latest poll.
    fn observe(&mut self) {
        let (now_us, now_s) = (self.world.now_us(), self.now_s());
        let is_measured = now_s >= 0.0 && self.world.left_us() > 0;
        let Some(observer) = self.observer.as_mut().filter(|observer| is_measured || observer.is_active()) else {
            return;
        };
        let history = &self.world.health;
        let text = match observer.update(history.down_links(), history.now() == Health::Calm) {
            None => return,
            Some(Change::Began | Change::Grew) => Some(observer.text()),
            Some(Change::Ended) => None,
        };
        match (self.observed, text) {
            (None, Some(text)) => {
                let first_recent = self.rises.iter().find(|(at_s, _)| *at_s + DETECTION_S > now_s);
                self.baseline = first_recent.map_or(self.baseline, |(_, before)| *before);
                history.begin_event(now_us, Edge::Start, &text);
                history.finish_event(now_us);
                self.observed = Some(self.played.spans.len());
                self.played.spans.push(FaultSpan { from_s: now_s, to_s: None, text });
                self.publish();
            }
            (Some(span), Some(text)) => {
                self.played.spans[span].text = text;
                self.publish();
            }
            (Some(span), None) => {
                history.begin_event(now_us, Edge::End, &self.played.spans[span].text);
                history.finish_event(now_us);
                self.observed = None;
                self.close_span(span);
            }
            (None, None) => {}
        }
    }

    /// Publishes the active faults to the workers. With none active, the cluster counts as recovering until it is seen
    /// to converge.
    fn publish(&self) {
        let spans = self.active.iter().map(|(_, span)| *span).chain(self.observed);
        let texts: Vec<&str> = spans.map(|span| self.played.spans[span].text.as_str()).collect();
        self.world.health.note_faults(self.world.now_us(), &texts.join("; "));
        *crate::lock(&self.world.faults_text) = texts.join("; ");
        let health = if texts.is_empty() { Health::Healing } else { Health::Hurt };
        self.world.health.note(self.world.now_us(), health);
    }

    /// Processes status polls until `until_s` or the end of the load.
    async fn watch(&mut self, until_s: f64) {
        loop {
            let left = until_s.min(self.end_s()) - self.now_s();
            if left <= 0.0 {
                return;
            }
            let nap = Duration::from_secs_f64(left).min(POLL_INTERVAL);
            let mut looks = self.looks.clone();
            tokio::select! {
                () = sleep(nap) => {}
                changed = looks.changed() => match changed {
                    Ok(()) => {
                        self.looks = looks;
                        let look = *self.looks.borrow_and_update();
                        if let Some(look) = look {
                            self.take(look, false);
                        }
                    }
                    // No poller is running, so just wait.
                    Err(_) => sleep(nap).await,
                },
            }
        }
    }

    /// Processes one status poll and returns true if the replicas have converged.
    ///
    /// Under load the backlog is never zero, so a backlog at the pre-fault baseline counts as converged. If `still` is
    /// set, the load has ended and the replicas must be fully in sync.
    pub fn take(&mut self, look: StatusSample, still: bool) -> bool {
        self.observe();
        if self.observed.is_some() {
            self.calm = None;
            // The benchmark cannot end this fault, so replicas that are in sync despite it may be read back.
            return still && look.level && self.active.is_empty();
        }
        let at_s = self.world.at_s(look.at_us);
        let is_old = self.played.healings.last().is_some_and(|healing| at_s <= healing.healed_at_s);
        if !self.active.is_empty() || is_old {
            self.calm = None;
            return false;
        }
        let calm = look.hints == 0 && look.behind.is_some_and(|behind| behind <= self.baseline);
        self.calm = match self.calm {
            Some((since_s, looks)) if calm => Some((since_s, looks + 1)),
            _ => calm.then_some((at_s, 1)),
        };
        let since_s = match self.calm {
            _ if look.level => Some(at_s),
            Some((since_s, looks)) if !still && looks >= CALM_POLLS => Some(since_s),
            _ => None,
        };
        match self.played.healings.last_mut() {
            None if at_s >= 0.0 && look.behind > Some(self.baseline) && self.rises.len() < SAMPLES_MAX => {
                self.rises.push((at_s, self.baseline));
                self.baseline = look.behind.unwrap_or(0);
            }
            Some(healing) if healing.level_after_s.is_none() => {
                if let Some(behind) = look.behind.or(self.world.health.backlog())
                    && healing.behind.len() < SAMPLES_MAX
                {
                    healing.behind.push((at_s - healing.healed_at_s, behind));
                }
                // A short fault may have left no backlog.
                healing.level_after_s = since_s.map(|since_s| (since_s - healing.healed_at_s).max(0.0));
                // Until enough polls agree, reads count as made during recovery.
                let health = if healing.level_after_s.is_none() { Health::Healing } else { Health::Calm };
                self.world.health.note(self.world.now_us(), health);
            }
            None | Some(_) => {}
        }
        since_s.is_some()
    }
}

/// After the load has ended, waits until all replicas are in sync. Returns false if that takes more than `longest`.
pub async fn until_level<S: Injector>(player: &mut Player<S>, longest: Duration) -> bool {
    let wait = async {
        let began_us = player.world.now_us();
        loop {
            if player.looks.changed().await.is_err() {
                return false;
            }
            let look = *player.looks.borrow_and_update();
            if let Some(look) = look
                && player.take(look, true)
                && look.at_us > began_us
            {
                return true;
            }
        }
    };
    tokio::time::timeout(longest, wait).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::schedule::{Action, Fault, parse};
    use crate::load::workload::Workload;

    /// A mock injector that logs its calls. A restart ends at once, and a wipe ends when another node is paused.
    #[derive(Default)]
    struct MockInjector(Vec<String>);

    impl Injector for MockInjector {
        fn check(&self, _: &Fault) -> Result<(), String> {
            Ok(())
        }

        async fn begin(&mut self, fault: &Fault) -> Outcome<bool> {
            self.0.push(format!("begin {}", fault.text));
            let has_no_length = matches!(fault.action, Action::Restart { .. } | Action::Wipe { .. });
            if fault.text == "kill n9" { Err("no such node".into()) } else { Ok(has_no_length) }
        }

        fn is_over(&self, fault: &Fault) -> Outcome<bool> {
            Ok(matches!(fault.action, Action::Restart { .. })
                || self.0.iter().any(|note| note.starts_with("begin pause")))
        }

        async fn end(&mut self, fault: &Fault, is_due: bool) -> Outcome<()> {
            self.0.push(format!("{} {}", if is_due { "end" } else { "heal" }, fault.text));
            if fault.text == "kill n8" { Err("it does not start".into()) } else { Ok(()) }
        }
    }

    fn player(text: &str, looks: watch::Receiver<Option<StatusSample>>) -> Player<MockInjector> {
        let world = World::sample(Workload::named("mix", None, 0.0).expect("a workload"), 1);
        Player::new(MockInjector::default(), parse(text).expect("a scenario"), Arc::new(world), looks)
    }

    #[test]
    fn a_fault_that_the_nodes_observe_is_recorded_like_an_injected_one() {
        let mut player = player("", watch::channel(None).1);
        let world = player.world.clone();
        world.health.note_down_links([("n2".to_owned(), "n1".to_owned())].into());
        player.take(StatusSample::default(), false);
        assert!(player.played.spans.is_empty(), "observation is off");
        player.observe_faults();
        assert!(!player.take(StatusSample::default(), false));
        assert_eq!(world.faults_text(), "while: observed: no contact n1 | n2");
        assert!(!player.is_hurt(), "the benchmark has no fault to end");
        world.health.note_down_links(Default::default());
        player.take(StatusSample::default(), false);
        assert!(matches!(&player.played.spans[..], [FaultSpan { to_s: Some(_), .. }]), "{:?}", player.played);
        assert_eq!((player.played.healings.len(), world.health.now()), (1, Health::Healing));
        assert!(player.take(StatusSample { at_us: u64::MAX, level: true, behind: Some(0), hints: 0 }, false));
        assert_eq!(world.health.now(), Health::Calm);
    }

    #[tokio::test]
    async fn faults_run_in_order_and_leftovers_are_healed() {
        let (_sender, looks) = watch::channel(None);
        let text = "at 10ms pause n1 for 20ms\nat 20ms kill n2 for 10ms\nat 30ms restart n3\nat 40ms clock n1 +1h";
        let mut player = player(text, looks);
        player.play(0.06, |_| ()).await.expect("all can be done");
        let expected = [
            "begin pause n1",
            "begin kill n2",
            "end pause n1",
            "end kill n2",
            "begin restart n3",
            "end restart n3",
            "begin clock n1 +1h",
            "heal clock n1 +1h",
        ];
        assert_eq!(player.surgeon.0, expected);
        assert!(player.played.spans.iter().all(|span| span.to_s.is_some_and(|to| to >= span.from_s)));
        assert_eq!(player.played.healings.len(), 3);
        assert!(player.world.faults_text().contains("not converged"), "{}", player.world.faults_text());
    }

    #[tokio::test]
    async fn only_faults_that_stop_a_down_node_wait_for_it() {
        let (_sender, looks) = watch::channel(None);
        let text = "at 0s wipe n1\nat 1ms partition n1 | n2 for 1ms\nat 3ms pause n2\nat 4ms kill n1 for 1ms";
        let mut player = player(text, looks);
        player.play(0.02, |_| ()).await.expect("all can be done");
        let expected = [
            "begin wipe n1",
            "begin partition n1 | n2",
            "end partition n1 | n2",
            "begin pause n2",
            "end wipe n1",
            "begin kill n1",
            "end kill n1",
            "heal pause n2",
        ];
        assert_eq!(player.surgeon.0, expected);
        let mut player = self::player("at 0s wipe n1\nat 1ms kill n1 for 1ms", player.looks);
        player.play(0.02, |_| ()).await.expect("the measurements remain valid");
        assert_eq!(player.surgeon.0, ["begin wipe n1", "heal wipe n1"], "it never came back");
    }

    #[tokio::test]
    async fn early_end_heals_active_faults_and_starts_no_more() {
        let (_sender, looks) = watch::channel(None);
        let mut player = player("at 0s pause n1\nat 1h pause n2", looks);
        let world = player.world.clone();
        let cut = async {
            sleep(Duration::from_millis(20)).await;
            world.end_now();
        };
        let (played, ()) = tokio::join!(player.play(7_200.0, |_| ()), cut);
        played.expect("all can be done");
        assert_eq!(player.surgeon.0, ["begin pause n1", "heal pause n1"]);
    }

    #[tokio::test]
    async fn injection_failure_is_reported() {
        let (_sender, looks) = watch::channel(None);
        let error = player("at 1ms kill n9 for 1s", looks).play(2.0, |_| ()).await.expect_err("it cannot");
        assert_eq!(error.to_string(), "'kill n9' at 0.001 s: no such node");
    }

    #[tokio::test]
    async fn failure_to_end_one_fault_still_ends_the_others() {
        let (_sender, looks) = watch::channel(None);
        let mut player = player("at 0s kill n8\nat 1ms pause n1", looks);
        player.play(0.01, |_| ()).await.expect("the measurements remain valid");
        assert_eq!(player.surgeon.0, ["begin kill n8", "begin pause n1", "heal kill n8", "heal pause n1"]);
        assert!(player.is_hurt());
        let error = player.heal().await.expect_err("one stays");
        assert_eq!(error.to_string(), "it does not start");
    }

    #[tokio::test]
    async fn stopped_nodes_are_healed_first() {
        let (_sender, looks) = watch::channel(None);
        let mut player = player("at 0s partition n1 | n2\nat 1ms pause n1\nat 2ms clock n2 +1h", looks);
        player.play(0.01, |_| ()).await.expect("all can be done");
        assert_eq!(player.surgeon.0[3..], ["heal pause n1", "heal partition n1 | n2", "heal clock n2 +1h"]);
        assert!(!player.is_hurt());
    }

    #[tokio::test]
    async fn recovery_ends_at_the_baseline_backlog() {
        let (_sender, looks) = watch::channel(None);
        let mut player = player("at 0s kill n1 for 0s", looks);
        let look = |at_us, behind, level| StatusSample { at_us, behind, level, hints: 0 };
        player.take(look(1, Some(7), false), false);
        let health = |player: &Player<MockInjector>| player.world.health.now();
        let calm_us = player.world.now_us();
        assert_eq!(health(&player), Health::Calm);
        player.begin(0).await.expect("it can");
        assert_eq!(health(&player), Health::Hurt);
        player.take(look(2, Some(1_000), false), false);
        while player.world.now_us() == calm_us {}
        player.end(0, true).await.expect("it can");
        assert_eq!((health(&player), player.world.health.worst_since(calm_us)), (Health::Healing, Health::Hurt));
        let healing_us = player.world.now_us();
        // Let a microsecond pass, because a state of zero length is not recorded.
        while player.world.now_us() == healing_us {}
        let healed_us = (player.played.healings[0].healed_at_s * 1e6) as u64;
        player.take(look(healed_us + 1_000, None, false), false);
        player.take(look(healed_us + 2_000, Some(500), false), false);
        assert_eq!(player.played.healings[0].level_after_s, None);
        player.take(look(healed_us + 3_000, Some(8), false), false);
        for step in 4..4 + u64::from(CALM_POLLS) {
            assert_eq!((player.played.healings[0].level_after_s, health(&player)), (None, Health::Healing));
            player.take(look(healed_us + step * 1_000, Some(7), false), false);
        }
        assert_eq!((health(&player), player.world.health.worst_since(healing_us)), (Health::Calm, Health::Healing));
        player.take(look(healed_us + 10_000, Some(0), true), false);
        let healing = &player.played.healings[0];
        assert_eq!(healing.behind.iter().map(|(_, behind)| *behind).collect::<Vec<_>>(), [500, 8, 7, 7, 7, 7, 7]);
        assert!((healing.level_after_s.expect("level") - 0.004).abs() < 0.000_1, "{healing:?}");
        player.played.healings[0].level_after_s = None;
        assert!(!player.take(look(healed_us + 11_000, Some(7), false), true), "without load the backlog must be zero");
        let hints = StatusSample { hints: 1, ..look(healed_us + 12_000, Some(1), false) };
        assert!((0..9).all(|_| !player.take(hints, false)), "hints are still pending");
    }

    #[test]
    fn polling_is_slow_unless_recovery_is_timed() {
        let mut world = World::sample(Workload::named("mix", None, 0.0).expect("it is known"), 1);
        assert_eq!(poll_interval(&world), POLL_INTERVAL, "the baseline is not known yet");
        world.began -= Duration::from_secs_f64(BASELINE_S);
        for (health, between) in
            [(Health::Hurt, SLOW_POLL_INTERVAL), (Health::Healing, POLL_INTERVAL), (Health::Calm, SLOW_POLL_INTERVAL)]
        {
            world.health.note(world.now_us(), health);
            assert_eq!(poll_interval(&world), between, "{health:?}");
        }
        world.end_now();
        assert_eq!(poll_interval(&world), POLL_INTERVAL);
    }
}
