//! End-to-end runs of `tidewater-bench` against real nodes.

#[allow(dead_code, reason = "these tests use only part of the results format")]
#[path = "../src/results.rs"]
mod results;
mod stores;

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use results::{Health, Run, SideFigures};

fn bench(line: &str) -> Command {
    let mut command = Command::new(concat!(env!("PROGRAMS"), "/tidewater-bench"));
    command.args(shlex::split(line).expect("balanced quotes"));
    command
}

/// A finished command. `output` has its standard output and then its standard error.
struct Ended {
    code: Option<i32>,
    output: String,
    stderr: String,
    out: tempfile::TempDir,
}

impl Ended {
    fn with_report(command: &mut Command) -> Self {
        let out = tempfile::tempdir().expect("a folder");
        let ended = command.arg("--out").arg(out.path().join("out")).output().expect("it was built");
        Self { code: ended.status.code(), output: text(&ended), stderr: String::from_utf8(ended.stderr).unwrap(), out }
    }

    fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.out.path().join("out").join(name)).expect(name)
    }

    /// Asserts that the command exited with `code`, and returns its results.
    fn results<T: serde::de::DeserializeOwned>(&self, code: i32) -> T {
        assert_eq!(self.code, Some(code), "{}", self.output);
        serde_json::from_str(&self.file("results.json")).expect("results of this version")
    }
}

fn finish(line: &str) -> Output {
    bench(line).output().expect("it was built")
}

fn text(ended: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr))
}

fn small_run(port: &str, options: &str) -> Command {
    bench(&format!("run --port {port} --keys 300 --connections 8 --warm-up 500ms {options}"))
}

/// Runs a benchmark, asserts that it exits with `code` and returns its results.
fn run(port: &str, options: &str, code: i32) -> Run {
    Ended::with_report(&mut small_run(port, options)).results(code)
}

#[test]
fn a_node_is_killed_and_nothing_is_lost() {
    let ended =
        Ended::with_report(&mut small_run("22100", "--duration 6s --delete-share 0.1 --fault 'at 1s kill n2 for 2s'"));
    let Run { results, details } = ended.results::<Run>(0);
    for event in ["start of kill n2", "end of kill n2"] {
        assert!(details.events.iter().any(|one| one.event == event && one.slowest_us > 0), "{details:?}");
        assert!(ended.output.contains(event) && ended.file("report.html").contains(event), "{}", ended.output);
    }
    let check = &results.check;
    assert!(check.verified > 0 && check.keys_read_at_end == 300, "{check:?}");
    assert_eq!(check.lost + check.duplicated + check.resurrected + check.invented, 0, "{check:?}");
    assert_eq!((results.slices.len(), results.faults.len(), results.healings.len()), (6, 1, 1));
    let fault = &results.faults[0];
    assert!(fault.text == "kill n2" && fault.to_s.is_some_and(|to| to > fault.from_s), "{fault:?}");
    assert!(results.slices.iter().map(|slice| slice.done).sum::<u64>() > 0);
    let names: Vec<&str> = results.operations.iter().map(|operation| operation.name.as_str()).collect();
    assert_eq!(names, ["read", "update", "delete"]);
    assert!(!results.receipts.is_empty() && results.staleness.iter().any(|levels| levels.buckets[0].reads > 0));
    assert!(results.cost.server_cpu_us_per_operation.is_some_and(|us| us > 0.0));
}

#[test]
fn layout_changes_are_measured_and_lose_nothing() {
    for (port, nodes, change) in [("22220", "3", "add n4"), ("22240", "4", "remove n1")] {
        let options = format!("--nodes {nodes} --duration 4s --rate 200 --delete-share 0.1 --fault 'at 1s {change}'");
        let results = run(port, &options, 0).results;
        let check = &results.check;
        assert_eq!((check.keys_read_at_end, check.lost, check.resurrected), (300, 0, 0), "{check:?}");
        let [measured] = &results.changes[..] else { panic!("{:?}", results.changes) };
        assert!(measured.text == change && measured.took_s > 0.0, "{measured:?}");
        assert!(measured.bytes_min > 0 && measured.bytes_moved > 0, "{measured:?}");
        assert!((0.8..1.3).contains(&(f64::from(measured.copies_moved) / measured.copies_min)), "{measured:?}");
    }
}

