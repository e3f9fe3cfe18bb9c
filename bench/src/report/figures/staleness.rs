//! Plots the probability of a stale read against the age of the key's newest acknowledged write.

use super::{Drawing, Figure, HALF_WIDTH, legend_of_runs};
use crate::report::plot::{Axis, Estimate, Look, Marks, Panel, Plot, Scale, Series};
use crate::report::{format, matching};
use crate::results::{Health, Results, Staleness, StalenessBucket};

/// The z-score for 95 % confidence.
const DEVIATIONS: f64 = 1.96;
/// Maximum pairs of consistency levels that are plotted. The table and `staleness.csv` have the rest.
const LEVELS_MOST: usize = 12;

pub fn staleness(results: &[Results], labels: &[String]) -> Option<Figure> {
    let buckets = || results.iter().flat_map(|run| &run.staleness).flat_map(|one| &one.buckets);
    let reads = |bucket: &StalenessBucket| bucket.reads.max(bucket.reads_healthy);
    if buckets().all(|bucket| reads(bucket) == 0) {
        return None;
    }
    // The axis spans the nonzero bucket bounds.
    let across = Scale::log_around(
        buckets()
            .filter(|one| reads(one) > 0)
            .flat_map(|one| [one.from_us, one.to_us.unwrap_or(0)])
            .map(|us| us as f64),
    );
    let Scale::Log { from, to } = across else { return None };
    // Leave space for the error bars of the first and last buckets.
    let across = Scale::Log { from: from / 1.6, to: to * 1.6 };
    let up = Scale::LogAndZero { from: least_share(results), to: 1.0 };
    let draw = |name: String, series: Vec<Series>| {
        let about = format!("Share of reads that were stale: {name}");
        let across = Axis { name: "time since the newest acknowledged write".into(), scale: across, say: format::time };
        let panel = Panel { name, height: 190.0, scale: up, say: format::percent, series };
        Drawing::Half(Plot::new(HALF_WIDTH, &about, across, vec![panel]))
    };
    let matches = matching::staleness(results);
    let names = matching::names(labels, &matches);
    let mut drawings = Vec::new();
    for one in matches.iter().take(LEVELS_MOST) {
        let level = one.level().unwrap_or_default();
        let of_run = |run: usize| Some(one.runs[run].as_ref()?.1);
        if results.len() == 1 {
            let series = |(at, health): (usize, Health)| {
                estimates(of_run(0)?, health, (at, Health::ALL.len()), health.name(), across)
            };
            let series: Vec<Series> = Health::ALL.into_iter().enumerate().filter_map(series).collect();
            if !series.is_empty() {
                drawings.push(draw(level.to_owned(), series));
            }
            continue;
        }
        for health in Health::ALL {
            let series = |run: usize| estimates(of_run(run)?, health, (run, results.len()), &names[run], across);
            let series: Vec<Series> = (0..results.len()).filter_map(series).collect();
            if !series.is_empty() {
                let name =
                    if level.is_empty() { health.name().to_owned() } else { format!("{level}, {}", health.name()) };
                drawings.push(draw(name, series));
            }
        }
    }
    let legend = if results.len() == 1 {
        Health::ALL.iter().enumerate().map(|(at, health)| (Look::of(at), health.name().to_owned())).collect()
    } else {
        legend_of_runs(&names)
    };
    let note =
        "Share of reads that did not return the newest acknowledged write or a later one. Bars: 95 % confidence. \
                Hollow: no read was stale, and the bar shows the upper bound."
            .to_owned();
    Some(Figure { legend, note, drawings })
}

/// Returns the start of the y axis: the power of ten at or below the smallest nonzero stale fraction.
fn least_share(results: &[Results]) -> f64 {
    let mut least = 0.01_f64;
    for bucket in results.iter().flat_map(|run| &run.staleness).flat_map(|one| &one.buckets) {
        for (reads, stale) in Health::ALL.map(|health| bucket.of(health)) {
            if reads > 0 && stale > 0 {
                least = least.min(stale as f64 / reads as f64);
            }
        }
    }
    10_f64.powf(least.log10().floor()).clamp(1e-7, 0.01)
}

