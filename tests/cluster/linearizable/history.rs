//! Records what Redis clients send and receive, and passes that history to an independent linearizability checker.
//!
//! The checker is the Wing, Gong and Lowe search of the `todc-utils` crate. It sees no receipt and no position.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tidewater::internal::sim::random::Random;
use todc_utils::{Action, History, Specification, WGLChecker};

use crate::common::WAIT_MAX;

/// The number of keys that the clients write at a time.
const KEYS: usize = 3;
/// A new key replaces one that has this many calls, or this many unknown outcomes. Each of those doubles the search.
const CALLS_MAX: usize = 150;
const UNKNOWN_MAX: usize = 4;
const PAUSE_MAX_MS: u64 = 40;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Command {
    Get,
    Set(u64),
    SetIfAbsent(u64),
    Swap(u64),
    Take,
    Increment,
}

impl Command {
    fn line(self, key: &str) -> String {
        match self {
            Self::Get => format!("GET {key}"),
            Self::Set(value) => format!("SET {key} {value}"),
            Self::SetIfAbsent(value) => format!("SET {key} {value} NX"),
            Self::Swap(value) => format!("SET {key} {value} GET"),
            Self::Take => format!("GETDEL {key}"),
            Self::Increment => format!("INCR {key}"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Call {
    command: Command,
    began: Duration,
    /// The time and the text of the reply, or `None` if the outcome is unknown.
    end: Option<(Duration, Option<String>)>,
}

/// One string of a Redis server.
struct Register;

impl Specification for Register {
    type State = Option<u64>;
    type Operation = Call;

    fn init() -> Self::State {
        None
    }

    fn apply(call: &Call, &state: &Self::State) -> (bool, Self::State) {
        let (old, next) = (state.map(|value| value.to_string()), state.unwrap_or(0) + 1);
        let (expected, state) = match call.command {
            Command::Get => (old, state),
            Command::SetIfAbsent(_) if state.is_some() => (None, state),
            Command::Set(value) | Command::SetIfAbsent(value) => (Some("OK".to_owned()), Some(value)),
            Command::Swap(value) => (old, Some(value)),
            Command::Take => (old, None),
            Command::Increment => (Some(next.to_string()), Some(next)),
        };
        (call.end.as_ref().is_none_or(|(_, reply)| *reply == expected), state)
    }
}

/// Checks the calls of one key. A call with an unknown outcome may take effect at any time after it began.
pub fn is_linearizable(calls: &[Call]) -> bool {
    let mut events = Vec::new();
    for (number, call) in calls.iter().enumerate() {
        events.push((call.began, number, Action::Call(call.clone())));
        events.push((call.end.as_ref().map_or(Duration::MAX, |end| end.0), number, Action::Response(call.clone())));
    }
    events.sort_by_key(|(time, _, action)| (*time, matches!(action, Action::Response(_))));
    let actions = events.into_iter().map(|(_, number, action)| (number, action)).collect();
    WGLChecker::<Register>::is_linearizable(History::from_actions(actions))
}

#[derive(Default)]
struct Log {
    /// For each of the `KEYS` places, the number of keys that it has used up.
    replaced: [u64; KEYS],
    calls: BTreeMap<String, Vec<Call>>,
}

struct Shared {
    /// The value of the `SERIAL` option.
    serial: &'static str,
    began: Instant,
    stop: AtomicBool,
    answered: AtomicU64,
    log: Mutex<Log>,
}

impl Shared {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().expect("no panic under it")
    }

    /// Returns the current key of a place, or the one that it used `age` replacements ago.
    fn key(&self, place: usize, age: u64) -> String {
        let (mut log, name) = (self.log(), |number: u64| format!("history:{}:{place}:{number}", self.serial));
        let calls = log.calls.get(&name(log.replaced[place])).map_or(&[][..], Vec::as_slice);
        if calls.len() >= CALLS_MAX || calls.iter().filter(|call| call.end.is_none()).count() >= UNKNOWN_MAX {
            log.replaced[place] += 1;
        }
        name(log.replaced[place].saturating_sub(age))
    }

    /// Sends a command once and records it, unless it certainly had no effect. Returns true if it succeeded.
    fn call(&self, connection: &mut redis::Connection, key: String, command: Command) -> bool {
        // The history without `SERIAL` must break the checker, which one at `quorum` does only by chance.
        let levels = if self.serial == "yes" { "" } else { "READ one WRITE one " };
        let line = format!("{levels}SERIAL {} -- {}", self.serial, command.line(&key));
        let began = self.began.elapsed();
        let end = match redis::cmd("TW.WITH").arg(line.split(' ').collect::<Vec<_>>()).query(connection) {
            Ok(reply) => Some((self.began.elapsed(), reply)),
            Err(error) if matches!(error.code(), Some("NOREPLICAS" | "OVERLOADED")) => return false,
            Err(_) if command == Command::Get => return false,
            Err(_) => None,
        };
        let is_answered = end.is_some();
        self.answered.fetch_add(is_answered.into(), Ordering::Relaxed);
        self.log().calls.entry(key).or_default().push(Call { command, began, end });
        is_answered
    }

    fn run_client(&self, address: &str, mut random: Random) {
        let mut connection = None;
        while !self.stop.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(random.below(PAUSE_MAX_MS)));
            let Some(mut open) = connection.take().or_else(|| connect(address)) else { continue };
            let value = random.below(1 << 40);
            let (command, age) = match random.below(10) {
                0 => (Command::Get, 1),
                1 | 2 => (Command::Get, 0),
                3 => (Command::Set(value), 0),
                4 => (Command::SetIfAbsent(value), 0),
                5 => (Command::Swap(value), 0),
                6 => (Command::Take, 0),
                _ => (Command::Increment, 0),
            };
            if self.call(&mut open, self.key(random.below(KEYS as u64) as usize, age), command) {
                connection = Some(open);
            }
        }
    }
}

fn connect(address: &str) -> Option<redis::Connection> {
    let connection =
        redis::Client::open(format!("redis://{address}")).ok()?.get_connection_with_timeout(WAIT_MAX).ok()?;
    connection.set_read_timeout(Some(WAIT_MAX)).ok()?;
    Some(connection)
}

/// Clients that race for a few keys. Each stays with one node.
pub struct Recorder {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Recorder {
    /// Starts two clients per address, which send `serial` as the value of the `SERIAL` option.
    pub fn start(addresses: &[String], serial: &'static str) -> Self {
        let shared = Arc::new(Shared {
            serial,
            began: Instant::now(),
            stop: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            log: Mutex::default(),
        });
        let start = |(address, seed): (String, u64)| {
            let shared = shared.clone();
            std::thread::spawn(move || shared.run_client(&address, Random::new(seed)))
        };
        let clients = addresses.iter().chain(addresses).cloned().zip(0..).map(start).collect();
        Self { shared, clients }
    }

