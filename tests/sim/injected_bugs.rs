//! Tests the checkers: each injected bug must be detected within a bounded number of seeds.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use tidewater::node::injected_bugs::InjectedBug;
use tidewater::sim::check::Violation;
use tidewater::sim::plan::Aim;
use tidewater::sim::{self, SimOptions};

/// Maximum number of seeds tried per bug.
const SEEDS_MAX: u64 = 10_000;

/// For each bug, the scenario family to search and a seed that is known to detect it, which is tried first.
///
/// A protocol change alters every trace, so the test may have to search again. Record its output here, or find a seed
/// with `tidewater sim --aim AIM --plant BUG --first`.
const DETECTED_BY: &[(InjectedBug, Aim, u64)] = &[
    (InjectedBug::ExpiredRequestsRun, Aim::Stalls, 0),
    (InjectedBug::GenerationsUnordered, Aim::Limiters, 1),
    (InjectedBug::BootstrappingOwnersCount, Aim::LostCopies, 0),
    (InjectedBug::EmptyFallbacksIgnored, Aim::Partitions, 0),
    (InjectedBug::PagesOfOne, Aim::Usual, 6),
    (InjectedBug::CountsNotTold, Aim::Resets, 14),
    (InjectedBug::MixedForgotten, Aim::Usual, 0),
    (InjectedBug::OldRowsHeld, Aim::Usual, 0),
    (InjectedBug::IncarnationResumed, Aim::Usual, 6),
    (InjectedBug::RepliesBeforeCommit, Aim::Usual, 50),
    (InjectedBug::SeenNotAsked, Aim::Usual, 0),
    (InjectedBug::PeersSeenFromOneKey, Aim::Usual, 0),
    (InjectedBug::DeadForgotten, Aim::Usual, 2),
    (InjectedBug::RemovesUnseen, Aim::Usual, 5),
    (InjectedBug::RepairsNotSeen, Aim::FullSyncs, 13),
    (InjectedBug::RemovalsUnnamed, Aim::Usual, 4),
    (InjectedBug::AbsenceRemoves, Aim::Usual, 2),
    (InjectedBug::LogDroppedEarly, Aim::Usual, 64),
    (InjectedBug::SyncTrustedEarly, Aim::Usual, 1),
    (InjectedBug::SyncTrustedLate, Aim::FullSyncs, 18),
    (InjectedBug::OperationsForgotten, Aim::Usual, 2),
    (InjectedBug::RetriesCountedAgain, Aim::FullSyncs, 64),
    (InjectedBug::FloorsRemoveAll, Aim::Usual, 4),
    (InjectedBug::BlindBelowNewest, Aim::Usual, 25),
    (InjectedBug::StandInsCountAsOwners, Aim::Partitions, 0),
    (InjectedBug::AnswersCountTwice, Aim::Usual, 0),
    (InjectedBug::HintsNotKept, Aim::Usual, 0),
    (InjectedBug::HintsDroppedEarly, Aim::Moves, 0),
    (InjectedBug::FsyncClaimed, Aim::Usual, 2),
    (InjectedBug::DeadlinesForgotten, Aim::Usual, 0),
    (InjectedBug::FloorNotAsked, Aim::Removals, 25),
    (InjectedBug::ReadErrorsHidden, Aim::Usual, 28),
    (InjectedBug::NotStampedAgain, Aim::FullSyncs, 225),
    (InjectedBug::StampedAgainLate, Aim::Stalls, 30),
    (InjectedBug::StandInsCountAnew, Aim::Hints, 61),
    (InjectedBug::HintsDoubted, Aim::Hints, 47),
    (InjectedBug::FloorsCountedOn, Aim::Hints, 0),
    (InjectedBug::SyncRowsNotSeen, Aim::FullSyncs, 3),
    (InjectedBug::WritesAmidSync, Aim::FullSyncs, 421),
    (InjectedBug::DeadNotSent, Aim::FullSyncs, 659),
    (InjectedBug::TalliesNotAsked, Aim::Hints, 75),
    (InjectedBug::DotsUsedTwice, Aim::Retries, 283),
    (InjectedBug::SyncSourceTrusted, Aim::LostSources, 16),
    (InjectedBug::HintsHoldNothing, Aim::Usual, 0),
    (InjectedBug::LifeReopenedEarly, Aim::OldDisks, 2166),
    (InjectedBug::FencesNotAgreed, Aim::Absences, 1),
    (InjectedBug::DroppedRowsServed, Aim::OldDisks, 10),
    (InjectedBug::OwnersNotAsked, Aim::Usual, 10),
    (InjectedBug::PromiseForgotten, Aim::Hints, 2),
    (InjectedBug::TicketsUsedAgain, Aim::Usual, 1),
    (InjectedBug::SeenNotJudged, Aim::Usual, 2),
    (InjectedBug::NewsOfSyncsLost, Aim::LostSources, 11),
    (InjectedBug::FloorOfTheFastest, Aim::Usual, 0),
    (InjectedBug::StraysNotTold, Aim::Deadlines, 1651),
    (InjectedBug::VotesNotSynced, Aim::Moves, 0),
    (InjectedBug::WipedNodesVote, Aim::Moves, 19),
    (InjectedBug::FinalizeUnchecked, Aim::Moves, 4),
    (InjectedBug::BarrierSkipsMember, Aim::Moves, 0),
    (InjectedBug::BarrierIgnoresRequests, Aim::Moves, 0),
    (InjectedBug::StaleEpochsHeard, Aim::Moves, 45),
    (InjectedBug::CoOwnersNotCounted, Aim::Moves, 3),
    (InjectedBug::CatchUpSkipped, Aim::Moves, 4),
    (InjectedBug::CopiesDeletedEarly, Aim::Moves, 0),
    (InjectedBug::ReleaseNotSynced, Aim::Moves, 44),
    (InjectedBug::OrphanHintsDropped, Aim::Moves, 12),
    (InjectedBug::OrphanHintsKept, Aim::Moves, 12),
    (InjectedBug::DepartingKeepsHints, Aim::Moves, 0),
    (InjectedBug::OldCopiesIgnoredByGc, Aim::Moves, 74),
    (InjectedBug::EvictedNodesHeard, Aim::Moves, 3),
    (InjectedBug::OperationsLeft, Aim::Moves, 3),
    (InjectedBug::FirstOwnerTrusted, Aim::Moves, 64),
    (InjectedBug::ScoreListsTrusted, Aim::SortedSets, 4),
    (InjectedBug::OldScoresIndexed, Aim::SortedSets, 0),
    (InjectedBug::UnitsNotAwaited, Aim::Units, 3),
    (InjectedBug::LostHoldsUsed, Aim::Units, 3),
    (InjectedBug::ExpiryInsideUnits, Aim::Units, 9),
    (InjectedBug::DiscardReusesDots, Aim::Moves, 41),
    (InjectedBug::HintLeaseIgnored, Aim::Backups, 37),
    (InjectedBug::RestoreResumesIncarnation, Aim::Backups, 0),
    (InjectedBug::RestoreOmitsContexts, Aim::Backups, 0),
    (InjectedBug::RestoreKeepsOrigin, Aim::Backups, 0),
];

