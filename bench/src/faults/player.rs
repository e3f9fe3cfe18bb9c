//! Plays a scenario at its times, tells the load what is on, and watches how long it takes until all is level again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidewater::Client;
use tidewater::cli::status::Census;
use tokio::sync::watch;
use tokio::time::sleep;

use super::schedule::Schedule;
use super::surgeon::{Surgeon, try_each};
use crate::cluster::Outcome;
use crate::load::world::World;
use crate::results::{FaultSpan, Healing, Health};

/// How often nodes are asked how they are at most, and how often it is seen that the load has been cut short.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// While their latency is measured and nothing is timed by their answers: a node goes through all its partitions for one, and asking five times
/// a second added a fifth to the p99.
const GLANCE_EVERY: Duration = Duration::from_secs(1);
/// The first seconds that are measured say how much is usually under way, should a fault come early.
const USUAL_S: f64 = 2.0;
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);
/// Under load as little must be under way as before in so many looks one after the other.
const CALM_LOOKS: u32 = 5;
/// Samples kept of one healing.
const SAMPLES_MAX: usize = 3_000;

/// How the nodes were when they were last asked.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Look {
    pub at_us: u64,
    pub level: bool,
    /// Mutations and hints that are still to be brought somewhere; `None`: somebody does not answer.
    pub behind: Option<u64>,
    /// Of these, hints: a healthy cluster keeps none.
    pub hints: u64,
}

impl Look {
    /// Why it is not level.
    pub fn told(&self) -> String {
        match self.behind {
            None => "a node does not answer, or has not heard yet what the others have".into(),
            Some(0) => "a node has fenced its store, or more time is needed".into(),
            Some(behind) => format!("{behind} mutations and hints were still to be brought to some owner"),
        }
    }
}

/// Asks the nodes over and over. Ends when nobody listens any more.
pub async fn look(client: Client, world: Arc<World>, tell: watch::Sender<Option<Look>>) {
    while !tell.is_closed() {
        let census = Census::take(&client, LOOK_TIMEOUT).await;
        let hints = census.nodes.iter().filter_map(|(_, status)| status.as_ref().ok()).map(|status| status.hints).sum();
        let look = Look { at_us: world.now_us(), level: census.is_level(), behind: census.behind(), hints };
        tell.send_replace(Some(look));
        sleep(LOOK_EVERY).await;
        while world.now_us() < look.at_us + between_looks(&world).as_micros() as u64 {
            sleep(LOOK_EVERY / 4).await;
        }
    }
}

fn between_looks(world: &World) -> Duration {
    let is_measured = world.at_s(world.now_us()) >= USUAL_S && world.left_us() > 0;
    if is_measured && world.health.now() != Health::Healing { GLANCE_EVERY } else { LOOK_EVERY }
}

/// What was played.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Played {
    pub spans: Vec<FaultSpan>,
    pub healings: Vec<Healing>,
}

pub struct Player<S> {
    pub surgeon: S,
    pub schedule: Schedule,
    pub world: Arc<World>,
    /// How the nodes are; nothing comes when they cannot be asked.
    pub looks: watch::Receiver<Option<Look>>,
    pub played: Played,
    /// Places in the schedule, with the span of each.
    active: Vec<(usize, usize)>,
    /// Those of them that are over as soon as their nodes are back.
    awaited: Vec<usize>,
    /// What was behind, at most, while all was well.
    usual: u64,
    /// Since when as little has been behind, and in how many looks.
    calm: Option<(f64, u32)>,
}

impl<S: Surgeon> Player<S> {
    pub fn new(surgeon: S, schedule: Schedule, world: Arc<World>, looks: watch::Receiver<Option<Look>>) -> Self {
        let (active, awaited) = (Vec::new(), Vec::new());
        Self { surgeon, schedule, world, looks, played: Played::default(), active, awaited, usual: 0, calm: None }
    }

    fn now_s(&self) -> f64 {
        self.world.at_s(self.world.now_us())
    }

    /// When the load ends.
    fn end_s(&self) -> f64 {
        self.world.at_s(self.world.until_us.load(Ordering::Relaxed))
    }

    /// Only looks on until this time.
    pub async fn play_nothing(&mut self, until_s: f64) {
        self.watch(until_s).await;
    }

