//! Orders the pipelined commands of one connection. Commands run concurrently if their keys differ and in order if they
//! share a key. Replies come out in command order. The module does no I/O.
//!
//! Two reads of one key may run concurrently. A write waits for every earlier command on its keys and blocks every
//! later one. Keys are compared by hash: a collision causes an unnecessary wait, never a wrong order.

use std::collections::{HashMap, VecDeque};

use smallvec::SmallVec;

/// The keys that one command accesses, each as a hash and a flag that is true if the command may write the key.
#[derive(Debug)]
pub enum Touched {
    One(u64, bool),
    Many(Vec<(u64, bool)>),
}

impl Touched {
    /// Deduplicates `keys`. A key counts as written if any of its entries is a write.
    pub fn many(mut keys: Vec<(u64, bool)>) -> Self {
        keys.sort_unstable_by_key(|(hash, write)| (*hash, !*write));
        keys.dedup_by_key(|(hash, _)| *hash);
        Touched::Many(keys)
    }

    fn as_slice(&self) -> Keys<'_> {
        match self {
            Touched::One(hash, write) => Keys { one: Some((*hash, *write)), many: [].iter() },
            Touched::Many(keys) => Keys { one: None, many: keys.iter() },
        }
    }
}

struct Keys<'a> {
    one: Option<(u64, bool)>,
    many: std::slice::Iter<'a, (u64, bool)>,
}

impl Iterator for Keys<'_> {
    type Item = (u64, bool);

    fn next(&mut self) -> Option<(u64, bool)> {
        self.one.take().or_else(|| self.many.next().copied())
    }
}

/// The unfinished commands on one key: the latest writer and the readers queued after it.
#[derive(Default)]
struct Holders {
    writer: Option<u64>,
    readers: SmallVec<[u64; 2]>,
}

enum State<W, A> {
    /// The command has not started. The number counts the earlier commands on the same keys that block it.
    Waiting(W, u32),
    Running,
    Answered(A),
}

struct Slot<W, A> {
    state: State<W, A>,
    touched: Touched,
    /// The sequence numbers (tickets) of the later commands that wait for this one.
    dependents: SmallVec<[u64; 2]>,
}

/// The commands of one connection in arrival order, from the oldest whose reply has not been removed. `W` is a
/// command's work and `A` its reply. A command is identified by its ticket, a sequence number.
pub struct Queue<W, A> {
    first: u64,
    slots: VecDeque<Slot<W, A>>,
    keys: HashMap<u64, Holders>,
    unfinished: usize,
    /// The ticket of the only unfinished command, if no other has been queued since it started. Its keys enter the
    /// `keys` map only when a second command arrives, so a client that does not pipeline never pays for the map.
    alone: Option<u64>,
}

impl<W, A> Default for Queue<W, A> {
    fn default() -> Self {
        Self { first: 0, slots: VecDeque::new(), keys: HashMap::new(), unfinished: 0, alone: None }
    }
}

impl<W, A> Queue<W, A> {
    /// Returns the number of commands whose replies have not been removed.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the sequence number (ticket) of the oldest command, whose reply is the next to be removed.
    pub(super) fn first_ticket(&self) -> u64 {
        self.first
    }

    /// Returns the number of commands that have no reply yet.
    pub fn unfinished(&self) -> usize {
        self.unfinished
    }

    /// Appends a command whose reply is already known.
    pub fn push_answer(&mut self, answer: A) {
        self.slots.push_back(Slot {
            state: State::Answered(answer),
            touched: Touched::Many(Vec::new()),
            dependents: SmallVec::new(),
        });
    }

    /// Appends a command that must be executed and accesses the keys in `touched`. Returns it with its sequence number
    /// if it can start now; otherwise a later [`Queue::finish`] releases it.
    pub fn push_work(&mut self, work: W, touched: Touched) -> Option<(u64, W)> {
        let ticket = self.first + self.slots.len() as u64;
        self.unfinished += 1;
        if self.unfinished == 1 {
            self.alone = Some(ticket);
            self.slots.push_back(Slot { state: State::Running, touched, dependents: SmallVec::new() });
            return Some((ticket, work));
        }
        if let Some(other) = self.alone.take() {
            let at = (other - self.first) as usize;
            let held = std::mem::replace(&mut self.slots[at].touched, Touched::Many(Vec::new()));
            self.hold(other, &held);
            self.slots[at].touched = held;
        }
        let blockers = self.hold(ticket, &touched);
        let (state, start) = match blockers {
            0 => (State::Running, Some((ticket, work))),
            blockers => (State::Waiting(work, blockers), None),
        };
        self.slots.push_back(Slot { state, touched, dependents: SmallVec::new() });
        start
    }

