//! The change feed, with a consumer that keeps a mirror.

use super::*;
use crate::data::failure::ErrorKind;
use crate::data::id::{Namespace, Partition, StoreId};
use crate::data::op::RequestError;
use crate::node::feed::Call;
use crate::wire::feed::{Changes, Query};
use crate::wire::feed_cursor::Cursor;

const HOUR_US: u64 = 3_600_000_000;

struct Consumer {
    node: usize,
    query: Query,
    mirror: BTreeMap<String, Reply>,
    resets: usize,
}

impl Consumer {
    fn new(cursor: &str) -> Self {
        Self { node: 0, query: Query { count: 4, ..Query::new(cursor, 2_000_000) }, mirror: BTreeMap::new(), resets: 0 }
    }

    fn from_now(cluster: &mut Cluster) -> Self {
        let mut consumer = Self::new("$");
        assert!(consumer.page(cluster).unwrap().is_empty());
        consumer
    }

    fn page(&mut self, cluster: &mut Cluster) -> Result<Changes, RequestError> {
        let mut call = Call::new(&self.query, &cluster.view)?;
        while let Some(round) = call.next_round() {
            let until_us = cluster.now.mono_us + round.timeout_us;
            cluster.deliver(self.node, Event::Feed { ticket: 0, round });
            while cluster.pages.is_empty() {
                assert!(cluster.now.mono_us < until_us, "a round ends by its deadline");
                cluster.tick(10);
            }
            call.accept(cluster.pages.drain(..).map(Ok).collect());
        }
        let changes = call.finish()?;
        assert!(changes.keys.len() <= self.query.count as usize);
        let is_reset =
            |key: &str| changes.resets.iter().any(|it| it.contains(&crate::ring::slot::slot(key.as_bytes())));
        self.mirror.retain(|key, _| !is_reset(key));
        for key in changes.keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()) {
            match cluster.run(self.node, &key, Op::Get) {
                Reply::Value(None) => self.mirror.remove(&key),
                value => self.mirror.insert(key, value),
            };
        }
        self.resets += changes.resets.len();
        self.query.cursor.clone_from(&changes.cursor);
        Ok(changes)
    }

    fn catch_up(&mut self, cluster: &mut Cluster) {
        cluster.wait(4);
        assert!((0..100).any(|_| self.page(cluster).unwrap().caught_up));
    }
}

/// Writes `value` to `count` keys, and returns their mirror.
fn fill(cluster: &mut Cluster, count: usize, value: &str) -> BTreeMap<String, Reply> {
    let mut mirror = BTreeMap::new();
    for key in (0..count).map(|number| format!("k{number}")) {
        cluster.run(0, &key, put(value));
        mirror.insert(key, text(value));
    }
    mirror
}

fn configured(change: impl Fn(&mut ShardOptions)) -> Cluster {
    let mut cluster = Cluster::new();
    for node in 0..3 {
        let mut options = ShardOptions::new(cluster.nodes[node].0);
        change(&mut options);
        cluster.nodes[node] = cluster.boot(options);
    }
    cluster.wait(5);
    cluster
}

/// Checks that `is_right` holds without the bug, and fails with it.
fn detects(bug: InjectedBug, is_right: impl Fn(&mut Cluster) -> bool) {
    let run = |planted: InjectedBug| is_right(&mut configured(|options| options.planted = planted));
    assert_eq!([InjectedBug::None, bug].map(run), [true, false]);
}

#[test]
fn short_pages_list_every_write_and_delete() {
    detects(InjectedBug::PartialPagesPassed, |cluster| {
        let mut consumer = Consumer::from_now(cluster);
        let mut expected = fill(cluster, 20, "v");
        consumer.catch_up(cluster);
        cluster.run(1, "k0", Op::Delete);
        expected.remove("k0");
        consumer.catch_up(cluster);
        consumer.mirror == expected && consumer.resets == 0
    });
}

#[test]
fn a_consumer_that_lags_delays_no_trim_and_is_reset() {
    detects(InjectedBug::LogStartIgnored, |cluster| {
        let mut consumer = Consumer::from_now(cluster);
        let expected = fill(cluster, 20, "v");
        cluster.wait(30);
        assert_eq!(cluster.nodes[0].1.status().log_entries, 0);
        consumer.catch_up(cluster);
        consumer.mirror == expected && consumer.resets == 1
    });
}

