//! Tests of import and export: round trips, resuming, record order, expiry and error reporting.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use tokio::io::AsyncWriteExt as _;

use crate::cluster::commands::asked;
use crate::common::{Cluster, WAIT_MAX, output_of, run_test, send_signal, told, until, within};

const LONGEST: Duration = Duration::from_secs(60);

const TYPED: &str = r#"{"key":"plain","string":"text"}
{"key":"bytes","string":{"base64":"/wA="}}
{"key":"number","counter":5}
{"key":"fraction","counter":"0.5"}
{"key":"fruit","set":["pear","apple"]}
{"key":"ada","hash":{"born":"1815"}}
{"key":"cart","siblings":["x","y"]}
{"key":"on","flag":true}

{"key":"brief","string":"x","expire_at_ms":4000000000000}
"#;

fn journals(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("there").map(|entry| entry.expect("readable").path());
    entries.filter(|path| path.to_string_lossy().contains(".tidewater-import-")).collect()
}

#[test]
fn files_and_records_round_trip() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let at = |name: &str| cluster.path().join(name);
        std::fs::create_dir_all(at("photos/2024")).expect("made");
        let picture: Vec<u8> = (0..=255).cycle().take(300_000).collect();
        std::fs::write(at("photos/2024/a.jpg"), &picture).expect("written");
        std::fs::write(at("photos/empty"), "").expect("written");
        std::fs::write(at("notes.txt"), "hello").expect("written");
        std::fs::write(at("typed.ndjson"), TYPED).expect("written");

        let files = cluster.run("import photos ./notes.txt --prefix backup/").await.expect(0);
        told(&files.out, &["import: 3 items acknowledged, "]);
        assert!(journals(cluster.path()).is_empty(), "nothing is left to remember");
        assert_eq!(asked(&cluster, "get backup/notes.txt").await, (0, "hello".to_owned()));
        assert_eq!(asked(&cluster, "get backup/photos/empty").await, (0, String::new()));
        let found = cluster.run("get backup/photos/2024/a.jpg --output json").await.expect(0).json();
        assert!(tidewater::internal::cli::render::bytes_of_json(&found["value"]).expect("bytes") == picture);

        for round in 0..2 {
            let typed = cluster.run("import typed.ndjson --output json --quiet").await.expect(0).json();
            assert_eq!(typed["complete"], true, "{typed}");
            // The file contains non-idempotent records, so the journal is kept and the second run skips every record.
            let acknowledged = if round == 0 { (9, 0) } else { (0, 9) };
            assert_eq!(
                (&typed["acknowledged"], &typed["acknowledged_before"]),
                (&json!(acknowledged.0), &json!(acknowledged.1))
            );
        }
        for (line, code, out) in [
            ("get plain", 0, "text"),
            ("get number", 0, "5"),
            ("get fraction", 0, "0.5"),
            ("smembers fruit", 0, "apple\npear"),
            ("hgetall ada", 0, "born  1815"),
            ("flag on", 0, "on"),
        ] {
            assert_eq!(asked(&cluster, line).await, (code, out.to_owned()), "{line}");
        }
        assert_eq!(asked(&cluster, "siblings get cart").await.1.lines().count(), 3);

        // A completed import from a pipe keeps no journal, so the same input is applied again.
        for sum in ["1", "2"] {
            let mut child = cluster.cli().command("import -").stdin(Stdio::piped()).spawn().expect("it runs");
            let mut input = child.stdin.take().expect("piped");
            input.write_all(b"{\"key\":\"piped\",\"counter\":1}\n").await.expect("taken");
            drop(input);
            assert!(child.wait().await.expect("it ends").success());
            assert_eq!(asked(&cluster, "get piped").await.1, sum);
        }

        let all = cluster.run("export --quiet").await.expect(0);
        told(&all.err, &["export: 13 keys, "]);
        cluster.run("export --out all.ndjson --quiet").await.expect(0);
        let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
        let first = sorted(&std::fs::read_to_string(at("all.ndjson")).expect("there"));
        assert_eq!(first, sorted(&all.out));
        assert_eq!(first.len(), 13);
        let only = cluster.run("export --prefix backup/ --quiet").await.expect(0);
        assert_eq!(only.out.lines().count(), 3);
        cluster.run("export --output json").await.fails(2, &["leave out --output"]);

        // Round trip through an empty cluster.
        let other = cluster.start_another(1).await;
        std::fs::copy(at("all.ndjson"), other.path().join("all.ndjson")).expect("copied");
        told(&other.run("import all.ndjson").await.expect(0).out, &["13 items acknowledged"]);
        let again = other.run("export --quiet").await.expect(0);
        assert_eq!(sorted(&again.out), first);
    });
}