    /// Plays until `until_s`, or until the load is cut short, and heals what is still on then, as far as it can be: see
    /// [`Player::is_hurt`]. `changed` is told after each fault that came, or went at its time.
    pub async fn play(&mut self, until_s: f64, changed: impl Fn(&S)) -> Outcome<()> {
        let mut moments: Vec<(Duration, bool, usize)> = Vec::new();
        for (at, fault) in self.schedule.faults.iter().enumerate() {
            moments.push((fault.at, true, at));
            moments.extend(fault.ends().map(|end| (end, false, at)));
        }
        // At the same time what ends goes first.
        moments.sort();
        for (time, begins, at) in moments {
            self.pass(time.as_secs_f64().min(until_s)).await?;
            // Who is still away cannot be hurt once more.
            while begins && self.is_awaited(at) && self.now_s() < self.end_s().min(until_s) {
                self.pass(until_s.min(self.now_s() + LOOK_EVERY.as_secs_f64())).await?;
            }
            if self.end_s() < time.as_secs_f64() || begins && self.is_awaited(at) {
                break;
            }
            let done = if begins { self.begin(at).await } else { self.end(at, true).await };
            done.map_err(|error| self.blame(at, time, &*error))?;
            changed(&self.surgeon);
        }
        self.pass(until_s).await?;
        // What cannot be ended stays on, and does not cost what was measured.
        drop(self.heal().await);
        Ok(())
    }

    /// Is a fault on?
    pub fn is_hurt(&self) -> bool {
        !self.active.is_empty()
    }

    /// Ends everything that is on. What cannot be ended does not keep the rest from it, and is told.
    pub async fn heal(&mut self) -> Outcome<()> {
        let mut active: Vec<usize> = self.active.iter().map(|(at, _)| *at).collect();
        // Who is away must be back to hear that the rest has ended.
        active.sort_by_key(|at| !self.schedule.faults[*at].action.silences());
        try_each(active, async |at| self.end(at, false).await).await
    }

    /// Looks on until this time, and ends meanwhile what is over because its nodes are back.
    async fn pass(&mut self, until_s: f64) -> Outcome<()> {
        loop {
            for at in self.awaited.clone() {
                let fault = &self.schedule.faults[at];
                let begun = fault.at;
                let done = match self.surgeon.is_over(fault) {
                    Ok(true) => self.end(at, true).await,
                    told => told.map(|_| ()),
                };
                done.map_err(|error| self.blame(at, begun, &*error))?;
            }
            let next_s = if self.awaited.is_empty() { until_s } else { self.now_s() + LOOK_EVERY.as_secs_f64() };
            self.watch(next_s.min(until_s)).await;
            if self.now_s() >= until_s.min(self.end_s()) {
                return Ok(());
            }
        }
    }

    /// Is a node that this fault would stop still away?
    fn is_awaited(&self, at: usize) -> bool {
        let fault = &self.schedule.faults[at];
        let stops = |awaited: &usize| self.schedule.faults[*awaited].nodes().any(|node| fault.stops(node));
        self.awaited.iter().any(stops)
    }

    fn blame(&self, at: usize, time: Duration, error: &dyn std::error::Error) -> String {
        format!("'{}' at {} s: {error}", self.schedule.faults[at].text, time.as_secs_f64())
    }

    async fn begin(&mut self, at: usize) -> Outcome<()> {
        let fault = self.schedule.faults[at].clone();
        let from_s = self.now_s();
        self.played.spans.push(FaultSpan { from_s, to_s: None, text: fault.text.clone() });
        self.active.push((at, self.played.spans.len() - 1));
        self.tell();
        if self.surgeon.begin(&fault).await? {
            self.awaited.push(at);
        }
        Ok(())
    }

    /// `is_due`: as for [`Surgeon::end`].
    async fn end(&mut self, at: usize, is_due: bool) -> Outcome<()> {
        let Some(place) = self.active.iter().position(|(active, _)| *active == at) else { return Ok(()) };
        let fault = self.schedule.faults[at].clone();
        self.surgeon.end(&fault, is_due).await?;
        let (_, span) = self.active.remove(place);
        self.awaited.retain(|awaited| *awaited != at);
        let now_s = self.now_s();
        self.played.spans[span].to_s = Some(now_s);
        if self.active.is_empty() {
            self.played.healings.push(Healing { healed_at_s: now_s, level_after_s: None, behind: Vec::new() });
        }
        self.tell();
        Ok(())
    }

