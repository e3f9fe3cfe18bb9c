//! Checks that independent readers accept the report: an XML parser for the page, a CSV reader for the tables and
//! `compare` for the results.
//!
//! `REPORT_SAMPLES=DIR make test-only ARGS=bench::report` keeps the sample reports for visual review.

mod sample;

use std::fs;
use std::path::{Path, PathBuf};

use roxmltree::{Document, Node, ParsingOptions};

use super::{compare, facts, format, page, read, summary, write};
use crate::results::{FORMAT, FaultSpan, Health, Operation, Results};

/// Parses the page as strict XML, which requires closed elements and escaped text.
fn parse(page: &str) -> Document<'_> {
    let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
    Document::parse_with_options(page, options).expect("a well-formed page")
}

fn page_of(results: &[Results]) -> String {
    // Remove the `meta` elements, which HTML leaves unclosed.
    page::page(&results.iter().cloned().map(Into::into).collect::<Vec<_>>(), &facts::labels(results))
        .replace("<meta charset=\"utf-8\">", "")
        .replace("<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">", "")
}

fn with_class<'a, 'i>(within: Node<'a, 'i>, class: &'static str) -> impl Iterator<Item = Node<'a, 'i>> {
    let has = move |node: &Node| node.attribute("class").is_some_and(|all| all.split(' ').any(|one| one == class));
    within.descendants().filter(has)
}

fn text(node: Node) -> String {
    node.descendants().filter(Node::is_text).filter_map(|node| node.text()).collect()
}

/// Asserts that every coordinate in every plot is a number within, or just outside, the view box.
fn assert_drawn_well(document: &Document) {
    for svg in document.descendants().filter(|node| node.has_tag_name("svg") || node.tag_name().name() == "svg") {
        let Some(view) = svg.attribute("viewBox") else { continue };
        let view: Vec<f64> = view.split(' ').map(|number| number.parse().expect("a number")).collect();
        for node in svg.descendants() {
            for name in ["x", "x1", "x2", "cx", "y", "y1", "y2", "cy", "width", "height"] {
                let Some(value) = node.attribute(name) else { continue };
                let value: f64 = value.parse().unwrap_or_else(|_| panic!("{name}={value:?} of {:?}", node.tag_name()));
                let most = if name.starts_with(['y', 'h']) || name == "cy" { view[3] } else { view[2] };
                assert!((-1.0..=most + 1.0).contains(&value), "{name}={value} is outside of {view:?}");
            }
            let path = node.attribute("d").unwrap_or_default();
            let odd = path.chars().find(|letter| !letter.is_ascii_digit() && !"MLHVZmh .-".contains(*letter));
            assert_eq!(odd, None, "a path has only numbers: {path}");
        }
    }
}

#[test]
fn a_page_has_every_part() {
    let page = page_of(&[sample::outage("quorum", 150, 1.0)]);
    let document = parse(&page);
    assert_drawn_well(&document);
    let heads: Vec<String> = document.descendants().filter(|node| node.has_tag_name("h2")).map(text).collect();
    let expected = [
        "Verdict",
        "Over time",
        "Summary",
        "Latency",
        "Staleness",
        "Convergence",
        "Replicas per reply",
        "Errors",
        "Setup",
    ];
    assert_eq!(heads, expected);
    assert_eq!(with_class(document.root(), "kept").count(), 1);
    let wide = with_class(document.root(), "wide").next().expect("a drawing over time");
    let lanes: Vec<String> = with_class(wide, "lane").map(text).collect();
    assert!(lanes[0].starts_with("partition n1 | n2,n3") && lanes[2].starts_with("kill n2"), "{lanes:?}");
    let names: Vec<String> = with_class(wide, "name").map(text).collect();
    let expected =
        ["answers per second", "latency: p50, p99, p99.9", "errors per second", "replication backlog, in mutations"];
    assert_eq!(names, expected);
    assert_eq!(with_class(wide, "shade").count(), 3 * names.len(), "each fault through each panel");
    assert_eq!(with_class(wide, "hint").count(), 150);
    let ticks: Vec<String> = with_class(document.root(), "tick").map(text).collect();
    for wanted in ["99.99 %", "10 ms", "none"] {
        assert!(ticks.iter().any(|tick| tick == wanted), "{wanted} is on an axis: {ticks:?}");
    }
    assert!(!page.replace("http://www.w3.org/2000/svg", "").contains("://"), "no network");
    assert!(!page.contains("<script"), "no script");
    assert_eq!(row(&document, "servers"), ["servers", "tidewater 0.1.0"]);
    assert_eq!(row(&document, "benchmark commit"), ["benchmark commit", "2fe4a32"]);
    assert!(page.contains("Dots: converged.") && page.contains(facts::CONVERGED_NOTE), "the dots are explained");
}

#[test]
fn text_of_a_run_cannot_become_markup() {
    let mut run = sample::broken();
    let evil = "</text><script>alert('&')</script>";
    run.setting.title = evil.to_owned();
    run.made.command = evil.to_owned();
    run.faults = vec![FaultSpan { from_s: 3.0, to_s: None, text: evil.to_owned() }];
    run.operations[0].name = evil.to_owned();
    run.operations[0].errors = vec![(evil.to_owned(), 3)];
    run.receipts[0].operation = evil.to_owned();
    run.staleness[0].read_level = evil.to_owned();
    for results in [vec![run.clone()], vec![run, sample::outage("other", 30, 1.0)]] {
        let page = page_of(&results);
        let document = parse(&page);
        assert_eq!(document.descendants().filter(|node| node.has_tag_name("script")).count(), 0);
        assert!(
            document.descendants().filter(Node::is_text).any(|node| node.text() == Some(evil)),
            "and it is still said"
        );
        let verdict = with_class(document.root(), "broken").next().expect("a verdict");
        assert!(text(verdict).contains("acknowledged \"<b>3</b>\" & not there"));
        assert!(text(verdict).contains("And 4 more"), "14 examples, 10 of them shown");
    }
}

#[test]
fn empty_results_are_labelled() {
    let page = page_of(&[Results { format: FORMAT, ..Results::default() }]);
    let document = parse(&page);
    for output in
        ["No second was measured.", "No operation was answered.", "No read could be checked.", "gives no receipts"]
    {
        assert!(page.contains(output), "{output}");
    }
    assert_eq!(with_class(document.root(), "open").count(), 1, "nothing checked is not a good verdict");
    assert_eq!(with_class(document.root(), "kept").count(), 0);

    let page = page_of(&[sample::bare()]);
    assert_drawn_well(&parse(&page));
    assert!(page.contains("p50 900 µs"), "one answer in one second is drawn");
    page_of(&[sample::bare(), sample::outage("other", 150, 1.0)]);
}

#[test]
fn non_finite_numbers_do_not_reach_a_plot() {
    let mut run = sample::outage("odd", 20, 1.0);
    run.cost.own_cpu_us_per_operation = f64::NAN;
    run.setting.measured_s = f64::INFINITY;
    run.slices[3].at_s = f64::NAN;
    run.healings[0].behind[2].0 = f64::NAN;
    run.healings[1].level_after_s = Some(f64::INFINITY);
    run.operations[0].latency.cdf[4].1 = f64::NAN;
    run.faults[0].from_s = f64::NAN;
    assert_drawn_well(&parse(&page_of(&[run.clone()])));
    assert!(summary(&run).contains("throughput"));
}

#[test]
fn long_run_is_downsampled_with_a_note() {
    let page = page_of(&[sample::outage("long", 7_200, 1.0)]);
    let document = parse(&page);
    assert_drawn_well(&document);
    assert!(page.contains("Each point is 12 seconds"));
    assert_eq!(with_class(document.root(), "band").count(), 2, "the range of the seconds, in both sizes");
    assert!(page.len() < 1_000_000, "{} bytes", page.len());
}

#[test]
fn thousands_of_kinds_do_not_fill_the_page() {
    let mut run = sample::outage("many", 60, 1.0);
    run.operations[0].errors = (0..5_000).map(|at| (format!("refused by node {at}"), at + 1)).collect();
    run.faults = (0..1_000)
        .map(|at| FaultSpan { from_s: f64::from(at) * 0.05, to_s: None, text: format!("cut {at}") })
        .collect();
    let page = page_of(&[run.clone()]);
    assert_drawn_well(&parse(&page));
    assert!(page.contains("And 4941 more, in results.json") && page.contains("refused by node 4999"));
    assert!(page.len() < 1_000_000, "{} bytes", page.len());
    let summary = summary(&run);
    assert!(summary.lines().count() < 60, "{summary}");
    assert!(summary.contains("and 4993 more, in report.html"), "{summary}");
}

/// Returns the cells of the first row that starts with `head`.
fn row(document: &Document, head: &str) -> Vec<String> {
    let rows = document.descendants().filter(|node| node.has_tag_name("tr"));
    let cells = rows.map(|row| row.children().filter(Node::is_element).map(text).collect::<Vec<String>>());
    cells.into_iter().find(|cells| cells.first().is_some_and(|first| first == head)).expect("the row")
}

#[test]
fn comparison_shows_ratios_and_overlays_curves() {
    let (mut first, mut second) = (sample::outage("one", 150, 1.0), sample::outage("two", 150, 2.0));
    first.slices.iter_mut().for_each(|slice| slice.done = 8_000);
    second.slices.iter_mut().for_each(|slice| slice.done = 10_000);
    let page = page_of(&[first, second]);
    let document = parse(&page);
    assert_drawn_well(&document);
    assert_eq!(row(&document, "throughput, mean"), ["throughput, mean", "8,000/s", "10,000/s", "1.25×"]);
    assert_eq!(row(&document, "server CPU per operation"), ["server CPU per operation", "41.7 µs", "83.4 µs", "2.00×"]);
    let ratios = row(&document, "× the first");
    assert_eq!(ratios[2], "1.00×", "as many answers");
    assert!(ratios[4..].iter().all(|ratio| ratio == "2.00×" || ratio == "1.99×"), "all twice as slow: {ratios:?}");
    let wide = with_class(document.root(), "wide").next().expect("a drawing over time");
    assert_eq!(with_class(wide, "line").count(), 2 * 6, "both runs in each panel");
    assert_eq!(with_class(wide, "lane").count(), 3, "identical faults are named once");
    assert_eq!(row(&document, "target").len(), 3);
}

#[test]
fn operations_at_different_levels_are_overlaid() {
    let (mut first, mut second) = (sample::outage("quorum", 150, 1.0), sample::outage("redis", 150, 2.0));
    first.staleness.truncate(1);
    second.staleness.truncate(1);
    second.operations.iter_mut().for_each(|one| one.level = "primary".to_owned());
    second.staleness[0].write_level = "primary".to_owned();
    let page = page_of(&[first.clone(), second]);
    let document = parse(&page);
    let halves = |document: &Document| -> Vec<(String, usize)> {
        let drawn = with_class(document.root(), "half")
            .filter_map(|half| Some((text(with_class(half, "name").next()?), with_class(half, "line").count())));
        drawn.collect()
    };
    let expected = ["read", "update", "increment", "healthy", "recovering", "fault active"];
    let expected: Vec<(String, usize)> = expected.map(|name| (name.to_owned(), 2)).into();
    assert_eq!(halves(&document)[..6], expected, "both runs in each drawing");
    let legend: Vec<String> = with_class(document.root(), "legend").map(text).collect();
    assert!(legend.contains(&"quorum (quorum)redis (primary)".to_owned()), "{legend:?}");
    assert!(legend.iter().any(|one| one.contains("redis (write primary, read quorum)")), "{legend:?}");
    assert_eq!(row(&document, "× the first")[4], "2.00×", "the ratio is shown");

    let mut both = first.clone();
    both.operations.push(Operation { level: "one".to_owned(), ..first.operations[0].clone() });
    let page = page_of(&[first, both]);
    let names: Vec<String> = halves(&parse(&page)).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names[..2], ["read at quorum", "read at one"], "several levels in one run get separate plots");
}

