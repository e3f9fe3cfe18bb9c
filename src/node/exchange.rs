//! One anti-entropy round: owners tell each other what they have seen, and ask for what they lack.
//!
//! Reports are digests, and only of partitions that changed since the last: mostly the peer has seen the same, and where it has not, both tell
//! what they have seen in full. A dot must have been missing over two rounds before it is
//! asked for, because most missing dots are merely under way; only from a peer that has just come up it is asked for at once. Cost
//! follows what differs. This machine decides; the shard reads and writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::data::context::Context;
use crate::data::id::{Dot, NodeId, Partition};
use crate::wire::status::SyncStatus;

/// Pulls under way in one lane.
const PULLS_MAX: usize = 32;
/// Of these, those that are answered as fast as can be, from the log: requests wait for a page where it is read, and where it is taken. Full
/// syncs have a pace of their own.
const LOG_PULLS_MAX: usize = 2;
/// One more for each so long that a peer is away: a page costs nobody anything while it travels.
const FAR_US: u64 = 20_000;
/// A pull that is not answered for this long is given up and may be sent to somebody else.
const PULL_TIMEOUT_US: u64 = 5_000_000;
/// After this many rounds everything is reported again, whatever was told before.
const REFRESH_ROUNDS: u64 = 60;

#[derive(Default)]
pub struct Exchange {
    /// What each peer said it has seen.
    seen: BTreeMap<NodeId, BTreeMap<Partition, Context>>,
    /// What of this is doubtful until the peer has said it anew: good for telling a user, and for nothing else.
    withdrawn: BTreeMap<(Partition, NodeId), Context>,
    /// Version of the state last reported to each peer.
    reported: BTreeMap<NodeId, BTreeMap<Partition, u64>>,
    /// What a peer had and this replica lacked at the last round.
    lacking: BTreeMap<(Partition, NodeId), Context>,
    /// What this replica had at an earlier round and a peer seemed to lack.
    doubted: BTreeMap<(Partition, NodeId), Context>,
    pulls: BTreeMap<Partition, Pull>,
    /// What is to be pulled, and from whom, as soon as there is room.
    ready: BTreeSet<(Partition, NodeId)>,
    /// Of the last pull. The next is for a partition behind it: those that fall behind anew all the time must not keep the others waiting.
    pulled: Option<Partition>,
    /// Nothing is pulled from logs before this, in monotonic microseconds; 0: it may be at once.
    rests_until_us: u64,
    /// How long each peer has lately taken for a page of its log at least, in microseconds.
    quickest_us: BTreeMap<NodeId, u64>,
    /// Peers that have not answered a pull in time: others are asked first.
    silent: BTreeSet<NodeId>,
    /// Peers whose reports are acted on at once, and for how many ends of rounds yet.
    returned: BTreeMap<NodeId, u8>,
    /// Of what a peer has told since it returned last.
    told: BTreeMap<NodeId, BTreeSet<Partition>>,
    rounds: u64,
}

struct Pull {
    from: NodeId,
    asked_us: u64,
    deadline_us: u64,
    /// A whole partition is asked for.
    whole: bool,
    /// What its first page promised.
    full: Option<Promise>,
    /// When a page is to be asked for, in monotonic microseconds, and after which row; `None`: it has been.
    due: Option<(u64, Option<Bytes>)>,
}

/// A full sync's promise, of its first page.
#[derive(Clone, Default)]
pub struct Promise {
    /// What the peer had seen when it began.
    pub seen: Context,
    /// What was removed there before it came.
    pub dead: Vec<Dot>,
    /// Rows came whose dots it does not cover, or an earlier sync had left some: they are to be entered as seen at the end.
    pub left: bool,
    /// Where the page that was asked for begins.
    pub after: Option<Bytes>,
}

impl Exchange {
    /// A peer is up again: report everything to it, and act on its reports at once. They come after the round that is made for it now, and
    /// before the next has ended.
    pub fn peer_returned(&mut self, peer: NodeId) {
        self.reported.remove(&peer);
        self.returned.insert(peer, 2);
        self.hear_anew(peer);
        self.silent.remove(&peer);
        // It may be another way away.
        self.quickest_us.remove(&peer);
    }

