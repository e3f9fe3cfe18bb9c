//! Runs the simulator on new seeds and on every seed that has ever found a bug.
//!
//! To run more seeds or trace one, see `tidewater sim --help`.

mod injected_bugs;

use std::sync::atomic::{AtomicUsize, Ordering};

use tidewater::api::simulation;
use tidewater::sim::plan::Aim;
use tidewater::sim::summary::Summary;
use tidewater::sim::{self, Lines, SimOptions, Verdict};

/// Regression seeds, each group with the bug that it found.
const REGRESSIONS: &[(&str, Aim, &[u64])] = &[
    ("a new owner reported a write as applied that it held only as a hint", Aim::SerialMoves, &[2_000_464]),
    ("a stuck leader dropped a command that routing had brought back", Aim::Serial, &[1_000_600]),
    ("an idle leader proposed a write after an owner behind a cut link had replaced it", Aim::Serial, &[1_000_149]),
    ("a forwarded write failed early although its first node reached enough replicas", Aim::Partitions, &[1_000_195]),
    ("a write was lost on an idle link that had been cut seconds earlier", Aim::Serial, &[902_134]),
    ("a refused command started an election against an active leader", Aim::Serial, &[900_116]),
    ("removals at a strict level waited for a voter with a full disk", Aim::Serial, &[900_969, 901_123]),
    ("a retry carried the removal of a sibling without its replacement", Aim::FullSyncs, &[21631]),
    ("the last step of a paged delete stored another reply than it gave", Aim::Serial, &[800_035]),
    ("a rebuilt hint delivered a write without its operation ID", Aim::Partitions, &[606_796_180_002]),
    (
        "a late duplicate of a removal deleted a member added after the removal was acknowledged",
        Aim::Usual,
        &[0, 33, 117, 295],
    ),
    ("a write was reported as not applied while another coordinator was executing it", Aim::Usual, &[31, 2730]),
    ("an owner that missed a second addition kept the first after the member was removed", Aim::Hints, &[359]),
    ("a list's length counted expired elements that another owner had collected", Aim::Lists, &[700276, 700531]),
    ("the reply to a duplicated pull was applied during a full sync", Aim::Usual, &[700171]),
    ("a retried increment counted twice", Aim::Usual, &[22, 98, 179, 299, 978, 2308, 7585]),
    (
        "only some replicas read flags along with strings, so the flags were treated as removed",
        Aim::Usual,
        &[4535, 4712, 5765, 7241, 9634],
    ),
    (
        "one replica removed a row because another lacked it, while a third kept it forever",
        Aim::Usual,
        &[7015, 8308, 4316, 6916],
    ),
    ("a checker took the repair of a node's own old expiry row for a reuse of generation 0", Aim::Moves, &[1436]),
    ("a wiped node reported nothing, so its peers kept trusting its old report", Aim::Usual, &[1189]),
    (
        "an acknowledgement for an earlier process was matched to a request of the current one",
        Aim::Usual,
        &[6249, 9704],
    ),
    (
        "checker and receipt errors around disk loss, clock skew and unobserved removals",
        Aim::Usual,
        &[326, 400, 1546, 2108, 2829, 2944, 3266, 3315, 3531, 3744, 6035],
    ),
    (
        "a full sync omitted pre-removed dots; a fallback node's reply counted for the wrong owner",
        Aim::Usual,
        &[36, 470],
    ),
    ("a removed dot was sent without its removal, which was then lost", Aim::Usual, &[3994]),
    (
        "a fallback node stored some hints before running out of space, and reported that it stored none",
        Aim::Usual,
        &[6001],
    ),
    ("a log entry was served after its row was garbage-collected, so the superseded value stayed", Aim::Usual, &[1175]),
    ("owners refused the hints of a node whose clock was an hour ahead, for that hour", Aim::Usual, &[4275755885275]),
    (
        "leftover full-sync rows were added to the context at only one page per round",
        Aim::FullSyncs,
        &[1130, 1190, 1272, 1302, 1448],
    ),
    ("a read during a full sync treated the sync's rows as new writes", Aim::FullSyncs, &[1117, 2477]),
    ("a write that first arrived as a row was not informed of a newer timestamp", Aim::FullSyncs, &[1049]),
    ("a mutation created while a delta was being applied reused one of its dots", Aim::Hints, &[1085]),
    (
        "dots that a full sync brought beyond its context were in no context after the sender was wiped",
        Aim::FullSyncs,
        &[5066],
    ),
    (
        "a failed read reported a request as not applied although another node might have executed it",
        Aim::Usual,
        &[5136],
    ),
    ("a removal by dot looked like a garbage-collected row and caused a full sync", Aim::Hints, &[1206]),
    ("a removal retried at level one deleted later additions", Aim::Usual, &[4960]),
    ("a full sync continued after its source had lost its disk", Aim::FullSyncs, &[173]),
    ("a wiped owner had sent only a digest, so its old report was still trusted", Aim::Usual, &[2503]),
    ("a wiped owner sent its report to peers that were still refusing its messages", Aim::Usual, &[2245]),
    (
        "a read counted an increment twice: in one owner's total and under its operation ID on another",
        Aim::Usual,
        &[10, 54, 122, 262],
    ),
    (
        "an owner that had collected an expired value did not remove its increments, which others kept forever",
        Aim::OldDisks,
        &[101, 144],
    ),
    (
        "a TTL generation was reused in the same GC round that removed its last entry",
        Aim::Absences,
        &[628, 1096, 1424, 1740, 2973, 3027],
    ),
    ("reports from and to a wiped member's old store were still trusted", Aim::Absences, &[5347, 5687]),
    ("a value that overwrote a counter kept the counter's expiry, even after PERSIST", Aim::Absences, &[4631]),
    (
        "an increment relocated twice was subtracted twice from its first generation and not from its second",
        Aim::Retries,
        &[4135749244027],
    ),
    (
        "the cancellation of an increment shared a dot with its relocation, and only one of them arrived",
        Aim::FullSyncs,
        &[20607, 22852, 23478, 23765],
    ),
    ("the cancellation of an increment shared a dot with its relocation", Aim::Hints, &[22048]),
    ("a replica that withdrew a peer's report in every round never pulled its missing dots", Aim::Absences, &[8967]),
    ("a client accepted a late reply to an abandoned attempt and still sent the next attempt", Aim::Usual, &[301484]),
    ("a partly cancelled counter total was not recognised as completely reset", Aim::Absences, &[401]),
    (
        "a stalled coordinator wrote an already retried value over the client's next write",
        Aim::Stalls,
        &[215, 1795, 3110104138043],
    ),
    (
        "a coordinator that stalled during a second pre-read deleted the client's next write",
        Aim::Stalls,
        &[1000527120007],
    ),
    ("a retry whose pre-read covered one zone kept a timestamp below a quorum's write", Aim::Usual, &[500296]),
    (
        "a read returned a write that arrived after its peers were asked, although they knew of its removal",
        Aim::Removals,
        &[800027],
    ),
    (
        "checker error: a full sync caused by a late pull led to another, which was reported as a violation",
        Aim::Usual,
        &[4005205863039],
    ),
    (
        "checker error: a row removed at a full sync's source is missing before the removal arrives",
        Aim::LostSources,
        &[2535725820015],
    ),
    ("a write forgot the timestamps of its first pre-read during a second one", Aim::Usual, &[7000412]),
    (
        "checker error: GETDEL at level one removes the value that it returns, not a newer unseen one",
        Aim::Hints,
        &[8000213],
    ),
    (
        "a retry was acknowledged without replication after the only log entry had been trimmed",
        Aim::FullSyncs,
        &[9000396],
    ),
    ("checker error: a counter total may restart after a reset that exists only in hints", Aim::Hints, &[9100166]),
    ("EXPIRE missed a generation that a retried increment had started", Aim::Limiters, &[27, 37]),
    ("a write started a generation by relocation, but did not report an empty key", Aim::Limiters, &[21, 24, 43, 51]),
    ("a read counted an owner whose second, full reply was lost, and so missed a removal", Aim::FullSyncs, &[500123]),
    ("checker error: a wiped node may forget a promise to its own ballot", Aim::UnitMoves, &[46573786029]),
    ("a joining node had not stored its first record, and so missed its own eviction", Aim::Moves, &[700, 1171]),
    ("checker errors: the only owner lost its disk during a layout change", Aim::Moves, &[1433, 1465]),
    ("checker error: the rows of a node whose commit had failed were compared", Aim::Moves, &[4222]),
    ("checker error: a reset that ran twice at level one may remove later increments", Aim::Resets, &[1890685272054]),
    ("a range of a sorted set was listed from hints alone, with a clean receipt", Aim::SortedSets, &[88000085]),
    ("a retried SET failed although its pre-read had reached a majority", Aim::Partitions, &[89000239]),
    ("a removal failed without waiting for an owner that had just become reachable", Aim::Partitions, &[89000250]),
    ("two fallback nodes stood in for one owner, and none for another", Aim::Partitions, &[4092601640018]),
    (
        "a retry replicated an owner's part of the operation, although a hint had all of it",
        Aim::Backups,
        &[2564968245041],
    ),
    ("the simulator committed a batch after a read for its score index had failed", Aim::SortedSets, &[3657581209008]),
];

