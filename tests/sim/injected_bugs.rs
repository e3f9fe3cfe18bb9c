//! Tests the checkers: each injected bug must be detected within a bounded number of seeds.
//!
//! Each line of `detecting_seeds.txt` names a bug, the plan to search, and a seed that detects the bug and is tried first.
//! The plan is an aim, `swarm`, or `redis` if a Redis client must notice the bug. A protocol change alters every trace, so a test may
//! have to search again. It then writes the new seed to that file, which belongs in the same commit as the change.

use std::fs;
use std::sync::Mutex;

use tidewater::internal::node::injected_bugs::InjectedBug;
use tidewater::internal::sim::check::Violation;
use tidewater::internal::sim::plan::Aim;
use tidewater::internal::sim::{self, SimOptions};

use crate::new_seeds::on_all_cores;

/// Maximum number of seeds tried per bug.
const SEEDS_MAX: u64 = 10_000;

/// The path of the data file. The searches run in parallel, so each holds the lock while it uses the file.
static SEEDS_FILE: Mutex<&str> = Mutex::new(concat!(env!("REPOSITORY"), "/tests/sim/detecting_seeds.txt"));

/// The bugs that a unit test injects and detects, because a search needs hundreds of seeds or more.
const DETECTED_BY_SCRIPT: &[InjectedBug] = &[
    InjectedBug::AbsentMajoritySkipped,
    InjectedBug::AbsentMembersHeard,
    InjectedBug::StayersNeverCatchUp,
    InjectedBug::AbsentHoldersUncounted,
    InjectedBug::AbsentMembersUnasked,
    InjectedBug::ReturningMembersTrusted,
    InjectedBug::ConsentsNotAwaited,
    InjectedBug::CrashesTrusted,
    InjectedBug::StopsTrustedAlone,
    InjectedBug::GroupCursorIsId,
    InjectedBug::GroupCursorClosesGaps,
    InjectedBug::StreamIdsUntagged,
    InjectedBug::StreamHeadsUnwritten,
    InjectedBug::AnyOwnerReadsStreams,
    InjectedBug::EstimatedLengthsTrimmed,
    InjectedBug::ExpiriesUnconfirmed,
    InjectedBug::PartialPagesPassed,
    InjectedBug::LogStartIgnored,
    InjectedBug::DotsTakenAfterListing,
    InjectedBug::MinorityDotsListed,
    InjectedBug::FingerprintsIgnored,
    InjectedBug::OvertakenAttemptsRun,
    InjectedBug::UnknownIdsTakenForNew,
    InjectedBug::RevivedEntriesSkipped,
    InjectedBug::AbridgedRowsMerged,
    InjectedBug::SuccessorsStartAtOnce,
    InjectedBug::FlushesEndWithReply,
    InjectedBug::FlushCutoffsRenewed,
    InjectedBug::FlushesSplitCommands,
    InjectedBug::RepliesLeftBehind,
    InjectedBug::LogRecordsDroppedEarly,
    InjectedBug::TrimmedRetriesNotSent,
    InjectedBug::AttemptsUnasked,
    InjectedBug::SentRoundsJoined,
    InjectedBug::UnsharedWritesIgnored,
    InjectedBug::DeferredWritesUnawaited,
    InjectedBug::OldVouchersTrusted,
    InjectedBug::RollbacksKeepDots,
    InjectedBug::RemovalsOvertakeCopies,
    InjectedBug::OwnersNotProbed,
    InjectedBug::ZoneVouchersUncompared,
    InjectedBug::ZoneRepliesUnchecked,
    InjectedBug::StampsIgnored,
    InjectedBug::EarlyRepliesUnchecked,
    InjectedBug::DoubtfulAnchorsTrusted,
    InjectedBug::OneReportTrusted,
    InjectedBug::OutsidersCoordinate,
    InjectedBug::LateEntriesTrusted,
    InjectedBug::ReplayingOwnersAnswer,
    InjectedBug::RepairsAmidBackup,
    InjectedBug::IndexHeadsKept,
    InjectedBug::ExceptionsAcknowledged,
    InjectedBug::LifeReopenedEarly,
    InjectedBug::HintLeaseIgnored,
    InjectedBug::ExpiryTakesLaterWrites,
    InjectedBug::CountsNotTold,
    InjectedBug::CachesKeptAfterIngest,
    InjectedBug::UndecidedCoordinatorCounts,
    InjectedBug::ExpiredIncrementsKept,
    InjectedBug::NotStampedAgain,
    InjectedBug::StraysNotTold,
    InjectedBug::StaleEpochsHeard,
];

