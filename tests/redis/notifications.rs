//! Keyspace notifications across nodes.

use crate::redis::harness::{Cluster, assert_starts, block_on, until};

const SET: &str = "CONFIG SET notify-keyspace-events";

fn until_all_show(cluster: &Cluster, letters: &str) {
    for number in 1..=3 {
        let (mut resp, wanted) = (cluster.resp(number), format!("[notify-keyspace-events, {letters}]"));
        until("the node has the setting", || resp.line("CONFIG GET notify-*") == wanted);
    }
}

#[test]
fn commands_have_the_events_of_redis() {
    let cluster = Cluster::start("");
    let (mut writer, mut listener) = (cluster.patient(1).after("TW.CONSISTENCY WRITE all"), cluster.resp(2));
    listener.line("SUBSCRIBE __keyspace@0__:k");
    writer.check(&[
        ("TW.WITH SERIAL yes -- SET k unannounced", "+OK"),
        (&format!("{SET} Kq"), "-ERR CONFIG SET failed"),
        (&format!("{SET} KA slowlog-max-len 1"), "-ERR CONFIG SET failed"),
        (&format!("{SET} KA"), "+OK"),
    ]);
    until_all_show(&cluster, "AK");
    for (command, events) in [
        ("TW.WITH SERIAL yes -- SET k 1", "set"),
        ("SET k 2 NX", ""),
        ("SET k 1 EX 900", "set expire"),
        ("DECR k", "incrby"),
        ("PERSIST k", "persist"),
        ("EVAL return(redis.call('APPEND',KEYS[1],'x')) 1 k", "append"),
        ("GETDEL k", "del"),
        ("LPUSH k a b c", "lpush"),
        ("BRPOP k 0", "rpop"),
        ("LREM k 0 z", ""),
        ("DEL k", "del"),
        ("ZADD k 1 a 2 b 3 c", "zadd"),
        ("ZPOPMAX k", "zpopmax"),
        ("ZREMRANGEBYSCORE k 0 1", "zremrangebyscore"),
        ("DEL k", "del"),
        ("XADD k MAXLEN 1 1-1 f v", "xadd"),
        ("XADD k MAXLEN 1 1-2 f v", "xadd xtrim"),
        ("XGROUP CREATE k g 0", "xgroup-create"),
        ("XREADGROUP GROUP g c STREAMS k >", "xgroup-createconsumer"),
        ("XACK k g 1-2", ""),
        ("XGROUP SETID k g 0", "xgroup-setid"),
        ("XGROUP DELCONSUMER k g c", "xgroup-delconsumer"),
        ("XGROUP DESTROY k g", "xgroup-destroy"),
        ("XDEL k 1-2", "xdel"),
        ("XSETID k 5-5", "xsetid"),
        ("EXPIRE k -10", "del"),
    ] {
        let reply = writer.line(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        for event in events.split_whitespace() {
            assert_eq!(listener.reply(), format!("[message, __keyspace@0__:k, {event}]"), "{command}");
        }
    }
}

#[test]
fn the_setting_survives_a_restart_and_events_obey_channel_rules() {
    let mut cluster = Cluster::start("");
    cluster.patient(3).check(&[
        (&format!("{SET} Ex"), "+OK"),
        ("ACL SETUSER app on >secret +@pubsub resetchannels &__keyevent@2__:*", "+OK"),
    ]);
    (1..=3).for_each(|number| block_on(cluster.nodes.stop(number)));
    block_on(cluster.nodes.start_all());
    cluster.until_all_answer();
    until_all_show(&cluster, "xE");
    let mut listener = cluster.resp(3).after("AUTH app secret");
    listener.check(&[
        (&format!("{SET} KEA"), "-NOPERM"),
        ("SUBSCRIBE __keyevent@0__:expired", "-NOPERM"),
        ("SUBSCRIBE __keyevent@2__:expired", "[subscribe"),
    ]);
    // The first owner changes as the restarted nodes stop yielding, which can lose an event.
    let mut writer = cluster.patient(1).after("SELECT 2");
    for number in 1..=10 {
        assert_eq!(writer.line(&format!("SET session:{number} v EX {number}")), "+OK");
    }
    assert_starts(&listener.reply(), "[message, __keyevent@2__:expired, session:");
}