/// Number of new seeds for the general scenario family.
const USUAL: u64 = 300;
/// Number of new seeds for each focused scenario family.
const AIMED: u64 = 60;
/// Number of new seeds of the swarm plan. `make sim-soak` runs many more.
const SWARM: u64 = 150;

/// Returns the first new seed. It is derived from the commit hash, so each commit tests different seeds reproducibly.
fn first() -> u64 {
    let head = std::process::Command::new("git").args(["rev-parse", "HEAD"]).output();
    let head = head.map(|out| String::from_utf8_lossy(&out.stdout).chars().take(8).collect::<String>());
    head.ok().and_then(|head| u64::from_str_radix(&head, 16).ok()).unwrap_or(0) * 1000
}

/// Calls `run` for each input, on as many threads as there are cores. The results are in no particular order.
fn on_all_cores<T: Sync, R: Send>(inputs: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || std::iter::from_fn(|| inputs.get(next.fetch_add(1, Ordering::Relaxed))).map(&run).collect::<Vec<_>>();
    let cores = std::thread::available_parallelism().map_or(1, |count| count.get());
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("no run panics")).collect()
    })
}

/// Runs `count` new seeds, asserts that all pass and returns their summary. `flag` selects the same plans on the command line.
fn check_new_seeds(flag: &str, count: u64, run: impl Fn(u64) -> Verdict + Sync) -> Summary {
    let first = first();
    let mut summary = Summary::default();
    for verdict in on_all_cores(&Vec::from_iter(first..first + count), |seed| run(*seed)) {
        summary.add(verdict);
    }
    let describe = |verdict: &Verdict| {
        let violation = verdict.violation.as_ref().expect("it failed");
        let (seed, checker, message) = (verdict.seed, violation.checker, &violation.message);
        let replay = format!("cargo run --no-default-features -- sim {flag} --seed {seed} --trace");
        format!("seed {seed} broke '{checker}' at {} us: {message}\nreplay: {replay}", violation.at_us)
    };
    let failures: Vec<String> = summary.failures.values().map(describe).collect();
    assert!(failures.is_empty(), "{} of {} seeds failed\n{}", failures.len(), summary.seeds, failures.join("\n"));
    summary
}

