//! Tests the checkers: each injected bug must be detected within a bounded number of seeds.

use std::collections::BTreeMap;

use tidewater::node::injected_bugs::InjectedBug;
use tidewater::sim::check::Violation;
use tidewater::sim::plan::Aim;
use tidewater::sim::{self, SimOptions};

use crate::on_all_cores;

/// Maximum number of seeds tried per bug.
const SEEDS_MAX: u64 = 10_000;

/// For each bug, the scenario family to search and a seed that is known to detect it, which is tried first.
///
/// A protocol change alters every trace, so the test may have to search again. Record its output here, or find a seed
/// with `tidewater sim --aim AIM --plant BUG --first`.
const DETECTED_BY: &[(InjectedBug, Aim, u64)] = &[
    (InjectedBug::ExpiredRequestsRun, Aim::Stalls, 2),
    (InjectedBug::GenerationsUnordered, Aim::Limiters, 0),
    (InjectedBug::BootstrappingOwnersCount, Aim::LostCopies, 1),
    (InjectedBug::EmptyFallbacksIgnored, Aim::Partitions, 0),
    (InjectedBug::PagesOfOne, Aim::Usual, 28),
    (InjectedBug::CountsNotTold, Aim::Resets, 434),
    (InjectedBug::MixedForgotten, Aim::Usual, 0),
    (InjectedBug::OldRowsHeld, Aim::Usual, 0),
    (InjectedBug::IncarnationResumed, Aim::Usual, 7),
    (InjectedBug::ResumedUnconfirmed, Aim::OldDisks, 3),
    (InjectedBug::RepliesBeforeCommit, Aim::Usual, 76),
    (InjectedBug::SeenNotAsked, Aim::Usual, 0),
    (InjectedBug::PeersSeenFromOneKey, Aim::Usual, 0),
    (InjectedBug::DeadForgotten, Aim::Usual, 9),
    (InjectedBug::RemovesUnseen, Aim::Usual, 0),
    (InjectedBug::RepairsNotSeen, Aim::FullSyncs, 3),
    (InjectedBug::RemovalsUnnamed, Aim::Usual, 0),
    (InjectedBug::AbsenceRemoves, Aim::Usual, 9),
    (InjectedBug::LogDroppedEarly, Aim::Usual, 64),
    (InjectedBug::BootstrapsMergeRows, Aim::Partitions, 3),
    (InjectedBug::LoggedRemovalsDoubted, Aim::Partitions, 19),
    (InjectedBug::ReplaysNotResumed, Aim::Moves, 3),
    (InjectedBug::EmptyBucketsSkipped, Aim::FullSyncs, 8),
    (InjectedBug::SyncTrustedEarly, Aim::Usual, 1),
    (InjectedBug::SyncTrustedLate, Aim::FullSyncs, 3),
    (InjectedBug::OperationsForgotten, Aim::Usual, 8),
    (InjectedBug::OperationsNotFetched, Aim::FullSyncs, 4),
    (InjectedBug::RetriesCountedAgain, Aim::FullSyncs, 29),
    (InjectedBug::FloorsRemoveAll, Aim::Usual, 36),
    (InjectedBug::BlindBelowNewest, Aim::Usual, 9),
    (InjectedBug::StandInsCountAsOwners, Aim::Partitions, 0),
    (InjectedBug::AnswersCountTwice, Aim::Usual, 0),
    (InjectedBug::HintsNotKept, Aim::Usual, 0),
    (InjectedBug::HintsDroppedEarly, Aim::Moves, 2),
    (InjectedBug::FsyncClaimed, Aim::Usual, 5),
    (InjectedBug::DeadlinesForgotten, Aim::Usual, 0),
    (InjectedBug::FloorNotAsked, Aim::Removals, 0),
    (InjectedBug::ReadErrorsHidden, Aim::Usual, 39),
    (InjectedBug::NotStampedAgain, Aim::FullSyncs, 257),
    (InjectedBug::StampedAgainLate, Aim::Stalls, 18),
    (InjectedBug::StandInsCountAnew, Aim::Hints, 0),
    (InjectedBug::HintsDoubted, Aim::Hints, 12),
    (InjectedBug::FloorsCountedOn, Aim::Hints, 0),
    (InjectedBug::SyncRowsNotSeen, Aim::FullSyncs, 0),
    (InjectedBug::WritesAmidSync, Aim::FullSyncs, 1),
    (InjectedBug::DeadNotSent, Aim::FullSyncs, 13),
    (InjectedBug::TalliesNotAsked, Aim::Hints, 37),
    (InjectedBug::DotsUsedTwice, Aim::Retries, 25),
    (InjectedBug::SyncSourceTrusted, Aim::LostSources, 96),
    (InjectedBug::HintsHoldNothing, Aim::Usual, 0),
    (InjectedBug::LifeReopenedEarly, Aim::OldDisks, 54),
    (InjectedBug::FencesNotAgreed, Aim::Absences, 0),
    (InjectedBug::DroppedRowsServed, Aim::OldDisks, 3),
    (InjectedBug::OwnersNotAsked, Aim::Usual, 1),
    (InjectedBug::PromiseForgotten, Aim::Hints, 2),
    (InjectedBug::TicketsUsedAgain, Aim::Usual, 1),
    (InjectedBug::SeenNotJudged, Aim::Usual, 2),
    (InjectedBug::NewsOfSyncsLost, Aim::LostSources, 1),
    (InjectedBug::FloorOfTheFastest, Aim::Usual, 0),
    (InjectedBug::StraysNotTold, Aim::Deadlines, 125),
    (InjectedBug::VotesNotSynced, Aim::Moves, 0),
    (InjectedBug::WipedNodesVote, Aim::Moves, 19),
    (InjectedBug::FinalizeUnchecked, Aim::Moves, 4),
    (InjectedBug::UpgradeFinalizesItself, Aim::Moves, 1),
    (InjectedBug::RecoveryTakesNextEpoch, Aim::Moves, 62),
    (InjectedBug::BarrierSkipsMember, Aim::Moves, 3),
    (InjectedBug::BarrierIgnoresRequests, Aim::Moves, 6),
    (InjectedBug::StaleEpochsHeard, Aim::Moves, 56),
    (InjectedBug::CoOwnersNotCounted, Aim::Moves, 10),
    (InjectedBug::CatchUpSkipped, Aim::Moves, 0),
    (InjectedBug::CopiesDeletedEarly, Aim::Moves, 6),
    (InjectedBug::ReleaseNotSynced, Aim::Moves, 6),
    (InjectedBug::OrphanHintsDropped, Aim::Moves, 31),
    (InjectedBug::OrphanHintsKept, Aim::Moves, 38),
    (InjectedBug::DepartingKeepsHints, Aim::Moves, 19),
    (InjectedBug::OldCopiesIgnoredByGc, Aim::LostRecords, 4),
    (InjectedBug::EvictedNodesHeard, Aim::Moves, 6),
    (InjectedBug::OperationsLeft, Aim::Moves, 37),
    (InjectedBug::FirstOwnerTrusted, Aim::Moves, 133),
    (InjectedBug::ScoreListsTrusted, Aim::SortedSets, 2),
    (InjectedBug::OldScoresIndexed, Aim::SortedSets, 0),
    (InjectedBug::UnitsNotAwaited, Aim::Units, 4),
    (InjectedBug::LostHoldsUsed, Aim::Units, 56),
    (InjectedBug::ExpiryInsideUnits, Aim::Units, 39),
    (InjectedBug::TurnsUnordered, Aim::Turns, 30),
    (InjectedBug::KeysReleasedEarly, Aim::Turns, 3),
    (InjectedBug::CyclesKept, Aim::Turns, 4),
    (InjectedBug::WatchedWritesMissed, Aim::Turns, 4),
    (InjectedBug::DiscardReusesDots, Aim::Moves, 41),
    (InjectedBug::HintLeaseIgnored, Aim::Backups, 162),
    (InjectedBug::RestoreResumesIncarnation, Aim::Backups, 0),
    (InjectedBug::RestoreOmitsContexts, Aim::Backups, 1),
    (InjectedBug::RestoreKeepsOrigin, Aim::Backups, 1),
    (InjectedBug::ReusedExpiryKept, Aim::Refills, 19),
    (InjectedBug::SharedValuesSwept, Aim::Refills, 1),
    (InjectedBug::IntervalBridgesGap, Aim::FullSyncs, 0),
    (InjectedBug::SnapshotContextLate, Aim::FullSyncs, 47),
    (InjectedBug::UnsureSenderServes, Aim::FullSyncs, 13),
    (InjectedBug::ResumedOnNewSnapshot, Aim::FullSyncs, 3),
    (InjectedBug::MarkerNotSynced, Aim::Moves, 67),
    (InjectedBug::AdoptedBeforeIngest, Aim::FullSyncs, 72),
    (InjectedBug::RowsWrittenAmidInstall, Aim::FullSyncs, 19),
    (InjectedBug::HeldWritesDropped, Aim::FullSyncs, 19),
    (InjectedBug::SnapshotOmitsMeta, Aim::SortedSets, 7),
    (InjectedBug::CachesKeptAfterIngest, Aim::Usual, 477),
    (InjectedBug::SameWhileUnsure, Aim::FullSyncs, 25),
    (InjectedBug::StaleContextDigest, Aim::FullSyncs, 34),
    (InjectedBug::ParkedReplyEarly, Aim::FullSyncs, 1),
    (InjectedBug::DurableRepliesEarly, Aim::Usual, 1),
    (InjectedBug::FloorIgnored, Aim::FullSyncs, 0),
    (InjectedBug::StepUnbounded, Aim::FullSyncs, 0),
    (InjectedBug::RoundsUnordered, Aim::Serial, 1),
    (InjectedBug::ProposalNotRepeated, Aim::Serial, 10),
    (InjectedBug::ReadsUnconfirmed, Aim::Serial, 2),
    (InjectedBug::AcceptedWritesUnawaited, Aim::Serial, 1),
    (InjectedBug::WipedOwnersVote, Aim::Serial, 2),
    (InjectedBug::GapsAccepted, Aim::Serial, 2),
    (InjectedBug::AppliedBeforeMajority, Aim::Serial, 2),
    (InjectedBug::OneMajorityInMove, Aim::SerialMoves, 1),
    (InjectedBug::VotesNotMoved, Aim::SerialMoves, 0),
    (InjectedBug::SerialVotesNotSynced, Aim::Serial, 2),
    (InjectedBug::HalfUnitProposed, Aim::Serial, 0),
    (InjectedBug::HeldPositionsFilled, Aim::Serial, 8),
    (InjectedBug::WatchesIgnored, Aim::Serial, 1),
    (InjectedBug::PlainWritesMissed, Aim::Serial, 1),
    (InjectedBug::TtlBySenderClock, Aim::Serial, 0),
    (InjectedBug::UndecidedCoordinatorCounts, Aim::Serial, 86),
    (InjectedBug::RepliesNotStored, Aim::Serial, 3),
    (InjectedBug::ShortestPrefixWins, Aim::Fallbacks, 0),
    (InjectedBug::PoliciesOverrideRequests, Aim::Fallbacks, 0),
    (InjectedBug::FallbacksUnmarked, Aim::Fallbacks, 0),
    (InjectedBug::FallbacksTooLate, Aim::Fallbacks, 3),
    (InjectedBug::FallbacksWriteAgain, Aim::Fallbacks, 0),
    (InjectedBug::AgeFromReply, Aim::Staleness, 5),
    (InjectedBug::FreshBeforeApplied, Aim::Staleness, 0),
    (InjectedBug::BootstrappingPeersVouch, Aim::Staleness, 2),
    (InjectedBug::ReadsAddNoEntry, Aim::Sessions, 5),
    (InjectedBug::TokenOmitsLaterRounds, Aim::Sessions, 11),
    (InjectedBug::EvictionWithoutFloor, Aim::Sessions, 14),
    (InjectedBug::MoveRemovesFirst, Aim::Lists, 18),
    (InjectedBug::OvertakingWritesMissed, Aim::Lists, 5),
    (InjectedBug::RetryPopsAgain, Aim::Lists, 1),
    (InjectedBug::ListCountStale, Aim::Lists, 0),
    (InjectedBug::ListEndOmitted, Aim::Lists, 3),
    (InjectedBug::ExpiredIncrementsKept, Aim::OldDisks, 567),
];

