//! Every option with every command: alone, in a transaction and in a script.

use crate::common;
use crate::redis::harness::{Cluster, TIMEOUT, block_on};

#[test]
fn every_command_obeys_or_refuses_every_option() {
    let mut nodes = block_on(common::Cluster::make_in_zones(4, 3)).with_faults();
    nodes.wait_max = TIMEOUT;
    let cluster = Cluster { nodes: block_on(nodes.started()) };
    cluster.until_all_answer();
    let (seeds, tls) = (cluster.nodes.local.addresses().join(","), cluster.nodes.local.tls_dir().display().to_string());
    let arguments = [cluster.address(4), crate::common::PROGRAM, "--connect", &seeds, "--tls-dir", &tls];
    for part in ["levels", "guarantees", "retries", "own_writes", "timeouts", "cut"] {
        assert_eq!(cluster.python("unit_options.py", &[&[part][..], &arguments].concat()), "", "{part}");
    }
    cluster.check_alive();
}

#[test]
fn a_queued_command_takes_each_option_from_the_nearest_prefix() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(1);
    for (multi, queued, exec, needed) in [
        ("WRITE all", "READ all", "READ all", 3),
        ("WRITE all", "READ all", "WRITE one", 1),
        ("WRITE one", "WRITE quorum", "WRITE all", 2),
        ("WRITE all", "DURABLE all", "READ all", 3),
    ] {
        resp.check(&[
            (&format!("TW.WITH {multi} -- MULTI"), "+OK"),
            (&format!("TW.WITH {queued} -- SET nearest 1"), "+QUEUED"),
            (&format!("TW.WITH {exec} -- EXEC"), "[+OK]"),
        ]);
        assert_eq!(resp.receipt_entry("needed"), Some(needed), "{multi}, {queued}, {exec}");
    }
    for end in ["EXEC", "DISCARD", "RESET"] {
        resp.check(&[("TW.WITH WRITE all -- MULTI", "+OK")]);
        resp.line(end);
        assert_eq!(resp.transaction(&["SET nearest 2"]), "[+OK]");
        assert_eq!(resp.receipt_entry("needed"), Some(2), "after {end}");
    }
    assert_eq!(resp.transaction(&["TW.CONSISTENCY WRITE all", "SET nearest 3"]), "[+OK, +OK]");
    assert_eq!(resp.receipt_entry("needed"), Some(3));
}

#[test]
fn a_long_list_is_searched_in_pages_wherever_the_command_stands() {
    let cluster = Cluster::shared();
    let resp = &mut cluster.patient(2);
    for end in (250..=6_000).step_by(250) {
        let jobs: String = (end - 250..end).map(|job| format!(" {job}")).collect();
        assert_eq!(resp.line(&format!("TW.WITH WRITE all -- RPUSH {{paged}}{jobs}")), format!(":{end}"));
    }
    assert_eq!(resp.transaction(&["LREM {paged} 1 5999"]), "[:1]");
    let commands = ["SET {paged}:job 1", "LREM {paged} -1 0", "DEL {paged}:job", "LLEN {paged}"];
    assert_eq!(resp.transaction(&commands), "[+OK, :1, :1, :5998]");
    assert_eq!(resp.transaction(&["SET paged:elsewhere 1", "LREM {paged} 0 7"]), "[+OK, :1]");
    assert_eq!(resp.line("EVAL return(redis.call('LREM',KEYS[1],0,8)) 1 {paged}"), ":1");
}