#[test]
fn counters_over_resp_in_an_open_loop() {
    let Run { results, details } = run("22120", "--duration 3s --protocol resp --workload counter --rate 200", 0);
    let check = &results.check;
    assert!(check.verified > 0 && check.keys_read_at_end == 300, "{check:?}");
    assert_eq!(check.lost + check.duplicated + check.invented + check.stale_against_promise, 0, "{check:?}");
    assert_eq!(results.setting.offered_rate, Some(200.0));
    let asked: u64 = results.operations.iter().map(|operation| operation.latency.count).sum();
    let failed: u64 = results.operations.iter().flat_map(|operation| &operation.errors).map(|(_, times)| times).sum();
    // Requests that were due just before the end may be omitted.
    assert!(
        (579..=601).contains(&(asked + failed + details.limits.unsent())),
        "{asked} answered and {failed} failed of 600"
    );
}

#[test]
fn half_the_peak_rate_is_offered_throughout_a_fault() {
    let options = "--duration 4s --rate 50% --warm-up 4s --fault 'at 1s partition n1 | n2,n3 for 1s'";
    let Run { results, details } = run("22200", options, 0);
    let (offered, highest) = (results.setting.offered_rate.expect("a rate"), results.setting.highest_rate);
    // The JSON round trip may change the last digit.
    let half = |highest: f64| highest > 0.0 && (offered * 2.0 / highest - 1.0).abs() < 1e-9;
    assert!(highest.is_some_and(half), "{offered} of {highest:?}");
    let asked: u64 =
        results.by_health.iter().map(|one| one.latency.count + one.errors).sum::<u64>() + details.limits.unsent();
    // Requests that were due just before the end may be omitted.
    let due = offered * 4.0;
    assert!((due * 0.95 - 5.0..=due + 5.0).contains(&(asked as f64)), "{asked} were asked for of {due}");
    assert!(results.by_health.iter().any(|one| one.health == Health::Hurt && one.latency.count > 0));
}

#[test]
fn run_fails_if_replicas_do_not_converge_in_time() {
    let results = run("22140", "--duration 1s --settle 0s", 1).results;
    let check = &results.check;
    assert_eq!((check.not_level, check.unread, check.keys_read_at_end), (true, 300, 0), "{check:?}");
}

#[test]
fn siblings_of_rival_writers_are_all_kept() {
    let results = run("22160", "--duration 5s --workload siblings --fault 'at 1s kill n2 for 2s'", 0).results;
    assert!(results.check.verified > 0 && results.check.keys_read_at_end == 300, "{:?}", results.check);
}

#[test]
fn transactions_and_scripts_with_ttls_are_checked() {
    let line = "run --port 22280 --workload transactions --connections 4 --rate 50 --warm-up 0s --duration 4s";
    let results = Ended::with_report(&mut bench(line)).results::<Run>(0).results;
    assert_eq!(results.check.keys_read_at_end, 8, "{:?}", results.check);
    for name in ["transaction", "script"] {
        let is_answered = results.operations.iter().any(|one| one.name == name && one.latency.count > 0);
        assert!(is_answered, "{name}: {:?}", results.operations);
    }
}

#[test]
fn interrupt_ends_the_load_and_keeps_the_measurements() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = small_run("22180", "--duration 10m --fault 'at 1s pause n3'");
    command.arg("--out").arg(folder.path());
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the program was built");
    let output = BufReader::new(child.stderr.take().expect("a pipe"));
    for line in output.lines().map_while(Result::ok) {
        if line.starts_with("3 s of") {
            // SAFETY: `kill` takes no pointers. The child has not been reaped, so its ID is still ours.
            unsafe { libc::kill(child.id() as libc::pid_t, libc::SIGINT) };
        }
    }
    assert_eq!(child.wait().expect("a child of ours").code(), Some(1));
    let json = std::fs::read(folder.path().join("results.json")).expect("results");
    let results = serde_json::from_slice::<Run>(&json).expect("results of this version").results;
    assert!(results.cut_short.contains("interrupted") && (3..60).contains(&results.slices.len()), "{results:?}");
    assert!(results.faults[0].to_s.is_some(), "{:?}", results.faults);
    assert_eq!((results.check.keys_read_at_end, results.check.lost), (300, 0), "{:?}", results.check);
}