    /// Tells the load what is on. What is not on any more heals until it has been seen that all is level.
    fn tell(&self) {
        let texts: Vec<&str> = self.active.iter().map(|(at, _)| self.schedule.faults[*at].text.as_str()).collect();
        *self.world.faults_text.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = texts.join("; ");
        let health = if self.active.is_empty() { Health::Healing } else { Health::Hurt };
        self.world.health.note(self.world.now_us(), health);
    }

    /// Looks on until this time, or until the load is cut short.
    async fn watch(&mut self, until_s: f64) {
        loop {
            let left = until_s.min(self.end_s()) - self.now_s();
            if left <= 0.0 {
                return;
            }
            let nap = Duration::from_secs_f64(left).min(LOOK_EVERY);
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
                    // Nobody looks: only the time counts.
                    Err(_) => sleep(nap).await,
                },
            }
        }
    }

    /// Takes a look at the nodes. Under load something is always under way: level is then what was usual before the first fault.
    /// `still`: the load has ended, and level is level. True: it is.
    pub fn take(&mut self, look: Look, still: bool) -> bool {
        let at_s = self.world.at_s(look.at_us);
        let is_old = self.played.healings.last().is_some_and(|healing| at_s <= healing.healed_at_s);
        if !self.active.is_empty() || is_old {
            self.calm = None;
            return false;
        }
        let calm = look.hints == 0 && look.behind.is_some_and(|behind| behind <= self.usual);
        self.calm = match self.calm {
            Some((since_s, looks)) if calm => Some((since_s, looks + 1)),
            _ => calm.then_some((at_s, 1)),
        };
        let since_s = match self.calm {
            _ if look.level => Some(at_s),
            Some((since_s, looks)) if !still && looks >= CALM_LOOKS => Some(since_s),
            _ => None,
        };
        match self.played.healings.last_mut() {
            None if at_s >= 0.0 => self.usual = self.usual.max(look.behind.unwrap_or(0)),
            Some(healing) if healing.level_after_s.is_none() => {
                if let Some(behind) = look.behind
                    && healing.behind.len() < SAMPLES_MAX
                {
                    healing.behind.push((at_s - healing.healed_at_s, behind));
                }
                // A short fault may have left nothing to level.
                healing.level_after_s = since_s.map(|since_s| (since_s - healing.healed_at_s).max(0.0));
                // Known only when enough looks agree: until then reads are those of a cluster that heals.
                let health = if healing.level_after_s.is_none() { Health::Healing } else { Health::Calm };
                self.world.health.note(self.world.now_us(), health);
            }
            None | Some(_) => {}
        }
        since_s.is_some()
    }
}