#[test]
fn multi_page_collection_round_trips() {
    const MEMBERS: usize = 12_000;
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let members: Vec<String> = (0..MEMBERS).map(|at| format!("m{at}")).collect();
        let pairs: Vec<_> = members.iter().map(|member| (member, "v")).collect();
        let set = json!({ "key": "set", "set": members, "expire_at_ms": 4_000_000_000_000_u64 });
        let hash = json!({ "key": "hash", "hash": pairs });
        cluster.write("large.ndjson", format!("{set}\n{hash}\n"));
        cluster.run("import large.ndjson").await.expect(0);

        let all = cluster.run("export --quiet").await.expect(0);
        told(&all.err, &["export: 2 keys, "]);
        for (key, deadline) in [("set", true), ("hash", false)] {
            let named = format!(r#""key":"{key}""#);
            let lines: Vec<&str> = all.out.lines().filter(|line| line.contains(&named)).collect();
            assert!(lines.len() > 1, "{key}");
            assert!(lines.iter().all(|line| line.contains(r#""expire_at_ms":4000000000000"#) == deadline), "{key}");
        }

        let renamed = all.out.replace(r#""key":""#, r#""key":"again/"#);
        cluster.write("again.ndjson", renamed);
        cluster.run("import again.ndjson").await.expect(0);
        for (verb, key) in [("smembers", "set"), ("hgetall", "hash")] {
            let (code, held) = asked(&cluster, &format!("{verb} {key}")).await;
            assert_eq!((code, held.lines().count()), (0, MEMBERS), "{key}");
            assert!(asked(&cluster, &format!("{verb} again/{key}")).await == (code, held), "{key}");
        }
    });
}

#[test]
fn import_reports_failed_items_and_continues() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let lines = [
            r#"{"key":"good","string":"x"}"#,
            r#"{"key":"bad","strin":"x"}"#,
            "rubbish",
            r#"{"key":"n","counter":7}"#,
            r#"{"key":"good","set":["a set beside a string"]}"#,
        ];
        cluster.write("mixed.ndjson", lines.join("\n"));
        cluster.write("large.bin", vec![b'x'; (8 << 20) + 1]);
        cluster.write("small.bin", "x");
        cluster.run("put n 1").await.expect(0);
        for round in 0..2 {
            let output =
                cluster.run("import mixed.ndjson large.bin small.bin --concurrency 1 --retries 1").await.expect(1);
            told(
                &output.err,
                &[
                    "mixed.ndjson:2: \"strin\" is not a known field: use key, string, counter",
                    "mixed.ndjson:3: invalid JSON",
                    "mixed.ndjson:5: Operation against a key holding the wrong kind of value",
                    "large.bin: the value has 8388609 bytes; at most 8388608 are allowed",
                ],
            );
            let acknowledged = if round == 0 { "import: 3 items acknowledged" } else { "import: 0 items acknowledged" };
            told(
                &output.out,
                &[acknowledged, "1 too large", "3 failed", "not all items were acknowledged; repeat the command"],
            );
            assert_eq!(asked(&cluster, "get n").await.1, "8", "round {round}");
        }
        assert_eq!(asked(&cluster, "get small.bin").await.1, "x");
        let output =
            cluster.run("import mixed.ndjson large.bin small.bin --output json --quiet").await.expect(1).json();
        assert_eq!(
            (&output["complete"], &output["acknowledged_before"], &output["failed"]),
            (&json!(false), &json!(3), &json!(3))
        );
        assert!(output["journal"].as_str().is_some_and(|path| cluster.path().join(path).exists()), "{output}");

        // The exit code is 1 even if standard output is closed.
        let mut unheard = cluster.cli().command("import -").stdin(Stdio::piped()).spawn().expect("it runs");
        drop(unheard.stdout.take());
        unheard.stdin.take().expect("piped").write_all(b"rubbish\n").await.expect("taken");
        assert_eq!(within(WAIT_MAX, unheard.wait()).await.expect("it ends").code(), Some(1));
    });
}

