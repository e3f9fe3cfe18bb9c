//! The signals that stop the supervisor of a local cluster.

use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};

use crate::admin::CliError;

/// Listens for the signals that stop a supervisor: SIGINT (Ctrl-C), SIGTERM and SIGHUP (closed terminal).
pub struct StopSignals {
    interrupt: SignalStream,
    terminate: SignalStream,
    hang_up: SignalStream,
}

impl StopSignals {
    /// Installs the signal handlers. From then on, these signals no longer terminate the process.
    pub fn listen() -> Result<Self, CliError> {
        let listen = |kind| signal(kind).map_err(CliError::io("cannot listen to signals"));
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for the next stop signal.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}
