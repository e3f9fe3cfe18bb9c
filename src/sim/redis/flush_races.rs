//! Clients whose commands keep building on old content during a flush. In a healthy cluster, none of that content survives.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};

use super::client::{Client, Effect, Value};
use crate::host::runtime::sleep;

/// A command that stores old content, the commands that carry it on, and the command that reads the key `%`.
const RACES: [(&str, &[&str], &str); 7] = [
    ("INCRBY @a 7777000", &["INCR @a"], "GET %"),
    ("INCRBY @a 7777000", &["MULTI", "INCR @a", "INCR @b", "EXEC"], "GET %"),
    ("SET @a 7777", &["APPEND @a x"], "GET %"),
    ("SET @a 7777", &["COPY @a @b REPLACE"], "GET %"),
    ("SET @a 7777", &["RENAME @a @b", "RENAME @b @a"], "GET %"),
    ("SADD @a 7777", &["SUNIONSTORE @b @a"], "SMEMBERS %"),
    ("RPUSH @a 7777", &["LMOVE @a @b LEFT LEFT", "LMOVE @b @a LEFT LEFT"], "LRANGE % 0 -1"),
];
const OLD: &str = "7777";
const ROUNDS_MAX: usize = 40;

/// Flushes `database` amid the races, and returns a violation. A command with an unknown outcome may still run later, so its
/// race shows nothing.
pub(super) async fn run(parent: &mut Client, database: u16) -> Option<String> {
    let mut flusher = select(parent.another(), database).await?;
    let (has_replied, mut races) = (AtomicBool::new(false), Vec::new());
    for at in 0..3 {
        let (fill, carry, read) = *parent.random.pick(&RACES);
        let (mut client, prefix) = (select(parent.another(), database).await?, format!("o:{database}:{at}"));
        if client.ask(&fill.replace('@', &prefix)).await.effect() == Effect::Applied {
            let carry = carry.iter().map(|command| command.replace('@', &prefix)).collect();
            let reads = ["a", "b"].map(|key| read.replace('%', &format!("{prefix}{key}")));
            races.push(race(client, carry, reads, &has_replied));
        }
    }
    let command = *parent.random.pick(&["FLUSHDB SYNC", "FLUSHDB ASYNC"]);
    let delay = Duration::from_micros(parent.random.below(20_000));
    let flush = async {
        sleep(delay).await;
        let reply = flusher.ask(command).await;
        has_replied.store(true, Ordering::SeqCst);
        reply
    };
    let (reply, findings) = join(flush, join_all(races)).await;
    findings.into_iter().flatten().next().filter(|_| reply.effect() == Effect::Applied)
}

async fn select(mut client: Client, database: u16) -> Option<Client> {
    client.connect().await;
    let reply = client.ask(&format!("SELECT {database}")).await;
    (reply.effect() == Effect::Applied).then_some(client)
}

async fn race(mut client: Client, carry: Vec<String>, reads: [String; 2], has_replied: &AtomicBool) -> Option<String> {
    let mut rounds = 0;
    while !has_replied.load(Ordering::SeqCst) {
        rounds += 1;
        if rounds > ROUNDS_MAX {
            sleep(Duration::from_millis(50)).await;
        }
        if client.pipeline(&carry).await.iter().any(is_unknown) {
            return None;
        }
    }
    let found = Value::Array(client.pipeline(&reads).await).texts();
    let has_survived = found.iter().any(|text| text.contains(OLD));
    has_survived.then(|| format!("{carry:?} has carried {found:?} past a flush"))
}

fn is_unknown(reply: &Value) -> bool {
    match reply {
        Value::Array(replies) => replies.iter().any(is_unknown),
        _ => reply.effect() == Effect::Unknown,
    }
}
