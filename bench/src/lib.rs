//! The Tidewater benchmark: a load generator, a consistency checker, a fault injector and a report.
//!
//! ```text
//!  args -> run -> system_under_test (a local cluster, or a remote one) and its topology
//!           |-- load     generates requests and records latency; `target` sends them over QUIC or RESP
//!           |-- check    compares every reply with the writes acknowledged before it
//!           |-- faults   injects faults on a schedule and measures recovery
//!           '-> results  the serialized outcome of a run -> report (HTML, CSV, terminal)
//! ```
//!
//! This module also holds the measuring helpers that the developer tools share. `docs/benchmarking.md` describes the
//! method and the tools.
//!
//! No code here asserts a timing, because machines differ. The tools report the minimum and the median of many short
//! rounds, and the CPU that other processes used meanwhile. Background load makes caches colder but batches larger, so
//! it can move a figure in either direction.

use std::future::poll_fn;
use std::hint::black_box;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use clap::{Command, arg, value_parser};
use serde::Serialize;

use crate::cluster::Outcome;

pub mod args;
pub mod check;
pub(crate) mod cleanup;
pub mod cluster;
pub mod each;
pub mod faults;
pub mod load;
pub mod machine;
pub(crate) mod network;
pub mod options;
pub(crate) mod process;
pub mod report;
pub mod results;
pub mod run;
pub mod system_under_test;
pub mod target;
pub(crate) mod topology;
pub(crate) mod wait;

/// Options shared by several developer tools: `--json`, `--rounds N` and `--only TEXT`.
#[derive(Clone, Debug)]
pub struct Arguments {
    /// Print one JSON document instead of a table.
    pub json: bool,
    /// Number of rounds to measure for each figure.
    pub rounds: usize,
    /// Measure only the figures whose name contains this text.
    pub only: Option<String>,
}

impl Arguments {
    /// Parses the process's arguments, with `rounds` as the default. On an unknown argument, prints `what` and the
    /// usage and exits with code 2.
    pub fn read(what: &str, rounds: usize) -> Self {
        Self::parse(&std::env::args().collect::<Vec<_>>(), what, rounds)
    }

    /// Like [`Self::read`], but parses `words`, whose first element is the program's name.
    pub fn parse(words: &[String], what: &str, rounds: usize) -> Self {
        let command = Command::new("tidewater-bench").about(what.to_owned()).args_override_self(true).args([
            arg!(--json "Print one JSON document instead of a table"),
            arg!(--rounds <N>).help(format!("[default: {rounds}]")).value_parser(value_parser!(u16).range(1..=10_000)),
            arg!(--only <TEXT> "Measure only the figures whose name contains this text").allow_hyphen_values(true),
        ]);
        let matches = command.get_matches_from(words);
        let rounds = matches.get_one("rounds").map_or(rounds, |rounds: &u16| usize::from(*rounds));
        Self { json: matches.get_flag("json"), rounds, only: matches.get_one("only").cloned() }
    }

    /// Returns true if `--only` selects the figure with this name.
    pub fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| name.contains(only.as_str()))
    }
}

/// One measured quantity: a row in a developer tool's table.
#[derive(Clone, Debug, Serialize)]
pub struct Figure {
    pub name: String,
    pub unit: &'static str,
    pub least: f64,
    pub median: f64,
    /// A remark printed after the numbers.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Figure {
    /// Builds a figure from the minimum and the median of `rounds`, which must not be empty.
    pub fn of(name: &str, unit: &'static str, rounds: Vec<f64>) -> Self {
        assert!(!rounds.is_empty(), "a figure needs a round");
        let least = rounds.iter().copied().fold(f64::INFINITY, f64::min);
        Self { name: name.to_owned(), unit, least, median: median(rounds), note: String::new() }
    }

    pub fn noting(mut self, note: impl Into<String>) -> Self {
        self.note = note.into();
        self
    }
}

/// Returns the median, which is the mean of the middle two for an even count and NaN for no values.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values[..] {
        [] => f64::NAN,
        _ if values.len().is_multiple_of(2) => f64::midpoint(values[middle - 1], values[middle]),
        _ => values[middle],
    }
}

/// Prints figures as a table, or as one JSON document:
/// `{"title": .., "others_percent": .., "figures": [{name, unit, least, median, note}]}`.
pub fn print(title: &str, figures: &[Figure], machine: &Machine, json: bool) {
    let others = machine.others_percent();
    if json {
        println!("{}", serde_json::json!({ "title": title, "others_percent": others, "figures": figures }));
        return;
    }
    let width = figures.iter().map(|figure| figure.name.len()).max().unwrap_or(0);
    println!("{title}\n\n{:width$}  {:>9}  {:>9}", "", "least", "median");
    for Figure { name, unit, least, median, note } in figures {
        println!("{name:width$}  {least:>9.2}  {median:>9.2}  {unit:3} {note}");
    }
    if let Some(others) = others {
        let advice = if others > 5.0 { ": measure again when it is quiet" } else { "" };
        println!("\nOther processes used {others:.0} % of the machine meanwhile{advice}.");
    }
}

/// A snapshot of machine-wide CPU use, taken to report how busy other processes were during a measurement.
pub struct Machine {
    start: Instant,
    busy_start_us: Option<f64>,
    mine_start: Cpu,
}

impl Machine {
    pub fn watch() -> Self {
        Self { start: Instant::now(), busy_start_us: Self::busy_us(), mine_start: Cpu::of_this_process() }
    }