    pub fn answered(&self) -> u64 {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// Stops the clients, reads every key once more at `address` to expose lost writes, and returns each key's calls.
    pub fn finish(mut self, address: &str) -> BTreeMap<String, Vec<Call>> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.clients.drain(..).for_each(|client| client.join().expect("no client panics"));
        let keys: Vec<String> = self.shared.log().calls.keys().cloned().collect();
        for key in keys {
            let began = Instant::now();
            while !self.shared.call(&mut connect(address).expect("the node is up"), key.clone(), Command::Get) {
                assert!(began.elapsed() < WAIT_MAX, "{key} cannot be read");
                std::thread::sleep(Duration::from_millis(PAUSE_MAX_MS));
            }
        }
        std::mem::take(&mut self.shared.log().calls)
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_checker_rejects_a_stale_read_and_allows_a_late_unknown_write() {
    let call = |command, began: u64, reply: Option<&str>| Call {
        command,
        began: Duration::from_secs(began),
        end: reply.map(|reply| (Duration::from_secs(began + 1), Some(reply.to_owned()))),
    };
    let history = |reply| {
        let (first, second) = (call(Command::Set(1), 0, Some("OK")), call(Command::Set(2), 2, reply));
        [first, second, call(Command::Get, 4, Some("1")), call(Command::Get, 6, Some("2"))]
    };
    assert!(is_linearizable(&history(None)));
    assert!(!is_linearizable(&history(Some("OK"))));
}