#[test]
fn invalid_arguments_are_rejected_before_the_run() {
    for (words, output) in [
        ("run --workload z", "use one of a, b"),
        ("run no-such-scenario", "neither a scenario (canonical"),
        ("run --fault 'at 1s explode n1'", "column 7: 'explode' is not a fault"),
        ("run wipe --duration 3s", "make it longer"),
        ("run --nodes 6 --zones 3 --write-level local-quorum", "use --regions"),
        ("run --link-delay 20ms", "needs --regions"),
        ("run regions --link-bandwidth 5MB", "as 50Mbit"),
        ("run --set memroy=1GiB", "did you mean memory"),
        ("run --set name=other", "chooses this setting"),
        ("run --workload locks --value-bytes 50", "does not apply"),
        ("levels --regions 4", "at least as many --nodes"),
        ("levels --serial", "choose --levels"),
        ("levels --fault 'at 1s add n4'", "a fixed layout"),
        ("levels --fault 'at 1m kill z1'", "make it longer"),
        ("tail --nodes 2", "3..=9"),
        ("tail --faults flood", "one-way"),
        ("soak --patterns cache,stack", "the patterns are limiter, cache-string"),
        ("soak --duration 0s", "raise --rate or --duration"),
        ("soak --duration 1m --outage 2h", "at most 100 times --duration"),
        ("soak --duration 2d", "the maximum is one day"),
        ("soak --restart-every 1ms", "at least one pattern's turn"),
    ] {
        let ended = finish(words);
        let stderr_text = String::from_utf8_lossy(&ended.stderr).into_owned();
        assert!(!ended.status.success() && stderr_text.contains(output), "{words:?}: {stderr_text}");
    }
    assert_eq!(finish("run --keys 0").status.code(), Some(2));
    let listed = finish("scenarios");
    assert!(String::from_utf8_lossy(&listed.stdout).contains("canonical"));
}

#[test]
fn growth_tool_reads_its_data_and_restarts_nodes() {
    let ended = finish("growth --port 22900 --keys 2100 --members 1200 --requests 200 --rounds 1");
    assert!(ended.status.success() && text(&ended).contains("first answer after a clean shutdown"), "{ended:?}");
}

#[test]
fn scale_plots_the_cost_of_each_command() {
    let ended = Ended::with_report(&mut bench("scale --port 22970 --nodes 3 --requests 100 --idle 1"));
    assert!(ended.code == Some(0) && ended.output.contains("DEL, packets"), "{}", ended.output);
    assert!(!ended.stderr.contains("DEL, packets"), "the table belongs on standard output");
    let page = ended.file("report.html");
    assert!(page.contains("PUBLISH on 3 nodes") && !page.contains("NaN"), "{page}");
}

#[test]
fn soak_keeps_the_live_data_of_every_pattern_constant_across_a_restart_and_an_outage() {
    let mut command = bench("soak --port 22920 --duration 4s --rate 400 --restart-every 3s");
    let ended = Ended::with_report(command.env("TIDEWATER_OP_ID_WINDOW", "5m"));
    let output = &ended.output;
    assert!(output.contains("Restarted n1") && output.contains("stayed constant: 656 keys"), "{output}");
    assert!(!output.contains("with ERR") && !output.contains("with WRONGTYPE"), "{output}");
    // A run of seconds has no steady state, so it passes or is inconclusive.
    let results: serde_json::Value = ended.results(if output.contains("Passed") { 0 } else { 1 });
    assert!(results["op_id_window_s"] == 300.0 && !output.contains("Failed: above"), "{output}");
    assert!(results["outage"].as_array().map(Vec::len) == Some(5) && output.contains("n3 is down"), "{output}");
    let samples = results["samples"].as_array().expect("samples");
    let sum = |field: &str| samples.iter().filter_map(|sample| sample[field].as_f64()).sum::<f64>();
    assert!(samples.len() == 20 && (1_600.0..1_606.0).contains(&sum("commands")), "{results}");
    assert!(["cpu_us_per_command", "memory_bytes", "disk_bytes"].iter().all(|field| sum(field) > 0.0), "{results}");
    let page = ended.file("report.html");
    assert!(page.contains("Resident memory") && page.contains("leaderboard, µs") && !page.contains("NaN"));
}

