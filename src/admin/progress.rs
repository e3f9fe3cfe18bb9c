//! Progress reporting on standard error: a bar on a terminal, otherwise a plain line every few seconds.

use std::io::IsTerminal;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::time::Instant;

use super::format;
use crate::net::entropy;

/// The interval between progress lines when standard error is not a terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);
const SHARE_TEMPLATE: &str = "  {prefix} {bar:20.cyan/dim} {wide_msg}";

/// Thread-safe item and byte counters with a progress display.
pub struct Progress {
    label: &'static str,
    /// The plural noun for the counted items, such as "keys".
    noun: &'static str,
    mode: Mode,
    items: AtomicU64,
    bytes: AtomicU64,
    total: Option<AtomicU64>,
    began: Instant,
    last_line: Mutex<Instant>,
}

enum Mode {
    Bar(ProgressBar),
    Lines,
    Nothing,
}

impl Progress {
    /// Starts a display. `total` is the expected number of items, if known; `quiet` hides the progress but not
    /// messages.
    pub fn new(label: &'static str, noun: &'static str, total: Option<u64>, quiet: bool) -> Self {
        let mode = if quiet {
            Mode::Nothing
        } else if std::io::stderr().is_terminal() {
            Mode::Bar(bar(label, total))
        } else {
            Mode::Lines
        };
        let began = entropy::instant();
        Self {
            label,
            noun,
            mode,
            items: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            total: total.map(AtomicU64::new),
            began,
            last_line: Mutex::new(began),
        }
    }

    /// Counts one finished item of `bytes` bytes.
    pub fn advance(&self, bytes: u64) {
        let items = self.items.fetch_add(1, Ordering::Relaxed) + 1;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        match &self.mode {
            Mode::Bar(bar) => {
                bar.set_position(items);
                if items.is_multiple_of(16) {
                    bar.set_message(self.rate());
                }
            }
            Mode::Lines => {
                let now = entropy::instant();
                let Ok(mut last_line) = self.last_line.try_lock() else { return };
                if now - *last_line >= LINE_EVERY {
                    *last_line = now;
                    eprintln!("{}: {}", self.label, self.line());
                }
            }
            Mode::Nothing => {}
        }
    }

    /// Updates the expected number of items. Plain progress lines show it only if `new` was given a total.
    pub fn set_total(&self, items: u64) {
        if let Some(total) = &self.total {
            total.store(items, Ordering::Relaxed);
        }
        if let Mode::Bar(bar) = &self.mode {
            bar.set_length(items);
        }
    }

    /// Prints a line to standard error without corrupting the bar.
    pub fn say(&self, line: &str) {
        self.suspend(|| eprintln!("{}", super::format::message(line)));
    }

    /// Hides the bar while `print` runs.
    pub fn suspend(&self, print: impl FnOnce()) {
        match &self.mode {
            Mode::Bar(bar) => bar.suspend(print),
            Mode::Lines | Mode::Nothing => print(),
        }
    }

    pub fn items(&self) -> u64 {
        self.items.load(Ordering::Relaxed)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn elapsed(&self) -> Duration {
        entropy::instant() - self.began
    }

    /// Removes the bar. The counters remain readable.
    pub fn finish(&self) {
        if let Mode::Bar(bar) = &self.mode {
            bar.finish_and_clear();
        }
    }

    fn line(&self) -> String {
        let of = match &self.total {
            Some(total) => format!(" of {}", format::count(total.load(Ordering::Relaxed))),
            None => String::new(),
        };
        format!("{}{of} {}, {}", format::count(self.items()), self.noun, self.rate())
    }

    /// The average throughput so far, such as `123 files/s, 4.5 MiB/s`.
    pub fn rate(&self) -> String {
        let seconds = self.elapsed().as_secs_f64().max(1e-3);
        let items = (self.items() as f64 / seconds).round() as u64;
        match self.bytes() {
            0 => format!("{} {}/s", format::count(items), self.noun),
            bytes => {
                let bytes = (bytes as f64 / seconds) as u64;
                format!("{} {}/s, {}/s", format::count(items), self.noun, format::bytes(bytes))
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Shows the finished share of a long task, with a description that the caller keeps up to date.
pub(crate) struct ShareProgress {
    label: &'static str,
    /// `None` if standard error is not a terminal.
    bar: Option<ProgressBar>,
    last_line: Option<Instant>,
}

impl ShareProgress {
    pub(crate) fn new(label: &'static str) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| styled(ProgressBar::new(1_000), SHARE_TEMPLATE, label));
        Self { label, bar, last_line: None }
    }

    /// Shows that `permille` thousandths are finished.
    pub(crate) fn show(&mut self, permille: u32, description: String) {
        match &self.bar {
            Some(bar) => {
                bar.set_message(description);
                bar.set_position(permille.into());
            }
            None if self.last_line.is_none_or(|at| at.elapsed() >= LINE_EVERY) => {
                self.last_line = Some(entropy::instant());
                eprintln!("{}: {}", self.label, super::format::message(&description));
            }
            None => {}
        }
    }
}

impl Drop for ShareProgress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn bar(label: &'static str, total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => (ProgressBar::new(total), "  {prefix:<12} {bar:28.cyan/dim} {pos:>8}/{len}  {msg:.dim}"),
        None => (ProgressBar::no_length(), "  {prefix:<12} {spinner:.cyan} {pos:>8}  {msg:.dim}"),
    };
    styled(bar, template, label)
}

fn styled(bar: ProgressBar, template: &str, label: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is a constant that the tests have built");
    bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(10));
    bar.set_style(style.progress_chars("━╸─"));
    bar.with_prefix(label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bars_can_be_built() {
        bar("import", Some(10)).finish_and_clear();
        bar("import", None).finish_and_clear();
        styled(ProgressBar::new(1_000), SHARE_TEMPLATE, "layout").finish_and_clear();
    }

    #[test]
    fn progress_line_shows_the_counts() {
        let progress = Progress::new("import", "files", Some(1_500), true);
        progress.advance(10);
        progress.advance(20);
        assert_eq!((progress.items(), progress.bytes()), (2, 30));
        assert!(progress.line().starts_with("2 of 1,500 files, "), "{}", progress.line());
    }
}