#[test]
fn a_wide_table_does_not_squeeze_a_drawing() {
    let mut runs = [sample::outage("one", 150, 1.0), sample::outage("two", 150, 2.0)];
    for run in &mut runs {
        run.operations.truncate(1);
        run.by_health.clear();
        run.staleness.truncate(1);
    }
    let page = page_of(&runs);
    let document = parse(&page);
    let beside: Vec<String> = with_class(document.root(), "drawings")
        .flat_map(|drawings| drawings.descendants().filter(|node| node.attribute("scope") == Some("col")))
        .map(text)
        .collect();
    assert!(beside.contains(&"stale".to_owned()) && !beside.contains(&"p99.99".to_owned()), "{beside:?}");
}

#[test]
fn differing_faults_are_coloured_by_run() {
    let (first, mut second) = (sample::outage("same", 150, 1.0), sample::outage("same", 150, 2.0));
    second.faults.truncate(1);
    second.faults[0].from_s += 20.0;
    let page = page_of(&[first, second]);
    let document = parse(&page);
    let wide = with_class(document.root(), "wide").next().expect("a drawing over time");
    let bars: Vec<&str> = with_class(wide, "lane-bar").filter_map(|bar| bar.attribute("class")).collect();
    assert_eq!(bars, ["lane-bar c0", "lane-bar c0", "lane-bar c1", "lane-bar c0"]);
    assert!(page.contains("same (2)"), "runs with the same title get distinct labels");
}