#[test]
fn tail_measures_every_command_through_a_cut() {
    let ended = Ended::with_report(&mut bench("tail --port 22760 --nodes 4 --faults cut --rate 5"));
    let output = &ended.output;
    // A busy machine may miss a bound.
    let results: serde_json::Value = ended.results(i32::from(output.contains("Missed by")));
    let rows = results["trials"][0]["rows"].as_array().expect("rows");
    assert!(rows.len() == 10 && rows[..9].iter().all(|row| row["slowest_ms"].is_f64()), "{output}");
    assert!(!output.contains("failed: ERR") && !output.contains("WRONGTYPE"), "{output}");
    assert!(ended.file("report.md").contains("| returned node | 250 ms |"), "{output}");
}

/// Returns the figures of one side while a fault was active.
fn side<'a>(run: &'a Run, name: &str) -> &'a SideFigures {
    let is_wanted = |one: &&SideFigures| one.health == Health::Hurt && one.side.as_deref() == Some(name);
    run.details.sides.iter().find(is_wanted).unwrap_or_else(|| panic!("no side {name}: {:?}", run.details))
}

#[test]
fn native_clients_are_cut_off_with_their_side_and_waiting_writes_starve_no_read() {
    let options = "--read-level one --rate 90 --duration 3s --timeout 1s --connections 2";
    let run = run("22960", &format!("{options} --fault 'at 0s partition n1 | n2,n3'"), 0);
    let (minority, majority) = (side(&run, "n1"), side(&run, "n2,n3"));
    assert!(minority.writes.answered < minority.writes.sent && majority.writes.answered > 0, "{:?}", run.details);
    assert!(minority.reads.answered > 0 && minority.stale.count > 0, "{minority:?}");
    assert_eq!(run.details.limits.in_flight, Default::default());
    assert!(run.results.slices[0].errors > 0, "a timeout counts when its request was due: {:?}", run.results.slices);
    let rows = &run.details.sides_by_fault;
    assert!(rows.len() == 3 && rows.iter().all(|row| row.fault.as_deref() == Some("partition n1 | n2,n3")), "{rows:?}");
}

#[test]
fn local_quorum_keeps_answering_in_a_region_that_is_cut_off() {
    let options = "--nodes 6 --regions 3 --read-level local-quorum --write-level local-quorum --protocol resp \
        --keys 60 --rate 90 --duration 3s --fault 'at 0s partition z1 | z2,z3'";
    let run = run("22980", options, 0);
    assert!(run.results.setting.target.contains("6 nodes in 3 zones"), "{:?}", run.results.setting);
    // A client that followed the slot map across the partition would read nothing stale.
    assert!(side(&run, "z1").stale.count > 0, "{:?}", run.details);
    for writes in ["z1", "z2,z3"].map(|name| &side(&run, name).writes) {
        assert!(writes.answered * 2 > writes.sent, "{:?}", run.details);
    }
}

#[test]
fn link_bandwidth_slows_a_large_write() {
    let options = "--regions 3 --link-bandwidth 4Mbit --value-bytes 50000 --keys 2 --connections 1 --read-share 0 \
        --protocol resp --timeout 20s --warm-up 0s --duration 1s";
    let results = run("22950", options, 0).results;
    // No machine can beat the 100 ms in which the link carries one value.
    assert!(results.faults.is_empty() && results.operations[0].latency.min_us >= 95_000, "{:?}", results.operations);
}

