//! A sequential model of one Redis, and the search for an order of concurrent requests that explains their replies.
//!
//! The tests on real processes include this file too, so it uses only the standard library.

use std::collections::{BTreeMap, BTreeSet};

/// The reply of a command that finds nothing.
pub const NULL: &str = "(nil)";
const OK: &str = "OK";

/// The value of `$` if the first command has found nothing. [`SCRIPT`] has it too.
const NOTHING: &str = "9";

/// Runs each command in `ARGV`, and returns all replies. `$` stands for the first string in the first reply.
const SCRIPT: &str = "local replies, found = {}, '9' for at, line in ipairs(ARGV) do local words = {} \
    for word in line:gmatch('%S+') do table.insert(words, word == '$' and found or word) end \
    replies[at] = redis.pcall(unpack(words)) local first = type(replies[1]) == 'table' and replies[1][1] or replies[1] \
    if type(first) == 'string' then found = first end end return replies";

/// The read of a whole key, and the writes, for each data type. `@` and `%` stand for two keys, and `#` for a digit.
const TYPES: [(&str, &[&str]); 5] = [
    ("GET @", &["INCR @", "INCRBY @ #", "SET @ #", "SET @ # NX", "SET @ # XX", "GETSET @ #", "GETDEL @", "APPEND @ #"]),
    ("SMEMBERS @", &["SADD @ #", "SADD @ # #", "SREM @ #", "SPOP @"]),
    ("HGETALL @", &["HSET @ # #", "HSETNX @ # #", "HINCRBY @ # #", "HDEL @ #"]),
    ("LRANGE @ 0 -1", &["RPUSH @ #", "LPUSH @ # #", "LPOP @", "RPOP @", "LREM @ 0 #", "RPOPLPUSH @ %"]),
    ("ZRANGE @ 0 -1 WITHSCORES", &["ZADD @ # #", "ZINCRBY @ # #", "ZREM @ #", "ZPOPMIN @"]),
];
const ANY_TYPE: [&str; 5] = ["DEL @", "EXPIRE @ 9000", "PERSIST @", "RENAME @ %", "RENAMENX @ %"];
/// For each of [`TYPES`], the scripts that pop or read an element, and then move or remove it, as job queues do.
const JOBS: [&[&[&str]]; 5] = [
    &[&["GETDEL @", "SET % $"], &["GET @", "SET % $", "DEL @"]],
    &[&["SPOP @", "SADD % $"], &["SMEMBERS @", "SADD % $", "SREM @ $"]],
    &[&["HGETALL @", "HINCRBY % $ 1", "HDEL @ $"], &["HGETALL @", "HSET % $ #", "DEL @"]],
    &[
        &["LPOP @", "RPUSH % $"],
        &["LRANGE @ 0 -1", "RPUSH % $", "LREM @ 0 $"],
        &["RPOPLPUSH @ %", "LREM @ 0 $", "RPUSH @ #"],
    ],
    &[&["ZPOPMIN @", "ZADD % # $"], &["ZRANGE @ 0 -1 WITHSCORES", "ZINCRBY % # $", "ZREM @ $"]],
];

#[derive(Clone, Copy, Debug)]
pub enum Form {
    Command,
    Transaction,
    Script,
}

/// One write, or the commands of one transaction or script.
#[derive(Clone, Debug)]
pub struct Request {
    pub form: Form,
    pub commands: Vec<String>,
}

/// A request with its reply. `began` and `ended` are readings of one counter that all clients share.
#[derive(Debug)]
pub struct Call {
    pub request: Request,
    /// The strings, numbers and errors in the last reply, without their nesting.
    pub reply: Vec<String>,
    pub began: u64,
    pub ended: u64,
}

/// Two new keys of one slot and one data type, on which several clients race.
pub struct Round {
    pub keys: [String; 2],
    data_type: usize,
}

impl Round {
    pub fn new(prefix: &str, number: usize) -> Self {
        Self { keys: ["a", "b"].map(|name| format!("{prefix}{{{number}}}{name}")), data_type: number % TYPES.len() }
    }

