//! The figures for each store and side, as stored in `results.json`, and the verdicts.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::journal::Entry;
use super::store::Store;
use super::trial::LATE_S;
use crate::median;
use crate::network::HOSTS;
use crate::report::format::{count, plural, time};
use crate::report::{State, Verdict};
use crate::results::{Check, EventFigures, FaultSpan, Made};

/// A shorter interval between two successful replies is not an outage.
const OUTAGE_MIN_S: f64 = 0.5;

#[derive(Serialize)]
pub(super) struct Results {
    pub(super) made: Made,
    pub(super) schedule: Vec<String>,
    pub(super) rate: u32,
    pub(super) duration_s: f64,
    pub(super) stores: Vec<Trial>,
    /// The stores that could not be measured, each with the cause.
    pub(super) unmeasured: Vec<(&'static str, String)>,
}

#[derive(Serialize)]
pub(super) struct Trial {
    #[serde(serialize_with = "by_id")]
    pub(super) store: Store,
    pub(super) version: String,
    pub(super) promise: &'static str,
    pub(super) settings: String,
    pub(super) faults: Vec<FaultSpan>,
    pub(super) sides: Vec<Side>,
    pub(super) events: Vec<EventFigures>,
    pub(super) late_requests: u64,
    pub(super) check: Check,
    /// The reason why not all keys were read back, or empty.
    pub(super) cut_short: String,
}

fn by_id<S: Serializer>(store: &Store, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&store.id())
}

/// The requests of the hosts that every fault treats alike.
#[derive(Serialize)]
pub(super) struct Side {
    pub(super) hosts: String,
    /// These three counts include the warm-up, because a fault can lose earlier writes too.
    pub(super) acknowledged_writes: u64,
    pub(super) lost_writes: u64,
    pub(super) stale_reads: u64,
    pub(super) writes: Requests,
    pub(super) reads: Requests,
}

#[derive(Default, Serialize)]
pub(super) struct Requests {
    /// The sum of the outages, in which no request succeeded.
    pub(super) seconds_without_answer: f64,
    /// The requests that were due while a fault was active, except those that succeeded only after its end.
    pub(super) in_fault: Counts,
    /// The median latency before the first fault.
    pub(super) healthy_p50_us: Option<f64>,
    errors: BTreeMap<&'static str, u64>,
    /// The requests that were due in each second.
    pub(super) seconds: Vec<Counts>,
}

#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Counts {
    pub(super) sent: u64,
    pub(super) answered: u64,
    /// Lost writes or stale reads.
    pub(super) wrong: u64,
}

impl Counts {
    fn add(&mut self, entry: &Entry) {
        self.sent += 1;
        self.answered += u64::from(entry.error.is_none());
        self.wrong += u64::from(entry.is_wrong);
    }
}

impl Side {
    /// `entries` must be in the order in which the requests ended.
    pub(super) fn of(hosts: &[usize], entries: &[Entry], faults: &[FaultSpan], duration_s: f64) -> Self {
        let of =
            |is_write| entries.iter().filter(move |entry| entry.is_write == is_write && hosts.contains(&entry.host));
        Self {
            hosts: hosts.iter().map(|host| HOSTS[*host]).collect::<Vec<_>>().join(","),
            acknowledged_writes: of(true).filter(|entry| entry.error.is_none()).count() as u64,
            lost_writes: of(true).filter(|entry| entry.is_wrong).count() as u64,
            stale_reads: of(false).filter(|entry| entry.is_wrong).count() as u64,
            writes: Requests::of(of(true), faults, duration_s),
            reads: Requests::of(of(false), faults, duration_s),
        }
    }

    /// The number of seconds in which a request was due that failed.
    pub(super) fn seconds_with_errors(&self) -> usize {
        let seconds = self.writes.seconds.iter().zip(&self.reads.seconds);
        seconds.filter(|(writes, reads)| writes.answered < writes.sent || reads.answered < reads.sent).count()
    }
}