#[test]
fn levels_share_one_page_and_one_picture() {
    let options = "levels --port 22940 --levels one,fallback,sloppy,session,max-age --keys 100 --rate 90 --warm-up 0s --duration 1s \
        --timeout 10s --peak-clients 3 --peak-duration 1s --healthy --title <b>";
    let ended = Ended::with_report(&mut bench(options));
    assert_eq!(ended.code, Some(0), "{}", ended.output);
    let [page, picture, tables] = ["report.html", "levels.svg", "levels.md"].map(|name| ended.file(name));
    assert!(page.contains(&picture) && picture.contains(">max-age<") && !page.contains("NaN") && !page.contains("<b>"));
    assert!(picture.contains("asks for that strict quorum") && picture.contains("5 nodes"), "{picture}");
    for ratio in ["session against one", "max-age against one", "serial against durable"] {
        assert!(tables.contains(ratio), "{tables}");
    }
    for name in ["session", "max-age", "peak-durable-3", "peak-serial-3"] {
        let run: Run = serde_json::from_str(&ended.file(&format!("{name}/results.json"))).expect(name);
        let total = &run.details.sides[0];
        // No machine can beat the round trip between the regions, which is not a fault.
        assert!(total.health == Health::Calm && total.writes.p50_us >= Some(39_000), "{name}: {total:?}");
    }
}