fn lines(path: &Path) -> Vec<csv::StringRecord> {
    let mut reader = csv::ReaderBuilder::new().has_headers(false).from_path(path).expect("a file");
    reader.records().collect::<Result<Vec<_>, _>>().expect("every row has as many fields as the first")
}

#[test]
fn written_files_can_be_read_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut run = sample::outage("comma, \"quote\"\nline", 150, 1.0);
    run.slices[1].behind = None;
    run.healings[1].behind.clear();
    let written = write(std::slice::from_ref(&run), folder.path()).expect("written");
    assert_eq!(written.files.len(), 9);
    assert!(written.files.iter().all(|file| file.exists()) && written.page == folder.path().join("report.html"));
    let count = |name: &str| lines(&folder.path().join(name)).len() - 1;
    assert_eq!(count("slices.csv"), 150);
    assert_eq!((count("operations.csv"), count("health.csv")), (3, 3));
    assert_eq!(count("latency_cdf.csv"), run.operations.iter().map(|one| one.latency.cdf.len()).sum::<usize>());
    assert_eq!(count("staleness.csv"), 20);
    assert_eq!(count("healing.csv"), 32 + 1, "a recovery without samples has a row too");
    assert_eq!(count("receipts.csv"), 9);
    let slices = lines(&folder.path().join("slices.csv"));
    let heads = ["run", "at_s", "done", "errors", "stale", "judged", "p50_us", "p99_us", "p999_us", "max_us", "behind"];
    assert_eq!(slices[0].iter().collect::<Vec<_>>(), heads);
    assert_eq!(&slices[1][0], "comma, \"quote\"\nline");
    assert_eq!(&slices[2][10], "", "not asked is not 0");
    assert_eq!(&slices[3][2], run.slices[2].done.to_string());
    let operations = lines(&folder.path().join("operations.csv"));
    assert_eq!((&operations[1][12], &operations[1][13]), ("422", "not enough owners: 310; timeout: 112"));
    // The CDFs are not compared, because the JSON round trip may change a last digit.
    let read = read(folder.path()).expect("the results");
    assert_eq!((read.slices, read.check, read.healings), (run.slices, run.check, run.healings));
    assert_eq!((read.faults, read.receipts, read.staleness), (run.faults, run.receipts, run.staleness));
}

