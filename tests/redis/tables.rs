//! Runs tables of commands through redis-cli, and compares the output with the expected replies.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicU16, Ordering};

use crate::redis::harness::{Cluster, NODES};

pub const EMPTY: &str = "(empty array)";
pub const NIL: &str = "(nil)";
pub const NOT_FLOAT: &str = "(error) ERR value is not a valid float";
pub const NOT_INTEGER: &str = "(error) ERR value is not an integer or out of range";
pub const SYNTAX: &str = "(error) ERR syntax error";
pub const WRONG_TYPE: &str = "(error) WRONGTYPE Operation against a key holding the wrong kind of value";

/// The first command of a table. The reply to `INCR`, `SADD` or `HSET` depends on the coordinator's local copy, which
/// is complete only if earlier writes waited for all owners.
const WRITE_ALL: &str = "TW.CONSISTENCY WRITE all\n";

impl Cluster {
    /// Runs a table of commands through redis-cli on every node and compares the output. `%` in the table is replaced
    /// by a key prefix that is unique to each run.
    #[track_caller]
    pub fn check_table(&self, table: &[(&str, &str)]) {
        static RUN: AtomicU16 = AtomicU16::new(0);
        for number in 1..=NODES {
            let prefix = format!("t{}:", RUN.fetch_add(1, Ordering::Relaxed));
            // redis-cli in cluster mode prints the same, because no node redirects.
            let arguments: &[&str] = if number == 2 { &["--no-raw", "-c"] } else { &["--no-raw"] };
            check(&self.run_table(number, arguments, WRITE_ALL, table, &prefix), table, &prefix);
        }
    }

    /// Like [`check_table`](Self::check_table), but on one node and in RESP3.
    #[track_caller]
    pub fn check_table_3(&self, prefix: &str, table: &[(&str, &str)]) {
        check(&self.run_table(1, &["--no-raw", "-3"], WRITE_ALL, table, prefix), table, prefix);
    }

    /// Like [`check_table`](Self::check_table), but on one node and with the default consistency.
    #[track_caller]
    pub fn check_table_at_default_level(&self, prefix: &str, table: &[(&str, &str)]) {
        check(&self.run_table(1, &["--no-raw"], "", table, prefix), table, prefix);
    }

    /// Runs `commands` on one redis-cli connection to the first node and returns the output of each.
    pub fn run_commands(&self, commands: &[&str]) -> Vec<String> {
        let table: Vec<(&str, &str)> = commands.iter().map(|command| (*command, "")).collect();
        self.run_table(1, &["--no-raw"], "", &table, "%")
    }

    fn run_table(
        &self,
        number: u16,
        arguments: &[&str],
        preamble: &str,
        table: &[(&str, &str)],
        prefix: &str,
    ) -> Vec<String> {
        let mut input = preamble.to_owned();
        for (command, _) in table {
            writeln!(input, "{}\nECHO ----", command.replace('%', prefix)).expect("written");
        }
        let output = self.redis_cli(number, arguments, &input);
        let output = output.strip_prefix("OK\n").filter(|_| !preamble.is_empty()).unwrap_or(&output);
        let mut answers: Vec<String> = output.split("\"----\"\n").map(without_duration).collect();
        assert_eq!(answers.pop().as_deref(), Some(""), "the last answer is an echo:\n{output}");
        assert_eq!(answers.len(), table.len(), "{output}");
        answers
    }
}

/// Returns the output of one command without the line, such as `(0.63s)`, that redis-cli adds if the command was slow.
fn without_duration(output: &str) -> String {
    let is_duration =
        |line: &str| line.strip_prefix('(').and_then(|line| line.strip_suffix("s)")?.parse::<f64>().ok()).is_some();
    output.lines().filter(|line| !is_duration(line)).collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

#[track_caller]
fn check(answers: &[String], table: &[(&str, &str)], prefix: &str) {
    let mut wrong = String::new();
    for ((command, wanted), actual) in table.iter().zip(answers) {
        let wanted = wanted.replace('%', prefix);
        if !fits(&wanted, actual) {
            writeln!(wrong, "{command}\n  wanted {wanted}\n  got    {actual}").expect("written");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// Returns true if redis-cli's output matches `wanted`, which is an exact text or one of these patterns:
///
/// - `list: a b`: an array with these elements in order
/// - `any: a b`: an array with these elements in any order
/// - `one of: a b`: one of these strings
/// - `about 9`: an integer of at most 9 and more than three quarters of it
/// - `starts: text`: any output with this prefix
fn fits(wanted: &str, actual: &str) -> bool {
    let quoted = |text: &str| text.split(' ').filter(|word| !word.is_empty()).map(quote).collect::<Vec<_>>();
    if let Some(words) = wanted.strip_prefix("list:") {
        elements(actual) == quoted(words)
    } else if let Some(words) = wanted.strip_prefix("any:") {
        let (mut wanted, mut actual) = (quoted(words), elements(actual));
        wanted.sort();
        actual.sort();
        wanted == actual
    } else if let Some(words) = wanted.strip_prefix("one of:") {
        quoted(words).iter().any(|word| word == actual)
    } else if let Some(number) = wanted.strip_prefix("about ") {
        let number: i64 = number.parse().expect("a number");
        let actual = actual.strip_prefix("(integer) ").and_then(|actual| actual.parse::<i64>().ok());
        actual.is_some_and(|actual| actual <= number && actual > number * 3 / 4)
    } else if let Some(start) = wanted.strip_prefix("starts: ") {
        actual.starts_with(start)
    } else {
        wanted == actual
    }
}

/// Quotes a word as redis-cli prints a string, except for `(nil)` and `(integer)N`.
fn quote(word: &str) -> String {
    match word.strip_prefix("(integer)") {
        Some(number) => format!("(integer) {number}"),
        None if word == "(nil)" => word.to_owned(),
        None => format!("\"{word}\""),
    }
}

/// Returns the elements of an array printed by redis-cli, without their numbers.
fn elements(actual: &str) -> Vec<String> {
    if actual.starts_with("(empty") {
        return Vec::new();
    }
    actual.lines().map(|line| line.split_once(") ").map_or(line, |(_, rest)| rest).trim().to_owned()).collect()
}