#[test]
fn settings_reach_the_nodes_and_a_resp_target_takes_a_user_name() {
    let folder = tempfile::tempdir().expect("a folder");
    // The cluster of a second, almost idle run is the target.
    let mut host = small_run("22930", "--nodes 1 --rate 1 --duration 2m --set resp.passwords=first --out");
    host.arg(folder.path()).env("TMPDIR", folder.path());
    let mut host = host.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it was built");
    let mut progress = BufReader::new(host.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    let created = progress.any(|line| line.contains("warming up")).then(|| {
        let mut server = redis::Client::open("redis://:first@127.0.0.1:22930")?.get_connection()?;
        redis::cmd("ACL").arg(&["SETUSER", "ada", "on", ">second", "~*", "+@all"]).exec(&mut server)
    });
    let [known, unknown] = ["ada", "default"].map(|user| {
        let options = "run --target resp://127.0.0.1:22930 --keys 20 --connections 2 --rate 20 --warm-up 0s --duration 1s \
            --settle 0s --user";
        Ended::with_report(bench(options).arg(user).env("REDISCLI_AUTH", "second"))
    });
    host.kill().and_then(|()| host.wait()).expect("a child of ours");
    assert!(matches!(created, Some(Ok(()))) && known.code == Some(0), "{created:?} {}", known.output);
    assert!(unknown.stderr.contains("WRONGPASS"), "{}", unknown.output);
}

#[test]
fn a_run_removes_its_own_keys_and_no_others() {
    let folder = tempfile::tempdir().expect("a folder");
    // The cluster of a second run is the target. That run only reads its 300 keys.
    let mut host = small_run("22260", "--nodes 1 --workload c --rate 1 --duration 5m --out");
    host.arg(folder.path()).env("TMPDIR", folder.path());
    let mut host = host.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it was built");
    let mut progress = BufReader::new(host.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    let is_ready = progress.any(|line| line.contains("warming up"));
    let count = || -> Option<usize> {
        let mut server = redis::Client::open("redis://127.0.0.1:22260").ok()?.get_connection().ok()?;
        redis::cmd("KEYS").arg("*").query::<Vec<String>>(&mut server).ok().map(|keys| keys.len())
    };
    let line = "run --target resp://127.0.0.1:22260 --keys 20 --connections 2 --rate 20 --warm-up 0s --duration 1s --settle 0s";
    let kept = Ended::with_report(&mut bench(line));
    let after_first = count();
    let removed = Ended::with_report(bench(line).arg("--remove-keys"));
    let after_second = count();
    let flag = format!("--remove-keys={}", kept.out.path().join("out").display());
    let later = bench(line).arg(flag).output().expect("it was built");
    let after_later = count();
    let (interrupted, removed_rest) = interrupt_preload_and_remove(&folder.path().join("interrupted"));
    let counts = [after_first, after_second, after_later, count()];
    host.kill().and_then(|()| host.wait()).expect("a child of ours");
    assert!(is_ready && kept.output.contains("repeat the command with --remove-keys="), "{}", kept.output);
    assert!(removed.code == Some(0) && later.status.success(), "{} {later:?}", removed.output);
    assert!(String::from_utf8_lossy(&later.stdout).contains("found and removed: 20"), "{later:?}");
    assert!(interrupted.contains("stay in the cluster; to remove") && removed_rest.status.success(), "{interrupted}");
    assert!(!String::from_utf8_lossy(&removed_rest.stdout).contains("removed: 0"), "{removed_rest:?}");
    assert_eq!(counts, [Some(320), Some(320), Some(300), Some(300)]);
}

/// Returns the last lines of a run that is interrupted during its preload, and the output of the removal that it advises.
fn interrupt_preload_and_remove(out: &std::path::Path) -> (String, Output) {
    let line = "run --target resp://127.0.0.1:22260 --keys 1000000 --connections 1";
    let mut run = bench(line).arg("--out").arg(out).stderr(Stdio::piped()).spawn().expect("it was built");
    let mut progress = BufReader::new(run.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    progress.find(|line| line.contains("preloading"));
    if let Ok(mut server) = redis::Client::open("redis://127.0.0.1:22260").and_then(|client| client.get_connection()) {
        let mut is_writing =
            || redis::cmd("KEYS").arg("*").query::<Vec<String>>(&mut server).map(|keys| keys.len() > 300);
        while is_writing() == Ok(false) && run.try_wait().is_ok_and(|status| status.is_none()) {}
    }
    Command::new("kill").args(["-INT", &run.id().to_string()]).status().expect("kill runs");
    let said = progress.collect();
    run.wait().expect("a child of ours");
    let flag = format!("--remove-keys={}", out.display());
    (said, bench(line).arg(flag).output().expect("it was built"))
}

#[test]
fn command_comparison_names_every_missing_program() {
    let empty = tempfile::tempdir().expect("a folder");
    let ended = bench("compare-commands").env("PATH", empty.path()).output().expect("it was built");
    let output = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{output}");
    for program in ["redis-server", "redis-cli", "kvrocks"] {
        assert!(output.contains(&format!("cannot run {program}")), "{output}");
    }
}

#[test]
#[ignore = "needs redis-server and kvrocks on PATH"]
fn command_comparison_measures_all_three_systems() {
    let ended = finish("compare-commands --json --rounds 1 --keys 300 --requests 3000");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    let rows: Vec<serde_json::Value> = serde_json::from_slice(&ended.stdout).expect("JSON");
    assert_eq!(rows.len(), 22);
    for row in rows {
        for field in ["tidewater_us", "redis_us", "kvrocks_us", "ratio", "ratio_to_kvrocks"] {
            assert!(row[field].as_f64().is_some_and(|figure| figure > 0.0), "{row}");
        }
        let is_read = ["GET", "RANGE"].iter().any(|word| row["case"].as_str().expect("a name").contains(word));
        assert_eq!(row["ratio_with_wait"].is_null(), is_read, "{row}");
    }
}

#[test]
fn each_developer_tool_has_its_own_help() {
    for (tool, option) in [
        ("compare-commands", "--rounds"),
        ("compare-redis", "--rounds"),
        ("deletes", "--value-bytes"),
        ("floor", "--only"),
        ("growth", "--members"),
        ("levels", "--link-delay"),
        ("micro", "--json"),
        ("outage", "--away"),
        ("scale", "--fallbacks"),
        ("soak", "--restart-every"),
        ("tail", "--faults"),
    ] {
        let ended = finish(&format!("{tool} --help"));
        let help = text(&ended);
        assert!(ended.status.success() && help.contains(option), "{tool}: {help}");
        assert_eq!(finish(&format!("{tool} --no-such-option")).status.code(), Some(2), "{tool}");
    }
}

#[test]
fn tidewater_bench_subcommand_runs_the_benchmark() {
    let ended = Command::new(crate::common::PROGRAM).args(["bench", "scenarios"]).output().expect("it was built");
    assert!(ended.status.success() && String::from_utf8_lossy(&ended.stdout).contains("canonical"), "{ended:?}");
}