/// Returns the violation that a seed finds with the bug injected, provided that the same seed passes without it.
fn detection(bug: InjectedBug, aim: Aim, seed: u64) -> Option<Violation> {
    let mut options = SimOptions { aim, ..SimOptions::default() };
    // Garbage collection needs a stable layout, which the simulated operator rarely leaves alone until the faults end.
    if bug == InjectedBug::OldCopiesIgnoredByGc {
        options.hurt_us = 2_000_000;
    }
    let violation = sim::run(seed, &SimOptions { planted: bug, ..options.clone() }).violation?;
    sim::run(seed, &options).violation.is_none().then_some(violation)
}

fn first_detection(bug: InjectedBug) -> (Aim, Option<(u64, Violation)>) {
    let known = DETECTED_BY.iter().find(|(known, ..)| *known == bug);
    let aim = known.map(|(_, aim, _)| *aim).unwrap_or_default();
    let seeds = known.map(|(.., seed)| *seed).into_iter().chain(0..SEEDS_MAX);
    (aim, seeds.into_iter().find_map(|seed| Some((seed, detection(bug, aim, seed)?))))
}

#[test]
fn every_injected_bug_is_detected() {
    let next = AtomicUsize::new(0);
    let found = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, |count| count.get()) {
            scope.spawn(|| {
                while let Some(bug) = InjectedBug::ALL.get(next.fetch_add(1, Ordering::Relaxed)).copied() {
                    let one = first_detection(bug);
                    found.lock().expect("no thread panics while holding the lock").insert(bug, one);
                }
            });
        }
    });
    let found = found.into_inner().expect("no thread panics while holding the lock");
    println!("{:<26} {:<11} {:>5}  {:<12} rule", "bug", "aim", "seeds", "checker");
    for (bug, (aim, detection)) in &found {
        let (seeds, checker) = match detection {
            Some((seed, violation)) => ((seed + 1).to_string(), violation.checker),
            None => ("-".to_string(), "-"),
        };
        println!("{:<26} {:<11} {seeds:>5}  {checker:<12} {}", bug.name(), aim.name(), bug.breaks());
    }
    let missed: Vec<&str> =
        found.iter().filter(|(_, (_, detection))| detection.is_none()).map(|(bug, _)| bug.name()).collect();
    assert!(missed.is_empty(), "not detected within {SEEDS_MAX} seeds: {missed:?}");
}