    /// Draws a request. `below` returns a random number below its argument.
    pub fn draw(&self, below: &mut dyn FnMut(usize) -> usize) -> Request {
        let ((read, writes), jobs) = (TYPES[self.data_type], JOBS[self.data_type]);
        let form = [Form::Command, Form::Command, Form::Transaction, Form::Script][below(4)];
        if matches!(form, Form::Script) && below(2) == 0 {
            let (job, first) = (jobs[below(jobs.len())], usize::from(below(4) == 0));
            return Request { form, commands: job.iter().map(|template| self.spell(template, first, below)).collect() };
        }
        let is_unit = !matches!(form, Form::Command);
        let count = if is_unit { 1 + below(3) } else { 1 };
        let mut command = || {
            let template = match below(8) {
                0 | 1 if is_unit => read,
                2 | 3 => ANY_TYPE[below(ANY_TYPE.len())],
                _ => writes[below(writes.len())],
            };
            let first = usize::from(below(4) == 0);
            self.spell(template, first, below)
        };
        Request { form, commands: (0..count).map(|_| command()).collect() }
    }

    /// Returns a command in which `@` is the key with the index `first`.
    fn spell(&self, template: &str, first: usize, below: &mut dyn FnMut(usize) -> usize) -> String {
        let words = template.split(' ').map(|word| match word {
            "@" => self.keys[first].clone(),
            "%" => self.keys[1 - first].clone(),
            "#" => (1 + below(3)).to_string(),
            word => word.to_owned(),
        });
        Vec::from_iter(words).join(" ")
    }

    /// Returns the transaction that shows the final state. The null of a third key separates the contents of the two.
    pub fn final_read(&self) -> Request {
        let (read, [one, other]) = (TYPES[self.data_type].0, &self.keys);
        let commands = [(read, one), ("GET @-", one), (read, other), ("PERSIST @", one), ("PERSIST @", other)];
        Request { form: Form::Transaction, commands: commands.map(|(it, key)| it.replace('@', key)).into() }
    }

    /// Returns the inline commands that send `request`. Only the reply to the last one matters.
    pub fn lines(&self, Request { form, commands }: &Request) -> Vec<String> {
        match form {
            Form::Command => commands.clone(),
            Form::Transaction => [&["MULTI".to_owned()][..], commands, &["EXEC".to_owned()]].concat(),
            Form::Script => vec![format!("EVAL \"{SCRIPT}\" 2 {} \"{}\"", self.keys.join(" "), commands.join("\" \""))],
        }
    }
}

/// Returns true if one order of the calls gives all their replies, and keeps the order of the calls that do not overlap.
pub fn has_serial_order(calls: &[Call]) -> bool {
    let start = (vec![false; calls.len()], Keys::default());
    let (mut seen, mut open) = (BTreeSet::new(), vec![start]);
    while let Some((done, keys)) = open.pop() {
        let waiting = || calls.iter().enumerate().filter(|(at, _)| !done[*at]);
        let Some(first_end) = waiting().map(|(_, call)| call.ended).min() else { return true };
        for (at, call) in waiting().filter(|(_, call)| call.began <= first_end) {
            let mut done = done.clone();
            done[at] = true;
            for Outcome { keys, replies } in keys.outcomes(&call.request) {
                if replies.concat() == call.reply && seen.insert((done.clone(), keys.clone())) {
                    open.push((done.clone(), keys));
                }
            }
        }
    }
    false
}

/// A value of any type. A string is the entry with an empty name, and a set's members have empty values.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Value {
    entries: BTreeMap<String, String>,
    list: Vec<String>,
    expires: bool,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keys(BTreeMap<String, Value>);

/// The state after a request, and the reply to each of its commands.
pub struct Outcome {
    pub keys: Keys,
    pub replies: Vec<Vec<String>>,
}

fn number(value: impl ToString) -> Vec<String> {
    vec![value.to_string()]
}

fn flag(holds: bool) -> Vec<String> {
    number(u8::from(holds))
}

