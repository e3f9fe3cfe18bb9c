//! A lane's worker thread, which runs snapshot transfer jobs at low priority and within the background work budget.

use std::sync::Arc;
use std::sync::mpsc::{self, Sender};

use tokio::sync::mpsc::UnboundedSender;

use super::AbortOnPanic;
use super::background::Done;
use crate::host::scheduler::Scheduler;
use crate::host::shared::LaneShared;
use crate::node::repair::Job;
use crate::node::scheduler::Work;
use crate::storage::Storage;

/// The thread's nice value. The operating system then runs the lanes first, when the machine has no idle core.
const NICE: libc::c_int = 10;

/// Starts the thread, which ends with the lane. Returns its job queue, which is short as few transfers run at once.
pub(super) fn start(
    shared: Arc<LaneShared>,
    scheduler: Scheduler,
    done: UnboundedSender<Done>,
) -> std::io::Result<Sender<Job>> {
    let (sender, jobs) = mpsc::channel::<Job>();
    std::thread::Builder::new().name("transfer".into()).spawn(move || {
        let _guard = AbortOnPanic;
        // SAFETY: setpriority takes only integers. On Linux, process 0 is the calling thread. Failure is harmless.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
        let mut staging = shared.store.staging();
        let mut rest = || {
            if !done.is_closed() {
                scheduler.rest(Work::Transfer);
            }
            !done.is_closed()
        };
        for job in jobs.into_iter().take_while(|_| !done.is_closed()) {
            if let Some(outcome) = job.run(&mut *staging, &mut rest) {
                drop(done.send(Done::Job(outcome)));
            }
            rest();
        }
        // A node that is shutting down waits for `shared`, so that must be the thread's last reference to the store.
        drop(staging);
        drop(shared);
    })?;
    Ok(sender)
}
