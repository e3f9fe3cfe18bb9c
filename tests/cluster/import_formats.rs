//! Tests of how `tidewater import` recognises and decodes record files.

use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::cluster::commands::asked;
use crate::common::{Cluster, output_of, run_test, told};

const LONGEST: Duration = Duration::from_secs(60);
const COUNT: &str = r#"{"key":"n","counter":1}"#;

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes.as_ref()).expect("compressed");
    encoder.finish().expect("compressed")
}

#[test]
fn record_files_are_read_however_they_were_saved() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let text = r#"{"key":"text","string":"naïve 🌊"}"#;
        let lines = format!("{text}\n{COUNT}\n");
        let windows = format!("\u{feff}{text}\r\n{COUNT}\r\n\r\n\r\n");
        let array = format!("[\n  {text},\n  {COUNT}\n]\n");
        let files: [(&str, Vec<u8>); 10] = [
            ("data.jsonl", lines.clone().into()),
            ("DATA.NDJSON", lines.clone().into()),
            ("data.ndjson.gz", gzip(&lines)),
            ("DATA.JSONL.GZ", gzip(&windows)),
            ("windows.ndjson", windows.clone().into()),
            ("utf16.ndjson", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            ("joined.ndjson", format!("\u{feff}{text}\n\u{feff}{COUNT}").into()),
            ("array.json", array.clone().into()),
            ("array.json.gz", gzip(&array)),
            ("backup", lines.clone().into()),
        ];
        for (total, (name, content)) in (1..).zip(files) {
            cluster.write(name, content);
            told(&cluster.run(&format!("import {name}")).await.expect(0).out, &["2 items acknowledged"]);
            told(&cluster.run(&format!("import {name}")).await.expect(0).out, &["2 acknowledged before"]);
            assert_eq!(asked(&cluster, "get n").await.1, format!("{total}"), "{name}");
            assert_eq!(asked(&cluster, "get text").await.1, "naïve 🌊", "{name}");
            cluster.run("del text").await.expect(0);
        }
        assert_eq!(cluster.run("export").await.expect(0).out.lines().count(), 1, "no file was stored as a value");

        let input = std::fs::File::open(cluster.path().join("array.json.gz")).expect("there");
        output_of(cluster.cli().command("import -").stdin(input)).await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "11");
    });
}

#[test]
fn folders_and_other_json_stay_values_and_format_overrides_detection() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        std::fs::create_dir(cluster.path().join("folder")).expect("made");
        cluster.write("folder/data.ndjson", COUNT);
        cluster.write("config.json", r#"{"colour":"red"}"#);
        cluster.run("import folder config.json").await.expect(0);
        assert_eq!(asked(&cluster, "get folder/data.ndjson").await.1, COUNT);
        assert_eq!(asked(&cluster, "get config.json").await.1, r#"{"colour":"red"}"#);
        assert_eq!(asked(&cluster, "get n").await.0, 4);

        // The journal of the first import must not make the second one skip the file.
        cluster.write("one.jsonl", COUNT);
        cluster.run("import one.jsonl").await.expect(0);
        cluster.run("import one.jsonl --format value").await.expect(0);
        assert_eq!(asked(&cluster, "get one.jsonl").await.1, COUNT);
        cluster.run("import one.jsonl").await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "1");

        cluster.write("titled.txt", format!("a title\n{COUNT}\n"));
        cluster.run("import titled.txt --format records").await.fails(1, &["titled.txt:1: invalid JSON"]);
        assert_eq!(asked(&cluster, "get n").await.1, "2");

        cluster.write("typo.json", format!(r#"[{{"key":"n","countr":1}},{COUNT}]"#));
        for name in ["titled.txt", "typo.json"] {
            told(&cluster.run(&format!("import {name}")).await.expect(0).err, &["as one value", "--format records"]);
        }
        assert_eq!(cluster.run("import typo.json --format value --quiet").await.expect(0).err, "");

        cluster.write("log.jsonl", "{\"level\":\"info\"}\n");
        cluster.run("import log.jsonl").await.fails(1, &["no valid records", "--format value"]);
        cluster.write("mac.jsonl", format!("{COUNT}\r{COUNT}\r"));
        cluster.run("import mac.jsonl").await.fails(1, &["not CR alone"]);
    });
}

#[test]
fn damaged_file_is_rejected_before_any_write() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let lines: String = (0..20_000).map(|at| format!("{{\"key\":\"k{at}\",\"string\":\"x\"}}\n")).collect();
        let complete = gzip(lines);
        let mut corrupt = complete.clone();
        corrupt[complete.len() - 8] ^= 1;
        cluster.write("good.ndjson", COUNT);
        for (name, content, expected) in [
            ("cut.ndjson.gz", complete[..complete.len() * 3 / 4].to_vec(), "the gzip data is truncated"),
            ("empty.ndjson.gz", Vec::new(), "the gzip data is truncated"),
            ("corrupt.ndjson.gz", corrupt, "the gzip data is corrupt"),
            ("cut.json", format!("[{COUNT},{COUNT}").into_bytes(), "invalid JSON array"),
            ("data.ndjson.zst", b"\x28\xb5\x2f\xfd....".to_vec(), "the data is compressed with zstd"),
        ] {
            cluster.write(name, content);
            let refused = cluster.run(&format!("import good.ndjson {name}")).await.expect(1);
            told(&refused.err, &[&format!("{name}: {expected}"), "Nothing was imported"]);
        }
        assert_eq!(cluster.run("export").await.expect(0).out, "");

        // A pipe cannot be checked in advance, so the error comes when the data ends.
        let counts = gzip(format!("{COUNT}\n{COUNT}\n"));
        let feed = async |content: &[u8], more: &[&str]| {
            cluster.write("input", content);
            let input = std::fs::File::open(cluster.path().join("input")).expect("there");
            output_of(cluster.cli().command("import -").args(more).stdin(input)).await
        };
        let refused = feed(&counts[..counts.len() - 4], &["--journal", "pipe.journal"]).await.expect(1);
        told(&refused.err, &["standard input: the gzip data is truncated"]);
        feed(&counts, &["--journal", "pipe.journal"]).await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "2");
    });
}

#[test]
fn import_resumes_after_the_file_was_fixed_and_saved_differently() {
    run_test(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let (bad, good) = (r#"{"key":"n","counter":"ten"}"#, r#"{"key":"n","counter":10}"#);
        let spaced = "{ \"counter\": 1,\n  \"key\": \"n\" }";
        for (name, broken, fixed, label) in [
            ("a.ndjson.gz", gzip(format!("{COUNT}\n{bad}\n")), gzip(format!("{COUNT}\n{good}\n")), "a.ndjson.gz:2: "),
            ("b.jsonl", format!("{COUNT}\r\n{bad}").into(), format!("{COUNT}\n{good}").into(), "b.jsonl:2: "),
            ("c.jsonl", format!("{COUNT}\n{bad}").into(), format!("\u{feff}{COUNT}\r\n{good}").into(), "c.jsonl:2: "),
            (
                "d.json",
                format!("[{COUNT},{bad}]").into(),
                format!("[\n{spaced},\n{good}]").into(),
                "d.json: record 2: ",
            ),
        ] {
            cluster.write(name, broken);
            cluster.run(&format!("import {name}")).await.fails(1, &[label]);
            cluster.write(name, fixed);
            let resumed = cluster.run(&format!("import {name}")).await.expect(0);
            told(&resumed.out, &["1 item acknowledged", "1 acknowledged before"]);
            assert_eq!(asked(&cluster, "get n").await.1, "11", "{name}");
            cluster.run("del n").await.expect(0);
        }
    });
}
