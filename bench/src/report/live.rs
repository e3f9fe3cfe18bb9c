//! The live progress display on standard error, updated once a second. A terminal gets a few lines redrawn in place;
//! any other output gets one plain line per update.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};

use console::{Style, Term};

use super::format;
use crate::results::Slice;

/// Number of seconds shown in the sparklines.
const HISTORY: usize = 60;
const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Width of the progress bar.
const BAR_WIDTH: usize = 24;
/// Width of the label and value to the left of a sparkline.
const LEFT_WIDTH: usize = 24;
/// Narrower sparklines are omitted.
const CURVE_LEAST: usize = 8;

/// The data for one update: the latest second and the totals so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Live {
    /// Seconds since the start of the measured period. Negative during the warm-up.
    pub at_s: f64,
    /// Planned length of the measured period.
    pub total_s: f64,
    pub slice: Slice,
    /// Replies per operation kind since the start of the measured period.
    pub operations: Vec<(String, u64)>,
    pub errors: u64,
    pub stale: u64,
    pub judged: u64,
    /// The active faults, in scenario syntax.
    pub faults: Vec<String>,
}

/// The output style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    /// Redraw in place within this width and height.
    Terminal { width: usize, height: usize, colors: bool },
    /// Print one line per second.
    Lines,
}

/// Renders progress updates to a writer.
pub struct View<W: Write> {
    out: W,
    look: Look,
    /// If set, the terminal's size is queried on every update, because the window may be resized.
    term: Option<Term>,
    history: VecDeque<Slice>,
    /// Number of lines that the next update overwrites.
    drawn: usize,
}

impl View<Term> {
    /// Creates a view on standard error. Respects `NO_COLOR`.
    pub fn stderr() -> Self {
        let term = Term::buffered_stderr();
        if !io::stderr().is_terminal() {
            return Self::new(term, Look::Lines);
        }
        let colors = console::colors_enabled_stderr();
        let view = Self::new(term.clone(), Look::Terminal { width: 80, height: 24, colors });
        Self { term: Some(term), ..view }
    }
}

impl<W: Write> View<W> {
    pub fn new(out: W, look: Look) -> Self {
        Self { out, look, term: None, history: VecDeque::with_capacity(HISTORY), drawn: 0 }
    }

    /// Draws one update. Callers may ignore the error, because a broken display need not end a run.
    pub fn show(&mut self, live: &Live) -> io::Result<()> {
        if self.history.len() == HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(live.slice.clone());
        if let (Some(term), Look::Terminal { colors, .. }) = (&self.term, self.look) {
            let (height, width) = term.size();
            self.look = Look::Terminal { width: usize::from(width), height: usize::from(height), colors };
        }
        match self.look {
            Look::Terminal { width, height, colors } => {
                let mut lines = lines(live, &self.history, width, colors);
                // The most important lines come first, so a short terminal drops the last ones.
                lines.truncate(height.saturating_sub(1).max(1));
                self.draw(&lines)
            }
            Look::Lines => {
                writeln!(self.out, "{}", plain(live))?;
                self.out.flush()
            }
        }
    }

    /// Prints a permanent line above the redrawn area.
    pub fn say(&mut self, line: &str) -> io::Result<()> {
        self.finish()?;
        writeln!(self.out, "{line}")?;
        self.out.flush()
    }

    /// Erases the redrawn area.
    pub fn finish(&mut self) -> io::Result<()> {
        if let Look::Terminal { .. } = self.look {
            let up = self.up();
            write!(self.out, "{up}\x1b[J")?;
            self.drawn = 0;
        }
        self.out.flush()
    }

    fn up(&self) -> String {
        if self.drawn > 0 { format!("\x1b[{}A\r", self.drawn) } else { String::new() }
    }

    /// Writes all lines at once and clears only to the end of each line, which avoids flicker.
    fn draw(&mut self, lines: &[String]) -> io::Result<()> {
        let mut text = self.up();
        for line in lines {
            text.push_str(line);
            text.push_str("\x1b[K\n");
        }
        text.push_str("\x1b[J");
        self.drawn = lines.len();
        self.out.write_all(text.as_bytes())?;
        self.out.flush()
    }
}