#[test]
fn a_write_behind_a_running_listing_is_listed() {
    detects(InjectedBug::DotsTakenAfterListing, |cluster| {
        let mut consumer = Consumer::new("0");
        fill(cluster, 20, "old");
        cluster.wait(4);
        assert!(!consumer.page(cluster).unwrap().caught_up);
        let expected = fill(cluster, 20, "new");
        consumer.catch_up(cluster);
        consumer.mirror == expected && consumer.resets == 1
    });
}

#[test]
fn a_listing_ends_although_new_changes_fill_half_of_each_page() {
    for partitions in [1, 8] {
        let (cluster, mut consumer) = (&mut Cluster::of(&["z"; 3], partitions), Consumer::new("0"));
        cluster.nodes.iter_mut().for_each(|(_, shard, _)| shard.retain_log(HOUR_US));
        let expected = fill(cluster, 20, "v");
        assert!((0..40).any(|_| {
            fill(cluster, 2, "v");
            cluster.wait(4);
            consumer.page(cluster).unwrap().caught_up
        }));
        assert_eq!(consumer.mirror, expected);
    }
}

#[test]
fn a_minority_lists_nothing_until_a_quorum_read_includes_its_writes() {
    detects(InjectedBug::MinorityDotsListed, |cluster| {
        let mut consumer = Consumer::from_now(cluster);
        cluster.isolate(Some(0));
        let expected = fill(cluster, 2, "v");
        let is_refused = matches!(consumer.page(cluster), Err(RequestError::Unavailable { .. }));
        assert_eq!(cluster.run(1, "k0", Op::Get), Reply::Value(None));
        cluster.isolate(None);
        consumer.catch_up(cluster);
        is_refused && consumer.mirror == expected && consumer.resets == 0
    });
}

#[test]
fn the_feed_passes_an_owner_that_is_silent_or_down() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    cluster.cut.insert((0, 2));
    for value in ["a", "b", "c", "d"] {
        if value == "d" {
            cluster.isolate(Some(2));
        }
        let expected = fill(cluster, 3, value);
        consumer.catch_up(cluster);
        assert_eq!((&consumer.mirror, consumer.resets), (&expected, 0));
    }
}

#[test]
fn one_owner_with_a_log_prevents_a_reset_and_retries_ignore_that_log() {
    let cluster = &mut Cluster::new();
    cluster.nodes[2].1.retain_log(90_000_000);
    let mut consumer = Consumer::from_now(cluster);
    let request = cluster.request("k0", put("first"), Consistency::default());
    let op_id = request.op_id.unwrap();
    cluster.call(0, request, Terms::default()).0.result.unwrap();
    let expected = fill(cluster, 20, "v");
    cluster.wait(30);
    let (_, shard, store) = &mut cluster.nodes[2];
    let rows = shard.replica_mut().op_rows(&Overlay::new(&*store as &dyn Storage), Partition(0), op_id).unwrap();
    assert!(rows.unwrap_or_default().is_empty());
    cluster.wait(50);
    consumer.catch_up(cluster);
    assert_eq!((consumer.mirror, consumer.resets), (expected, 0));
    cluster.wait(60);
    assert_eq!(cluster.nodes[2].1.status().log_entries, 0);
}

#[test]
fn a_full_log_gives_up_retained_entries_before_those_of_an_absent_owner() {
    let cluster = &mut configured(|options| options.log_entries_max = 100);
    cluster.nodes.iter_mut().for_each(|(_, shard, _)| shard.retain_log(HOUR_US));
    fill(cluster, 80, "old");
    cluster.wait(30);
    assert_eq!(cluster.nodes[0].1.status().log_entries, 80);
    cluster.isolate(Some(2));
    fill(cluster, 70, "new");
    cluster.wait(40);
    assert_eq!((cluster.nodes[0].1.status().log_entries, cluster.count("logs_too_long_total")), (70, 0));
}

#[test]
fn the_loss_of_listed_writes_resets_their_partition() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    fill(cluster, 3, "v");
    consumer.catch_up(cluster);
    (0..3).for_each(|node| cluster.wipe(node));
    consumer.catch_up(cluster);
    assert_eq!((consumer.mirror.len(), consumer.resets), (0, 1));
}

