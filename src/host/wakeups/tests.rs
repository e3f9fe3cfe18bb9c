//! Tests of the waiters of one node, and of wake-ups between nodes.

use futures_util::FutureExt;

use super::*;
use crate::ring::record::tests::finalized;

#[test]
fn only_the_oldest_waiter_polls_or_wakes_and_it_passes_an_unused_wake_up_on() {
    let wakeups = Arc::<Wakeups>::default();
    let [mut first, mut second] = [[1, 2], [2, 3]].map(|hashes| wakeups.join(hashes.into()));
    first.unchecked.clear();
    second.unchecked.clear();
    second.poll();
    assert_eq!(second.unchecked, [3].into());
    wakeups.record_writes(&[2], 0);
    assert!(second.woken().now_or_never().is_none());
    drop(first);
    assert!(second.woken().now_or_never().is_some());
    assert_eq!(second.unchecked, [2, 3].into());
    drop(second);
    assert!(!wakeups.is_used.load(Ordering::SeqCst));
}

#[test]
fn a_new_waiter_skips_a_key_that_was_empty_within_a_second_and_since_its_last_write() {
    let wakeups = Arc::<Wakeups>::default();
    let mut first = wakeups.join([1, 2, 3, 4].into());
    wakeups.take_due(&first, 0);
    for hash in [1, 2, 3, 4] {
        first.begin_read(hash, 0);
        wakeups.record_writes(&[2], 0);
        first.end_read(hash, 0, hash != 4);
    }
    first.unchecked.clear();
    drop(first);
    wakeups.record_writes(&[3], 0);
    let unchecked = [EMPTY_US - 1, EMPTY_US].map(|now_us| {
        let mut next = wakeups.join([1, 2, 3, 4].into());
        next.skip_empty_keys(now_us);
        std::mem::take(&mut next.unchecked)
    });
    assert_eq!(unchecked, [[2, 3, 4].into(), [1, 2, 3, 4].into()]);
}

#[test]
fn an_announcement_is_shared_renewed_and_forgotten() {
    let (waiting, writing, peer) = (Arc::<Wakeups>::default(), Wakeups::default(), NodeId(7));
    let due = [0, 1, RENEW_US].map(|now_us| waiting.take_due(&waiting.join([1].into()), now_us).len());
    assert_eq!(due, [1, 0, 1]);
    assert_eq!(writing.record_interest(peer, vec![1], 0), [1]);
    assert!(writing.record_interest(peer, vec![1], RENEW_US).is_empty());
    let remembered = [LEASE_US, 2 * LEASE_US].map(|now_us| {
        writing.record_writes(&[1], now_us);
        writing.is_used()
    });
    assert_eq!(remembered, [true, false]);
}

const KEY: u64 = 1;
const NODES: usize = 6;

/// Nodes that have all announced `KEY`. Each has at most one waiter.
struct Cluster {
    view: View,
    nodes: Vec<(NodeId, Arc<Wakeups>, Option<Place>)>,
    transit: Arc<Mutex<Vec<(NodeId, RelayMessage)>>>,
}

impl Cluster {
    fn new() -> Self {
        let view = View::of_record(&finalized(3, &["a", "b", "c", "d", "e", "f"])).all_up();
        let transit = Arc::<Mutex<Vec<_>>>::default();
        let start = |me: NodeId| {
            let transit = transit.clone();
            let send = move |to, message| lock(&transit).push((to, message));
            let wakeups = Arc::new(Wakeups::new(me, Arc::new(view.clone()), send));
            view.peers_of(me).for_each(|peer| drop(wakeups.record_interest(peer.id, vec![KEY], 0)));
            (me, wakeups, None)
        };
        let nodes = view.members().map(|member| start(member.id)).collect();
        Self { view, nodes, transit }
    }

    fn wait_on(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for at in nodes {
            let (_, wakeups, place) = &mut self.nodes[at];
            place.get_or_insert_with(|| wakeups.join([KEY].into())).unchecked.clear();
        }
    }

    /// Gives a node a waiting reader of `group`, unless it has a waiter, and announces the group to its peers.
    fn wait_in_group(&mut self, at: usize, group: &str) {
        let group = Some(group.as_bytes());
        let (me, wakeups, place) = &mut self.nodes[at];
        place.get_or_insert_with(|| wakeups.join_streams([KEY].into_iter(), group)).unchecked.clear();
        let me = *me;
        for (_, peer, _) in self.nodes.iter().filter(|(id, ..)| *id != me) {
            peer.record_interest(me, vec![stream_hash(KEY, group)], 0);
        }
    }

