//! Session tokens, bounded staleness, and the combinations of guarantees that are refused.

use crate::redis::harness::{Cluster, assert_starts, until};

/// Splits the reply to a command that brought its own token.
fn with_token(reply: &str) -> (&str, &str) {
    let inner = reply.strip_prefix('[').and_then(|reply| reply.strip_suffix(']'));
    inner.and_then(|inner| inner.rsplit_once(", ")).unwrap_or_else(|| panic!("no token in {reply}"))
}

#[test]
fn no_guarantee_is_ignored() {
    Cluster::shared().patient(1).check(&[
        ("TW.WITH SERIAL maybe -- GET g", "-ERR SERIAL 'maybe' is not"),
        ("TW.WITH MAXAGE -1 -- GET g", "-ERR MAXAGE is a number"),
        ("TW.WITH SESSION nonsense -- GET g", "-BADSESSION"),
        ("TW.SESSION nonsense", "-BADSESSION"),
        ("TW.SESSION", "-ERR this connection has no session"),
        ("TW.WITH SERIAL yes MAXAGE 5 -- GET g", "-ERR SERIAL yes cannot be combined with MAXAGE"),
        ("TW.CONSISTENCY READ one SERIAL yes SESSION yes", "-ERR SERIAL yes cannot be combined with SESSION"),
        ("TW.WITH MAXAGE 5 -- SET g 1", "-ERR MAXAGE applies only to reads"),
        ("TW.WITH SERIAL yes -- SCAN 0", "-ERR SERIAL cannot cover SCAN"),
        ("TW.WITH SESSION new -- FLUSHDB", "-ERR SESSION cannot cover FLUSHDB"),
        ("TW.WITH SERIAL yes -- PUBLISH g 1", "-ERR SERIAL does not apply to PUBLISH"),
        ("EVAL return(redis.call('TW.WITH','SERIAL','yes','--','GET','g')) 1 g", "-ERR SERIAL, MAXAGE and SESSION apply"),
        ("EVAL return(redis.call('SET','g',1,'IFEQ',0)) 1 g", "-ERR IFEQ needs"),
        ("EVAL return(redis.call('MSETNX','g',1)) 1 g", "-ERR MSETNX is not supported"),
        ("TW.CONSISTENCY MAXAGE 500 SESSION yes", "+OK"),
        (
            "TW.CONSISTENCY",
            "[read, quorum, write, quorum, durable, none, zones, :1, owners, no, timeout, :10000, maxage, :500, session, yes]",
        ),
        ("SET scanned:in:session 1", "+OK"),
        ("KEYS scanned:in:*", "[scanned:in:session]"),
        ("EVAL return(redis.call('KEYS','scanned:in:*')) 0", "[scanned:in:session]"),
        ("TW.WITH SESSION new -- DBSIZE", "-ERR SESSION cannot cover DBSIZE"),
        ("FLUSHDB", "-ERR SESSION cannot cover FLUSHDB"),
        ("TW.WITH SESSION no MAXAGE none -- SCAN 0", "["),
        ("TW.WITH SERIAL yes -- GET g", "-ERR SERIAL yes cannot be combined with SESSION"),
        ("TW.WITH SERIAL yes SESSION no -- GET g", "(nil)"),
        ("RESET", "+RESET"),
        ("TW.SESSION", "-ERR this connection has no session"),
    ]);
}

#[test]
fn a_connection_with_a_session_counts_its_own_keys() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(1);
    resp.check(&[("TW.CONSISTENCY READ one SESSION yes", "+OK"), ("SET counted:in:session 1", "+OK")]);
    let reply = resp.line("DBSIZE");
    assert!(reply.strip_prefix(':').is_some_and(|count| count != "0"), "{reply}");
}

#[test]
fn the_bound_of_a_connection_applies_only_to_its_reads() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(2);
    resp.check(&[("TW.CONSISTENCY MAXAGE 500 WRITE all", "+OK")]);
    for write in [("SET age:a 1", "+OK"), ("SETRANGE age:a 0 2", ":1"), ("SADD age:s m", ":1")] {
        resp.check(&[write]);
        assert_eq!(resp.receipt_entry("age-ms"), None, "{write:?}");
    }
    for read in [("GET age:a", "2"), ("MGET age:a age:b", "[2, (nil)]"), ("SMEMBERS age:s", "[m]")] {
        resp.check(&[read]);
        assert!(resp.receipt_entry("age-ms").is_some_and(|age| age <= 500), "{read:?}");
    }
    assert_eq!(resp.transaction(&["INCR age:a", "GET age:a"]), "[:3, 3]");
    assert_eq!(resp.receipt_entry("age-ms"), Some(0));
}

#[test]
fn a_session_reads_its_writes_through_any_node_or_fails() {
    let cluster = Cluster::start_with_faults("");
    cluster.operate("faults cut n1 n2,n3 --for 120s");
    let (alone, writer) = (&mut cluster.patient(1), &mut cluster.patient(2));
    until("n1 knows that it is cut off", || alone.line("CLUSTER INFO").contains("cluster_state:fail"));
    until("n2 knows that n1 is down", || writer.line("TW.WITH WRITE all -- SET probe 1").starts_with("-NOREPLICAS"));

    let reply = writer.line("TW.WITH SESSION new -- MSET a 1 b 2");
    writer.check(&[(&format!("TW.SESSION {}", with_token(&reply).1), "+OK")]);
    writer.send(b"INCR c\r\nINCR c\r\nSADD d m\r\n");
    assert_eq!([writer.reply(), writer.reply(), writer.reply()], [":1", ":2", ":1"]);
    assert_eq!(writer.transaction(&["SET e 5"]), "[+OK]");
    let token = writer.line("TW.SESSION");
    assert!(token.len() <= 512, "{token}");

    alone.check(&[
        ("TW.CONSISTENCY READ one", "+OK"),
        ("GET a", "(nil)"),
        ("TW.WITH MAXAGE 500 -- GET a", "-NOREPLICAS"),
    ]);
    let reads = [("GET a", "1"), ("MGET b", "[2]"), ("GET c", "2"), ("SMEMBERS d", "[m]"), ("GET e", "5")];
    for (read, _) in reads {
        alone.check(&[(&format!("TW.WITH SESSION {token} -- {read}"), "-BEHIND")]);
    }
    cluster.operate("faults heal");
    for (read, value) in reads {
        let mut reply = String::new();
        until("n1 reaches the writes", || {
            reply = alone.line(&format!("TW.WITH SESSION {token} -- {read}"));
            !reply.starts_with('-')
        });
        assert_eq!(with_token(&reply).0, value);
    }

    let other_cluster = Cluster::shared();
    for command in [format!("TW.SESSION {token}"), format!("TW.WITH SESSION {token} -- GET a")] {
        assert_starts(&other_cluster.resp(1).line(&command), "-BADSESSION");
    }
}