/// Gives each of `nodes` an empty store with a new ID, all at once.
fn replace_disks(cluster: &mut Cluster, nodes: std::ops::Range<usize>) {
    for node in nodes {
        let (id, store) = (cluster.nodes[node].0, StoreId(cluster.now.mono_us + node as u64));
        cluster.view = cluster.view.with_store(id, store);
        cluster.nodes[node] = cluster.boot(ShardOptions { store, ..ShardOptions::new(id) });
    }
    cluster.isolate(None);
    cluster.wait(5);
}

fn with_replicas(replicas: usize) -> Cluster {
    let (mut cluster, mut members) = (Cluster::new(), layout(replicas as u8, &["n1", "n2", "n3"][..replicas]));
    members.partitions = 1;
    cluster.view = View::of_record(&Record { epoch: 1, ..Record::first(members) }).all_up();
    cluster.nodes = cluster.view.owners(Partition(0)).map(|id| cluster.boot(ShardOptions::new(id))).collect();
    replace_disks(&mut cluster, 0..replicas);
    cluster
}

/// Restarts every node with its store ID, and with the same incarnation each time.
fn restart_all(cluster: &mut Cluster, planted: InjectedBug) {
    for (id, shard, store) in &mut cluster.nodes {
        let options = ShardOptions { store: cluster.view.store_of(*id), planted, ..ShardOptions::new(*id) };
        let (view, mut overlay) = (Arc::new(cluster.view.clone()), Overlay::new(&*store as &dyn Storage));
        *shard = Shard::start(options, view, Incarnation(id.0), cluster.now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
    }
}

#[test]
fn a_rollback_to_disk_snapshots_resets_a_cursor_and_a_restart_does_not() {
    // The longer pause lets the owners trim their logs.
    for (replicas, pause) in [(1, 0), (1, 30), (2, 0), (3, 0), (3, 30)] {
        let run = |bug: InjectedBug| {
            let cluster = &mut with_replicas(replicas);
            let mut consumer = Consumer::from_now(cluster);
            cluster.serially(0, put("old")).unwrap();
            consumer.catch_up(cluster);
            let snapshots: Vec<Counting> = (0..replicas).map(|node| cluster.copy_disk(node)).collect();
            cluster.serially(0, put("lost")).unwrap();
            consumer.catch_up(cluster);
            cluster.wait(pause);
            restart_all(cluster, bug);
            consumer.catch_up(cluster);
            assert_eq!((&consumer.mirror["k"], consumer.resets), (&text("lost"), 0));

            for (node, snapshot) in cluster.nodes.iter_mut().zip(snapshots) {
                node.2 = snapshot;
            }
            restart_all(cluster, bug);
            cluster.wait(5);
            cluster.serially(0, put("new")).unwrap();
            cluster.wait(pause);
            consumer.catch_up(cluster);
            (consumer.mirror["k"] == text("new"), consumer.resets)
        };
        let results = [InjectedBug::None, InjectedBug::FingerprintsIgnored].map(run);
        assert_eq!(results, [(true, 1), (false, 0)], "{replicas} replicas, {pause} s");
    }
}

#[test]
fn an_old_disk_beside_an_absent_owner_hides_no_serial_write() {
    for (absent, old) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        for (is_absent_early, pause) in [(false, 0), (false, 30), (true, 0), (true, 30)] {
            let (cluster, sound) = (&mut Cluster::new(), 3 - absent - old);
            let mut consumer = Consumer { node: sound, ..Consumer::from_now(cluster) };
            let write = |cluster: &mut Cluster, key: &str| {
                cluster.run_with(sound, key, put("v"), super::serial::serial()).0.result.is_ok()
            };
            assert!(write(cluster, "first"));
            let snapshot = cluster.copy_disk(old);
            cluster.isolate(is_absent_early.then_some(absent));
            assert!(write(cluster, "forgotten"));
            consumer.catch_up(cluster);
            cluster.wait(pause);

            cluster.isolate(Some(absent));
            cluster.nodes[old].2 = snapshot;
            cluster.restart(old);
            cluster.wait(3);
            // A disk that is exposed as old stops serial commands until the absent owner returns.
            let has_written = write(cluster, "new");
            cluster.isolate(None);
            assert!(has_written || write(cluster, "new"));
            consumer.catch_up(cluster);
            let keys = Vec::from_iter(consumer.mirror.keys());
            assert_eq!(keys, ["first", "forgotten", "new"], "{absent} {old} {is_absent_early} {pause}");
        }
    }
}

