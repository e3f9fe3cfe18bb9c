//! Pushes jobs with `RPUSH`, and takes them in the two ways that job queues use.
//!
//! A queue with an even number is reliable: `LMOVE` keeps the job in a second list until `LREM` confirms it, so a lost
//! reply cannot explain a missing job. The other queues use `LPOP`.

use std::sync::Mutex;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::{Key, MALFORMED, Step, lock};
use crate::check::anomalies::WriteOutcome;
use crate::check::queues::Queue;
use crate::load::workload::Label;
use crate::target::{Commands, Refusal, Reply};

/// The load keeps about this many jobs waiting, so that both sides of a partition have some to take.
const BACKLOG: usize = 16;
/// Pushes stop at this backlog, so that the final check can read a queue in one reply.
const BACKLOG_MAX: usize = 10_000;

/// Names the list of the jobs in progress. Its hash tag puts it into the queue's slot.
fn in_progress(queue: &str) -> String {
    format!("{{{queue}}}:taken")
}

/// Returns the name of the list of the jobs in progress, if the queue with this name and number is reliable.
pub(crate) fn in_progress_list(queue: &str, number: usize) -> Option<String> {
    number.is_multiple_of(2).then(|| in_progress(queue))
}

pub(super) async fn step(
    key: &Key<'_>,
    model: &Mutex<Queue>,
    target: &mut impl Commands,
    random: &mut SmallRng,
) -> Step {
    let push_share = match lock(model).backlog() {
        ..BACKLOG => 0.6,
        BACKLOG..BACKLOG_MAX => 0.4,
        _ => 0.0,
    };
    if !random.random_bool(push_share) {
        return (Label::write("pop"), pop(key, model, target).await);
    }
    let (job, began_us) = (lock(model).begin_push(), key.world.now_us());
    let reply = key.write(target, &["RPUSH", &key.name, &key.value(job)]).await;
    key.report(lock(model).end_push(
        job,
        WriteOutcome::of(&reply),
        !key.world.may_have_retried(began_us, key.world.now_us()),
    ));
    (Label::write("push"), reply.map(drop))
}

async fn pop(key: &Key<'_>, model: &Mutex<Queue>, target: &mut impl Commands) -> Result<(), Refusal> {
    let list = in_progress_list(&key.name, key.number);
    let (is_reliable, in_progress) = (list.is_some(), list.unwrap_or_default());
    let words: &[&str] =
        if is_reliable { &["LMOVE", &key.name, &in_progress, "LEFT", "RIGHT"] } else { &["LPOP", &key.name] };
    let pop = lock(model).begin_pop();
    if !is_reliable {
        lock(model).await_outcome();
    }
    let reply = key.write(target, words).await;
    if !is_reliable && WriteOutcome::of(&reply) != WriteOutcome::Unknown {
        lock(model).learn_outcome();
    }
    let job = key.parse(&reply?);
    key.checked(lock(model).end_pop(pop, job));
    if let Some(job) = job.filter(|_| is_reliable) {
        key.write(target, &["LREM", &in_progress, "1", &key.value(job)]).await?;
    }
    Ok(())
}

pub(super) async fn finish(key: &Key<'_>, model: &Mutex<Queue>, target: &mut impl Commands) -> Result<(), Refusal> {
    let mut read = async |list: &str| match key.send(target, &["LRANGE", list, "0", "-1"]).await? {
        Reply::List(jobs) => Ok(jobs.iter().filter_map(|job| key.parse(job)).collect::<Vec<_>>()),
        _ => Err(MALFORMED),
    };
    // In this order, a late `LMOVE` cannot hide a job from both reads.
    let (queued, taken) = (read(&key.name).await?, read(&in_progress(&key.name)).await?);
    let (findings, unproven) = lock(model).finish(&queued, &taken);
    lock(&key.workload.tally).check.unproven += unproven as u64;
    key.checked(findings);
    Ok(())
}