#[test]
fn text_of_a_run_cannot_become_a_formula() {
    for formula in ["=1+1", "+1+1", "-1+1", "@SUM(1)"] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut run = sample::outage(formula, 150, 1.0);
        run.operations[0].name = formula.to_owned();
        run.operations[0].level = formula.to_owned();
        run.operations[0].errors = vec![(formula.to_owned(), 3)];
        run.receipts[0].operation = formula.to_owned();
        run.staleness[0].read_level = formula.to_owned();
        let written = write(&[run], folder.path()).expect("written");
        for file in written.files.iter().filter(|file| file.extension().is_some_and(|end| end == "csv")) {
            for row in lines(file).iter().skip(1) {
                assert_eq!(row[0].strip_prefix('\''), Some(formula), "{file:?}");
                assert!(row.iter().all(|field| !field.starts_with(formula)), "{file:?}: {row:?}");
            }
        }
        assert_eq!(read(folder.path()).expect("the results").setting.title, formula);
    }
}

#[test]
fn comparison_rejects_invalid_input() {
    let folder = tempfile::tempdir().expect("a folder");
    let within = |name: &str| folder.path().join(name);
    write(&[sample::outage("a", 20, 1.0)], &within("a")).expect("written");
    write(&[sample::outage("b", 20, 2.0)], &within("b")).expect("written");
    let both = [within("a"), within("b").join("results.json")];
    let written = compare(&both, &within("both")).expect("compared");
    assert!(fs::read_to_string(written.page).expect("a page").contains("2 runs compared"));
    assert_eq!(lines(&within("both").join("slices.csv")).len(), 41);
    assert!(within("both").join("results-2.json").exists());
    let again = compare(&both[..1], &within("again")).expect("the page of one run").page;
    assert!(fs::read_to_string(again).expect("a page").contains("<h1>a</h1>"));

    let refused = |paths: &[PathBuf], out: &str| compare(paths, &within(out)).expect_err("refused");
    assert!(refused(&[], "x").contains("1 to 6 runs, 0 given"));
    assert!(refused(&both, "a").contains("choose another directory"));
    assert!(refused(&[within("a"), within("none")], "x").contains("pass the output directory of a run"));
    let put = |text: &str| fs::write(within("odd.json"), text).expect("written");
    put("{\"format\": 99}");
    let output = refused(&[within("a"), within("odd.json")], "x");
    assert!(output.contains("format 99, this version reads format 1") && output.contains("odd.json"), "{output}");
    put("{\"format\": 1}");
    assert!(refused(&[within("a"), within("odd.json")], "x").contains("damaged results"));
    put("hello");
    assert!(refused(&[within("a"), within("odd.json")], "x").contains("not a results file"));
    assert!(!within("x").exists(), "nothing is written when something is refused");
    assert!(write(&[], &within("x")).is_err());
}