fn text(value: Option<String>) -> Vec<String> {
    vec![value.unwrap_or_else(|| NULL.into())]
}

fn parse(digits: &str) -> i128 {
    digits.parse().expect("the clients write only digits")
}

impl Keys {
    /// Returns every result that Redis can give for `request`.
    pub fn outcomes(&self, request: &Request) -> Vec<Outcome> {
        let mut outcomes = vec![Outcome { keys: self.clone(), replies: Vec::new() }];
        for command in &request.commands {
            for Outcome { keys, replies } in std::mem::take(&mut outcomes) {
                let found = replies.first().and_then(|reply| reply.first()).filter(|first| first.as_str() != NULL);
                for (keys, reply) in keys.results(&command.replace('$', found.map_or(NOTHING, String::as_str))) {
                    let mut replies = replies.clone();
                    replies.push(reply);
                    outcomes.push(Outcome { keys, replies });
                }
            }
        }
        outcomes
    }

    /// Returns each possible state after one command, with the reply. Only `SPOP` has a choice.
    fn results(mut self, command: &str) -> Vec<(Self, Vec<String>)> {
        if let Some((key, set)) = command.strip_prefix("SPOP ").and_then(|key| self.0.get_key_value(key)) {
            let pop = |member: &String| {
                let mut keys = self.clone();
                keys.run(&format!("SREM {key} {member}"));
                (keys, vec![member.clone()])
            };
            return set.entries.keys().map(pop).collect();
        }
        let reply = self.run(command);
        vec![(self, reply)]
    }

    fn run(&mut self, command: &str) -> Vec<String> {
        let words = Vec::from_iter(command.split(' '));
        let (name, key) = (words[0], words[1]);
        let mut value = self.0.remove(key).unwrap_or_default();
        let reply = match (name, &words[2..]) {
            ("RENAME" | "RENAMENX", _) if value.is_empty() => vec!["ERR no such key".into()],
            ("RENAMENX", [to]) if self.0.contains_key(*to) => flag(false),
            ("RENAME" | "RENAMENX", [to]) => {
                self.0.insert((*to).into(), std::mem::take(&mut value));
                if name == "RENAME" { vec![OK.into()] } else { flag(true) }
            }
            ("RPOPLPUSH", [to]) => {
                text(value.list.pop().inspect(|it| self.0.entry((*to).into()).or_default().list.insert(0, it.clone())))
            }
            (_, arguments) => value.run(name, arguments),
        };
        self.0.extend((!value.is_empty()).then(|| (key.into(), value)));
        reply
    }
}