/// The bugs that a test in `node::tests` injects and detects, because a search needs thousands of seeds.
const DETECTED_BY_SCRIPT: &[InjectedBug] = &[
    InjectedBug::TrimmedRetriesNotSent,
    InjectedBug::AttemptsUnasked,
    InjectedBug::UnsharedWritesIgnored,
    InjectedBug::DeferredWritesUnawaited,
    InjectedBug::OldVouchersTrusted,
    InjectedBug::EarlyRepliesUnchecked,
    InjectedBug::DoubtfulAnchorsTrusted,
    InjectedBug::OneReportTrusted,
    InjectedBug::OutsidersCoordinate,
    InjectedBug::LateEntriesTrusted,
    InjectedBug::ReplayingOwnersAnswer,
];

/// The bugs that a Redis client must notice, each with a seed of `tidewater sim --redis` at which it does.
const NOTICED_BY_CLIENTS: &[(InjectedBug, u64)] = &[
    (InjectedBug::RepliesNotStored, 22),
    (InjectedBug::DoubtfulPopsAreEmpty, 35),
    (InjectedBug::ScriptErrorsAreRefusals, 8),
    (InjectedBug::PipelinesGoOn, 66),
    (InjectedBug::FailedWatchesIgnored, 6),
    (InjectedBug::UnknownCommitsRolledBack, 9),
    (InjectedBug::TtlBySenderClock, 4),
    (InjectedBug::TtlsCountFromQueueing, 8),
    (InjectedBug::ExpiryByLocalClock, 59),
    (InjectedBug::UndecidedCoordinatorCounts, 361),
    (InjectedBug::EmptiedSoleMemberServes, 17),
    (InjectedBug::ContextsUncompared, 4),
    (InjectedBug::StepsUnordered, 20),
    (InjectedBug::CountsUnchanged, 0),
];