#[test]
fn summary_has_the_key_figures() {
    let run = sample::outage("quorum, partition and kill", 150, 1.0);
    let output = summary(&run);
    assert!(output.starts_with("quorum, partition and kill: tidewater, 3 nodes, native\n"), "{output}");
    for wanted in [
        "✓ Passed: nothing lost",
        "1,136,333 answers were checked",
        "/s (healthy); ",
        "/s (recovering); ",
        "/s (fault active); ",
        "40 s to 70 s: partition n1 | n2,n3",
        "      552  timeout\n",
        "64 workers over 2 clients, offered 8,000/s, 50 % of the peak rate of 16,000/s",
        "read          quorum  733,021     422  ",
        "fault active          154,133     630  ",
        "write quorum, read one: ",
        "at 70 s: converged after 4.2 s (peak backlog 612 mutations)",
        facts::CONVERGED_NOTE,
        "41.7 µs of CPU per operation, 312 MiB of memory",
        "31 % of all cores",
    ] {
        let wanted_line = output.contains(wanted);
        assert!(wanted_line, "{wanted:?} is missing in:\n{output}");
    }
    let ends: Vec<usize> = output
        .lines()
        .skip_while(|line| !line.starts_with("latency"))
        .take(4)
        .map(|line| line.chars().count())
        .collect();
    assert!(ends.windows(2).all(|pair| pair[0] == pair[1]), "numbers are aligned to the right: {ends:?}\n{output}");

    let output = summary(&sample::broken());
    assert!(
        output.contains("✗ Failed: 14 acknowledged writes lost") && output.contains("  - key user0003"),
        "{output}"
    );
    assert!(summary(&Results::default()).contains("no second was measured"));
}

#[test]
fn busy_load_generator_causes_a_warning() {
    let idle = sample::outage("idle", 20, 1.0);
    let mut busy = sample::outage("busy", 20, 1.0);
    busy.cost.own_thread_share = 0.8;
    let warning = "The load generator was busy for 80 % of the time";
    assert!(summary(&busy).contains(warning) && page_of(&[busy.clone()]).contains(warning));
    assert!(!summary(&idle).contains("was busy") && !page_of(std::slice::from_ref(&idle)).contains("was busy"));
    let both = page_of(&[idle, busy]);
    assert!(
        both.split("class=\"headline\"").skip(1).map(|verdict| verdict.contains(warning)).eq([false, true]),
        "the warning is in the verdict of its run"
    );
}

