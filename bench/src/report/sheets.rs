//! The CSV exports. Every row starts with the run's label, so files from several runs can be concatenated. An empty
//! field means "not measured".

use std::io;

use csv::Writer;

use super::facts;
use crate::results::Results;

type Sheet = Writer<Vec<u8>>;

/// Returns the name and content of each CSV file.
pub fn all(results: &[Results], labels: &[String]) -> io::Result<Vec<(&'static str, Vec<u8>)>> {
    type Fill = fn(&mut Sheet, &str, &Results) -> csv::Result<()>;
    let sheets: [(&'static str, &[&str], Fill); 7] = [
        (
            "slices.csv",
            &["run", "at_s", "done", "errors", "stale", "judged", "p50_us", "p99_us", "p999_us", "max_us", "behind"],
            slices,
        ),
        (
            "operations.csv",
            &[
                "run",
                "operation",
                "level",
                "count",
                "mean_us",
                "min_us",
                "p50_us",
                "p90_us",
                "p99_us",
                "p999_us",
                "p9999_us",
                "max_us",
                "errors",
                "errors_by_kind",
            ],
            operations,
        ),
        (
            "health.csv",
            &[
                "run", "health", "count", "mean_us", "p50_us", "p90_us", "p99_us", "p999_us", "p9999_us", "max_us",
                "errors",
            ],
            health,
        ),
        ("latency_cdf.csv", &["run", "operation", "level", "us", "share"], latency_cdf),
        (
            "staleness.csv",
            &[
                "run",
                "write_level",
                "read_level",
                "from_us",
                "to_us",
                "reads",
                "stale",
                "reads_healthy",
                "stale_healthy",
                "reads_healing",
                "stale_healing",
            ],
            staleness,
        ),
        ("healing.csv", &["run", "healing", "healed_at_s", "level_after_s", "since_healed_s", "behind"], healing),
        ("receipts.csv", &["run", "operation", "level", "owners", "stand_ins", "count"], receipts),
    ];
    let mut all = Vec::new();
    for (name, heads, fill) in sheets {
        let mut sheet = Writer::from_writer(Vec::new());
        sheet.write_record(heads)?;
        for (run, label) in results.iter().zip(labels) {
            fill(&mut sheet, &text(label), run)?;
        }
        let content = sheet.into_inner().map_err(|error| io::Error::other(error.to_string()))?;
        all.push((name, content));
    }
    Ok(all)
}

/// Puts an apostrophe before text that a spreadsheet would evaluate as a formula. Quotation marks do not prevent that.
fn text(field: &str) -> String {
    if field.trim_start().starts_with(['=', '+', '-', '@']) { format!("'{field}") } else { field.to_owned() }
}

fn slices(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.slices {
        sheet.serialize((
            run,
            one.at_s,
            one.done,
            one.errors,
            one.stale,
            one.judged,
            one.p50_us,
            one.p99_us,
            one.p999_us,
            one.max_us,
            one.behind,
        ))?;
    }
    Ok(())
}

fn operations(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.operations {
        let kinds: Vec<String> = one.errors.iter().map(|(said, number)| format!("{said}: {number}")).collect();
        let latency = &one.latency;
        sheet.serialize((
            run,
            text(&one.name),
            text(&one.level),
            (latency.count, latency.mean_us, latency.min_us, latency.p50_us, latency.p90_us),
            (latency.p99_us, latency.p999_us, latency.p9999_us, latency.max_us),
            facts::operation_errors(one),
            text(&kinds.join("; ")),
        ))?;
    }
    Ok(())
}

fn health(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.by_health {
        let latency = &one.latency;
        sheet.serialize((
            run,
            one.health,
            (latency.count, latency.mean_us, latency.p50_us, latency.p90_us),
            (latency.p99_us, latency.p999_us, latency.p9999_us, latency.max_us),
            one.errors,
        ))?;
    }
    Ok(())
}

fn latency_cdf(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.operations {
        for (us, share) in &one.latency.cdf {
            sheet.serialize((run, text(&one.name), text(&one.level), us, share))?;
        }
    }
    Ok(())
}

fn staleness(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.staleness {
        for bucket in &one.buckets {
            let span = (bucket.from_us, bucket.to_us);
            let counts = (bucket.reads, bucket.stale, bucket.reads_healthy, bucket.stale_healthy);
            let healing = (bucket.reads_healing, bucket.stale_healing);
            sheet.serialize((run, text(&one.write_level), text(&one.read_level), span, counts, healing))?;
        }
    }
    Ok(())
}

fn healing(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for (at, one) in results.healings.iter().enumerate() {
        let head = (run, at + 1, one.healed_at_s, one.level_after_s);
        // A recovery without samples still gets a row.
        if one.behind.is_empty() {
            sheet.serialize((head, None::<f64>, None::<u64>))?;
        }
        for (since_s, behind) in &one.behind {
            sheet.serialize((head, since_s, behind))?;
        }
    }
    Ok(())
}

fn receipts(sheet: &mut Sheet, run: &str, results: &Results) -> csv::Result<()> {
    for one in &results.receipts {
        sheet.serialize((run, text(&one.operation), text(&one.level), one.owners, one.stand_ins, one.count))?;
    }
    Ok(())
}
