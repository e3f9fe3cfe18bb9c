//! A node's log: lines of text or JSON on standard error, written by a dedicated thread.
//!
//! A write blocks for as long as the reader is stalled (a paused terminal, a hung program), and no other thread may
//! wait for that. So lines go through a bounded queue; when it is full they are dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, fmt, reload};

use super::CliError;
use crate::admin::format::message;
use crate::config::LogFormat;
use crate::host::clock;
use crate::host::telemetry::log_filter;
use crate::net::secret::has_private_key;

/// Capacity of the queue, in lines.
const LINES_MAX: usize = 8_192;
/// How long an exiting node waits for queued lines to be written.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);

/// The process-wide logger.
pub struct Log {
    lines: NonBlocking,
    writer: WorkerGuard,
    format: LogFormat,
}

impl Log {
    /// Installs the logger and a panic hook. `RUST_LOG` overrides the `configured` filter.
    pub(super) fn start(configured: &str, format: LogFormat) -> Result<Self, CliError> {
        let text = effective_filter(configured);
        let filter = EnvFilter::try_new(&text).map_err(|error| match text == configured {
            true => CliError::usage(format!("log.filter: {error}")),
            false => CliError::usage(format!("environment variable RUST_LOG: '{text}' is not a valid filter: {error}")),
        })?;
        let (filter, filter_handle) = reload::Layer::new(filter);
        let (lines, writer) = queue(io::stderr(), format);
        // The subscriber would write its internal errors directly to standard error, which can block.
        let output = fmt::layer().with_writer(lines.clone()).log_internal_errors(false);
        let log = tracing_subscriber::registry().with(filter);
        let started = match format {
            LogFormat::Text => log.with(output.with_ansi(io::stderr().is_terminal())).try_init(),
            LogFormat::Json => log.with(output.json().flatten_event(true)).try_init(),
        };
        started.map_err(|error| CliError::failed(format!("cannot start the log: {error}")))?;
        let apply = move |text: &str| {
            // A client can send this text, so it is not compiled as a regular expression.
            let filter = EnvFilter::builder().with_regex(false).parse(text).map_err(|error| error.to_string())?;
            filter_handle.reload(filter).map_err(|error| error.to_string())
        };
        log_filter::install(text, Box::new(apply));
        // The default panic hook can block too, and a panicking lane must reach the code that ends the process.
        let panic_lines = lines.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let trace = Backtrace::capture();
            let trace = if trace.status() == BacktraceStatus::Captured { format!("\n{trace}") } else { String::new() };
            // Bypasses the filter. The write cannot fail: the queue accepts the line or counts it as dropped.
            let _ = panic_lines.clone().write_all(raw_line(format, "ERROR", &format!("{panic}{trace}")).as_bytes());
        }));
        Ok(Self { lines, writer, format })
    }

    /// Logs the error, if the node ended with one, waits briefly for the queue to drain, and returns the exit code.
    pub fn end(self, ended: Result<ExitCode, CliError>) -> ExitCode {
        let Self { mut lines, writer, format } = self;
        let code = ended.unwrap_or_else(|error| {
            // The write cannot fail: the queue accepts the line or counts it as dropped.
            let _ = lines.write_all(raw_line(format, "ERROR", &format!("tidewater: {error}")).as_bytes());
            ExitCode::from(error.exit_code())
        });
        let (written, wait) = mpsc::channel::<()>();
        // Drop the guard on another thread. If its flush times out it prints to standard output, which can block too.
        let _ = thread::Builder::new().spawn(move || {
            drop(writer);
            drop(written);
        });
        let _ = wait.recv_timeout(LAST_LINES_WAIT);
        code
    }
}

/// Returns the filter that applies: that of `RUST_LOG` if the variable is set, and otherwise the configured one.
pub(super) fn effective_filter(configured: &str) -> String {
    std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty()).unwrap_or_else(|| configured.to_owned())
}

/// Formats a message that is written to the log without `tracing`. In a JSON log, the message becomes a JSON line too.
fn raw_line(format: LogFormat, level: &str, message: &str) -> String {
    if format == LogFormat::Text {
        return format!("{message}\n");
    }
    let now = UNIX_EPOCH + Duration::from_millis(clock::machine_wall_ms());
    let timestamp = humantime::format_rfc3339_micros(now).to_string();
    let line = serde_json::json!({ "timestamp": timestamp, "level": level, "message": message, "target": "tidewater" });
    format!("{line}\n")
}

