//! Turns the checker's counts into a verdict and its explanation.

use super::format::{count, plural};
use super::limits;
use super::matching::distinct;
use crate::results::{Anomaly, Check, Results, Run};

/// Maximum number of violations shown in full.
const EXAMPLES_MOST: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Passed: every guarantee was checked and held.
    Kept,
    /// Failed: a guarantee was violated.
    Broken,
    /// Inconclusive: no violation was found, but the check was incomplete.
    Open,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub state: State,
    pub headline: String,
    /// Sentences on the evidence for the verdict and on its limits.
    pub details: Vec<String>,
    pub examples: Vec<String>,
    /// Number of recorded violations omitted from `examples`.
    pub examples_left: usize,
}

impl Verdict {
    pub fn of(results: &Results) -> Self {
        Self::of_run(&results.clone().into())
    }

    pub fn of_run(run: &Run) -> Self {
        let (results, check) = (&run.results, &run.results.check);
        let anomalies = |of: fn(&Anomaly) -> u64| {
            let found = run.details.anomalies.iter().filter(|anomaly| of(anomaly) > 0);
            found.map(|anomaly| format!("{} × {}", count(of(anomaly)), anomaly.name)).collect::<Vec<_>>()
        };
        let violations = [violations(check), anomalies(|anomaly| anomaly.violations)].concat();
        let allowed = anomalies(|anomaly| anomaly.allowed);
        let (state, mut headline) = if !violations.is_empty() {
            (State::Broken, format!("Failed: {}.", violations.join(", ")))
        } else if !results.cut_short.is_empty() {
            (State::Open, "Inconclusive: the run ended early. No violation had been found by then.".to_owned())
        } else if check.not_level || check.unread > 0 {
            let headline =
                "Inconclusive: keys could not be read at the end, and a lost write there would not have been noticed.";
            (State::Open, headline.to_owned())
        } else if check.verified == 0 && check.keys_read_at_end == 0 {
            (State::Open, "Nothing was checked: this run says nothing about correctness.".to_owned())
        } else if check.keys_read_at_end == 0 {
            let headline =
                "No wrong answer, but the keys were not read at the end: a lost write would not have been noticed.";
            (State::Open, headline.to_owned())
        } else if check.promise_unknown && check.stale > 0 {
            let headline = "Inconclusive: reads were stale, and it is unknown whether their levels allow that.";
            (State::Open, headline.to_owned())
        } else if !allowed.is_empty() {
            (State::Kept, format!("Passed, with anomalies that the level allows: {}.", allowed.join(", ")))
        } else {
            let (read, all) = (check.keys_read_at_end, check.keys);
            let sample = if read < all { format!(" in {} of {} keys", count(read), count(all)) } else { String::new() };
            let headline = format!(
                "Passed{sample}: nothing lost, counted twice, resurrected or invented, and no read staler than its levels \
                 promise."
            );
            (State::Kept, headline)
        };
        let mut details = details(check);
        if !results.cut_short.is_empty() {
            details.insert(0, format!("Reason for the early end: {}.", results.cut_short));
        }
        if run.details.faults_unobserved {
            headline += " Faults could not be observed without --quic, so all requests count as healthy.";
        }
        let (limits, evidence): (Vec<_>, Vec<_>) = limits::find(run).into_iter().unzip();
        if !limits.is_empty() {
            headline += &format!(" The figures were limited by {}.", distinct(limits.into_iter()).join(" and "));
            details.extend(evidence);
        }
        Self {
            state,
            headline,
            details,
            examples: check.examples.iter().take(EXAMPLES_MOST).cloned().collect(),
            examples_left: check.examples.len().saturating_sub(EXAMPLES_MOST),
        }
    }

    /// Returns the verdict as text for a terminal.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{} {}", self.sign(), self.headline)];
        lines.extend(self.details.iter().map(|detail| format!("  {detail}")));
        lines.extend(self.examples.iter().map(|example| format!("  - {example}")));
        lines.extend((self.examples_left > 0).then(|| format!("  - and {} more in results.json", self.examples_left)));
        lines
    }

    /// Returns a symbol that shows the state without colour.
    pub fn sign(&self) -> &'static str {
        match self.state {
            State::Kept => "✓",
            State::Broken => "✗",
            State::Open => "?",
        }
    }
}

