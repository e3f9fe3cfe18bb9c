//! Runs a benchmark with a display of its progress.

use tokio::sync::mpsc;

use crate::cluster::Outcome;
use crate::options::Options;
use crate::report::live::{Live, View};
use crate::results::Run;
use crate::run::{Progress, run_with};
use crate::{block_on, stop_signal};

/// Runs a benchmark and displays its progress.
pub(crate) fn measure(options: &Options) -> Outcome<Run> {
    let words: Vec<String> = std::env::args().collect();
    block_on(async {
        let (sender, progress) = mpsc::channel(256);
        let shown = tokio::spawn(show(progress));
        let run = run_with(options, &words, &sender, stop_signal).await;
        drop(sender);
        let _ = shown.await;
        run
    })
}

/// Displays progress updates on standard error.
async fn show(mut progress: mpsc::Receiver<Progress>) {
    let mut view = View::stderr();
    let mut phase = String::new();
    let mut live = Live::default();
    let mut answers = 0;
    // Display errors are ignored, because they must not end a run.
    while let Some(now) = progress.recv().await {
        if now.phase != phase {
            let _ = view.say(&now.phase);
            phase = now.phase;
        }
        if let Some(slice) = now.slice {
            answers += slice.done;
            live = Live {
                at_s: slice.at_s + 1.0,
                total_s: now.measured_s,
                operations: vec![("answers".into(), answers)],
                errors: live.errors + slice.errors,
                stale: live.stale + slice.stale,
                judged: live.judged + slice.judged,
                faults: if now.faults.is_empty() { Vec::new() } else { vec![now.faults] },
                slice,
            };
            let _ = view.show(&live);
        }
    }
    let _ = view.finish();
}