fn run_new_seeds(aim: Aim, count: u64) -> Summary {
    let options = SimOptions { aim, ..SimOptions::default() };
    check_new_seeds(&format!("--aim {}", aim.name()), count, |seed| sim::run(seed, &options))
}

#[test]
fn new_swarm_seeds_pass() {
    let summary = check_new_seeds("--swarm", SWARM, |seed| simulation::run_swarm(seed, &SimOptions::default()));
    for met in ["workload_redis", "sim_redis_answers", "sim_phase_switch", "sim_backups_made"] {
        assert!(summary.coverage.get(met).is_some_and(|count| *count > 0), "{met} was never covered");
    }
}

#[test]
fn new_seeds_pass() {
    let summary = run_new_seeds(Aim::Usual, USUAL);
    // Make sure that the workload exercised the main paths.
    for met in ["calls_acked", "duplicates_total", "full_syncs_total", "hints_delivered_total", "read_repairs_total"] {
        assert!(summary.coverage.get(met).is_some_and(|count| *count > 0), "{met} was never covered");
    }
}

#[test]
fn new_seeds_of_every_aim_pass() {
    for aim in Aim::ALL.into_iter().filter(|aim| *aim != Aim::Usual) {
        let summary = run_new_seeds(aim, AIMED);
        // A checker would also pass if every request were refused.
        let paths: &[&str] = match aim {
            Aim::Serial => &["sim_serial_answers", "sim_leaders_ambushed", "units_total", "duplicates_total"],
            Aim::SerialMoves => &["sim_serial_answers", "sim_phase_switch"],
            Aim::Turns => &["sim_unit_visits", "sim_watches_checked"],
            Aim::Staleness => &["sim_aged_answers"],
            Aim::Sessions => &["sim_session_answers", "sim_sessions_refused"],
            Aim::Lists => &["sim_other_answers", "duplicates_total"],
            Aim::ListMoves => &["sim_other_answers", "sim_phase_switch"],
            Aim::SessionMoves => &["sim_session_answers", "sim_aged_answers", "sim_phase_switch"],
            _ => &[],
        };
        for path in paths {
            assert!(summary.coverage.get(*path).is_some_and(|count| *count > 0), "{aim:?} never covered {path}");
        }
    }
}

#[test]
fn regression_seeds_pass() {
    for (found, aim, seeds) in REGRESSIONS {
        for seed in *seeds {
            let verdict = sim::run(*seed, &SimOptions { aim: *aim, ..SimOptions::default() });
            assert!(verdict.violation.is_none(), "regression: {found}\n{}", describe(&verdict, *aim));
        }
    }
}

#[test]
fn a_seed_replays_exactly() {
    for (run, seed) in [sim::run, simulation::run_redis].into_iter().flat_map(|run| (0..3).map(move |seed| (run, seed)))
    {
        let one = run(seed, &SimOptions::default());
        let two = run(seed, &SimOptions { lines: Lines::Tail, ..SimOptions::default() });
        assert_eq!(one.trace_hash, two.trace_hash, "seed {seed}");
    }
}
