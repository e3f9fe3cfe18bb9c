//! Checks the replies that the clients of one collection got against the README's guarantees. Each element is added once.
//!
//! 1. An acknowledged element stays, unless a removal names it, a pop returns it, or an expiry follows it.
//! 2. A removed element does not return. Only the final state must show that, because a lagging replica may return it earlier.
//! 3. A read at a strict quorum has the elements that were acknowledged at a strict quorum before it began.
//! 4. The final state has only elements that a client has added, and no acknowledged one twice.
//!
//! A failed pop may have taken one element, and its node may have put that element back as a new write, unless a
//! removal has found it too.

use std::time::{Duration, Instant};

#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    Add(String),
    Remove(String),
    Pop,
    Expire(Duration),
    Read,
}

#[derive(Clone, Debug)]
pub struct Call {
    pub action: Action,
    pub is_strict: bool,
    pub began: Instant,
    pub ended: Instant,
    /// `None` if the command failed, so that it may or may not have taken effect.
    pub reply: Option<Vec<String>>,
}

impl Call {
    fn is_failed_pop(&self) -> bool {
        self.action == Action::Pop && self.reply.is_none()
    }

    fn returned(&self, item: &str) -> bool {
        self.reply.iter().flatten().any(|returned| returned == item)
    }

    /// Returns true if the quorums of both calls intersect, and this one began after the reply to `earlier`.
    fn must_see(&self, earlier: &Call) -> bool {
        self.is_strict && earlier.is_strict && self.reply.is_some() && earlier.ended < self.began
    }

    fn may_remove(&self, element: &str, addition: &Call) -> bool {
        match &self.action {
            Action::Remove(named) => named == element,
            Action::Pop => self.returned(element),
            // Nodes count time in whole milliseconds.
            Action::Expire(ttl) => addition.began <= self.ended + *ttl + Duration::from_millis(2),
            Action::Add(_) | Action::Read => false,
        }
    }

    fn has_removed(&self, element: &str, addition: &Call) -> bool {
        match &self.action {
            Action::Remove(named) => named == element && (self.returned(":1") || self.must_see(addition)),
            // Each side of a network partition may deliver the same job.
            Action::Pop => self.returned(element) && self.must_see(addition),
            Action::Expire(_) => self.must_see(addition),
            Action::Add(_) | Action::Read => false,
        }
    }
}

/// Returns the acknowledged additions with their elements.
pub fn additions(calls: &[Call]) -> impl Iterator<Item = (&String, &Call)> {
    calls.iter().filter_map(|call| match &call.action {
        Action::Add(element) if call.reply.is_some() => Some((element, call)),
        _ => None,
    })
}

/// Describes each breach of a rule. `last` is a read after the replicas have converged and every TTL in `calls` has passed.
pub fn violations(calls: &[Call], last: &Call) -> Vec<String> {
    let mut found = Vec::from_iter(lost(calls, last, |_| true).map(|lost| format!("{lost:?} are lost")));
    for read in calls.iter().filter(|call| call.action == Action::Read) {
        found.extend(
            lost(calls, read, |addition| read.must_see(addition)).map(|lost| format!("a strict read misses {lost:?}")),
        );
    }
    let mut surplus = Vec::new();
    for (element, addition) in additions(calls).filter(|(element, _)| last.returned(element)) {
        let has_found = |call: &Call| call.action == Action::Remove(element.clone()) && call.returned(":1");
        if let Some(removal) = calls.iter().find(|call| call.has_removed(element, addition)) {
            let breaches = if has_found(removal) || removal.action == Action::Pop { &mut found } else { &mut surplus };
            breaches.push(format!("{element} has returned after {:?} replied {:?}", removal.action, removal.reply));
        }
        if last.reply.iter().flatten().filter(|item| *item == element).count() > 1 {
            surplus.push(format!("{element} is there twice"));
        }
    }
    if surplus.len() > calls.iter().filter(|call| call.is_failed_pop()).count() {
        found.append(&mut surplus);
    }
    let is_unknown = |element: &&String| calls.iter().all(|call| call.action != Action::Add(element.to_string()));
    found
        .extend(last.reply.iter().flatten().filter(is_unknown).map(|element| format!("no client has added {element}")));
    found
}

/// Returns the elements that `read` lacks without a cause, unless failed pops can have taken them all.
fn lost<'a>(calls: &'a [Call], read: &Call, is_due: impl Fn(&Call) -> bool) -> Option<Vec<&'a String>> {
    let earlier = || calls.iter().filter(|call| call.began < read.ended);
    let missing = additions(calls).filter(|(element, addition)| is_due(addition) && !read.returned(element));
    let lost = missing.filter(|(element, addition)| !earlier().any(|call| call.may_remove(element, addition)));
    let lost: Vec<&String> = lost.map(|(element, _)| element).collect();
    (lost.len() > earlier().filter(|call| call.is_failed_pop()).count()).then_some(lost)
}

#[test]
fn each_rule_rejects_a_history_that_breaks_it() {
    let start = Instant::now();
    let add = || (Action::Add("a".into()), Some(":1"));
    let read = |items| (Action::Read, Some(items));
    let expire = || (Action::Expire(Duration::from_millis(100)), Some(":1"));
    for (steps, is_valid) in [
        (vec![add(), read("a")], true),
        (vec![add(), read("")], false),
        (vec![add(), (Action::Pop, None), read("")], true),
        (vec![add(), (Action::Pop, Some("a")), read("a")], false),
        (vec![add(), (Action::Remove("a".into()), Some(":1")), read("a")], false),
        (vec![add(), (Action::Pop, None), (Action::Remove("a".into()), Some(":1")), read("a")], false),
        (vec![add(), expire(), read("")], true),
        (vec![add(), expire(), read("a")], false),
        (vec![expire(), add(), read("")], false),
        (vec![add(), read(""), read("a")], false),
        (vec![add(), read("a a")], false),
        (vec![read("a")], false),
    ] {
        let mut calls = Vec::new();
        for (second, (action, reply)) in (0..).zip(steps) {
            let at = start + Duration::from_secs(second);
            let reply = reply.map(|items: &str| items.split_whitespace().map(String::from).collect());
            calls.push(Call { action, is_strict: true, began: at, ended: at, reply });
        }
        let last = calls.pop().unwrap();
        assert_eq!(violations(&calls, &last).is_empty(), is_valid, "{calls:?}, {last:?}");
    }
}