impl Requests {
    fn of<'a>(entries: impl Iterator<Item = &'a Entry>, faults: &[FaultSpan], duration_s: f64) -> Self {
        let mut requests = Self { seconds: vec![Counts::default(); duration_s.ceil() as usize], ..Self::default() };
        let (mut answers, mut latencies) = (vec![0.0], Vec::new());
        for entry in entries.filter(|entry| (0.0..duration_s).contains(&entry.due_s)) {
            requests.seconds[entry.due_s as usize].add(entry);
            let is_in_fault =
                |at_s| faults.iter().any(|fault| (fault.from_s..fault.to_s.unwrap_or(duration_s)).contains(&at_s));
            if is_in_fault(entry.due_s) && (entry.error.is_some() || is_in_fault(entry.ended_s)) {
                requests.in_fault.add(entry);
            }
            if let Some(why) = entry.error {
                *requests.errors.entry(why).or_default() += 1;
                continue;
            }
            answers.push(entry.ended_s.min(duration_s));
            if faults.first().is_none_or(|fault| entry.ended_s < fault.from_s) {
                latencies.push((entry.ended_s - entry.due_s) * 1e6);
            }
        }
        answers.push(duration_s);
        let outages = answers.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap >= OUTAGE_MIN_S);
        outages.for_each(|outage| requests.seconds_without_answer += outage);
        requests.healthy_p50_us = (!latencies.is_empty()).then(|| median(latencies));
        requests
    }
}

/// Holds a store to its own promise.
pub(super) fn verdict(store: Store, check: &Check, cut_short: &str) -> Verdict {
    let promised = Check { lost: if store.may_lose_writes() { 0 } else { check.lost }, ..check.clone() };
    let run = crate::results::Results { check: promised, cut_short: cut_short.to_owned(), ..Default::default() };
    let mut verdict = Verdict::of(&run);
    if verdict.state == State::Kept {
        verdict.headline = format!(
            "{} lost and {} stale{}.",
            plural(check.lost, "acknowledged write was", "acknowledged writes were"),
            plural(check.stale, "read was", "reads were"),
            if check.lost + check.stale > 0 { ", which its promise allows" } else { "" },
        );
    }
    verdict.details = vec![format!(
        "{} of {} keys were read back. {} an unknown outcome.",
        count(check.keys_read_at_end),
        count(check.keys),
        plural(check.unknown, "write had", "writes had"),
    )];
    verdict.details.extend((!cut_short.is_empty()).then(|| format!("The check ended early: {cut_short}.")));
    verdict
}

impl Results {
    /// Returns each store's name and verdict.
    pub(super) fn verdicts(&self) -> Vec<(String, Verdict)> {
        let measured = self.stores.iter().map(|trial| {
            let mut verdict = verdict(trial.store, &trial.check, &trial.cut_short);
            if trial.late_requests > 0 {
                verdict.details.push(format!(
                    "{} sent over {} late, so the machine limited these figures: lower --rate or stop other work.",
                    plural(trial.late_requests, "request was", "requests were"),
                    time(LATE_S * 1e6),
                ));
            }
            if trial.sides.iter().all(|side| side.acknowledged_writes == 0) && verdict.state == State::Kept {
                (verdict.state, verdict.headline) = (State::Open, "Inconclusive: no write was acknowledged.".into());
            }
            (trial.store.name().to_owned(), verdict)
        });
        let unmeasured = self.unmeasured.iter().map(|(name, why)| {
            let (headline, details, examples) = (format!("Not measured: {why}."), Vec::new(), Vec::new());
            ((*name).to_owned(), Verdict { state: State::Open, headline, details, examples, examples_left: 0 })
        });
        measured.chain(unmeasured).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_are_summed_for_each_side_up_to_the_end_of_the_run() {
        let write = |number: usize| {
            let (host, due_s) = (number % 2, (number / 2) as f64 / 4.0);
            let error = (host == 0 && (2.0 < due_s && due_s < 5.0 || due_s > 9.0)).then_some("timeout");
            Entry { host, is_write: true, due_s, ended_s: due_s, error, is_wrong: number == 0, ..Entry::default() }
        };
        let entries: Vec<_> = (0..80).map(write).collect();
        let figures = |host| {
            let side =
                Side::of(&[host], &entries, &[FaultSpan { from_s: 2.0, to_s: Some(5.0), text: String::new() }], 10.0);
            (
                side.writes.seconds_without_answer,
                side.seconds_with_errors(),
                side.writes.in_fault.answered,
                side.lost_writes,
            )
        };
        assert_eq!([0, 1].map(figures), [(4.0, 4, 1, 1), (0.0, 0, 12, 0)]);
    }
}