#[test]
fn serial_positions_reset_a_cursor_only_if_all_their_disks_are_lost() {
    for replicas in 1..=3_usize {
        let cluster = &mut with_replicas(replicas);
        let mut consumer = Consumer::from_now(cluster);
        cluster.run_with(0, "lost", put("v"), super::serial::serial()).0.result.unwrap();
        consumer.catch_up(cluster);
        let mut late = Consumer::from_now(cluster);

        restart_all(cluster, InjectedBug::None);
        late.catch_up(cluster);
        for node in (0..replicas).filter(|_| replicas > 1) {
            replace_disks(cluster, node..node + 1);
            // The order of the owners changes, so one of these calls asks the new disk first.
            (0..20).for_each(|_| consumer.catch_up(cluster));
        }
        assert_eq!((consumer.mirror.len(), consumer.resets, late.resets), (1, 0, 0), "{replicas} replicas");

        replace_disks(cluster, 0..replicas);
        cluster.serially(0, put("new")).unwrap();
        let expected = BTreeMap::from([("k".to_string(), text("new"))]);
        for mut reader in [consumer, late] {
            reader.catch_up(cluster);
            assert_eq!((&reader.mirror, reader.resets), (&expected, 1), "{replicas} replicas");
        }
    }
}

#[test]
fn shards_divide_the_keys_and_a_cursor_belongs_to_its_filter() {
    let cluster = &mut Cluster::of(&["z"; 5], 8);
    let expected = fill(cluster, 30, "v");
    let mut consumers = [0, 1, 2].map(|shard| {
        let mut consumer = Consumer { node: 4, ..Consumer::new("0") };
        consumer.query.shard = (shard, 3);
        consumer.catch_up(cluster);
        consumer
    });
    let mut keys: Vec<&String> = consumers.iter().flat_map(|consumer| consumer.mirror.keys()).collect();
    keys.sort();
    assert!(keys.into_iter().eq(expected.keys()));

    let consumer = &mut consumers[0];
    (consumer.query.shard, consumer.query.prefix) = ((0, 1), "k1".into());
    consumer.catch_up(cluster);
    assert_eq!(consumer.mirror.len(), 11);
    consumer.query.namespace = Namespace(1);
    consumer.catch_up(cluster);
    fill(cluster, 30, "w");
    consumer.catch_up(cluster);
    assert!(consumer.mirror.is_empty());

    consumer.query.shard = (0, 9);
    assert_eq!(consumer.page(cluster).unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[test]
fn a_recovery_resets_a_cursor_and_another_epoch_does_not() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    for (epoch, resets) in [(2, 0), (2 + crate::ring::recovery::EPOCH_LEAP, 1)] {
        let record = Record { epoch, ..Record::first((*cluster.view.layout).clone()) };
        cluster.view = View::of_record(&record).all_up();
        cluster.isolate(None);
        consumer.catch_up(cluster);
        assert_eq!(consumer.resets, resets);
    }
}

#[test]
fn a_short_page_passes_many_writes_outside_its_filter() {
    let (cluster, mut consumer) = (&mut Cluster::new(), Consumer::new("$"));
    consumer.query.prefix = "k".into();
    consumer.page(cluster).unwrap();
    for _ in 0..400 {
        cluster.run(0, "other", put("v"));
    }
    cluster.wait(4);
    assert!(consumer.page(cluster).unwrap().caught_up);
    // A long round now finds more keys than the reply can take.
    for _ in 0..30 {
        cluster.run(0, "other", put("v"));
    }
    let expected = fill(cluster, 20, "v");
    consumer.catch_up(cluster);
    assert_eq!((consumer.mirror, consumer.resets), (expected, 0));
}

fn keeping_bytes(bytes: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.nodes.iter_mut().for_each(|(_, shard, _)| shard.retain_log_bytes(bytes));
    cluster.wait(2);
    cluster
}

#[test]
fn a_log_that_is_kept_by_size_serves_a_late_consumer_and_delays_no_collection() {
    let cluster = &mut keeping_bytes(1 << 20);
    let mut consumer = Consumer::from_now(cluster);
    let mut expected = fill(cluster, 150, "v");
    cluster.run(0, "k0", Op::Delete);
    expected.remove("k0");
    assert!(cluster.nodes[0].1.status().garbage > 0);
    cluster.wait(300);
    let status = cluster.nodes[0].1.status();
    assert!(status.garbage == 0 && status.log_entries > 150, "{status:?}");
    consumer.catch_up(cluster);
    assert_eq!((consumer.mirror, consumer.resets), (expected, 0));

    cluster.skip_ms(HOUR_US / 1_000);
    cluster.wait(30);
    assert_eq!(cluster.nodes[0].1.status().log_entries, 0);
}

#[test]
fn a_log_keeps_its_size_under_light_load_and_nothing_under_heavy_load() {
    const BYTES: u64 = 16_000;
    let cluster = &mut keeping_bytes(BYTES);
    let mut run = |writes_per_second: usize, seconds: usize| {
        for _ in 0..seconds {
            fill(cluster, writes_per_second, "v");
            cluster.wait(1);
        }
        let replica = cluster.nodes[0].1.replica_mut();
        (replica.log_bytes(), replica.log_entries)
    };
    let (bytes, _) = run(2, 500);
    assert!((BYTES * 9 / 10..BYTES * 3 / 2).contains(&bytes), "{bytes}");
    // Replication trims an entry within 25 seconds, before it would leave its log record.
    let (_, entries) = run(8, 100);
    assert!(entries <= 8 * 25, "{entries}");
}

#[test]
fn an_idle_call_asks_no_partition_and_reads_nothing() {
    for (nodes, absent) in [(3, None), (5, None), (5, Some(4_usize))] {
        let cluster = &mut Cluster::of(&["z"; 5][..nodes], 8);
        let mut consumer = Consumer::from_now(cluster);
        fill(cluster, 20, "old");
        cluster.serially(0, put("v")).unwrap();
        if let Some(absent) = absent {
            cluster.view = cluster.view.with_up(cluster.nodes[absent].0, false);
        }
        consumer.catch_up(cluster);
        consumer.page(cluster).unwrap();
        let (cursor, questions) = (consumer.query.cursor.clone(), cluster.count("feed_questions_total"));
        cluster.take_reads();
        let page = consumer.page(cluster).unwrap();
        assert!(page.caught_up && page.is_empty() && page.cursor == cursor);
        assert_eq!((cluster.count("feed_questions_total"), cluster.take_reads()), (questions, 0));

        cluster.run(0, "k0", put("new"));
        consumer.catch_up(cluster);
        assert_eq!((&consumer.mirror["k0"], consumer.resets), (&text("new"), 0));
    }
}

#[test]
fn a_survey_does_not_trust_an_owner_that_has_missed_a_write() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    cluster.lagging = Some(0);
    let request = cluster.request("k0", put("v"), own_quorum());
    cluster.call(1, request, Terms::default()).0.result.unwrap();
    cluster.wait(4);
    assert_eq!(consumer.page(cluster).unwrap().keys, ["k0"]);
}