    /// What a peer has told does not count as told since it returned: it is to say it again.
    pub fn hear_anew(&mut self, peer: NodeId) {
        self.told.insert(peer, BTreeSet::new());
    }

    /// What a peer has seen, if it has said so since it returned last.
    pub fn told_by(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        let is_old = self.told.get(&peer).is_some_and(|told| !told.contains(&partition));
        self.seen_by(peer, partition).filter(|_| !is_old)
    }

    /// Nothing that a peer said, and nothing that it was told, is true any more: its data lie in another store.
    pub fn forget_peer(&mut self, peer: NodeId) {
        self.seen.remove(&peer);
        self.withdrawn.retain(|(_, from), _| *from != peer);
        self.reported.remove(&peer);
        self.lacking.retain(|(_, from), _| *from != peer);
        self.doubted.retain(|(_, of), _| *of != peer);
        self.pulls.retain(|_, pull| pull.from != peer);
        self.ready.retain(|(_, from)| *from != peer);
    }

    pub fn peer_left(&mut self, peer: NodeId) {
        self.pulls.retain(|_, pull| pull.from != peer);
        self.ready.retain(|(_, from)| *from != peer);
        self.returned.remove(&peer);
        self.silent.insert(peer);
    }

    /// Begins a round. True: report everything again.
    pub fn begin_round(&mut self, now_us: u64) {
        self.rounds += 1;
        if self.rounds.is_multiple_of(REFRESH_ROUNDS) {
            self.reported.clear();
            // A way that has become longer is learnt, but slowly: a peer that has too much to do must not pass for one that is far away.
            self.quickest_us
                .values_mut()
                .for_each(|quickest_us| *quickest_us = (*quickest_us * 2).min(PULL_TIMEOUT_US));
        }
        let silent = &mut self.silent;
        self.pulls.retain(|_, pull| {
            let waits = pull.deadline_us > now_us;
            if !waits {
                silent.insert(pull.from);
            }
            waits
        });
    }

    /// Must this state of a partition be reported to this peer? It is taken as done.
    pub fn must_report(&mut self, peer: NodeId, partition: Partition, version: u64) -> bool {
        let reported = self.reported.entry(peer).or_default();
        let version = version + 1;
        reported.insert(partition, version) != Some(version)
    }

    /// Does a peer seem to lack what was here a round ago already, or has it said nothing yet? Then either report was lost, or it is slow: it is to be asked.
    pub fn doubts(&mut self, peer: NodeId, partition: Partition, mine: &Context) -> bool {
        // Whoever has said nothing may have what is not here.
        let theirs = self.seen.get(&peer).and_then(|seen| seen.get(&partition));
        let has = |mine: &Context| theirs.is_some_and(|theirs| theirs.covers(mine));
        let at = (partition, peer);
        match self.doubted.get_mut(&at) {
            Some(before) => {
                let still = !has(before);
                // What is done is forgotten a round later.
                if *before == *mine && !still {
                    self.doubted.remove(&at);
                } else {
                    before.clone_from(mine);
                }
                still
            }
            None => {
                if !has(mine) {
                    self.doubted.insert(at, mine.clone());
                }
                false
            }
        }
    }

    /// Takes a peer's report.
    pub fn take_report(&mut self, from: NodeId, partition: Partition, theirs: Context, mine: &Context) {
        if mine.lacks(&theirs) > 0 {
            if self.returned.contains_key(&from) {
                self.ready.insert((partition, from));
            } else {
                self.lacking.entry((partition, from)).or_insert_with(|| theirs.clone());
            }
        }
        self.withdrawn.remove(&(partition, from));
        if let Some(told) = self.told.get_mut(&from) {
            told.insert(partition);
        }
        self.seen.entry(from).or_default().insert(partition, theirs);
    }

    /// What a peer said may not be true any more: it counts for nothing until it is said anew.
    pub fn withdraw_report(&mut self, from: NodeId, partition: Partition) {
        if let Some(said) = self.seen.get_mut(&from).and_then(|seen| seen.remove(&partition)) {
            self.withdrawn.insert((partition, from), said);
        }
    }