    /// CPU used by all processes, as a fraction of all cores that `/proc/stat` counts.
    pub(crate) fn busy_share(&self) -> Option<f64> {
        let cores = std::fs::read_to_string("/proc/stat").ok()?.matches("\ncpu").count();
        let all_us = self.start.elapsed().as_micros() as f64 * cores as f64;
        let percent = 100.0 * (Self::busy_us()? - self.busy_start_us?) / all_us;
        Some(percent.round().min(100.0) / 100.0)
    }

    /// CPU used by other processes, in percent of all cores. `None` if `/proc/stat` is unavailable.
    fn others_percent(&self) -> Option<f64> {
        let busy_us = Self::busy_us()? - self.busy_start_us?;
        let mine_us = Cpu::of_this_process().since(self.mine_start).total_us();
        let cores = std::thread::available_parallelism().ok()?.get() as f64;
        let all_us = self.start.elapsed().as_micros() as f64 * cores;
        Some((100.0 * (busy_us - mine_us) / all_us).clamp(0.0, 100.0))
    }

    /// Non-idle microseconds of all cores since boot, from the first line of `/proc/stat`.
    fn busy_us() -> Option<f64> {
        let text = std::fs::read_to_string("/proc/stat").ok()?;
        let ticks: Vec<f64> =
            text.lines().next()?.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect();
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
        let busy: f64 = [0, 1, 2, 5, 6, 7].iter().filter_map(|at| ticks.get(*at)).sum();
        // SAFETY: `sysconf` takes no pointers.
        let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
        (per_second > 0).then(|| busy * 1e6 / per_second as f64)
    }
}

/// Nanoseconds per call of `work`, over `rounds` rounds of about two milliseconds.
pub fn time<T>(name: &str, rounds: usize, mut work: impl FnMut() -> T) -> Figure {
    const ROUND: Duration = Duration::from_millis(2);
    let mut run = |calls: u64| {
        let start = Instant::now();
        for _ in 0..calls {
            black_box(work());
        }
        start.elapsed()
    };
    // Doubling until a round is long enough also warms the caches.
    let mut calls = 1;
    while run(calls) < ROUND && calls < 1 << 30 {
        calls *= 2;
    }
    let rounds = (0..rounds).map(|_| run(calls).as_nanos() as f64 / calls as f64).collect();
    Figure::of(name, "ns", rounds)
}

/// Completes when the process receives SIGINT, SIGTERM or SIGHUP. Never completes if no handler can be installed.
pub async fn stop_signal() {
    use tokio::signal::unix::{Signal, SignalKind, signal};
    let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate()];
    // Under `nohup`, SIGHUP is ignored and the run must outlive its terminal.
    if !is_ignored(libc::SIGHUP) {
        kinds.push(SignalKind::hangup());
    }
    let mut signals: Vec<Signal> = kinds.into_iter().filter_map(|kind| signal(kind).ok()).collect();
    poll_fn(|context| match signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

fn is_ignored(signal: libc::c_int) -> bool {
    let mut action = std::mem::MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: the null action changes nothing. The out-pointer is valid, and all zeroes is a valid `sigaction` if the
    // call fails.
    let action = unsafe {
        libc::sigaction(signal, std::ptr::null(), action.as_mut_ptr());
        action.assume_init()
    };
    action.sa_sigaction == libc::SIG_IGN
}

/// Runs `work` unless `stop` completes first. In that case `work` is dropped, which kills the processes it started.
pub async fn unless<T>(stop: impl Future<Output = ()>, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    tokio::select! {
        // Poll `stop` first, so that signal handlers are installed before any process starts.
        biased;
        () = stop => Err("interrupted".into()),
        done = work => done,
    }
}

/// Runs `work` on a new runtime that has only the calling thread.
pub(crate) fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Locks `mutex` even if it is poisoned, because the panic has already ended the run.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// CPU time used so far, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cpu {
    pub user_us: f64,
    pub system_us: f64,
}

impl Cpu {
    /// CPU time of the calling thread.
    pub fn of_this_thread() -> Self {
        Self::usage(libc::RUSAGE_THREAD)
    }

    /// CPU time of all threads of this process, including threads that have exited.
    pub fn of_this_process() -> Self {
        Self::usage(libc::RUSAGE_SELF)
    }

    pub fn total_us(self) -> f64 {
        self.user_us + self.system_us
    }

    pub fn since(self, earlier: Self) -> Self {
        Self { user_us: self.user_us - earlier.user_us, system_us: self.system_us - earlier.system_us }
    }

    fn usage(who: libc::c_int) -> Self {
        let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
        // SAFETY: the out-pointer is valid, and all zeroes is a valid `rusage` if the call fails.
        let usage = unsafe {
            libc::getrusage(who, usage.as_mut_ptr());
            usage.assume_init()
        };
        let micros = |time: libc::timeval| time.tv_sec as f64 * 1e6 + time.tv_usec as f64;
        Self { user_us: micros(usage.ru_utime), system_us: micros(usage.ru_stime) }
    }
}

// Only the program has the tools, but their unit tests run with those of the library.
#[cfg(test)]
#[allow(dead_code)]
mod tools;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_two_rounds_lies_between_them() {
        assert_eq!(
            [vec![3.0], vec![4.0, 1.0], vec![9.0, 1.0, 2.0], vec![8.0, 1.0, 2.0, 4.0]].map(median),
            [3.0, 2.5, 2.0, 3.0]
        );
        assert!(median(Vec::new()).is_nan());
        let figure = Figure::of("two rounds", "us", vec![4.0, 1.0]);
        assert_eq!((figure.least, figure.median), (1.0, 2.5));
    }
}