/// Builds one series of estimates. `place` is (index, number of series), and offsets the series so that error bars do
/// not overlap.
fn estimates(one: &Staleness, health: Health, place: (usize, usize), name: &str, across: Scale) -> Option<Series> {
    let aside = 1.12_f64.powf(place.0 as f64 - (place.1 as f64 - 1.0) / 2.0);
    let estimate = |bucket: &StalenessBucket| {
        let (reads, stale) = bucket.of(health);
        if reads == 0 {
            return None;
        }
        let (low, high) = confidence(stale, reads);
        let until = bucket.to_us.map_or_else(|| "or longer".to_owned(), |to| format!("to {}", format::time(to as f64)));
        let hint = format!(
            "{name}, {} {until} after the write: {} of {} reads stale ({}; 95 % confidence {} to {})",
            format::time(bucket.from_us as f64),
            format::count(stale),
            format::count(reads),
            format::share(stale, reads),
            format::percent(low),
            format::percent(high)
        );
        Some(Estimate {
            at: within(middle(bucket, across) * aside, across),
            value: stale as f64 / reads as f64,
            low,
            high,
            hint,
        })
    };
    let estimates: Vec<Estimate> = one.buckets.iter().filter_map(estimate).collect();
    (!estimates.is_empty()).then(|| Series {
        name: name.to_owned(),
        look: Look::of(place.0),
        marks: Marks::Estimates(estimates),
    })
}

/// Returns a bucket's position on the log axis: its geometric middle, or its only finite nonzero bound.
fn middle(bucket: &StalenessBucket, across: Scale) -> f64 {
    let Scale::Log { from, to } = across else { return bucket.from_us as f64 };
    match (bucket.from_us as f64, bucket.to_us.map(|to| to as f64)) {
        (begin, None) => begin.clamp(from, to),
        (0.0, Some(end)) => end.clamp(from, to),
        (begin, Some(end)) => (begin * end).sqrt().clamp(from, to),
    }
}

fn within(value: f64, across: Scale) -> f64 {
    let Scale::Log { from, to } = across else { return value };
    value.clamp(from, to)
}

/// Returns the Wilson score interval, which is also valid for few reads or no stale ones.
fn confidence(part: u64, whole: u64) -> (f64, f64) {
    let (whole, share) = (whole as f64, part as f64 / whole as f64);
    let square = DEVIATIONS * DEVIATIONS;
    let middle = (share + square / (2.0 * whole)) / (1.0 + square / whole);
    let half =
        DEVIATIONS * (share * (1.0 - share) / whole + square / (4.0 * whole * whole)).sqrt() / (1.0 + square / whole);
    let low = if part == 0 { 0.0 } else { (middle - half).max(0.0) };
    (low, (middle + half).min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confidence_is_wide_where_little_was_seen() {
        let (low, high) = confidence(0, 100);
        assert!(low == 0.0 && (high - 0.037).abs() < 0.001, "{high}");
        let (low, high) = confidence(50, 100);
        assert!((low - 0.404).abs() < 0.001 && (high - 0.596).abs() < 0.001, "{low} {high}");
        assert_eq!(confidence(3, 3).1, 1.0);
    }

    #[test]
    fn buckets_without_a_beginning_or_an_end_have_a_place() {
        let across = Scale::Log { from: 1_000.0, to: 10_000_000.0 };
        let bucket = |from_us, to_us| StalenessBucket { from_us, to_us, ..StalenessBucket::default() };
        assert_eq!(middle(&bucket(0, Some(1_000)), across), 1_000.0);
        assert_eq!(middle(&bucket(10_000_000, None), across), 10_000_000.0);
        assert!((middle(&bucket(1_000, Some(4_000)), across) - 2_000.0).abs() < 1e-6);
    }
}