    /// Pushes jobs through the first node. Returns the nodes that took one, and the number of reads.
    fn push(&mut self, jobs: usize) -> (Vec<usize>, usize) {
        let (mut takers, mut reads) = (Vec::new(), 0);
        self.nodes[0].1.record_writes(&[KEY], 0);
        loop {
            for (at, (.., waiter)) in self.nodes.iter_mut().enumerate() {
                let Some(place) = waiter else { continue };
                if place.woken().now_or_never().is_some() {
                    reads += 1;
                    if takers.len() < jobs {
                        takers.push(at);
                        *waiter = None;
                    } else {
                        place.unchecked.clear();
                    }
                }
            }
            let Some((to, message)) = lock(&self.transit).pop() else { return (takers, reads) };
            assert!(self.view.is_up(to), "a wake-up went to a node that is down");
            let wakeups = &self.nodes.iter().find(|(id, ..)| *id == to).unwrap().1;
            match message {
                RelayMessage::WakeInTurn(wake_ups) => wakeups.wake_in_turn(&wake_ups),
                RelayMessage::Wake(hashes) => wakeups.wake(&hashes),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn a_job_wakes_two_waiters_and_jobs_spread_over_the_nodes() {
    let (mut cluster, mut all_takers) = (Cluster::new(), BTreeSet::new());
    for _ in 0..100 {
        cluster.wait_on(0..NODES);
        let (takers, reads) = cluster.push(1);
        assert_eq!((takers.len(), reads), (1, 2));
        all_takers.extend(takers);
    }
    assert_eq!(all_takers.len(), NODES);
}

#[test]
fn one_push_of_many_jobs_reaches_every_waiter_past_nodes_that_have_none_or_are_down() {
    let mut cluster = Cluster::new();
    cluster.view = cluster.view.with_up(cluster.nodes[5].0, false);
    cluster.nodes.iter().for_each(|(_, wakeups, _)| wakeups.set_view(Arc::new(cluster.view.clone())));
    for waiting in (0..1 << 5).map(|bits| (0..5).filter(|at| bits >> at & 1 == 1).collect::<Vec<usize>>()) {
        cluster.wait_on(waiting.clone());
        let (mut takers, _) = cluster.push(10);
        takers.sort_unstable();
        assert_eq!(takers, waiting);
        assert!(cluster.nodes.iter().all(|(_, wakeups, _)| lock(&wakeups.table).held.is_empty()));
    }
}

#[test]
fn an_entry_wakes_every_reader_and_one_waiter_of_each_group_which_wakes_the_next() {
    let wakeups = Arc::<Wakeups>::default();
    let groups = [None, Some("a"), Some("b"), Some("a"), Some("b"), None];
    let mut places = Vec::from(groups.map(|group| wakeups.join_streams([KEY].into_iter(), group.map(str::as_bytes))));
    places.push(wakeups.join([KEY].into()));
    let woken = |places: &mut [Place]| Vec::from_iter(places.iter_mut().map(|it| it.woken().now_or_never().is_some()));
    wakeups.record_writes(&[KEY], 0);
    assert_eq!(woken(&mut places), [true, true, true, false, false, true, true]);
    places.drain(..2).for_each(drop);
    assert_eq!(woken(&mut places), [false, true, false, false, false]);
}

#[test]
fn an_entry_wakes_every_node_even_if_no_reader_finds_anything() {
    let mut cluster = Cluster::new();
    let writer = cluster.nodes[0].1.clone();
    for (id, wakeups, place) in &mut cluster.nodes[1..] {
        *place = Some(wakeups.join_streams([KEY].into_iter(), None));
        writer.record_interest(*id, vec![stream_hash(KEY, None)], 0);
    }
    assert_eq!(cluster.push(0).1, NODES - 1);
}

#[test]
fn the_entries_of_a_group_spread_over_the_nodes() {
    let (mut cluster, mut taken) = (Cluster::new(), [0_usize; NODES]);
    for _ in 0..100 * NODES {
        (0..NODES).for_each(|at| cluster.wait_in_group(at, "g"));
        let (takers, reads) = cluster.push(1);
        assert_eq!((takers.len(), reads), (1, 2));
        taken[takers[0]] += 1;
    }
    assert!(taken.iter().all(|count| *count > 50), "{taken:?}");
}

#[test]
fn each_group_has_its_own_wake_up_which_passes_nodes_whose_readers_have_left() {
    let mut cluster = Cluster::new();
    for bits in (0..1_u32 << NODES).rev() {
        let waiting: Vec<usize> = (0..NODES).filter(|at| (bits >> at) & 1 == 1).collect();
        waiting.iter().for_each(|at| cluster.wait_in_group(*at, ["a", "b"][at % 2]));
        let groups: BTreeSet<usize> = waiting.iter().map(|at| at % 2).collect();
        assert_eq!(cluster.push(0).1, groups.len());
        let (mut takers, _) = cluster.push(NODES);
        takers.sort_unstable();
        assert_eq!(takers, waiting);
    }
}