#[derive(Clone, Copy, PartialEq)]
enum Plan {
    Aimed(Aim),
    Swarm,
    Redis,
}

impl Plan {
    fn name(self) -> &'static str {
        match self {
            Plan::Aimed(aim) => aim.name(),
            Plan::Swarm => "swarm",
            Plan::Redis => "redis",
        }
    }

    fn run(self, planted: InjectedBug, seed: u64) -> Option<Violation> {
        let options = SimOptions { planted, ..SimOptions::default() };
        match self {
            Plan::Aimed(aim) => sim::run(seed, &SimOptions { aim, ..options }).violation,
            Plan::Swarm => sim::run_swarm(seed, &options).violation,
            Plan::Redis => sim::run_redis(seed, &options).violation,
        }
    }
}

/// One line of the data file.
#[derive(Clone, Copy, PartialEq)]
struct Search {
    bug: InjectedBug,
    plan: Plan,
    first_seed: u64,
}

impl Search {
    fn parse(line: &str) -> Option<Self> {
        let [bug, plan, seed] = Vec::from_iter(line.split_whitespace())[..] else { return None };
        Some(Self {
            bug: InjectedBug::ALL.into_iter().find(|known| known.name() == bug)?,
            plan: Aim::ALL
                .into_iter()
                .map(Plan::Aimed)
                .chain([Plan::Swarm, Plan::Redis])
                .find(|known| known.name() == plan)?,
            first_seed: seed.parse().ok()?,
        })
    }

    /// Returns the violation that a seed finds with the bug injected, provided that the same seed passes without it.
    fn detection(&self, seed: u64) -> Option<Violation> {
        let violation = self.plan.run(self.bug, seed).filter(|it| self.plan != Plan::Redis || it.checker == "redis")?;
        self.plan.run(InjectedBug::None, seed).is_none().then_some(violation)
    }

    /// Returns true if some seed detects the bug, and records that seed.
    fn succeeds(&self) -> bool {
        let mut seeds = [self.first_seed].into_iter().chain(0..SEEDS_MAX);
        let Some((seed, violation)) = seeds.find_map(|seed| Some((seed, self.detection(seed)?))) else { return false };
        let (bug, plan) = (self.bug.name(), self.plan.name());
        println!("{bug:<28} {plan:<13} {seed:>5}  {:<12} {}", violation.checker, self.bug.breaks());
        if seed != self.first_seed {
            self.record(seed);
        }
        true
    }

    fn record(&self, seed: u64) {
        let path = SEEDS_FILE.lock().expect("no search panics");
        let line = |search: &Search| {
            let seed = if search == self { seed } else { search.first_seed };
            format!("{} {} {seed}\n", search.bug.name(), search.plan.name())
        };
        fs::write(*path, String::from_iter(read_searches(&path).iter().map(line))).expect("a writable data file");
    }
}

fn read_searches(path: &str) -> Vec<Search> {
    let parse = |line: &str| Search::parse(line).unwrap_or_else(|| panic!("{path}: {line:?} is not `BUG PLAN SEED`"));
    let text = fs::read_to_string(path).expect("a readable data file");
    text.lines().filter(|line| !line.trim().is_empty()).map(parse).collect()
}

fn searches() -> Vec<Search> {
    read_searches(&SEEDS_FILE.lock().expect("no search panics"))
}

fn assert_detected(is_selected: impl Fn(&Search) -> bool) {
    let selected = Vec::from_iter(searches().into_iter().filter(is_selected));
    let outcomes = on_all_cores(&selected, |search| (!search.succeeds()).then(|| search.bug.name()));
    let missed = Vec::from_iter(outcomes.into_iter().flatten());
    assert!(missed.is_empty(), "not detected within {SEEDS_MAX} seeds: {missed:?}");
}

#[test]
fn every_injected_bug_is_detected() {
    let searches = searches();
    for bug in InjectedBug::ALL.into_iter().filter(|bug| !DETECTED_BY_SCRIPT.contains(bug)) {
        let is_listed = searches.iter().any(|search| search.bug == bug);
        assert!(is_listed, "add `{} AIM 0` to tests/sim/detecting_seeds.txt", bug.name());
    }
    assert_detected(|search| search.plan != Plan::Redis);
}

#[test]
fn a_redis_client_notices_every_bug_in_its_replies() {
    assert_detected(|search| search.plan == Plan::Redis);
}