/// Returns the violation that a seed finds with the bug injected, provided that the same seed passes without it.
fn detection(bug: InjectedBug, aim: Aim, seed: u64) -> Option<Violation> {
    let options = SimOptions { aim, ..SimOptions::default() };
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
    let is_for_clients = |bug: &InjectedBug| {
        NOTICED_BY_CLIENTS.iter().any(|(known, _)| known == bug) && DETECTED_BY.iter().all(|(known, ..)| known != bug)
    };
    let bugs: Vec<InjectedBug> =
        InjectedBug::ALL.into_iter().filter(|bug| !is_for_clients(bug) && !DETECTED_BY_SCRIPT.contains(bug)).collect();
    let found = on_all_cores(&bugs, |bug| (*bug, first_detection(*bug)));
    let found: BTreeMap<_, _> = found.into_iter().collect();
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

#[test]
fn a_redis_client_notices_every_bug_in_its_replies() {
    let found = on_all_cores(NOTICED_BY_CLIENTS, |(bug, known)| {
        let violation =
            |planted, seed| sim::run_redis(seed, &SimOptions { planted, ..SimOptions::default() }).violation;
        let is_noticed = |seed: &u64| {
            violation(*bug, *seed).is_some_and(|it| it.checker == "redis")
                && violation(InjectedBug::None, *seed).is_none()
        };
        (bug.name(), [*known].into_iter().chain(0..SEEDS_MAX).find(is_noticed))
    });
    println!("{found:?}");
    assert!(found.iter().all(|(_, seed)| seed.is_some()), "not noticed within {SEEDS_MAX} seeds: {found:?}");
}