/// Formats the progress, as in "82 s of 90 s" or "warm-up, 3 s left".
fn progress(live: &Live) -> String {
    if live.at_s < 0.0 {
        return format!("warm-up, {} left", format::seconds((-live.at_s).ceil()));
    }
    format!("{} of {}", format::seconds(live.at_s.round()), format::seconds(live.total_s.round()))
}

fn plain(live: &Live) -> String {
    let slice = &live.slice;
    let mut line = format!(
        "{}  {}  p50 {}  p99 {}  p99.9 {}  errors {}",
        progress(live),
        format::rate(slice.done as f64),
        format::time(slice.p50_us as f64),
        format::time(slice.p99_us as f64),
        format::time(slice.p999_us as f64),
        format::count(slice.errors)
    );
    if slice.judged > 0 {
        line += &format!("  stale {}", format::share(slice.stale, slice.judged));
    }
    if let Some(behind) = slice.behind {
        line += &format!("  backlog {}", format::count(behind));
    }
    for fault in &live.faults {
        line += &format!("  [{fault}]");
    }
    line
}

fn lines(live: &Live, history: &VecDeque<Slice>, width: usize, colors: bool) -> Vec<String> {
    let paint = |style: Style, text: &str| style.force_styling(colors).apply_to(text).to_string();
    let quiet = |text: &str| paint(Style::new().dim(), text);
    let slice = &live.slice;
    // Leave the last column empty, because some terminals wrap when it is written.
    let width = width.saturating_sub(1).max(1);
    let curve_width = width.saturating_sub(LEFT_WIDTH + 26).min(HISTORY);
    let curve = |values: Vec<f64>, top: f64, style: Style| match curve_width {
        least if least < CURVE_LEAST => String::new(),
        most => format!("{}  ", paint(style, &sparkline(&values, top, most))),
    };
    let rates = history.iter().map(|slice| slice.done as f64).collect();
    // Use a log scale starting at the minimum, because latency can span 1 ms to 1 s. The scale covers at least a factor
    // of ten.
    let least = history.iter().map(|slice| slice.p99_us).filter(|us| *us > 0).min().unwrap_or(1) as f64;
    let tails = history.iter().map(|slice| (slice.p99_us as f64 / least).max(1.0).log10()).collect();

    let faults = match live.faults.is_empty() {
        true => quiet("no fault active"),
        false => paint(Style::new().yellow().bold(), &live.faults.join(" · ")),
    };
    let errors = format::plural(slice.errors, "error", "errors");
    let errors = if slice.errors > 0 { paint(Style::new().red(), &errors) } else { errors };
    let done: u64 = live.operations.iter().map(|(_, number)| number).sum();
    let kinds: Vec<String> =
        live.operations.iter().map(|(name, number)| format!("{name} {}", format::rough(*number as f64))).collect();
    let rate = format::rate(slice.done as f64);
    let tail = format::time(slice.p99_us as f64);
    let mut lines = vec![
        format!("{}  {}  {faults}", bar(live), paint(Style::new().bold(), &progress(live))),
        format!(
            "{:<8}{:>14}  {}{}",
            "answers",
            rate,
            curve(rates, 0.0, Style::new().cyan()),
            quiet(&format!("{} in all", format::count(done)))
        ),
        format!(
            "{:<8}{:>14}  {}{}",
            "p99",
            tail,
            curve(tails, 1.0, Style::new().magenta()),
            quiet(&format!("p50 {}  p99.9 {}", format::time(slice.p50_us as f64), format::time(slice.p999_us as f64)))
        ),
        format!(
            "{errors} this second, {} in all ({})",
            format::count(live.errors),
            format::share(live.errors, live.errors + done)
        ),
    ];
    let mut state = match live.judged {
        0 => "no read checked yet".to_owned(),
        judged => {
            format!(
                "stale: {} of {} checked",
                format::share(live.stale, judged),
                format::plural(judged, "read", "reads")
            )
        }
    };
    if let Some(behind) = slice.behind {
        state += &format!("; {} behind", format::plural(behind, "mutation", "mutations"));
    }
    lines.push(state);
    if !kinds.is_empty() {
        lines.push(quiet(&kinds.join("  ")));
    }
    lines.iter().map(|line| console::truncate_str(line, width, "…").into_owned()).collect()
}