#[test]
fn killed_import_resumes_without_double_counting() {
    const ITEMS: usize = 6_000;
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let lines: String = (0..ITEMS).map(|at| format!("{{\"key\":\"n{}\",\"counter\":1}}\n", at % 100)).collect();
        cluster.write("counts.ndjson", lines);
        let import = || cluster.cli().command("import counts.ndjson");
        let done = || {
            let text = journals(cluster.path()).first().and_then(|path| std::fs::read_to_string(path).ok());
            text.map_or(0, |text| text.lines().filter(|line| line.starts_with("done ")).count())
        };
        // The first run is killed with SIGKILL and the second is stopped with SIGINT.
        let mut child = import().args(["--concurrency", "16"]).spawn().expect("it runs");
        until("some of it is in", WAIT_MAX, async || done() > 100).await;
        child.kill().await.expect("ours");
        let killed_at = done();
        assert!(killed_at < ITEMS, "killed too late to prove anything");

        let child = import().args(["--concurrency", "16"]).spawn().expect("it runs");
        until("more of it is in", WAIT_MAX, async || done() > killed_at + 100).await;
        send_signal(child.id().expect("it runs"), libc::SIGINT);
        let stopped = child.wait_with_output().await.expect("it ends");
        assert_eq!(stopped.status.code(), Some(1));
        told(&String::from_utf8_lossy(&stopped.stderr), &["import: resuming after ", "import: stopping"]);
        told(
            &String::from_utf8_lossy(&stopped.stdout),
            &["not all items were acknowledged; repeat the command to resume"],
        );

        let output = output_of(import().args(["--output", "json"])).await.expect(0).json();
        let (now, before) =
            (output["acknowledged"].as_u64().expect("a number"), output["acknowledged_before"].as_u64());
        assert_eq!(now + before.expect("a number"), ITEMS as u64);
        assert!(now < ITEMS as u64 - 200, "the import resumed instead of restarting: {output}");
        let again = output_of(&mut import()).await.expect(0);
        told(&again.out, &["0 items acknowledged", "6,000 acknowledged before", "would count twice"]);
        let all = cluster.run("export --quiet").await.expect(0);
        assert_eq!(all.out.lines().count(), 100);
        for line in all.out.lines() {
            assert!(line.ends_with(r#""string":"60"}"#), "{line}");
        }
    });
}

