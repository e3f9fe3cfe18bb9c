//! Databases in the command line, the Rust client, export and import; and `WAIT`, scans and flushes while nodes are down.

use std::time::Duration;

use tidewater::data::id::Namespace;

use crate::cluster::commands::asked;
use crate::common::{Cluster, WAIT_MAX, run_test, told, until};

const LONGEST: Duration = Duration::from_secs(180);

#[test]
fn export_and_import_keep_each_key_in_its_database() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_small(1).await;
        cluster.run("get k --db 16").await.expect(2);
        for line in ["put k zero", "put k three --db 3", "sadd k member --db 15", "siblings put c x --db 3"] {
            cluster.run(line).await.expect(0);
        }
        let client = cluster.client().await;
        let mut keys = Vec::new();
        let mut scan = client.scan(10);
        while let Some(page) = scan.next_page().await.expect("a page") {
            keys.extend(page.into_iter().map(|(key, _)| key.namespace));
        }
        assert_eq!(keys, [Namespace(0)]);
        assert!(client.in_namespace(Namespace(16)).set("k", "v").await.is_err());
        assert_eq!(asked(&cluster, "export --db 15").await.1, r#"{"db":15,"key":"k","set":["member"]}"#);
        assert_eq!(asked(&cluster, "export --db 0").await.1, r#"{"key":"k","string":"zero"}"#);

        cluster.run("export --out all.ndjson").await.expect(0);
        assert_eq!(cluster.resp(1).await.line("FLUSHALL").await, "+OK");
        assert_eq!(asked(&cluster, "export").await.1, "");
        told(&cluster.run("import all.ndjson").await.expect(0).out, &["4 items acknowledged"]);
        for (line, value) in [("get k", "zero"), ("get k --db 3", "three"), ("smembers k --db 15", "member")] {
            assert_eq!(asked(&cluster, line).await.1, value);
        }

        cluster.write("n.ndjson", r#"{"key":"n","counter":1}"#);
        for db in [1, 2, 1] {
            cluster.run(&format!("import n.ndjson --db {db}")).await.expect(0);
            assert_eq!(asked(&cluster, &format!("get n --db {db}")).await.1, "1", "each database gets the record once");
        }
        cluster.write("bad.ndjson", r#"{"db":16,"key":"n","counter":1}"#);
        cluster.run("import bad.ndjson").await.fails(1, &["db: use a number from 0 to 15"]);
    });
}

#[test]
fn wait_counts_an_owner_only_once_it_has_the_write() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, false).await;
        cluster.until_all_see_each_other().await;
        let mut resp = cluster.resp(1).await;
        for at in 0..20 {
            assert_eq!(resp.line(&format!("TW.WITH WRITE one -- SET k{at} v")).await, "+OK");
            assert_eq!(resp.line("WAIT 2 0").await, ":2");
        }
        assert_eq!(resp.line("WAIT 9 0").await, ":2", "there are no further owners to wait for");

        cluster.stop(3).await;
        assert_eq!(resp.line("SET late v").await, "+OK");
        assert_eq!(resp.line("WAIT 2 200").await, ":1");
        resp.send(b"WAIT 2 0\r\n").await;
        cluster.restart(3).await;
        assert_eq!(resp.reply().await, ":2");
        let client = cluster.client().await;
        let status = client.explain(client.member("n3").expect("a member").id, "late").await.expect("n3 answers");
        assert!(!status.rows.is_empty());
    });
}

#[test]
fn a_cut_off_node_lists_its_stale_keys_only_at_level_one() {
    run_test(LONGEST, async {
        let cluster = Cluster::start_with_faults(3).await;
        cluster.until_all_see_each_other().await;
        let (mut majority, mut cut_off) = (cluster.resp(1).await, cluster.resp(3).await);
        assert_eq!(majority.line("TW.WITH WRITE all TIMEOUT 10000 -- SET deleted v").await, "+OK");
        cluster.until_in_sync(&cluster.client().await).await;
        cluster.operate("faults cut n3 n1,n2 --for 170s").await.expect(0);
        cluster.until_connected(&[3]).await;
        cluster.until_connected(&[1, 2]).await;
        assert_eq!(majority.line("TW.CONSISTENCY TIMEOUT 10000").await, "+OK");
        assert_eq!(majority.line("DEL deleted").await, ":1");
        assert_eq!(majority.line("DBSIZE").await, ":0");

        for scan in ["SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY", "EVAL return(redis.call('KEYS','*')) 0"] {
            for level in ["quorum", "all"] {
                told(&cut_off.line(&format!("TW.WITH READ {level} -- {scan}")).await, &["-NOREPLICAS"]);
            }
        }
        told(&cut_off.line("DBSIZE").await, &["-NOREPLICAS", "level one would have worked"]);
        assert_eq!(cut_off.line("TW.WITH READ one TIMEOUT 10000 -- DBSIZE").await, ":1");
    });
}

#[test]
fn a_flush_needs_its_setting_and_a_quorum_and_its_keys_do_not_return() {
    run_test(LONGEST, async {
        let mut cluster = Cluster::start_resizable(3, false).await;
        cluster.until_all_see_each_other().await;
        let mut resp = cluster.resp(1).await;
        for at in 0..50 {
            assert_eq!(resp.line(&format!("TW.WITH WRITE all -- SADD k{at} v")).await, ":1");
        }
        cluster.stop(2).await;
        cluster.stop(3).await;
        told(&resp.line("FLUSHALL").await, &["the flush stopped after about 0 keys; repeat it"]);
        cluster.edit_settings(2, "allow_flush = true\n", "");
        cluster.restart(2).await;
        told(&cluster.resp(2).await.line("FLUSHDB").await, &["-ERR FLUSHDB is turned off", "resp.allow_flush"]);
        until("the flush completes", WAIT_MAX, async || resp.line("FLUSHALL").await == "+OK").await;
        cluster.restart(3).await;
        cluster.until_all_see_each_other().await;
        cluster.until_in_sync(&cluster.client().await).await;
        assert_eq!(cluster.resp(3).await.line("DBSIZE").await, ":0");
    });
}