/// Waits until all owners hold the same, with the load at an end. False: not in time.
pub async fn until_level<S: Surgeon>(player: &mut Player<S>, longest: Duration) -> bool {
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

    /// What was done. A restart is over at once, a wipe as soon as another node stands still.
    #[derive(Default)]
    struct Notes(Vec<String>);

    impl Surgeon for Notes {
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

    fn player(text: &str, looks: watch::Receiver<Option<Look>>) -> Player<Notes> {
        let world = World::sample(Workload::named("mix", None, 0.0).expect("a workload"), 1);
        Player::new(Notes::default(), parse(text).expect("a scenario"), Arc::new(world), looks)
    }

    #[tokio::test]
    async fn faults_come_and_go_in_order_and_what_is_left_is_healed() {
        let (_tell, looks) = watch::channel(None);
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
        assert!(player.world.faults_text().contains("not all was level"), "{}", player.world.faults_text());
    }

    #[tokio::test]
    async fn nobody_waits_for_a_node_that_is_away_but_who_would_stop_it_again() {
        let (_tell, looks) = watch::channel(None);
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
        player.play(0.02, |_| ()).await.expect("what was measured stands");
        assert_eq!(player.surgeon.0, ["begin wipe n1", "heal wipe n1"], "it never came back");
    }

    #[tokio::test]
    async fn a_load_that_is_cut_short_ends_what_is_on_and_begins_nothing() {
        let (_tell, looks) = watch::channel(None);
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
    async fn what_cannot_be_done_is_told() {
        let (_tell, looks) = watch::channel(None);
        let error = player("at 1ms kill n9 for 1s", looks).play(2.0, |_| ()).await.expect_err("it cannot");
        assert_eq!(error.to_string(), "'kill n9' at 0.001 s: no such node");
    }

    #[tokio::test]
    async fn what_cannot_be_ended_does_not_leave_the_rest_on() {
        let (_tell, looks) = watch::channel(None);
        let mut player = player("at 0s kill n8\nat 1ms pause n1", looks);
        player.play(0.01, |_| ()).await.expect("what was measured stands");
        assert_eq!(player.surgeon.0, ["begin kill n8", "begin pause n1", "heal kill n8", "heal pause n1"]);
        assert!(player.is_hurt());
        let error = player.heal().await.expect_err("one stays");
        assert_eq!(error.to_string(), "it does not start");
    }

    #[tokio::test]
    async fn who_is_away_is_back_before_the_rest_is_healed() {
        let (_tell, looks) = watch::channel(None);
        let mut player = player("at 0s partition n1 | n2\nat 1ms pause n1\nat 2ms clock n2 +1h", looks);
        player.play(0.01, |_| ()).await.expect("all can be done");
        assert_eq!(player.surgeon.0[3..], ["heal pause n1", "heal partition n1 | n2", "heal clock n2 +1h"]);
        assert!(!player.is_hurt());
    }

    #[tokio::test]
    async fn healing_ends_when_as_little_is_behind_as_before() {
        let (_tell, looks) = watch::channel(None);
        let mut player = player("at 0s kill n1 for 0s", looks);
        let look = |at_us, behind, level| Look { at_us, behind, level, hints: 0 };
        player.take(look(1, Some(7), false), false);
        let health = |player: &Player<Notes>| player.world.health.now();
        let calm_us = player.world.now_us();
        assert_eq!(health(&player), Health::Calm);
        player.begin(0).await.expect("it can");
        assert_eq!(health(&player), Health::Hurt);
        player.take(look(2, Some(1_000), false), false);
        while player.world.now_us() == calm_us {}
        player.end(0, true).await.expect("it can");
        assert_eq!((health(&player), player.world.health.worst_since(calm_us)), (Health::Healing, Health::Hurt));
        let healing_us = player.world.now_us();
        // What ends within the same microsecond has not been.
        while player.world.now_us() == healing_us {}
        let healed_us = (player.played.healings[0].healed_at_s * 1e6) as u64;
        player.take(look(healed_us + 1_000, None, false), false);
        player.take(look(healed_us + 2_000, Some(500), false), false);
        assert_eq!(player.played.healings[0].level_after_s, None);
        player.take(look(healed_us + 3_000, Some(8), false), false);
        for step in 4..4 + u64::from(CALM_LOOKS) {
            assert_eq!((player.played.healings[0].level_after_s, health(&player)), (None, Health::Healing));
            player.take(look(healed_us + step * 1_000, Some(7), false), false);
        }
        assert_eq!((health(&player), player.world.health.worst_since(healing_us)), (Health::Calm, Health::Healing));
        player.take(look(healed_us + 10_000, Some(0), true), false);
        let healing = &player.played.healings[0];
        assert_eq!(healing.behind.iter().map(|(_, behind)| *behind).collect::<Vec<_>>(), [500, 8, 7, 7, 7, 7, 7]);
        assert!((healing.level_after_s.expect("level") - 0.004).abs() < 0.000_1, "{healing:?}");
        player.played.healings[0].level_after_s = None;
        assert!(!player.take(look(healed_us + 11_000, Some(7), false), true), "level is level when nobody writes");
        let hints = Look { hints: 1, ..look(healed_us + 12_000, Some(1), false) };
        assert!((0..9).all(|_| !player.take(hints, false)), "hints are kept for somebody");
    }

    #[test]
    fn nodes_are_asked_seldom_unless_something_is_timed_by_it() {
        let mut world = World::sample(Workload::named("mix", None, 0.0).expect("it is known"), 1);
        assert_eq!(between_looks(&world), LOOK_EVERY, "nobody knows yet what is usual");
        world.began -= Duration::from_secs_f64(USUAL_S);
        for (health, between) in
            [(Health::Hurt, GLANCE_EVERY), (Health::Healing, LOOK_EVERY), (Health::Calm, GLANCE_EVERY)]
        {
            world.health.note(world.now_us(), health);
            assert_eq!(between_looks(&world), between, "{health:?}");
        }
        world.end_now();
        assert_eq!(between_looks(&world), LOOK_EVERY);
    }
}