    /// The end of a round for some partitions: what has been missing since their last one is to be pulled.
    pub fn end_round(&mut self, is_in: impl Fn(Partition) -> bool, mine: impl Fn(Partition) -> Option<Context>) {
        let due: Vec<_> = self.lacking.keys().filter(|(partition, _)| is_in(*partition)).copied().collect();
        for at @ (partition, peer) in due {
            let (Some(marked), Some(mine)) = (self.lacking.remove(&at), mine(partition)) else { continue };
            if mine.lacks(&marked) > 0 {
                self.ready.insert(at);
                self.lacking.insert(at, marked);
            } else if let Some(now) = self.seen.get(&peer).and_then(|seen| seen.get(&partition))
                && mine.lacks(now) > 0
            {
                self.lacking.insert(at, now.clone());
            }
        }
    }

    /// The end of a round for all of them.
    pub fn end_all(&mut self) {
        self.returned.retain(|_, rounds| {
            *rounds -= 1;
            *rounds > 0
        });
    }

    /// The next pull to send, if there is room for one. It is taken as sent.
    pub fn next_pull(&mut self, now_us: u64) -> Option<(Partition, NodeId)> {
        if now_us < self.rests_until_us {
            return None;
        }
        self.rests_until_us = 0;
        let first = (Partition(self.pulled.map_or(0, |pulled| pulled.0.wrapping_add(1))), NodeId(0));
        let in_turn = || self.ready.range(first..).chain(self.ready.range(..first));
        // One that does not answer, as when only the link to it is cut, must not keep from asking others that have the same.
        let free = || in_turn().filter(|(partition, _)| !self.pulls.contains_key(partition));
        let next = *free().find(|(_, peer)| !self.silent.contains(peer)).or_else(|| free().next())?;
        let from_log = self.pulls.values().filter(|pull| !pull.whole).count();
        let travelling = self.quickest_us.get(&next.1).map_or(0, |quickest_us| quickest_us / FAR_US) as usize;
        if from_log >= LOG_PULLS_MAX + travelling || self.pulls.len() >= PULLS_MAX {
            return None;
        }
        self.ready.remove(&next);
        self.pulled = Some(next.0);
        let deadline_us = now_us + PULL_TIMEOUT_US;
        let pull = Pull { from: next.1, asked_us: now_us, deadline_us, whole: false, full: None, due: None };
        self.pulls.insert(next.0, pull);
        Some(next)
    }

    /// For how long the page that has just come was held up by what others wanted: it took longer than the quickest of its peer, and than its own
    /// work, `work_us`.
    pub fn held_up_us(&mut self, partition: Partition, now_us: u64, work_us: u64) -> u64 {
        let Some(pull) = self.pulls.get(&partition) else { return 0 };
        let took_us = now_us.saturating_sub(pull.asked_us);
        let quickest_us = self.quickest_us.entry(pull.from).or_insert(took_us);
        *quickest_us = took_us.min(*quickest_us);
        took_us.saturating_sub(*quickest_us + work_us)
    }

    /// Nothing is pulled from logs for so much longer.
    pub fn rest(&mut self, now_us: u64, pause_us: u64) {
        if pause_us > 0 {
            self.rests_until_us = self.rests_until_us.max(now_us) + pause_us;
        }
    }

    /// When the next pull is due, if one waits for its time alone.
    pub fn pulls_due_us(&self) -> Option<u64> {
        (self.rests_until_us > 0 && !self.ready.is_empty()).then_some(self.rests_until_us)
    }

    /// The page that a pull was answered with was not the last: the next is to be asked for.
    pub fn pull_more(&mut self, partition: Partition) {
        if let Some(pull) = self.pulls.remove(&partition) {
            self.ready.insert((partition, pull.from));
        }
    }

    /// Is this the answer that is waited for? Prolongs it.
    pub fn answers_pull(&mut self, partition: Partition, from: NodeId, now_us: u64) -> bool {
        match self.pulls.get_mut(&partition) {
            Some(pull) if pull.from == from => {
                pull.deadline_us = now_us + PULL_TIMEOUT_US;
                self.silent.remove(&from);
                true
            }
            _ => false,
        }
    }

    /// Remembers what the first page of a full sync promises.
    pub fn begin_full_sync(&mut self, partition: Partition, promise: Promise) {
        if let Some(pull) = self.pulls.get_mut(&partition) {
            pull.full = Some(promise);
        }
    }

