//! Pairs up the corresponding operations of several runs, even if the runs used different consistency levels or
//! systems.

use super::facts;
use crate::results::{Operation, Results, Staleness};

/// Corresponding items of several runs, to be drawn in one plot.
pub struct Match<'a, T> {
    /// The operation's name, such as "read".
    what: &'a str,
    /// Each run's consistency level and item, or `None` if the run has no such item.
    pub runs: Vec<Option<(String, &'a T)>>,
}

impl<T> Match<'_, T> {
    /// Returns the consistency level if all runs share it.
    pub fn level(&self) -> Option<&str> {
        let mut levels = self.runs.iter().flatten().map(|(level, _)| level.as_str());
        let first = levels.next()?;
        levels.all(|level| level == first).then_some(first)
    }

    /// Returns "read at quorum", or just "read" if the levels differ.
    pub fn name(&self) -> String {
        facts::pair_name((self.what, self.level().unwrap_or_default()))
    }
}

pub fn operations(results: &[Results]) -> Vec<Match<'_, Operation>> {
    matches(results, |run| &run.operations, |one| (&one.name, one.level.clone()))
}

pub fn staleness(results: &[Results]) -> Vec<Match<'_, Staleness>> {
    matches(results, |run| &run.staleness, |one| ("", format!("write {}, read {}", one.write_level, one.read_level)))
}

/// Matches items by name, or by name and level if some run has the same name at several levels.
fn matches<T>(results: &[Results], of: fn(&Results) -> &[T], name: fn(&T) -> (&str, String)) -> Vec<Match<'_, T>> {
    let mut matches = Vec::new();
    for what in distinct(results.iter().flat_map(of).map(|one| name(one).0)) {
        let of_run = |run| of(run).iter().map(|one| (name(one), one)).filter(|((known, _), _)| *known == what);
        let of_run = |run| of_run(run).map(|((_, level), one)| (level, one));
        if results.iter().all(|run| of_run(run).count() <= 1) {
            matches.push(Match { what, runs: results.iter().map(|run| of_run(run).next()).collect() });
            continue;
        }
        for level in distinct(results.iter().flat_map(of_run).map(|(level, _)| level)) {
            let at_level = |run| of_run(run).find(|(known, _)| *known == level);
            matches.push(Match { what, runs: results.iter().map(at_level).collect() });
        }
    }
    matches
}

/// Returns the runs' legend entries, adding each run's levels where they differ between runs.
pub fn names<T>(labels: &[String], matches: &[Match<T>]) -> Vec<String> {
    let name = |(run, label): (usize, &String)| {
        let mixed = matches.iter().filter(|one| one.level().is_none());
        let levels: Vec<(&str, &str)> =
            mixed.filter_map(|one| Some((one.what, one.runs[run].as_ref()?.0.as_str()))).collect();
        match distinct(levels.iter().map(|(_, level)| *level))[..] {
            [] => label.clone(),
            [level] => format!("{label} ({level})"),
            _ => {
                let each: Vec<String> = levels.into_iter().map(facts::pair_name).collect();
                format!("{label} ({})", each.join("; "))
            }
        }
    };
    labels.iter().enumerate().map(name).collect()
}

/// Removes duplicates, keeping the order of first appearance.
pub fn distinct<T: PartialEq>(all: impl Iterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for one in all {
        if !distinct.contains(&one) {
            distinct.push(one);
        }
    }
    distinct
}