fn violations(check: &Check) -> Vec<String> {
    let text = [
        (check.lost, "acknowledged write lost", "acknowledged writes lost"),
        (check.duplicated, "write counted more than once", "writes counted more than once"),
        (check.resurrected, "removed value came back", "removed values came back"),
        (check.invented, "value that was never written", "values that were never written"),
        (check.stale_against_promise, "stale read that its level forbids", "stale reads that their levels forbid"),
    ];
    let wrong = text.into_iter().filter(|(number, _, _)| *number > 0);
    wrong.map(|(number, one, many)| plural(number, one, many)).collect()
}

fn details(check: &Check) -> Vec<String> {
    let asked = if check.primaries_only { "their primaries" } else { "all owners" };
    let mut details = vec![format!(
        "{} checked against the acknowledged writes; {} read from {asked} at the end.",
        plural(check.verified, "answer was", "answers were"),
        plural(check.keys_read_at_end, "key was", "keys were")
    )];
    if check.not_level {
        let amount = "The replicas did not converge in time after the load, so the keys were not read back: check which node is down or lagging, or \
                    give them longer with --settle.";
        details.push(amount.to_owned());
    } else if check.unread > 0 {
        let amount = plural(check.unread, "key", "keys");
        details.push(format!("{amount} could not be read from {asked}: check which node is down."));
    }
    if check.repaired_at_end > 0 {
        let amount = plural(check.repaired_at_end, "answer", "answers");
        details.push(format!("For {amount} at the end an owner lacked data and was sent a read repair."));
    }
    let allowed = check.stale.saturating_sub(check.stale_against_promise);
    if allowed > 0 {
        let amount = plural(allowed, "read was", "reads were");
        details.push(if check.promise_unknown {
            format!(
                "{amount} stale. That may or may not be a violation: the number of nodes is unknown, so fallback nodes may have \
                 counted. Name the nodes with --quic and --tls-dir, or let only owners count with --owners-only."
            )
        } else {
            format!("{amount} stale, which the requested levels allow.")
        });
    }
    if check.unknown > 0 {
        let amount = plural(check.unknown, "write has an unknown outcome", "writes have an unknown outcome");
        details.push(format!("{amount}: such a write may be present or absent without violating a guarantee."));
    }
    if check.unproven > 0 {
        let amount = plural(check.unproven, "value proves", "values prove");
        details.push(format!(
            "{amount} nothing at the end: a write of unknown outcome may have arrived late, or two writes share no owner, so \
             either may win. Such values do not count as checked."
        ));
    }
    if check.doubted > 0 {
        let amount = plural(check.doubted, "counter was", "counters were");
        details.push(format!("{amount} read too high by no more than the receipt said might be counted twice."));
    }
    if check.unknown > check.verified && check.verified > 0 {
        details.push(format!("More outcomes are unknown than answers verified ({}).", count(check.verified)));
    }
    details
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(check: Check) -> Verdict {
        Verdict::of(&Results { check, ..Results::default() })
    }

    #[test]
    fn unchecked_run_is_inconclusive() {
        assert_eq!(verdict(Check::default()).state, State::Open);
        let not_at_end = verdict(Check { verified: 5, ..Check::default() });
        assert_eq!(not_at_end.state, State::Open);
        assert!(not_at_end.headline.contains("not read at the end"));
        assert_eq!(
            verdict(Check { verified: 5, keys_read_at_end: 1, stale: 3, ..Check::default() }).state,
            State::Kept
        );
    }

    #[test]
    fn unprovable_values_are_reported() {
        let check = Check { verified: 5, keys_read_at_end: 4, unknown: 9, unproven: 2, ..Check::default() };
        let text = verdict(check).details.join(" ");
        assert!(text.contains("2 values prove nothing"), "{text}");
    }

    #[test]
    fn final_read_repairs_are_reported() {
        let check = Check { verified: 5, keys_read_at_end: 4, disagreed_at_end: 3, ..Check::default() };
        assert!(!verdict(check.clone()).details.join(" ").contains("an owner lacked"));
        let lacking = verdict(Check { repaired_at_end: 2, ..check });
        assert_eq!(lacking.state, State::Kept, "nothing was lost");
        assert!(lacking.details.join(" ").contains("For 2 answers at the end an owner lacked"), "{lacking:?}");
    }

    #[test]
    fn sampled_final_check_is_labelled() {
        let check = Check { verified: 5, keys: 10_000_000, keys_read_at_end: 200_000, ..Check::default() };
        let sample = verdict(check.clone());
        assert_eq!(sample.state, State::Kept);
        assert!(sample.headline.starts_with("Passed in 200,000 of 10,000,000 keys: "), "{}", sample.headline);
        let all = verdict(Check { keys: 200_000, ..check });
        assert!(all.headline.starts_with("Passed: "), "{}", all.headline);
    }

    #[test]
    fn early_end_is_inconclusive_and_explained() {
        let check = Check { verified: 5, keys_read_at_end: 4, ..Check::default() };
        let cut_short = "'kill n2' at 10 s: no answer".to_owned();
        let cut = Verdict::of(&Results { check: check.clone(), cut_short: cut_short.clone(), ..Results::default() });
        assert_eq!(cut.state, State::Open);
        assert!(cut.headline.contains("ended early") && cut.details[0].contains(&cut_short), "{cut:?}");
        let check = Check { lost: 1, ..check };
        let broken = Verdict::of(&Results { check, cut_short, ..Results::default() });
        assert_eq!(broken.state, State::Broken);
        assert!(broken.details[0].contains("kill n2"), "{broken:?}");
    }

    #[test]
    fn unread_keys_are_inconclusive() {
        let read = Check { verified: 5, keys_read_at_end: 4, ..Check::default() };
        let unread = verdict(Check { unread: 1, ..read.clone() });
        assert_eq!(unread.state, State::Open);
        assert!(unread.details.iter().any(|detail| detail.starts_with("1 key could not be read")), "{unread:?}");
        let not_level = verdict(Check { not_level: true, ..read.clone() });
        assert_eq!(not_level.state, State::Open);
        assert!(not_level.details.iter().any(|detail| detail.contains("--settle")), "{not_level:?}");
        assert_eq!(verdict(Check { unread: 1, lost: 1, ..read }).state, State::Broken);
    }

    #[test]
    fn details_name_the_replicas_that_were_read() {
        let read = Check { verified: 5, keys_read_at_end: 4, unread: 2, ..Check::default() };
        let all = verdict(read.clone()).details.join(" ");
        assert_eq!(all.matches("read from all owners").count(), 2, "{all}");
        let redis = verdict(Check { primaries_only: true, ..read }).details.join(" ");
        assert_eq!(redis.matches("read from their primaries").count(), 2, "{redis}");
    }

    #[test]
    fn undecidable_staleness_is_inconclusive() {
        let fresh = Check { verified: 5, keys_read_at_end: 4, promise_unknown: true, ..Check::default() };
        assert_eq!(verdict(fresh.clone()).state, State::Kept, "no read was stale");
        let stale = verdict(Check { stale: 3, ..fresh.clone() });
        assert_eq!(stale.state, State::Open);
        let text = stale.details.join(" ");
        assert!(
            text.contains("3 reads were stale") && text.contains("--quic") && !text.contains("levels allow"),
            "{text}"
        );
        assert_eq!(verdict(Check { stale: 3, lost: 1, ..fresh }).state, State::Broken);
    }

    #[test]
    fn an_anomaly_fails_a_run_only_if_its_level_forbids_it() {
        for (violations, state, text) in
            [(0, State::Kept, "allows: 2 × two holders"), (1, State::Broken, "Failed: 1 × two")]
        {
            let mut run = Run::default();
            run.results.check.keys_read_at_end = 1;
            run.details.anomalies.push(Anomaly { name: "two holders".into(), allowed: 2, violations, by_state: None });
            let verdict = Verdict::of_run(&run);
            assert!(verdict.state == state && verdict.headline.contains(text), "{verdict:?}");
        }
    }

    #[test]
    fn each_violation_is_named() {
        let check = Check {
            lost: 1,
            duplicated: 2,
            resurrected: 3,
            invented: 4,
            stale_against_promise: 5,
            examples: (0..25).map(|at| format!("example {at}")).collect(),
            ..Check::default()
        };
        let verdict = verdict(check);
        assert_eq!(verdict.state, State::Broken);
        assert_eq!(
            verdict.headline,
            "Failed: 1 acknowledged write lost, 2 writes counted more than once, 3 removed values came back, \
             4 values that were never written, 5 stale reads that their levels forbid."
        );
        assert_eq!((verdict.examples.len(), verdict.examples_left), (10, 15));
    }
}