#[test]
fn import_resumes_in_an_edited_file_and_keeps_key_order() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let path = cluster.path().join("all.ndjson");
        let count = r#"{"key":"n","counter":1}"#;
        let mut lines = vec!["rubbish".to_owned()];
        lines.extend((0..200).map(|at| format!(r#"{{"key":"last","string":"{at}"}}"#)));
        for member in ["a", "b"] {
            lines.push(format!(r#"{{"key":"split","set":["{member}"],"expire_at_ms":4000000000000}}"#));
        }
        lines.extend([count; 3].map(str::to_owned));
        std::fs::write(&path, lines.join("\n")).expect("written");
        told(&cluster.run("import all.ndjson").await.expect(1).out, &["205 items acknowledged", "1 failed"]);
        assert_eq!(asked(&cluster, "get last").await.1, "199");
        assert_eq!(asked(&cluster, "smembers split").await.1, "a\nb");
        let split = cluster.run("export --prefix split --quiet").await.expect(0);
        told(&split.out, &[r#""expire_at_ms":4000000000000"#]);

        // Removing the bad line shifts all other lines; one more increment is appended.
        lines.remove(0);
        lines.push(count.to_owned());
        std::fs::write(&path, lines.join("\n")).expect("written");
        let again = cluster.run("import all.ndjson").await.expect(0);
        told(&again.err, &["resuming after 205 items", "--afresh"]);
        told(&again.out, &["1 item acknowledged", "205 acknowledged before"]);
        assert_eq!(asked(&cluster, "get n").await.1, "4");

        let afresh = cluster.run("import all.ndjson --afresh").await.expect(0);
        told(&afresh.out, &["206 items acknowledged"]);
        assert_eq!(asked(&cluster, "get n").await.1, "8");

        // A record that is changed and then changed back is written each time.
        for value in ["1", "2", "1"] {
            let text = format!("{}\n{{\"key\":\"back\",\"string\":\"{value}\"}}", lines.join("\n"));
            std::fs::write(&path, text).expect("written");
            told(&cluster.run("import all.ndjson").await.expect(0).out, &["1 item acknowledged"]);
            assert_eq!(asked(&cluster, "get back").await.1, value);
        }
        assert_eq!(asked(&cluster, "get n").await.1, "8");

        // A changed string overwrites the counter that followed it, and the increment is not applied again.
        for (base, code, sum) in [("10", 0, "15"), ("20", 1, "20")] {
            let text = format!("{{\"key\":\"sum\",\"string\":\"{base}\"}}\n{{\"key\":\"sum\",\"counter\":5}}\n");
            cluster.write("sum.ndjson", text);
            let output = cluster.run("import sum.ndjson").await.expect(code);
            assert_eq!(output.err.contains("sum.ndjson:2: skipped because"), code == 1, "{output:?}");
            assert_eq!(asked(&cluster, "get sum").await.1, sum);
        }
    });
}

#[test]
fn interrupted_import_waits_for_requests_in_flight() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let mut child = cluster.cli().command("import -").stdin(Stdio::piped()).spawn().expect("it runs");
        until("it has found the node", WAIT_MAX, async || !journals(cluster.path()).is_empty()).await;
        cluster.pause(1);
        let mut input = child.stdin.take().expect("piped");
        input.write_all(b"{\"key\":\"n\",\"counter\":1}\n").await.expect("taken");
        drop(input);
        let journal = journals(cluster.path()).remove(0);
        let is_sent = async || std::fs::read_to_string(&journal).expect("there").contains("\nname ");
        until("the request is in flight", WAIT_MAX, is_sent).await;
        // Let the import reach the end of its input, and then handle the signal before the node replies.
        tokio::time::sleep(Duration::from_millis(200)).await;
        send_signal(child.id().expect("it runs"), libc::SIGINT);
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.resume(1);
        let stopped = within(WAIT_MAX, child.wait_with_output()).await.expect("it ends");
        told(&String::from_utf8_lossy(&stopped.stderr), &["import: stopping"]);
        told(&String::from_utf8_lossy(&stopped.stdout), &["1 item acknowledged"]);
        assert!(stopped.status.success(), "all was acknowledged: {stopped:?}");
        assert_eq!(asked(&cluster, "get n").await.1, "1");
    });
}

#[test]
fn import_never_shortens_an_expiry() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        for line in ["put text now", "sadd members now", "sadd brief now", "expire brief 1h", "incr count 5"] {
            cluster.run(line).await.expect(0);
        }
        let lines = [
            r#"{"key":"text","string":"old","expire_at_ms":1000}"#,
            r#"{"key":"members","set":["old"],"expire_at_ms":1000}"#,
            r#"{"key":"members","set":["kept"],"expire_at_ms":4000000000000}"#,
            r#"{"key":"brief","set":["kept"],"expire_at_ms":4000000000000}"#,
            r#"{"key":"brief","set":["less"],"expire_at_ms":3900000000000}"#,
            r#"{"key":"count","counter":1,"expire_at_ms":4000000000000}"#,
            r#"{"key":"new","set":["x"],"expire_at_ms":4000000000000}"#,
        ];
        cluster.write("backup.ndjson", lines.join("\n"));
        let restored = cluster.run("import backup.ndjson").await.expect(0);
        told(&restored.out, &["5 items acknowledged", "2 already expired"]);
        for (line, out) in [
            ("get text", "now"),
            ("smembers members", "kept\nnow"),
            ("ttl members", "never expires"),
            ("smembers brief", "kept\nless\nnow"),
            ("get count", "6"),
            ("ttl count", "never expires"),
        ] {
            assert_eq!(asked(&cluster, line).await, (0, out.to_owned()), "{line}");
        }
        for key in ["brief", "new"] {
            let deadline = cluster.run(&format!("ttl {key} --output json")).await.expect(0).json();
            assert_eq!(deadline["value"]["expire_at_ms"], json!(4_000_000_000_000_u64), "{key}");
        }

        // A record that is rejected for its type must not extend the key's expiry.
        cluster.run("sadd hour now").await.expect(0);
        cluster.run("expire hour 1h").await.expect(0);
        let line = r#"{"key":"hour","hash":{"f":"v"},"expire_at_ms":4000000000000}"#;
        cluster.write("refused.ndjson", line);
        cluster.run("import refused.ndjson").await.expect(1);
        let deadline = cluster.run("ttl hour --output json").await.expect(0).json();
        let at_ms = deadline["value"]["expire_at_ms"].as_u64();
        assert!(at_ms.is_some_and(|at_ms| at_ms < 4_000_000_000_000), "{deadline}");
    });
}

