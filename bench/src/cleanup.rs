//! Lists the keys that a run wrote to a running cluster, and removes them.
//!
//! The removal never scans. It derives each name from the run's ID and the numbers of the keys that the run sent a write to.

use std::time::Duration;

use futures_util::future::try_join_all;
use tidewater::Client;
use tidewater::data::consistency::{Consistency, Level};
use tokio::time::sleep;

use crate::cluster::Outcome;
use crate::load::contended::queues::in_progress_list;
use crate::load::pool::Connector;
use crate::results::WrittenKeys;
use crate::target::resp::Resp;
use crate::target::{Commands, Reply};

/// The number of deletions in flight.
const WORKERS: usize = 32;
const ATTEMPTS_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl WrittenKeys {
    /// `numbers` must rise.
    pub(crate) fn new(run: u32, numbers: impl Iterator<Item = u32>, are_queues: bool) -> Self {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for number in numbers {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                _ => ranges.push((number, number)),
            }
        }
        Self { run, ranges, are_queues }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = String> {
        self.ranges.iter().flat_map(|&(first, last)| first..=last).flat_map(move |number| {
            let name = format!("b{:08x}:{number}", self.run);
            let list = in_progress_list(&name, number as usize).filter(|_| self.are_queues);
            std::iter::once(name).chain(list)
        })
    }
}

/// The error of a run that has written to a running cluster, and has ended without results.
#[derive(Debug)]
pub(crate) struct Stranded {
    pub why: String,
    pub keys: WrittenKeys,
}

impl std::fmt::Display for Stranded {
    fn fmt(&self, out: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(out, "{}; the run's keys, b{:08x}:NUMBER, stay in the cluster", self.why, self.keys.run)
    }
}

impl std::error::Error for Stranded {}

/// Deletes the keys, and returns the number that existed. A deletion first reads its key, and reads from all owners so that it misses no write.
pub(crate) async fn remove(keys: &WrittenKeys, connector: &Connector, is_serial: bool) -> Outcome<u64> {
    let counts = match connector {
        Connector::Native { options, consistency, .. } => {
            let client = Client::connect((**options).clone()).await?;
            let client = if is_serial { client.serial() } else { client };
            let client = &client.with(Consistency { read: Level::All, ..*consistency });
            try_join_all((0..WORKERS).map(|worker| remove_share(keys, worker, client))).await?
        }
        Connector::Resp(shared, options) => {
            let share = |worker: usize| {
                let mut target = Resp::new(shared.clone(), options.clone(), worker);
                target.read_from_all();
                remove_share(keys, worker, target)
            };
            try_join_all((0..WORKERS).map(share)).await?
        }
    };
    Ok(counts.into_iter().sum())
}

trait Deleter {
    /// Returns true if the key existed.
    async fn delete_key(&mut self, name: &str) -> Result<bool, String>;
}

impl Deleter for &Client {
    async fn delete_key(&mut self, name: &str) -> Result<bool, String> {
        self.delete(name).await.map(|answer| answer.value).map_err(|error| error.to_string())
    }
}

impl Deleter for Resp {
    async fn delete_key(&mut self, name: &str) -> Result<bool, String> {
        let words = ["DEL".as_bytes(), name.as_bytes()];
        let reply = self.command(name.as_bytes(), &words).await.map_err(|refusal| refusal.why.to_owned())?;
        Ok(matches!(reply, Reply::Integer(1..)))
    }
}

async fn remove_share(keys: &WrittenKeys, worker: usize, mut deleter: impl Deleter) -> Result<u64, String> {
    let mut count = 0;
    for name in keys.names().skip(worker).step_by(WORKERS) {
        for attempt in 1.. {
            match deleter.delete_key(&name).await {
                Ok(existed) => {
                    count += u64::from(existed);
                    break;
                }
                Err(why) if attempt == ATTEMPTS_MAX => {
                    return Err(format!("{name} could not be removed in {attempt} attempts: {why}"));
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Deleter for &mut Vec<String> {
        async fn delete_key(&mut self, name: &str) -> Result<bool, String> {
            self.push(name.to_owned());
            Ok(true)
        }
    }

    #[test]
    fn only_written_keys_and_their_lists_are_named() {
        let keys = WrittenKeys::new(0xab, [0, 1, 3].into_iter(), false);
        assert_eq!(keys.ranges, [(0, 1), (3, 3)]);
        assert_eq!(keys.names().collect::<Vec<_>>(), ["b000000ab:0", "b000000ab:1", "b000000ab:3"]);
        let queues = WrittenKeys::new(0xab, [1, 2].into_iter(), true);
        assert_eq!(queues.names().collect::<Vec<_>>(), ["b000000ab:1", "b000000ab:2", "{b000000ab:2}:taken"]);
    }

    #[tokio::test]
    async fn the_workers_together_delete_each_key_once() {
        let keys = WrittenKeys::new(7, (0..100).filter(|number| *number != 50), false);
        let (mut deleted, mut expected) = (Vec::<String>::new(), keys.names().collect::<Vec<_>>());
        for worker in 0..WORKERS {
            remove_share(&keys, worker, &mut deleted).await.expect("no failure");
        }
        deleted.sort();
        expected.sort();
        assert_eq!((deleted.len(), deleted), (99, expected));
    }
}