    /// Registers command number `ticket` as a reader or writer of each key in `touched`, and returns the number of
    /// earlier commands it must wait for.
    fn hold(&mut self, ticket: u64, touched: &Touched) -> u32 {
        let mut blockers = 0;
        for (hash, write) in touched.as_slice() {
            let holders = self.keys.entry(hash).or_default();
            let earlier = holders.writer.iter().chain(if write { holders.readers.iter() } else { [].iter() });
            for blocker in earlier {
                let at = (blocker - self.first) as usize;
                self.slots[at].dependents.push(ticket);
                blockers += 1;
            }
            if write {
                holders.writer = Some(ticket);
                holders.readers.clear();
            } else {
                holders.readers.push(ticket);
            }
        }
        blockers
    }

    /// Iterates over the commands that wait in a single line behind command `ticket`. Stops when a command does not
    /// have exactly one waiter, or when that waiter is also blocked by another command.
    pub(super) fn successors(&self, mut ticket: u64) -> impl Iterator<Item = &W> {
        std::iter::from_fn(move || {
            let [next] = self.slots[(ticket - self.first) as usize].dependents[..] else { return None };
            let State::Waiting(work, 1) = &self.slots[(next - self.first) as usize].state else { return None };
            ticket = next;
            Some(work)
        })
    }

    /// Stores the reply of command `ticket` and calls `start` for each command that is now unblocked.
    pub fn finish(&mut self, ticket: u64, answer: A, mut start: impl FnMut(u64, W)) {
        let at = (ticket - self.first) as usize;
        let slot = &mut self.slots[at];
        slot.state = State::Answered(answer);
        let dependents = std::mem::take(&mut slot.dependents);
        let touched = std::mem::replace(&mut slot.touched, Touched::Many(Vec::new()));
        self.unfinished -= 1;
        if self.alone.take_if(|alone| *alone == ticket).is_some() {
            return;
        }
        for (hash, _) in touched.as_slice() {
            if let Some(holders) = self.keys.get_mut(&hash) {
                if holders.writer == Some(ticket) {
                    holders.writer = None;
                }
                holders.readers.retain(|reader| *reader != ticket);
                if holders.writer.is_none() && holders.readers.is_empty() {
                    self.keys.remove(&hash);
                }
            }
        }
        for dependent in dependents {
            let slot = &mut self.slots[(dependent - self.first) as usize];
            match std::mem::replace(&mut slot.state, State::Running) {
                State::Waiting(work, 1) => start(dependent, work),
                State::Waiting(work, blockers) => slot.state = State::Waiting(work, blockers - 1),
                other => slot.state = other,
            }
        }
    }

