//! A node's log: text lines on standard error, written by a dedicated thread.
//!
//! A write blocks for as long as the reader is stalled (a paused terminal, a hung program), and no other thread may
//! wait for that. So lines go through a bounded queue; when it is full they are dropped and counted.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;

use super::CliError;

/// Capacity of the queue, in lines.
const LINES_MAX: usize = 8_192;
/// How long an exiting node waits for queued lines to be written.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);

/// The process-wide logger.
pub struct Log {
    lines: NonBlocking,
    writer: WorkerGuard,
}

impl Log {
    /// Installs the logger and a panic hook. `RUST_LOG` overrides `filter`.
    pub fn start(filter: &str) -> Result<Self, CliError> {
        let filter = match std::env::var("RUST_LOG") {
            Ok(text) if !text.is_empty() => EnvFilter::try_new(&text).map_err(|error| {
                CliError::usage(format!("environment variable RUST_LOG: '{text}' is not a valid filter: {error}"))
            })?,
            _ => EnvFilter::try_new(filter).map_err(|error| CliError::usage(format!("log.filter: {error}")))?,
        };
        let (lines, writer) = queue(io::stderr());
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(lines.clone())
            .with_ansi(io::stderr().is_terminal())
            // The subscriber would write its internal errors directly to standard error, which can block.
            .log_internal_errors(false);
        log.try_init().map_err(|error| CliError::failed(format!("cannot start the log: {error}")))?;
        // So would the default panic hook, and a panicking lane must reach the code that ends the process.
        let panic_lines = lines.clone();
        std::panic::set_hook(Box::new(move |panic| {
            let trace = Backtrace::capture();
            let trace = if trace.status() == BacktraceStatus::Captured { format!("{trace}\n") } else { String::new() };
            // Bypasses the filter. The write cannot fail: the queue accepts the line or counts it as dropped.
            let _ = panic_lines.clone().write_all(format!("{panic}\n{trace}").as_bytes());
        }));
        Ok(Self { lines, writer })
    }

    /// Logs the error, if the node ended with one, waits briefly for the queue to drain, and returns the exit code.
    pub fn end(self, ended: Result<ExitCode, CliError>) -> ExitCode {
        let Self { mut lines, writer } = self;
        let code = ended.unwrap_or_else(|error| {
            // The write cannot fail: the queue accepts the line or counts it as dropped.
            let _ = lines.write_all(format!("tidewater: {error}\n").as_bytes());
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

/// Creates the line queue and starts the thread that writes it to `out`.
fn queue(out: impl Write + Send + 'static) -> (NonBlocking, WorkerGuard) {
    let dropped = Arc::new(OnceLock::new());
    let out = Counted { out, dropped: dropped.clone(), reported: 0 };
    let (lines, writer) = NonBlockingBuilder::default().buffered_lines_limit(LINES_MAX).thread_name("log").finish(out);
    dropped.get_or_init(|| lines.error_counter());
    (lines, writer)
}

/// The log's output, plus the count of dropped lines to report there.
struct Counted<W> {
    out: W,
    dropped: Arc<OnceLock<ErrorCounter>>,
    reported: usize,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    /// Called when the queue is empty. Reports the lines dropped since the last call.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = self.dropped.get().map_or(0, ErrorCounter::dropped_lines);
        if dropped > self.reported {
            writeln!(
                self.out,
                "{} log lines were dropped because standard error was not being read",
                dropped - self.reported
            )?;
            self.reported = dropped;
        }
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_reported() {
        let (read, write) = io::pipe().unwrap();
        let (mut lines, writer) = queue(write);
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
