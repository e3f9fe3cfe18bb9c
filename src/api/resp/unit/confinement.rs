//! Recognizes the scripts that evidently use only their declared keys.
//!
//! A pipeline orders its commands by their keys, so any other script must run alone on its connection. The test looks at the
//! script's words, and rejects whatever it does not recognize. Neither isolation nor access rules depend on it.

use crate::api::resp::commands;
use crate::api::resp::context::Server;
use crate::api::resp::dispatch::Resolved;
use crate::api::resp::flags::MOVABLE;
use crate::api::resp::scripts::parse_id;

/// A larger script is not examined, because the connection's task does that for every call.
const EXAMINED_BYTES_MAX: usize = 8 << 10;

/// Returns true if the command is a script that may use keys that it does not declare.
pub(in crate::api::resp) fn may_compute_keys(resolved: &Resolved, server: &Server) -> bool {
    let source = match resolved.name() {
        "eval" | "eval_ro" => Some(resolved.arguments()[1].clone()),
        "evalsha" | "evalsha_ro" => parse_id(&resolved.arguments()[1]).and_then(|id| server.scripts.cache().get(&id)),
        _ => return false,
    };
    !source.is_some_and(|source| source.len() <= EXAMINED_BYTES_MAX && is_confined(&source))
}

/// Splits a script into names and single other characters. Comments and strings are split like code.
pub(super) fn words(source: &[u8]) -> Vec<&[u8]> {
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let mut words = Vec::with_capacity(source.len() / 2);
    words.extend(source.chunk_by(|a, b| is_in_name(a) && is_in_name(b)).filter(|word| !word[0].is_ascii_whitespace()));
    words
}

fn is_confined(source: &[u8]) -> bool {
    let words = words(source);
    (0..words.len()).all(|at| match &words[at..] {
        [b"redis", b".", b"call" | b"pcall", rest @ ..] => is_confined_call(rest, &words),
        [b"redis", b".", ..] => true,
        [b"KEYS", b"[", _, b"]", b"=", next, ..] => *next == b"=",
        [b"KEYS", b"[", _, b"]", ..] => true,
        [b"redis" | b"KEYS" | b"_G", ..] => false,
        _ => true,
    })
}

/// Returns true if `call` starts with the arguments of a literal command whose only key, if it has one, is declared.
fn is_confined_call(call: &[&[u8]], words: &[&[u8]]) -> bool {
    let [b"(", b"'" | b"\"", name, b"'" | b"\"", rest @ ..] = call else { return false };
    let Some((_, command)) = commands::find(name) else { return false };
    let after_key = match rest {
        _ if matches!(command.name, "time" | "ping" | "echo" | "publish") => return true,
        [b",", b"KEYS", b"[", _, b"]", after, ..] => *after,
        [b",", name, after, ..] if is_declared_key(name, words) => *after,
        _ => return false,
    };
    command.keys.0 == 1 && !command.has(MOVABLE) && (after_key == b")" || after_key == b"," && command.keys.1 == 1)
}

/// Returns true if `name` occurs only in `local name = KEYS[n]`, and as the argument after a literal command.
fn is_declared_key(name: &[u8], words: &[&[u8]]) -> bool {
    let mut uses = (0..words.len()).filter(|at| words[*at] == name);
    !name[0].is_ascii_digit()
        && uses.all(|at| match words.split_at(at) {
            ([.., b"local"], [_, b"=", b"KEYS", b"[", _, b"]", next, ..]) => {
                *next == b";" || next[0].is_ascii_alphabetic() && !matches!(*next, b"and" | b"or")
            }
            ([.., b"'" | b"\"", b","], _) => true,
            _ => false,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_confined_only_if_every_call_names_a_declared_key() {
        for (source, expected) in [
            ("return redis.sha1hex(ARGV[1])", true),
            ("if redis.call('GET', KEYS[1]) == ARGV[1] then redis.pcall(\"del\", KEYS[1]) end", true),
            ("local key = KEYS[1] redis.call('TIME') return redis.call('INCRBY', key, 2)", true),
            ("redis.call('GET', 'a')", false),
            ("redis.call('GET', 7)", false),
            ("redis.call('GET', KEYS[1] .. ':a')", false),
            ("redis.call('DEL', KEYS[1], ARGV[1])", false),
            ("redis.call(ARGV[1], KEYS[1])", false),
            ("local call = redis.call call('GET', 'a')", false),
            ("local r = redis r.call('GET', 'a')", false),
            ("local key = KEYS[1] .. 'a' redis.call('GET', key)", false),
            ("local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('GET', key) end", false),
            ("KEYS[1] = 'a' redis.call('GET', KEYS[1])", false),
        ] {
            assert_eq!(is_confined(source.as_bytes()), expected, "{source}");
        }
    }
}