/// Restarts every node with a new incarnation, as after a crash of all nodes.
fn crash_all(cluster: &mut Cluster) {
    for (id, shard, store) in &mut cluster.nodes {
        let options = ShardOptions { tail_lost: true, ..ShardOptions::new(*id) };
        let (view, mut overlay) = (Arc::new(cluster.view.clone()), Overlay::new(&*store as &dyn Storage));
        let incarnation = Incarnation(id.0 ^ cluster.now.mono_us);
        *shard = Shard::start(options, view, incarnation, cluster.now, &mut overlay).unwrap();
        store.commit(&overlay.into_batch(), false).unwrap();
    }
    cluster.wait(5);
}

/// Lets every node write `value` to the same `count` keys, and returns their mirror.
fn fill_from_all(cluster: &mut Cluster, count: usize, value: &str) -> BTreeMap<String, Reply> {
    let keys = Vec::from_iter((0..count).map(|number| format!("k{number}")));
    for key in &keys {
        for node in 0..3 {
            let request = cluster.request(key, put(value), own_quorum());
            cluster.call(node, request, Terms::default()).0.result.unwrap();
        }
    }
    keys.into_iter().map(|key| (key, text(value))).collect()
}

fn ended_in(consumer: &Consumer) -> usize {
    Cursor::decode(&consumer.query.cursor).unwrap().ended.len()
}