impl Value {
    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.list.is_empty()
    }

    fn put(&mut self, name: &str, value: &str) -> Option<String> {
        self.entries.insert(name.into(), value.into())
    }

    fn add(&mut self, name: &str, amount: &str) -> Vec<String> {
        let sum = self.entries.get(name).map_or(0, |old| parse(old)) + parse(amount);
        self.put(name, &sum.to_string());
        number(sum)
    }

    /// Returns the members and scores of a sorted set in order.
    fn ranked(&self) -> Vec<[String; 2]> {
        let mut ranked = Vec::from_iter(self.entries.clone().into_iter().map(<[String; 2]>::from));
        ranked.sort_by_key(|[_, score]| parse(score));
        ranked
    }

    fn run(&mut self, name: &str, arguments: &[&str]) -> Vec<String> {
        let exists = !self.is_empty();
        match (name, arguments) {
            ("DEL", []) => flag(!std::mem::take(self).is_empty()),
            ("EXPIRE", [_]) => {
                self.expires = exists;
                flag(exists)
            }
            ("PERSIST", []) => flag(std::mem::take(&mut self.expires)),
            ("GET", []) => text(self.entries.get("").cloned()),
            ("GETDEL", []) => text(self.entries.remove("")),
            ("INCR", []) => self.add("", "1"),
            ("INCRBY", [amount]) => self.add("", amount),
            ("SET", [_, condition]) if exists != (*condition == "XX") => text(None),
            ("SET" | "GETSET", [value, ..]) => {
                self.expires = false;
                let old = self.put("", value);
                if name == "SET" { vec![OK.into()] } else { text(old) }
            }
            ("APPEND", [suffix]) => {
                let value = self.entries.entry(String::new()).or_default();
                value.push_str(suffix);
                number(value.len())
            }
            ("SMEMBERS", []) => self.entries.keys().cloned().collect(),
            ("SPOP", []) if !exists => text(None),
            ("SADD", members) => number(members.iter().filter(|member| self.put(member, "").is_none()).count()),
            ("SREM" | "HDEL" | "ZREM", [member]) => flag(self.entries.remove(*member).is_some()),
            ("HGETALL", []) => self.entries.clone().into_iter().flat_map(<[String; 2]>::from).collect(),
            ("HSETNX", [field, _]) if self.entries.contains_key(*field) => flag(false),
            ("HSET" | "HSETNX", [member, value]) | ("ZADD", [value, member]) => flag(self.put(member, value).is_none()),
            ("HINCRBY", [member, amount]) | ("ZINCRBY", [amount, member]) => self.add(member, amount),
            ("ZRANGE", _) => self.ranked().concat(),
            ("ZPOPMIN", []) => {
                let lowest = self.ranked().into_iter().next();
                lowest.inspect(|[member, _]| drop(self.entries.remove(member))).into_iter().flatten().collect()
            }
            ("LRANGE", _) => self.list.clone(),
            ("RPUSH" | "LPUSH", elements) => {
                for element in elements {
                    self.list.insert(if name == "LPUSH" { 0 } else { self.list.len() }, (*element).into());
                }
                number(self.list.len())
            }
            ("LPOP", []) => text(exists.then(|| self.list.remove(0))),
            ("RPOP", []) => text(self.list.pop()),
            ("LREM", [_, element]) => number(self.list.extract_if(.., |it| it == element).count()),
            _ => unreachable!("no round draws {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(commands: &[&str], reply: &[&str], (began, ended): (u64, u64)) -> Call {
        let [commands, reply] = [commands, reply].map(|texts| texts.iter().map(|text| text.to_string()).collect());
        Call { request: Request { form: Form::Transaction, commands }, reply, began, ended }
    }

    #[test]
    fn only_one_of_two_clients_is_first() {
        let race = |one, other| [call(&["INCR k"], &[one], (0, 2)), call(&["INCR k"], &[other], (1, 3))];
        assert!(has_serial_order(&race("1", "2")) && has_serial_order(&race("2", "1")));
        assert!(!has_serial_order(&race("1", "1")));
        assert!(!has_serial_order(&[call(&["INCR k"], &["2"], (0, 1)), call(&["INCR k"], &["1"], (2, 3))]));
    }

    #[test]
    fn two_scripts_take_any_two_members_but_not_the_same() {
        let history = |one, other, taken: &[&str]| {
            let take = |member, span| call(&["SPOP k", "SADD taken $"], &[member, "1"], span);
            let (fill, read) = (call(&["SADD k 1 2 3"], &["3"], (0, 1)), call(&["SMEMBERS taken"], taken, (6, 7)));
            has_serial_order(&[fill, take(one, (2, 4)), take(other, (3, 5)), read])
        };
        assert!(history("3", "1", &["1", "3"]) && history("1", "2", &["1", "2"]));
        assert!(!history("3", "3", &["3"]) && !history("3", "1", &["1", "2"]));
    }

    #[test]
    fn a_transaction_deletes_no_addition_unread() {
        let history = |read: &[&str]| {
            [call(&["SADD k 1"], &["1"], (0, 1)), call(&["SADD k 2"], &["1"], (2, 5))]
                .into_iter()
                .chain([call(&["SMEMBERS k", "DEL k"], read, (3, 4)), call(&["SMEMBERS k"], &[], (6, 7))])
                .collect::<Vec<_>>()
        };
        assert!(has_serial_order(&history(&["1", "2", "1"])));
        assert!(!has_serial_order(&history(&["1", "1"])));
    }
}