fn bar(live: &Live) -> String {
    let share = if live.total_s > 0.0 { (live.at_s / live.total_s).clamp(0.0, 1.0) } else { 0.0 };
    let full = (share * BAR_WIDTH as f64).round() as usize;
    format!("{}{}", "━".repeat(full), "╌".repeat(BAR_WIDTH - full))
}

/// Draws the last `most` values on a scale from 0 to their maximum, or to `top` if that is larger.
fn sparkline(values: &[f64], top: f64, most: usize) -> String {
    let values = &values[values.len().saturating_sub(most)..];
    let top = values.iter().copied().fold(top, f64::max);
    let level = |value: &f64| match top {
        top if top > 0.0 => LEVELS[((value / top * 7.0).round() as usize).min(7)],
        _ => LEVELS[0],
    };
    let line: String = values.iter().map(level).collect();
    format!("{line:<most$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn live(at_s: f64) -> Live {
        Live {
            at_s,
            total_s: 150.0,
            slice: Slice {
                at_s,
                done: 9_812,
                errors: 3,
                stale: 1,
                judged: 500,
                p50_us: 410,
                p99_us: 3_200,
                p999_us: 12_000,
                max_us: 31_000,
                behind: Some(212),
            },
            operations: vec![("read".to_owned(), 617_000), ("update".to_owned(), 308_000)],
            errors: 1_204,
            stale: 10,
            judged: 40_000,
            faults: vec!["partition n1 | n2,n3".to_owned()],
        }
    }

    fn shown(view: View<Vec<u8>>) -> String {
        String::from_utf8(view.out).expect("text")
    }

    #[test]
    fn a_pipe_gets_plain_lines() {
        let mut view = View::new(Vec::new(), Look::Lines);
        view.show(&live(82.0)).expect("written");
        view.say("healed").expect("written");
        view.finish().expect("written");
        assert_eq!(
            shown(view),
            "82 s of 2 min 30 s  9,812/s  p50 410 µs  p99 3.2 ms  p99.9 12 ms  errors 3  stale 0.2 %  backlog 212  \
             [partition n1 | n2,n3]\nhealed\n"
        );
    }

    #[test]
    fn a_terminal_is_drawn_over_and_never_wraps() {
        for width in [1, 20, 60, 80, 200] {
            let mut view = View::new(Vec::new(), Look::Terminal { width, height: 24, colors: false });
            view.show(&live(81.0)).expect("written");
            view.show(&live(82.0)).expect("written");
            let text = shown(view);
            let second = text.split("\x1b[6A\r").nth(1).expect("goes up over the six lines before it draws again");
            let lines: Vec<&str> = second.trim_end_matches("\x1b[J").lines().collect();
            assert_eq!(lines.len(), 6);
            for line in lines {
                let line = line.strip_suffix("\x1b[K").expect("cleared behind its end");
                assert!(!line.contains('\x1b'), "no colours were asked for: {line:?}");
                assert!(console::measure_text_width(line) < width.max(2), "{width}: {line:?}");
            }
        }
    }

    #[test]
    fn a_low_terminal_gets_the_first_lines_and_colours_are_kept_to_their_line() {
        let mut view = View::new(Vec::new(), Look::Terminal { width: 100, height: 4, colors: true });
        view.show(&live(82.0)).expect("written");
        let text = shown(view);
        assert_eq!(text.lines().filter(|line| line.ends_with("\x1b[K")).count(), 3);
        assert!(text.contains("\x1b[33m"), "a fault is yellow: {text:?}");
    }

    #[test]
    fn curves_show_the_last_minute_only() {
        assert_eq!(sparkline(&[0.0, 5.0, 10.0], 0.0, 3), "▁▅█");
        assert_eq!(sparkline(&[9.0, 0.0, 5.0, 10.0], 0.0, 3), "▁▅█");
        assert_eq!(sparkline(&[0.0, 1.0], 7.0, 3), "▁▂ ");
        let mut view = View::new(Vec::new(), Look::Lines);
        (0..200).for_each(|at| view.show(&live(f64::from(at))).expect("written"));
        assert_eq!(view.history.len(), HISTORY);
    }

    #[test]
    fn warm_up_shows_the_time_left() {
        assert_eq!(progress(&live(-2.4)), "warm-up, 3 s left");
    }
}
