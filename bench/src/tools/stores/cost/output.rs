//! Presents the comparison with Cassandra as text and as Markdown.

use super::contender::CONCURRENCY;
use super::results::{Figure, NAMES, Results};
use super::workload::VALUE_BYTES;
use crate::report::format::{self, count};
use crate::report::table::Table;

fn table(figures: &[Figure]) -> Table {
    let row = |Figure { subject, name, values: [tidewater, cassandra], show, .. }: &Figure| {
        let ratio = format::ratio(*cassandra, *tidewater);
        vec![(*subject).to_owned(), name.clone(), show(*tidewater), show(*cassandra), ratio]
    };
    let heads = vec!["Case", "Figure", NAMES[0], NAMES[1], "Ratio"];
    Table { heads, names: 2, rows: figures.iter().map(row).collect() }
}

fn method(Results { made, warm_up, keys, missed_writes, .. }: &Results) -> Vec<String> {
    vec![
        format!(
            "Each store has three nodes and three replicas, and mutual TLS between its nodes. The stores take turns on \
             {} cores of {}, which they share with the load generator. The workloads' figures are medians over \
             the rounds. Memory is the highest reading, and the restart ran once.",
            made.machine.cores, made.machine.processor,
        ),
        "Cassandra's documentation asks for at least 2 cores and 8 GB for each production node, and calls 8 cores and \
         32 GB typical. Three JVMs on a small machine are far below that size."
            .into(),
        format!(
            "Requests are at quorum and without TLS, at most {CONCURRENCY} at a time, over {} keys with Zipfian \
             popularity. Values have {} bytes. Tidewater's client uses RESP and routes by slot. Cassandra's uses \
             prepared statements and routes by token.",
            count((*keys).into()),
            count(VALUE_BYTES.into()),
        ),
        "Cassandra runs both kinds of inserts as lightweight transactions, which are linearizable. Tidewater's \
         conditional insert is SET NX at quorum, which is not. Its serial insert is linearizable, and also waits for an fsync."
            .into(),
        format!(
            "Cassandra's warm-up had {} requests in {}. Tidewater then got as many, so both have a similar history.",
            count(warm_up.requests),
            format::seconds(warm_up.seconds)
        ),
        "Both stores fsync at the interval in their settings. Cassandra's default is 10 s. Tidewater's is 10 ms, which costs \
         more CPU than a longer interval, especially at a low rate."
            .into(),
        "Cassandra occupies the whole heap that it is given, so its memory follows its setting more than its need.".into(),
        format!("The restarted node was killed, and missed {} writes.", count((*missed_writes).into())),
    ]
}

/// Returns the whole report, with its table as `show` renders it.
pub(super) fn report(results: &Results, show: fn(&Table) -> String) -> String {
    let list =
        |title: &str, lines: Vec<String>| (!lines.is_empty()).then(|| format!("{title}:\n\n- {}", lines.join("\n- ")));
    let figures = results.figures();
    let wins = figures.iter().filter(|figure| figure.cassandra_wins());
    let wins = wins.map(|figure| format!("{}: {}", figure.subject, figure.name)).collect();
    let settings = results.versions.iter().zip(&results.settings).map(|(version, text)| format!("{version}: `{text}`"));
    let parts = [
        list("Failures", results.failures()),
        list("Warnings", results.warnings()),
        (!figures.is_empty()).then(|| {
            let wins = list("Cassandra wins in", wins).unwrap_or_else(|| "Cassandra wins in no figure.".into());
            format!("{}\n{wins}", show(&table(&figures)))
        }),
        list("Method", method(results)),
        list("Settings", settings.collect()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::sample;
    use super::*;

    #[test]
    fn the_report_names_every_figure_in_which_cassandra_wins() {
        let mut results = sample();
        let text = report(&results, Table::markdown);
        assert!(text.contains("| YCSB A | peak rate | 4,000/s | 1,000/s | 4.00× |"), "{text}");
        let wins = "Cassandra wins in:\n\n- YCSB A: p99 at 500/s\n- Restart: time until the replicas agree\n\n";
        assert!(text.contains(wins), "{text}");
        results.workloads[0].peak[0].reverse();
        assert!(report(&results, Table::text).contains("- YCSB A: CPU per request at the peak\n- YCSB A: peak rate\n"));
    }
}
