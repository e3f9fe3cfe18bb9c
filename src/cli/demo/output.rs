//! The demo's console output: coloured and updated in place on a terminal, plain lines elsewhere.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::cli::render;
use crate::net::entropy;

const BOLD: &str = "1";
const DIM: &str = "2";
const GREEN: &str = "1;32";
const RED: &str = "1;31";
/// The interval between status lines during a long wait when standard output is not a terminal.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// Prints the demo's narration to standard output. Write errors are ignored, so a closed pipe does not stop the demo.
pub struct Stage {
    colours: bool,
    terminal: bool,
    began: Instant,
}

/// A running phase of the demo; prints detail lines below the phase's heading.
pub struct Act<'a> {
    stage: &'a Stage,
    last_line: Mutex<Instant>,
}

impl Stage {
    pub fn new() -> Self {
        let terminal = io::stdout().is_terminal();
        let colours = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Self { colours, terminal, began: entropy::instant() }
    }

    fn paint(&self, style: &str, text: &str) -> String {
        if self.colours { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
    }

    fn put(&self, text: &str) {
        let mut out = io::stdout().lock();
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }

    pub fn line(&self, line: &str) {
        self.put(&format!("{line}\n"));
    }

    /// Prints each line of `text`, indented.
    pub fn block(&self, text: &str) {
        for line in text.lines() {
            self.line(&format!("    {line}"));
        }
    }

    pub fn title(&self, title: &str) {
        self.put(&format!("\n{}\n\n", self.paint(BOLD, title)));
    }

    /// Starts a phase by printing the elapsed time, the phase's name and its description.
    pub fn act(&self, name: &str, what: &str) -> Act<'_> {
        let at = format!("{:>6.1} s", (entropy::instant() - self.began).as_secs_f64());
        let head = format!("{}  {}", self.paint(DIM, &at), self.paint(BOLD, &format!("{name:<9}")));
        if what.is_empty() {
            self.put(&head);
        } else {
            self.put(&format!("{head} {what}\n"));
        }
        Act { stage: self, last_line: Mutex::new(entropy::instant()) }
    }

    /// Prints one labelled line of the final report.
    pub fn fact(&self, name: &str, what: &str) {
        self.line(&format!("  {name:<13} {what}"));
    }

    /// Prints the final result line, in green if `good` and otherwise in red.
    pub fn verdict(&self, name: &str, what: &str, good: bool) {
        let what = self.paint(if good { GREEN } else { RED }, what);
        self.line(&format!("  {name:<13} {what}\n"));
    }

    /// Prints commands for the user to try next. `kept` says whether the data directory `data` still exists.
    pub fn closing(&self, data: &Path, kept: bool) {
        self.line(&format!("{} All nodes are stopped.", self.paint(BOLD, "The demo is complete.")));
        self.line("\nTry next:");
        self.line("  tidewater dev                                  start a local cluster and print its addresses");
        self.line("  redis-cli -p 7001 set a 1; redis-cli -p 7003 get a");
        self.line("  tidewater get a --read all --explain           show which replicas replied or disagreed");
        self.line("  tidewater where a; tidewater status            show a key's owners and each node's health");
        self.line("  tidewater import README.md src; tidewater export | head -3");
        if kept {
            self.line(&format!(
                "  tidewater dev --data {}           start a cluster on the demo's data",
                data.display()
            ));
        }
    }
}

impl Default for Stage {
    fn default() -> Self {
        Self::new()
    }
}

const INDENT: &str = "                    ";

impl Act<'_> {
    /// Prints a dimmed detail line.
    pub fn note(&self, what: &str) {
        self.stage.line(&format!("{INDENT}{}", self.stage.paint(DIM, what)));
    }

    /// Ends the phase with a result line.
    pub fn done(self, what: &str) {
        self.clear();
        self.stage.line(&format!("{INDENT}{what}"));
    }

    /// Ends the phase without further output.
    pub fn end(self) {
        self.clear();
    }

    /// Prints a failure line in red.
    pub fn failed(&self, what: &str) {
        self.clear();
        self.stage.line(&format!("{INDENT}{}", self.stage.paint(RED, what)));
    }

    /// Shows the phase's current status: updated in place on a terminal, otherwise as a line every few seconds.
    pub fn tick(&self, what: &str, elapsed: Duration) {
        let line = format!("{INDENT}{what} ({})", render::duration(elapsed));
        if self.stage.terminal {
            self.stage.put(&format!("\r\x1b[2K{}", self.stage.paint(DIM, &line)));
            return;
        }
        let Ok(mut last_line) = self.last_line.try_lock() else { return };
        let now = entropy::instant();
        if now - *last_line >= STATUS_INTERVAL {
            *last_line = now;
            self.stage.line(&line);
        }
    }

    fn clear(&self) {
        if self.stage.terminal {
            self.stage.put("\r\x1b[2K");
        }
    }
}