    /// A page brought what is newer than the promise, and which nobody may have by the time that it is asked for.
    pub fn bring_more(&mut self, partition: Partition) {
        if let Some(promise) = self.pulls.get_mut(&partition).and_then(|pull| pull.full.as_mut()) {
            promise.left = true;
        }
    }

    /// Is this the page of a full sync that was asked for? One that comes twice, or late, belongs to no sync any more: were it the last
    /// of an earlier one, this one would end before its time.
    pub fn expects_page(&self, partition: Partition, after: Option<&Bytes>) -> bool {
        match (self.promised(partition), after) {
            (None, after) => after.is_none(),
            (Some(promise), after) => promise.after.as_ref() == after,
        }
    }

    /// A page is to be asked for at that time: the first, or the next after some row.
    pub fn ask_page(&mut self, partition: Partition, after: Option<Bytes>, due_us: u64) {
        if let Some(pull) = self.pulls.get_mut(&partition) {
            pull.deadline_us = due_us + PULL_TIMEOUT_US;
            pull.whole = true;
            if let Some(promise) = &mut pull.full {
                promise.after.clone_from(&after);
            }
            pull.due = Some((due_us, after));
        }
    }

    /// A page that is due, of whom it is to be asked, and after which row. It is taken as asked for.
    pub fn next_page(&mut self, now_us: u64) -> Option<(NodeId, Partition, Option<Bytes>)> {
        self.pulls.iter_mut().find_map(|(partition, pull)| {
            let (_, after) = pull.due.take_if(|(due_us, _)| *due_us <= now_us)?;
            Some((pull.from, *partition, after))
        })
    }

    /// When the next page is due.
    pub fn pages_due_us(&self) -> Option<u64> {
        self.pulls.values().filter_map(|pull| pull.due.as_ref()).map(|(due_us, _)| *due_us).min()
    }

    /// Is any full sync under way?
    pub fn takes_whole(&self) -> bool {
        self.pulls.values().any(|pull| pull.whole)
    }

    /// Full syncs under way and how far they have come, with those that are done and their rows.
    pub fn syncs(&self, done: u64, rows: u64) -> SyncStatus {
        let whole = self.pulls.values().filter(|pull| pull.whole);
        // Rows lie in the order of 64-bit hashes behind the partition's number: where the page begins tells the share.
        let share = |pull: &Pull| {
            let after = pull.full.as_ref().and_then(|promise| promise.after.as_ref());
            let hash = after.and_then(|at| at.get(2..10)?.try_into().ok()).map_or(0, u64::from_be_bytes);
            ((u128::from(hash) * 1_000) >> 64) as u64
        };
        let shares: Vec<u64> = whole.map(share).collect();
        let ready: BTreeSet<Partition> = self.ready.iter().map(|(partition, _)| *partition).collect();
        SyncStatus {
            under_way: shares.len() as u64,
            permille: shares.iter().sum::<u64>() / (shares.len() as u64).max(1),
            waiting: ready.iter().filter(|partition| !self.pulls.contains_key(partition)).count() as u64,
            done,
            rows,
        }
    }

    /// What a full sync under way will have brought at its end.
    pub fn promised(&self, partition: Partition) -> Option<&Promise> {
        self.pulls.get(&partition)?.full.as_ref()
    }

    /// Is one of these dots, not `seen` yet, among what a full sync under way is going to bring, or to tell that it is dead? It might be put
    /// after its page has passed, and be taken for seen and standing at the end though the page said that it is gone.
    pub fn is_to_bring(&self, partition: Partition, seen: &Context, mut dots: impl Iterator<Item = Dot>) -> bool {
        self.promised(partition).is_some_and(|promise| {
            dots.any(|dot| (promise.seen.contains(dot) || promise.dead.contains(&dot)) && !seen.contains(dot))
        })
    }

    pub fn is_pulling(&self, partition: Partition) -> bool {
        self.pulls.contains_key(&partition)
    }

    pub fn end_pull(&mut self, partition: Partition) {
        self.pulls.remove(&partition);
    }

