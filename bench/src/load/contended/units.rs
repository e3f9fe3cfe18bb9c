//! Updates a hash with a TTL, through a transaction or through a script with the same commands.

use std::sync::Mutex;

use rand::RngExt;
use rand::rngs::SmallRng;

use super::{Key, MALFORMED, Step, lock};
use crate::check::anomalies::WriteOutcome;
use crate::check::units::{ExpiringHash, Snapshot, TTL_MS};
use crate::load::workload::Label;
use crate::target::{Commands, Refusal, Reply};

const READ: &str = "return {redis.call('HMGET', KEYS[1], 'creator', 'first', 'second'), redis.call('PTTL', KEYS[1])}";
const UPDATE: &str = "local fields = redis.call('HMGET', KEYS[1], 'creator', 'first', 'second') \
    local ttl = redis.call('PTTL', KEYS[1]) \
    redis.call('HSETNX', KEYS[1], 'creator', ARGV[1]) \
    redis.call('HSET', KEYS[1], 'first', ARGV[1]) \
    redis.call('HSET', KEYS[1], 'second', ARGV[1]) \
    redis.call('PEXPIRE', KEYS[1], ARGV[2], 'NX') \
    return {fields, ttl}";

pub(super) async fn step(
    key: &Key<'_>,
    model: &Mutex<ExpiringHash>,
    target: &mut impl Commands,
    random: &mut SmallRng,
) -> Step {
    let (token, start) = lock(model).begin_unit(now_ms(key));
    let (value, ttl) = (key.value(token), TTL_MS.to_string());
    let (name, value, ttl) = (key.name.as_str(), value.as_str(), ttl.as_str());
    let (label, reply) = if random.random() {
        ("script", key.write(target, &["EVAL", UPDATE, "1", name, value, ttl]).await)
    } else {
        let commands: [&[&str]; 6] = [
            &["HMGET", name, "creator", "first", "second"],
            &["PTTL", name],
            &["HSETNX", name, "creator", value],
            &["HSET", name, "first", value],
            &["HSET", name, "second", value],
            &["PEXPIRE", name, ttl, "NX"],
        ];
        ("transaction", key.count_write(target.transaction(name.as_bytes(), &commands)).await)
    };
    let seen = reply.and_then(|reply| snapshot(key, &reply));
    match seen {
        Ok(seen) => {
            let mut model = lock(model);
            let replaced = model.acknowledge(token, start, seen, now_ms(key));
            let findings = model.end_read(start, seen, now_ms(key), trusts_clocks(key));
            key.checked(findings.into_iter().chain(replaced));
        }
        Err(refusal) => {
            // A script's own error leaves its earlier commands applied.
            let is_rejected = !refusal.may_have_happened && !matches!(refusal.why, "ERR" | "NOPERM" | "WRONGTYPE");
            let outcome = if is_rejected { WriteOutcome::Rejected } else { WriteOutcome::Unknown };
            key.report(lock(model).fail(token, outcome));
        }
    }
    (Label::write(label), seen.map(drop))
}

pub(super) async fn finish(
    key: &Key<'_>,
    model: &Mutex<ExpiringHash>,
    target: &mut impl Commands,
) -> Result<(), Refusal> {
    let start = lock(model).begin_read(now_ms(key));
    let seen = snapshot(key, &key.send(target, &["EVAL", READ, "1", key.name.as_str()]).await?)?;
    key.checked(lock(model).end_read(start, seen, now_ms(key), trusts_clocks(key)));
    Ok(())
}

/// Parses a reply that begins with the results of `HMGET` and `PTTL`.
fn snapshot(key: &Key<'_>, reply: &Reply) -> Result<Snapshot, Refusal> {
    let Reply::List(results) = reply else { return Err(MALFORMED) };
    let [Reply::List(fields), Reply::Integer(ttl), ..] = results.as_slice() else { return Err(MALFORMED) };
    let [creator, first, second] = fields.as_slice() else { return Err(MALFORMED) };
    let [creator, first, second] = [creator, first, second].map(|field| key.parse(field));
    Ok(Snapshot { creator, first, second, is_persistent: *ttl == -1 })
}

fn now_ms(key: &Key<'_>) -> u32 {
    (key.world.now_us() / 1_000) as u32
}

/// Returns false once the scenario has offset a node's clock, which moves the expiries.
fn trusts_clocks(key: &Key<'_>) -> bool {
    !key.world.health.events().iter().any(|event| event.fault.to_ascii_lowercase().starts_with("clock"))
}