#[test]
fn second_is_healthy_after_convergence() {
    use Health::{Calm, Healing, Hurt};
    let mut run = sample::outage("quorum", 150, 1.0);
    let at = |run: &Results, seconds: &[usize]| -> Vec<Health> {
        seconds.iter().map(|second| facts::health(run, &run.slices[*second])).collect()
    };
    // Faults last from 40 to 70 s and from 95 to 110 s; convergence takes 4.2 and 2.6 s.
    assert_eq!(at(&run, &[39, 40, 69, 70, 74, 75, 94, 95]), [Calm, Hurt, Hurt, Healing, Healing, Calm, Calm, Hurt]);
    run.healings[0].level_after_s = None;
    assert_eq!(at(&run, &[94, 95, 112, 113]), [Healing, Hurt, Healing, Calm], "the second healing ends the first too");
}

#[test]
fn unsent_requests_count_as_errors() {
    let mut run = sample::outage("more than it takes", 20, 1.0);
    run.slices.iter_mut().for_each(|slice| slice.errors = 0);
    run.operations.truncate(1);
    run.operations[0].errors = vec![("not started in time".to_owned(), 5_000)];
    let output = summary(&run);
    assert!(output.contains("errors      5,000 ("), "{output}");
}

#[test]
fn latency_is_shown_per_cluster_state() {
    let mut run = sample::outage("quorum", 150, 1.0);
    let p99 = |page: &str, state: &str| row(&parse(page), state)[6].clone();
    let page = page_of(std::slice::from_ref(&run));
    let shown = ["healthy", "fault active"].map(|state| p99(&page, state));
    assert_eq!(
        shown,
        run.by_health.iter().step_by(2).map(|one| format::time(one.latency.p99_us as f64)).collect::<Vec<_>>()[..]
    );
    run.faults.clear();
    assert!(!page_of(&[run]).contains("cluster state"), "no faults, no table");
}

#[test]
fn page_explains_how_latency_is_measured() {
    let by_the_clock = sample::outage("open", 20, 1.0);
    let mut closed = sample::outage("closed", 20, 1.0);
    (closed.setting.offered_rate, closed.setting.highest_rate) = (None, None);
    assert!(page_of(std::slice::from_ref(&by_the_clock)).contains("from a request's scheduled time to its reply"));
    let page = page_of(std::slice::from_ref(&closed));
    assert!(page.contains("from sending a request") && page.contains("closed loop"));
    assert!(page_of(&[by_the_clock, closed]).contains("scheduled time in open-loop runs"));
}

#[test]
fn results_of_the_released_version_can_be_compared() {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat/version-6/bench-run");
    let kept = read(&released).expect("the run of the released version");
    let page = page_of(&[kept, sample::outage("new", 110, 1.0)]);
    assert_drawn_well(&parse(&page));
    assert!(page.contains("2 runs compared") && page.contains("kill n2"));
}

/// A run with eleven operations, which is more than one plot has colours.
fn manifold() -> Results {
    let mut run = sample::outage("many operations", 45, 1.1);
    let first = run.operations[0].clone();
    let more = ["one", "two", "three", "all", "local-quorum", "each-quorum", "any", "4"];
    run.operations.extend(more.map(|level| Operation { level: level.to_owned(), ..first.clone() }));
    run
}

#[test]
fn samples() {
    let kept = std::env::var_os("REPORT_SAMPLES").map(PathBuf::from);
    let passing = tempfile::tempdir().expect("a folder");
    let folder = kept.as_deref().unwrap_or(passing.path());
    let one = sample::outage("quorum, partition and kill", 150, 1.0);
    let two = sample::outage("all, partition and kill", 150, 2.1);
    let mut elsewhere = sample::outage("redis cluster, kill", 120, 0.8);
    elsewhere.faults.truncate(1);
    elsewhere.receipts.clear();
    let samples = [
        ("one", vec![one.clone()]),
        ("two", vec![one.clone(), two]),
        ("different", vec![one, elsewhere]),
        ("broken", vec![sample::broken()]),
        ("bare", vec![sample::bare()]),
        ("empty", vec![Results::default()]),
        ("long", vec![sample::outage("two hours", 7_200, 1.0)]),
        ("many", vec![manifold()]),
    ];
    for (name, results) in samples {
        let written = write(&results, &folder.join(name)).expect("written");
        let page = fs::metadata(written.page).expect("a page").len();
        assert!((5_000..1_000_000).contains(&page), "{name}: {page} bytes");
        fs::write(folder.join(name).join("summary.txt"), summary(&results[0])).expect("written");
    }
}