    /// What every one of these owners is known to have seen.
    pub fn stable(&self, partition: Partition, mine: &Context, others: impl Iterator<Item = NodeId>) -> Context {
        let mut stable = mine.clone();
        for other in others {
            match self.seen.get(&other).and_then(|seen| seen.get(&partition)) {
                Some(theirs) => stable = stable.meet(theirs),
                None => return Context::default(),
            }
        }
        stable
    }

    pub fn seen_by(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        self.seen.get(&peer)?.get(&partition)
    }

    /// What a peer said last, for whoever asks how far apart they are.
    pub fn last_said(&self, peer: NodeId, partition: Partition) -> Option<&Context> {
        self.seen_by(peer, partition).or_else(|| self.withdrawn.get(&(partition, peer)))
    }

    pub fn pulls(&self) -> usize {
        self.pulls.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::id::Incarnation;

    fn upto(counter: u64) -> Context {
        (1..=counter).map(|counter| Dot { incarnation: Incarnation(1), counter }).collect()
    }

    #[test]
    fn who_does_not_answer_is_asked_after_those_who_may() {
        let mut exchange = Exchange::default();
        let (silent, other) = (NodeId(1), NodeId(2));
        for partition in (0..4).map(Partition) {
            exchange.take_report(silent, partition, upto(5), &upto(3));
            exchange.take_report(other, partition, upto(5), &upto(3));
        }
        let mut asked = Vec::new();
        for round in 0..3 {
            let now_us = round * 2 * PULL_TIMEOUT_US;
            exchange.begin_round(now_us);
            exchange.end_round(|_| true, |_| Some(upto(3)));
            while let Some((partition, peer)) = exchange.next_pull(now_us) {
                asked.push(peer);
                if peer == other {
                    exchange.end_pull(partition);
                }
            }
        }
        assert_eq!(asked[..LOG_PULLS_MAX], [silent; LOG_PULLS_MAX]);
        assert!(asked.iter().filter(|peer| **peer == other).count() >= 4, "{asked:?}");
    }

    #[test]
    fn what_is_under_way_is_not_asked_for() {
        let mut exchange = Exchange::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        exchange.take_report(peer, partition, upto(5), &upto(3));
        exchange.end_round(|_| true, |_| Some(upto(5)));
        assert_eq!(exchange.next_pull(0), None, "it came by itself");
        exchange.take_report(peer, partition, upto(9), &upto(7));
        assert_eq!(exchange.next_pull(0), None, "missing for the first time");
        exchange.end_round(|_| true, |_| Some(upto(7)));
        assert_eq!(exchange.next_pull(0), Some((partition, peer)), "missing over two rounds");
    }

    #[test]
    fn a_returned_peer_is_asked_at_once_and_one_pull_a_partition() {
        let mut exchange = Exchange::default();
        exchange.peer_returned(NodeId(2));
        exchange.peer_returned(NodeId(3));
        exchange.take_report(NodeId(2), Partition(0), upto(5), &upto(3));
        exchange.take_report(NodeId(3), Partition(0), upto(6), &upto(3));
        assert_eq!(exchange.next_pull(0), Some((Partition(0), NodeId(2))));
        assert_eq!(exchange.next_pull(0), None);
        exchange.end_pull(Partition(0));
        assert_eq!(exchange.next_pull(0), Some((Partition(0), NodeId(3))));
    }

    #[test]
    fn a_returned_peer_is_listened_to_until_it_can_have_answered() {
        let mut exchange = Exchange::default();
        let peer = NodeId(2);
        exchange.peer_returned(peer);
        exchange.end_all();
        exchange.take_report(peer, Partition(0), upto(5), &upto(3));
        assert_eq!(exchange.next_pull(0), Some((Partition(0), peer)), "it answers the round that was made for it");
        exchange.end_all();
        exchange.take_report(peer, Partition(1), upto(5), &upto(3));
        assert_eq!(exchange.next_pull(0), None, "what it lacks may be under way, as with everybody");
    }

    #[test]
    fn pages_of_the_log_leave_room_for_requests_and_full_syncs_do_not_hold_them_up() {
        let mut exchange = Exchange::default();
        let peer = NodeId(2);
        exchange.peer_returned(peer);
        (0..100).for_each(|partition| exchange.take_report(peer, Partition(partition), upto(5), &upto(3)));
        let pulls = |exchange: &mut Exchange| -> Vec<Partition> {
            std::iter::from_fn(|| exchange.next_pull(0)).map(|(at, _)| at).collect()
        };
        let first = pulls(&mut exchange);
        assert_eq!(first.len(), LOG_PULLS_MAX);
        exchange.end_pull(first[0]);
        assert_eq!(pulls(&mut exchange).len(), 1, "as one ends the next begins");
        for partition in 0..100 {
            exchange.ask_page(Partition(partition), None, 0);
            pulls(&mut exchange);
        }
        assert_eq!(exchange.pulls(), PULLS_MAX);
    }

    #[test]
    fn a_page_is_asked_for_when_it_is_due_the_first_one_too() {
        let mut exchange = Exchange::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        exchange.peer_returned(peer);
        exchange.take_report(peer, partition, upto(5), &upto(3));
        assert_eq!(exchange.next_pull(0), Some((partition, peer)));
        exchange.ask_page(partition, None, 100);
        assert_eq!((exchange.next_page(99), exchange.pages_due_us()), (None, Some(100)));
        assert_eq!((exchange.syncs(0, 0).waiting, exchange.syncs(0, 0).under_way), (0, 1));
        assert_eq!(exchange.next_page(100), Some((peer, partition, None)));
        assert_eq!((exchange.next_page(100), exchange.pages_due_us()), (None, None), "once");

        exchange.begin_full_sync(partition, Promise { seen: upto(5), ..Promise::default() });
        let after = Bytes::from_static(b"row");
        exchange.ask_page(partition, Some(after.clone()), 200);
        assert_eq!((exchange.syncs(0, 0).waiting, exchange.syncs(0, 0).under_way), (0, 1));
        assert!(exchange.expects_page(partition, Some(&after)) && !exchange.expects_page(partition, None));
        assert_eq!(exchange.next_page(200), Some((peer, partition, Some(after))));
    }

    #[test]
    fn a_peer_that_seems_to_lag_is_asked() {
        let mut exchange = Exchange::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        exchange.take_report(peer, partition, upto(0), &upto(0));
        assert!(!exchange.doubts(peer, partition, &upto(0)), "nothing lacks nothing");
        assert!(!exchange.doubts(peer, partition, &upto(5)), "its report may be under way");
        assert!(exchange.doubts(peer, partition, &upto(6)));
        exchange.take_report(peer, partition, upto(6), &upto(8));
        assert!(!exchange.doubts(peer, partition, &upto(8)), "it has what was there a round ago");
        exchange.take_report(peer, partition, upto(8), &upto(8));
        assert!(!exchange.doubts(peer, partition, &upto(8)));
    }

    #[test]
    fn a_peer_that_has_said_nothing_is_asked_even_by_one_that_has_nothing() {
        let mut exchange = Exchange::default();
        let (peer, partition) = (NodeId(2), Partition(0));
        assert!(!exchange.doubts(peer, partition, &upto(0)), "its report may be under way");
        assert!(exchange.doubts(peer, partition, &upto(0)), "it is lost");
        exchange.take_report(peer, partition, upto(3), &upto(0));
        assert!(!exchange.doubts(peer, partition, &upto(0)));
    }

    #[test]
    fn stable_is_what_all_have_said() {
        let mut exchange = Exchange::default();
        exchange.take_report(NodeId(2), Partition(0), upto(5), &upto(9));
        let others = [NodeId(2), NodeId(3)];
        assert!(exchange.stable(Partition(0), &upto(9), others.into_iter()).is_empty(), "one has said nothing yet");
        exchange.take_report(NodeId(3), Partition(0), upto(4), &upto(9));
        assert_eq!(exchange.stable(Partition(0), &upto(9), others.into_iter()), upto(4));
    }

    #[test]
    fn a_page_is_held_up_by_what_its_peer_and_its_own_work_do_not_explain() {
        let (near, far) = (NodeId(2), NodeId(3));
        let mut exchange = Exchange::default();
        [near, far].iter().for_each(|peer| exchange.peer_returned(*peer));
        let mut pull = |peer, asked_us: u64, took_us: u64, work_us| {
            exchange.take_report(peer, Partition(1), upto(1), &upto(0));
            assert_eq!(exchange.next_pull(asked_us), Some((Partition(1), peer)));
            let held_up_us = exchange.held_up_us(Partition(1), asked_us + took_us, work_us);
            exchange.end_pull(Partition(1));
            held_up_us
        };
        assert_eq!(pull(near, 0, 1_000, 0), 0, "nobody knows better yet");
        assert_eq!(pull(far, 10_000, 100_000, 50), 0);
        assert_eq!(pull(near, 200_000, 9_000, 3_000), 5_000);
        assert_eq!(pull(far, 300_000, 101_000, 3_000), 0, "it is only far away");
        assert_eq!(pull(near, 500_000, 500, 0), 0);
        assert_eq!(pull(near, 600_000, 1_000, 0), 500);
    }

    #[test]
    fn a_partition_that_lags_again_and_again_keeps_no_other_waiting() {
        let peer = NodeId(2);
        let mut exchange = Exchange::default();
        exchange.peer_returned(peer);
        let pulled = [(); 4].map(|()| {
            (0..3).for_each(|at| exchange.take_report(peer, Partition(at), upto(1), &upto(0)));
            let (partition, _) = exchange.next_pull(0).expect("all three lag");
            exchange.end_pull(partition);
            partition.0
        });
        assert_eq!(pulled, [0, 1, 2, 0]);
    }

    #[test]
    fn more_is_asked_at_once_of_who_is_far_away_and_a_longer_way_is_learnt() {
        let peer = NodeId(2);
        let mut exchange = Exchange::default();
        exchange.peer_returned(peer);
        (0..100).for_each(|at| exchange.take_report(peer, Partition(at), upto(1), &upto(0)));
        // How many pages were asked for, and for how long the last of them counts as held up.
        let pull_all = |exchange: &mut Exchange, took_us| {
            let asked: Vec<_> = std::iter::from_fn(|| exchange.next_pull(0)).collect();
            let mut held_up_us = 0;
            for (partition, _) in &asked {
                held_up_us = exchange.held_up_us(*partition, took_us, 0);
                exchange.end_pull(*partition);
            }
            (asked.len(), held_up_us)
        };
        assert_eq!(pull_all(&mut exchange, 1_000), (LOG_PULLS_MAX, 0));
        assert_eq!(pull_all(&mut exchange, 5 * FAR_US), (LOG_PULLS_MAX, 5 * FAR_US - 1_000));
        (0..REFRESH_ROUNDS).for_each(|_| exchange.begin_round(0));
        assert_eq!(pull_all(&mut exchange, 5 * FAR_US), (LOG_PULLS_MAX, 5 * FAR_US - 2_000), "it may only be busy");
        (0..6 * REFRESH_ROUNDS).for_each(|_| exchange.begin_round(0));
        assert_eq!(pull_all(&mut exchange, 5 * FAR_US).1, 0);
        assert_eq!(pull_all(&mut exchange, 5 * FAR_US), (LOG_PULLS_MAX + 5, 0));
    }

    #[test]
    fn pulls_from_logs_wait_while_they_rest() {
        let (peer, partitions) = (NodeId(2), [Partition(1), Partition(2)]);
        let mut exchange = Exchange::default();
        exchange.peer_returned(peer);
        for partition in partitions {
            exchange.take_report(peer, partition, upto(1), &upto(0));
        }
        assert_eq!(exchange.next_pull(0), Some((partitions[0], peer)));
        assert_eq!(exchange.pulls_due_us(), None);
        exchange.pull_more(partitions[0]);
        exchange.rest(10, 100);
        exchange.rest(20, 100);
        assert_eq!(
            (exchange.pulls_due_us(), exchange.next_pull(209)),
            (Some(210), None),
            "both have to be made up for"
        );
        assert_eq!(exchange.next_pull(210), Some((partitions[1], peer)), "each in turn");
        assert_eq!((exchange.pulls_due_us(), exchange.next_pull(210)), (None, Some((partitions[0], peer))));
        exchange.rest(300, 100);
        assert_eq!(exchange.pulls_due_us(), None, "nothing waits");
    }
}