/// Creates the line queue and starts the thread that writes it to `out`.
fn queue(out: impl Write + Send + 'static, format: LogFormat) -> (NonBlocking, WorkerGuard) {
    let dropped = Arc::new(OnceLock::new());
    let out = Counted { out, dropped: dropped.clone(), reported: 0, format };
    let (lines, writer) = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).thread_name("log").finish(out);
    dropped.get_or_init(|| lines.error_counter());
    (lines, writer)
}

/// Escapes the control characters in a line of the text log, except for the sequences that set its colours.
fn escaped(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = message(parts.next().unwrap_or_default());
    parts.fold(first, |text, part| {
        let is_colour =
            part.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ';').starts_with('m');
        text + if is_colour { "\x1b[" } else { "\\u{1b}[" } + &message(part)
    })
}

/// Hides the private keys in each string of a JSON line. The line stays valid, and its fields keep their order.
fn json_without_keys(mut line: &str) -> String {
    let mut out = String::with_capacity(line.len());
    while let Some(start) = line.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&line[start..]).into_iter::<String>();
        let Some(Ok(text)) = strings.next() else { break };
        let end = start + strings.byte_offset();
        if has_private_key(&text) {
            out += &line[..start];
            out += &serde_json::Value::from(message(&text)).to_string();
        } else {
            out += &line[..end];
        }
        line = &line[end..];
    }
    out + &message(line)
}

/// The log's writer. It also reports in the log how many lines were dropped because the queue was full.
struct Counted<W> {
    out: W,
    dropped: Arc<OnceLock<ErrorCounter>>,
    reported: usize,
    format: LogFormat,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes);
        let line = match self.format {
            LogFormat::Json => json_without_keys(&line),
            LogFormat::Text => escaped(&line),
        };
        self.out.write_all(line.as_bytes()).map(|()| bytes.len())
    }

    /// Called when the queue is empty. Reports the lines dropped since the last call.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = self.dropped.get().map_or(0, ErrorCounter::dropped_lines);
        if dropped > self.reported {
            let count = dropped - self.reported;
            let message = format!("{count} log lines were dropped because standard error was not being read");
            self.out.write_all(raw_line(self.format, "WARN", &message).as_bytes())?;
            self.reported = dropped;
        }
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_line_keeps_its_colours_and_no_other_control_character() {
        assert_eq!(
            escaped("\x1b[33mWARN\x1b[0m a\r\x1b[2J\u{feff}é\n"),
            "\x1b[33mWARN\x1b[0m a\\r\\u{1b}[2J\\u{feff}é\n"
        );
    }

    #[test]
    fn no_log_format_shows_a_private_key() {
        let written = |format, line: &str| {
            let mut log = Counted { out: Vec::new(), dropped: Arc::default(), reported: 0, format };
            log.write_all(line.as_bytes()).unwrap();
            String::from_utf8(log.out).unwrap()
        };
        let body = format!("MC4CAQAwBQYDK2VwBCIEI{}", "SECRET7".repeat(6));
        let pem = format!("-----BEGIN PRIVATE KEY-----\n{body}");
        for key in [pem, format!("\n{body}"), "AGE-SECRET-KEY-1SECRET7".to_owned()] {
            for text in [format!("cannot read \"{key}\""), format!("cannot read {key:?}")] {
                let event = serde_json::json!({ "message": text, "spans": [{ "path": text }], "target": "a\rb" });
                let json = written(LogFormat::Json, &format!("{event}\n"));
                assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["target"], "a\rb");
                for line in [json, written(LogFormat::Text, &format!("{text}\n"))] {
                    assert!(
                        line.contains("cannot read") && line.ends_with('\n') && !line.contains("SECRET7"),
                        "{line}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_panic_message_is_one_json_line() {
        let line = raw_line(LogFormat::Json, "ERROR", "panicked at \"here\":\nthere");
        let parsed: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!((line.lines().count(), &parsed["message"]), (1, &"panicked at \"here\":\nthere".into()));
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_reported() {
        let (read, write) = io::pipe().unwrap();
        let (mut lines, writer) = queue(write, LogFormat::Text);
        let line = [&[b'.'; 1_023][..], b"\n"].concat();
        // More than the pipe and the queue can hold together.
        for _ in 0..2 * LINES_MAX {
            lines.write_all(&line).unwrap();
        }
        let dropped = lines.error_counter().dropped_lines();
        assert!(dropped > 0);
        let reader = thread::spawn(|| io::read_to_string(read).unwrap());
        drop((lines, writer));
        let text = reader.join().unwrap();
        assert_eq!(text.matches(".\n").count(), 2 * LINES_MAX - dropped);
        assert!(
            text.ends_with(&format!("\n{dropped} log lines were dropped because standard error was not being read\n"))
        );
    }
}
