//! Keyspace events: one for each change and each expiry, and none for what has not happened.

use super::serial::{increment, typed_writes};
use super::*;
use crate::data::attempt::Attempt;
use crate::data::notification::Notified;
use crate::data::op::DeadlineCondition;
use crate::data::terms::UnitAction;

impl Cluster {
    /// Gives every node this setting, which takes three seconds.
    pub(super) fn notifying(mut self, letters: &str) -> Self {
        let (notified, first) =
            (Notified::parse(letters.as_bytes()).unwrap(), Record::first((*self.view.layout).clone()));
        self.view = View::of_record(&Record { epoch: 1, notified, ..first }).all_up();
        self.isolate(None);
        self
    }

    pub(super) fn take_notices(&mut self) -> String {
        std::mem::take(&mut self.notices).join(" ")
    }

    fn notices_within(&mut self, seconds: u64) -> String {
        self.wait(seconds);
        self.take_notices()
    }
}

fn expire(cluster: &mut Cluster, key: &str, ttl_ms: u64) {
    let op = Op::SetDeadline { at_ms: Some(cluster.now.wall_ms + ttl_ms), condition: DeadlineCondition::Always };
    assert_eq!(cluster.run(1, key, op), Reply::Bool(true));
}

#[test]
fn a_change_has_one_event_whichever_node_receives_it() {
    let mut cluster = Cluster::of(&["z"; 4], 1).notifying("EA");
    let events = ["set", "incrby", "sadd", "hset", "hincrby", "set", "set", "zadd", "rpush"];
    for node in 0..4 {
        for (number, ((write, read), event)) in typed_writes().into_iter().zip(events).enumerate() {
            for op in [write, read, Op::Delete, Op::Delete] {
                cluster.run(node, &format!("{node}:{number}"), op);
            }
            assert_eq!(cluster.take_notices(), format!("{event} del"));
        }
    }
}

#[test]
fn an_event_waits_for_the_write_level_and_a_retry_repeats_none() {
    // The longer delay turns a light write into an ordinary one.
    for delay_us in [30_000, 70_000] {
        let mut cluster = Cluster { delay_us, remember: true, ..Cluster::of(&["a", "b", "c"], 1).notifying("EA") };
        let request = cluster.request("k", put("v"), Consistency::default());
        let ticket = cluster.submit(0, request.clone(), Terms::default());
        assert_eq!(cluster.take_notices(), "");
        cluster.answer(ticket).0.result.unwrap();
        assert_eq!(cluster.take_notices(), "set");
        cluster.call(1, Request { attempt: Attempt::Retry, ..request }, Terms::default()).0.result.unwrap();
        assert_eq!(cluster.take_notices(), "");
    }
}

#[test]
fn a_serial_unit_has_events_only_at_its_commit() {
    let mut cluster = Cluster::new().notifying("EA");
    for (end, events) in [(UnitAction::Abort, ""), (UnitAction::Commit, "incrby")] {
        cluster.unit_step(UnitAction::Begin(Vec::new()), "k", Op::Exists).unwrap();
        cluster.unit_step(UnitAction::Run, "k", increment()).unwrap();
        assert_eq!(cluster.take_notices(), "");
        cluster.unit_step(end, "k", Op::Exists).unwrap();
        assert_eq!(cluster.take_notices(), events);
    }
}

#[test]
fn a_key_of_any_type_expires_once_unless_it_was_deleted_or_extended() {
    for (write, _) in typed_writes() {
        let mut cluster = Cluster::new().notifying("Ex");
        for key in ["kept", "deleted", "extended", "shortened", "ended"] {
            cluster.run(2, key, write.clone());
            expire(&mut cluster, key, 40_200);
        }
        cluster.run(2, "deleted", Op::Delete);
        for (key, ttl_ms) in [("extended", 60_200), ("shortened", 20_200), ("ended", 0)] {
            expire(&mut cluster, key, ttl_ms);
        }
        for quiet_seconds in [20, 19, 19] {
            assert_eq!(cluster.notices_within(quiet_seconds), "", "{write:?}");
            assert_eq!(cluster.notices_within(1), "expired", "{write:?}");
        }
        assert_eq!(cluster.notices_within(30), "");
        assert_eq!(cluster.stored(1, Space::Meta, b'e').0, 1, "only the end of the search remains");
    }
}

#[test]
fn keys_that_are_older_than_the_setting_expire_on_time() {
    let mut cluster = Cluster::new();
    let lock = cluster.lock(69_500);
    for number in 0..150 {
        cluster.run(0, &number.to_string(), lock.clone());
    }
    assert_eq!(cluster.stored(0, Space::Meta, b'e').0, 0);
    cluster = cluster.notifying("Ex").notifying("");
    assert_eq!(cluster.stored(0, Space::Meta, b'e').0, 0);
    cluster = cluster.notifying("Ex");
    assert_eq!(cluster.notices_within(60), "");
    assert_eq!(cluster.notices_within(1), ["expired"; 150].join(" "));
}

#[test]
fn a_serial_lock_expires_once_although_a_command_has_found_it_expired() {
    let mut cluster = Cluster { remember: true, ..Cluster::new().notifying("EA") };
    cluster.serially(1, cluster.lock(2_000)).unwrap();
    assert_eq!(cluster.notices_within(2), "set expire");
    cluster.tick(20);
    assert_eq!(cluster.serially(1, Op::Get), Ok(Reply::Value(None)));
    assert_eq!(cluster.notices_within(5), "expired");
}

#[test]
fn only_the_majority_side_announces_an_expiry() {
    let mut cluster = Cluster::new().notifying("Ex");
    cluster.run(0, "k", cluster.lock(5_000));
    cluster.isolate(Some(0));
    assert_eq!(cluster.notices_within(10), "expired");
    cluster.isolate(None);
    assert_eq!(cluster.take_notices(), "");
}

#[test]
fn an_owner_that_has_missed_a_new_value_announces_no_expiry() {
    for (planted, events) in [(InjectedBug::None, ""), (InjectedBug::ExpiriesUnconfirmed, "expired")] {
        let mut cluster = Cluster { delay_us: 0, ..Cluster::distant_with_bug(planted) }.notifying("Ex");
        cluster.run(0, "k", cluster.lock(10_000));
        cluster.isolate(Some(0));
        cluster.run(1, "k", put("lasting"));
        cluster.repairs = false;
        cluster.isolate(None);
        assert_eq!(cluster.notices_within(6), events);
    }
}