    /// Removes and returns the reply of the oldest command, if that command has finished.
    pub fn pop(&mut self) -> Option<A> {
        if !matches!(self.slots.front()?.state, State::Answered(_)) {
            return None;
        }
        let slot = self.slots.pop_front()?;
        self.first += 1;
        if self.slots.is_empty() && self.slots.capacity() > 64 {
            // Free the memory of a deep pipeline while the connection is idle.
            self.slots = VecDeque::new();
            self.keys = HashMap::new();
        }
        match slot.state {
            State::Answered(answer) => Some(answer),
            State::Waiting(..) | State::Running => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue<char, char>, name: char, keys: &[(u64, bool)]) -> Option<u64> {
        queue.push_work(name, Touched::many(keys.to_vec())).map(|(ticket, _)| ticket)
    }

    fn finish(queue: &mut Queue<char, char>, ticket: u64, answer: char) -> Vec<(u64, char)> {
        let mut started = Vec::new();
        queue.finish(ticket, answer, |ticket, work| started.push((ticket, work)));
        started
    }

    #[test]
    fn different_keys_overlap_and_answers_keep_their_order() {
        let mut queue = Queue::default();
        assert_eq!(push(&mut queue, 'a', &[(1, true)]), Some(0));
        assert_eq!(push(&mut queue, 'b', &[(2, true)]), Some(1));
        queue.push_answer('c');
        assert!(finish(&mut queue, 1, 'b').is_empty());
        assert_eq!(queue.pop(), None);
        assert!(finish(&mut queue, 0, 'a').is_empty());
        assert_eq!([queue.pop(), queue.pop(), queue.pop(), queue.pop()], [Some('a'), Some('b'), Some('c'), None]);
        assert!(queue.keys.is_empty());
    }

    #[test]
    fn one_key_keeps_the_order_of_its_writes_and_reads_overlap() {
        let mut queue = Queue::default();
        assert_eq!(push(&mut queue, 'w', &[(1, true)]), Some(0));
        assert_eq!(push(&mut queue, 'r', &[(1, false)]), None);
        assert_eq!(push(&mut queue, 's', &[(1, false)]), None);
        assert_eq!(push(&mut queue, 'x', &[(1, true)]), None);
        assert_eq!(push(&mut queue, 't', &[(1, false)]), None);
        assert_eq!(finish(&mut queue, 0, 'w'), vec![(1, 'r'), (2, 's')]);
        assert!(finish(&mut queue, 2, 's').is_empty());
        assert_eq!(finish(&mut queue, 1, 'r'), vec![(3, 'x')]);
        assert_eq!(finish(&mut queue, 3, 'x'), vec![(4, 't')]);
        finish(&mut queue, 4, 't');
        assert!(queue.keys.is_empty());
        assert_eq!(queue.unfinished(), 0);
    }

    #[test]
    fn a_command_on_many_keys_waits_for_all_of_them() {
        let mut queue = Queue::default();
        push(&mut queue, 'a', &[(1, true)]);
        push(&mut queue, 'b', &[(2, true)]);
        assert_eq!(push(&mut queue, 'm', &[(1, false), (2, true), (2, false), (3, true)]), None);
        assert_eq!(push(&mut queue, 'c', &[(3, false)]), None);
        assert_eq!(push(&mut queue, 'd', &[(1, false)]), None, "a's write is still in flight");
        assert_eq!(finish(&mut queue, 0, 'a'), vec![(4, 'd')]);
        assert_eq!(finish(&mut queue, 1, 'b'), vec![(2, 'm')]);
        assert_eq!(finish(&mut queue, 2, 'm'), vec![(3, 'c')]);
    }

    proptest::proptest! {
        /// In any completion order, conflicting commands run one at a time in arrival order, and every command
        /// finishes.
        #[test]
        fn conflicting_commands_never_overlap(
            commands in proptest::collection::vec(proptest::collection::vec((0_u64..4, proptest::bool::ANY), 0..3), 1..40),
            choices in proptest::collection::vec(0_usize..1000, 40),
        ) {
            let mut queue: Queue<u64, u64> = Queue::default();
            let conflict = |a: usize, b: usize| {
                commands[a].iter().any(|(key, write)| commands[b].iter().any(|(other, also)| key == other && (*write || *also)))
            };
            let mut running: Vec<u64> = Vec::new();
            let mut finished: Vec<u64> = Vec::new();
            for (at, keys) in commands.iter().enumerate() {
                running.extend(queue.push_work(at as u64, Touched::many(keys.clone())).map(|(ticket, _)| ticket));
            }
            let mut choices = choices.into_iter();
            while !running.is_empty() {
                for a in &running {
                    for b in 0..*a {
                        if conflict(*a as usize, b as usize) {
                            assert!(finished.contains(&b), "{a} started before {b} was done");
                        }
                    }
                }
                let pick = choices.next().unwrap_or(0) % running.len();
                let ticket = running.swap_remove(pick);
                finished.push(ticket);
                queue.finish(ticket, ticket, |ticket, _| running.push(ticket));
            }
            for at in 0..commands.len() as u64 {
                assert_eq!(queue.pop(), Some(at));
            }
            assert!(queue.keys.is_empty() && queue.is_empty());
        }
    }
}