#[test]
fn a_crash_of_all_nodes_adds_nothing_to_the_positions_of_a_cursor() {
    let cluster = &mut Cluster::of(&["z"; 3], 16);
    let (mut consumer, mut first_bytes) = (Consumer::from_now(cluster), None);
    consumer.query.count = 100;
    for crashes in 0..4_usize {
        let expected = fill_from_all(cluster, 40, &crashes.to_string());
        // The consumer lists these writes only after their incarnations have ended.
        crash_all(cluster);
        consumer.catch_up(cluster);
        assert_eq!((&consumer.mirror, consumer.resets), (&expected, 0));
        for reader in [&consumer, &Consumer::from_now(cluster)] {
            assert_eq!(ended_in(reader), 3 * (crashes + 1));
            // Each ended incarnation is named once, in at most nine bytes.
            let bytes = reader.query.cursor.len() - 12 * ended_in(reader);
            assert!(bytes <= *first_bytes.get_or_insert(bytes), "{bytes} after {first_bytes:?}");
        }
        let questions = cluster.count("feed_questions_total");
        assert!(consumer.page(cluster).unwrap().caught_up);
        assert_eq!(cluster.count("feed_questions_total"), questions);
    }
}

#[test]
fn a_rollback_of_all_disks_resets_a_folded_cursor_unless_it_loses_nothing() {
    // The disks are copied before, amid and after the last writes of the folded incarnations.
    for (copied_after, resets) in [(0, 1_usize), (1, 1), (2, 0)] {
        for pause in [0, 30] {
            let cluster = &mut Cluster::new();
            let (mut consumer, mut copies) = (Consumer::from_now(cluster), Vec::new());
            for writes in 0..=2 {
                if writes > 0 {
                    fill_from_all(cluster, writes, "old");
                }
                consumer.catch_up(cluster);
                if writes == copied_after {
                    copies = Vec::from_iter((0..3).map(|node| cluster.copy_disk(node)));
                }
            }
            crash_all(cluster);
            consumer.catch_up(cluster);
            assert_eq!((ended_in(&consumer), consumer.resets), (3, 0));

            cluster.nodes.iter_mut().zip(copies).for_each(|(node, copy)| node.2 = copy);
            crash_all(cluster);
            // The nodes write more than the rollback has lost, so a count of the dots would not reveal it.
            (0..4).for_each(|_| drop(fill_from_all(cluster, 1, "new")));
            // Only a consumer that must be reset anyway may lag beyond the log.
            cluster.wait(pause * resets as u64);
            consumer.catch_up(cluster);
            let mut expected = BTreeMap::from([("k0".to_string(), text("new"))]);
            expected.extend((copied_after == 2).then(|| ("k1".to_string(), text("old"))));
            assert_eq!((&consumer.mirror, consumer.resets), (&expected, resets), "{copied_after} {pause}");
        }
    }
}

#[test]
fn a_folded_incarnation_that_writes_again_causes_one_reset() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    restart_all(cluster, InjectedBug::None);
    cluster.wait(5);
    fill_from_all(cluster, 1, "old");
    crash_all(cluster);
    consumer.catch_up(cluster);
    assert_eq!(ended_in(&consumer), 3);

    restart_all(cluster, InjectedBug::None);
    cluster.wait(5);
    for value in ["a", "b"] {
        let expected = fill_from_all(cluster, 2, value);
        consumer.catch_up(cluster);
        assert_eq!((&consumer.mirror, consumer.resets), (&expected, 1));
    }
}

#[test]
fn the_incarnation_of_an_absent_member_is_not_folded() {
    let cluster = &mut Cluster::new();
    let mut consumer = Consumer::from_now(cluster);
    fill_from_all(cluster, 1, "old");
    let whole = cluster.view.clone();
    cluster.view = whole.with_up(cluster.nodes[2].0, false);
    consumer.catch_up(cluster);
    assert_eq!(ended_in(&consumer), 0);
    cluster.view = whole;
    let expected = fill_from_all(cluster, 1, "new");
    consumer.catch_up(cluster);
    assert_eq!((consumer.mirror, consumer.resets), (expected, 0));
}