#[test]
fn failed_record_blocks_later_records_of_its_key() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let lines =
            [r#"{"key":"k","set":["first"]}"#, r#"{"key":"k","string":"last"}"#, r#"{"key":"other","string":"x"}"#];
        cluster.write("all.ndjson", lines.join("\n"));
        cluster.run("put k 1").await.expect(0);
        let output = cluster.run("import all.ndjson").await.expect(1);
        told(
            &output.err,
            &[
                "all.ndjson:1: Operation against",
                "all.ndjson:2: not written, because an earlier item with the same key",
            ],
        );
        told(&output.out, &["1 item acknowledged", "1 failed", "1 blocked by a failed item"]);
        assert_eq!(asked(&cluster, "get k").await.1, "1");
        cluster.run("del k").await.expect(0);
        let output = cluster.run("import all.ndjson").await.expect(0);
        told(&output.out, &["2 items acknowledged", "1 acknowledged before"]);
        assert_eq!(asked(&cluster, "get k").await.1, "last");
    });
}

#[test]
fn unfinished_pipe_import_requires_journal_or_afresh() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let count = "{\"key\":\"n\",\"counter\":1}\n";
        let feed = async |text: &str, more: &[&str]| {
            let path = cluster.path().join("input");
            std::fs::write(&path, text).expect("written");
            output_of(cluster.cli().command("import -").args(more).stdin(std::fs::File::open(&path).expect("there")))
                .await
        };
        let unfinished = feed(&format!("{count}rubbish\n"), &[]).await.expect(1);
        told(&unfinished.out, &["1 item acknowledged", "repeat the command with --journal .tidewater-import-"]);
        feed(count, &[]).await.fails(1, &["--journal .tidewater-import-", "--afresh"]);
        assert_eq!(asked(&cluster, "get n").await.1, "1");
        let journal = journals(cluster.path()).remove(0);
        let name = journal.file_name().and_then(|name| name.to_str()).expect("text");
        told(&feed(count, &["--journal", name]).await.expect(0).out, &["1 acknowledged before"]);
        assert!(!journal.exists(), "all is done");

        // Ctrl-C ends an import that is waiting on an idle pipe.
        let mut idle = cluster.cli().command("import -").stdin(Stdio::piped()).spawn().expect("it runs");
        let mut input = idle.stdin.take().expect("piped");
        input.write_all(count.as_bytes()).await.expect("taken");
        until("it is in", WAIT_MAX, async || asked(&cluster, "get n").await.1 == "2").await;
        send_signal(idle.id().expect("it runs"), libc::SIGINT);
        assert_eq!(within(WAIT_MAX, idle.wait()).await.expect("it ends").code(), Some(1));
        drop(input);
        feed(count, &["--afresh"]).await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "3");
    });
}

#[test]
fn export_reports_unreadable_keys_and_continues() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        cluster.run("put good x").await.expect(0);
        let client = cluster.client().await;
        for value in 1..=4_u8 {
            // The last reply fails because the siblings together exceed the message limit, but the write is applied.
            let _ = client.put_sibling("large", vec![value; 5 << 20], None).await;
        }
        client.close();
        let refused = cluster.run("export --out all.ndjson").await.expect(1);
        told(&refused.err, &["export: large: ", "export: 1 key, ", "1 key could not be read; the others are in "]);
        assert!(!cluster.path().join("all.ndjson").exists(), "an incomplete export must not create the output file");
        let part = std::fs::read_to_string(cluster.path().join("all.ndjson.part")).expect("the partial file is kept");
        assert_eq!(part, "{\"key\":\"good\",\"string\":\"x\"}\n");
    });
}
