//! Recognizes the scripts whose messages can wait for their end, because they never use the reply to `PUBLISH`.

use std::collections::BTreeSet;

use super::confinement::words;
use crate::api::resp::lua::{self, Meter};

/// Returns true if the script publishes, and evidently discards each number of receivers.
///
/// Lua's parser decides that: it accepts an empty block before a call only if the call is a statement.
pub(super) fn ignores_receivers(source: &[u8], meter: &Meter) -> bool {
    let Some(offsets) = publish_offsets(source).filter(|offsets| !offsets.is_empty()) else { return false };
    let (mut probe, mut copied) = (Vec::new(), 0);
    for offset in offsets {
        probe.extend_from_slice(&source[copied..offset]);
        probe.extend_from_slice(b" do end ");
        copied = offset;
    }
    probe.extend_from_slice(&source[copied..]);
    lua::check(&probe, meter).is_ok()
}

/// Returns the offsets of the calls of `PUBLISH`, or `None` unless every call has a literal command.
fn publish_offsets(source: &[u8]) -> Option<Vec<usize>> {
    let (words, mut aliases, mut offsets) = (words(source), BTreeSet::<&[u8]>::new(), Vec::new());
    for (at, word) in words.iter().enumerate() {
        let call = match words.split_at(at) {
            ([.., b"local", alias, b"="], [b"redis", b".", b"call" | b"pcall", next, ..]) if *next != b"(" => {
                aliases.insert(*alias);
                continue;
            }
            (_, [b"redis", b".", b"call" | b"pcall", call @ ..]) => call,
            (_, [b"redis", b".", name, ..]) if name[0].is_ascii_alphabetic() => continue,
            (_, [b"redis" | b"_G", ..]) => return None,
            (_, [name, call @ ..]) if aliases.contains(name) => call,
            _ => continue,
        };
        let [b"(", b"'" | b"\"", name, b"'" | b"\"", b"," | b")", ..] = call else { return None };
        if name.eq_ignore_ascii_case(b"publish") {
            offsets.push(word.as_ptr().addr() - source.as_ptr().addr());
        }
    }
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::resp::limits::memory::ClientMemory;

    #[test]
    fn messages_wait_only_if_no_reply_can_reach_the_script() {
        for (source, expected) in [
            ("redis.call('PUBLISH', 'c', redis.call('INCR', KEYS[1])) return redis.status_reply('OK')", true),
            ("local r = redis.call if r('GET', 'k') then r(\"publish\", 'c', 1); r('publish', 'c', 2) end", true),
            ("redis.call('GET', 'k')", false),
            ("return redis.call('PUBLISH', 'c', 1)", false),
            ("local n = -- receivers\n redis.call('PUBLISH', 'c', 1) return n", false),
            ("return {1; redis.pcall('PUBLISH', 'c', 1)}", false),
            ("redis.call('PUBLISH', 'c', 1) return redis.call(ARGV[1], 'c', 1)", false),
            ("redis.call('PUBLISH', 'c', 1) return redis.call('PUB' .. 'LISH', 'c', 1)", false),
            ("redis.call('PUBLISH', 'c', 1) return redis['call']('PUBLISH', 'c', 1)", false),
            ("local r = redis.call r('PUBLISH', 'c', 1) return {pcall(r, 'PUBLISH', 'c', 1)}", false),
        ] {
            let meter = Meter::brief(1 << 20, Arc::new(ClientMemory::new(16 << 20)), u64::MAX);
            assert_eq!(ignores_receivers(source.as_bytes(), &meter), expected, "{source}");
        }
    }
}
