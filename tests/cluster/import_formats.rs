//! Tests of how `tidewater import` recognises and decodes record files.

use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::commands::{asked, run, told};
use crate::harness::{Cluster, command, output_of, within};

const LONGEST: Duration = Duration::from_secs(60);
const COUNT: &str = r#"{"key":"n","counter":1}"#;

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(bytes.as_ref()).expect("compressed");
    encoder.finish().expect("compressed")
}

fn write(cluster: &Cluster, name: &str, content: impl AsRef<[u8]>) {
    std::fs::write(cluster.path().join(name), content).expect("written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_files_are_read_however_they_were_saved() {
    within(LONGEST, async {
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
            write(&cluster, name, content);
            told(&run(&cluster, &format!("import {name}")).await.expect(0).out, &["2 items acknowledged"]);
            told(&run(&cluster, &format!("import {name}")).await.expect(0).out, &["2 acknowledged before"]);
            assert_eq!(asked(&cluster, "get n").await.1, format!("{total}"), "{name}");
            assert_eq!(asked(&cluster, "get text").await.1, "naïve 🌊", "{name}");
            run(&cluster, "del text").await.expect(0);
        }
        assert_eq!(run(&cluster, "export").await.expect(0).out.lines().count(), 1, "no file was stored as a value");

        let mut piped = command(["import", "-", "--connect", &cluster.node(1).quic, "--tls-dir"]);
        let input = std::fs::File::open(cluster.path().join("array.json.gz")).expect("there");
        output_of(piped.arg(cluster.local.tls_dir()).current_dir(cluster.path()).stdin(input)).await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "11");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folders_and_other_json_stay_values_and_format_overrides_detection() {
    within(LONGEST, async {
        let cluster = Cluster::start(1).await;
        std::fs::create_dir(cluster.path().join("folder")).expect("made");
        write(&cluster, "folder/data.ndjson", COUNT);
        write(&cluster, "config.json", r#"{"colour":"red"}"#);
        run(&cluster, "import folder config.json").await.expect(0);
        assert_eq!(asked(&cluster, "get folder/data.ndjson").await.1, COUNT);
        assert_eq!(asked(&cluster, "get config.json").await.1, r#"{"colour":"red"}"#);
        assert_eq!(asked(&cluster, "get n").await.0, 4);

        // The journal of the first import must not make the second one skip the file.
        write(&cluster, "one.jsonl", COUNT);
        run(&cluster, "import one.jsonl").await.expect(0);
        run(&cluster, "import one.jsonl --format value").await.expect(0);
        assert_eq!(asked(&cluster, "get one.jsonl").await.1, COUNT);
        run(&cluster, "import one.jsonl").await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "1");

        write(&cluster, "titled.txt", format!("a title\n{COUNT}\n"));
        told(&run(&cluster, "import titled.txt --format records").await.expect(1).err, &["titled.txt:1: invalid JSON"]);
        assert_eq!(asked(&cluster, "get n").await.1, "2");

        write(&cluster, "typo.json", format!(r#"[{{"key":"n","countr":1}},{COUNT}]"#));
        for name in ["titled.txt", "typo.json"] {
            told(&run(&cluster, &format!("import {name}")).await.expect(0).err, &["as one value", "--format records"]);
        }
        assert_eq!(run(&cluster, "import typo.json --format value --quiet").await.expect(0).err, "");

        write(&cluster, "log.jsonl", "{\"level\":\"info\"}\n");
        told(&run(&cluster, "import log.jsonl").await.expect(1).err, &["no valid records", "--format value"]);
        write(&cluster, "mac.jsonl", format!("{COUNT}\r{COUNT}\r"));
        told(&run(&cluster, "import mac.jsonl").await.expect(1).err, &["not CR alone"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_file_is_rejected_before_any_write() {
    within(LONGEST, async {
        let cluster = Cluster::start(1).await;
        let lines: String = (0..20_000).map(|at| format!("{{\"key\":\"k{at}\",\"string\":\"x\"}}\n")).collect();
        let complete = gzip(lines);
        let mut corrupt = complete.clone();
        corrupt[complete.len() - 8] ^= 1;
        write(&cluster, "good.ndjson", COUNT);
        for (name, content, expected) in [
            ("cut.ndjson.gz", complete[..complete.len() * 3 / 4].to_vec(), "the gzip data is truncated"),
            ("empty.ndjson.gz", Vec::new(), "the gzip data is truncated"),
            ("corrupt.ndjson.gz", corrupt, "the gzip data is corrupt"),
            ("cut.json", format!("[{COUNT},{COUNT}").into_bytes(), "invalid JSON array"),
            ("data.ndjson.zst", b"\x28\xb5\x2f\xfd....".to_vec(), "the data is compressed with zstd"),
        ] {
            write(&cluster, name, content);
            let rejected = run(&cluster, &format!("import good.ndjson {name}")).await.expect(1);
            told(&rejected.err, &[&format!("{name}: {expected}"), "Nothing was imported"]);
        }
        assert_eq!(run(&cluster, "export").await.expect(0).out, "");

        // A pipe cannot be checked in advance, so the error comes when the data ends.
        let counts = gzip(format!("{COUNT}\n{COUNT}\n"));
        let feed = async |content: &[u8], more: &[&str]| {
            write(&cluster, "input", content);
            let mut piped = command(["import", "-", "--connect", &cluster.node(1).quic, "--tls-dir"]);
            let input = std::fs::File::open(cluster.path().join("input")).expect("there");
            output_of(piped.arg(cluster.local.tls_dir()).args(more).current_dir(cluster.path()).stdin(input)).await
        };
        let cut = feed(&counts[..counts.len() - 4], &["--journal", "pipe.journal"]).await.expect(1);
        told(&cut.err, &["standard input: the gzip data is truncated"]);
        feed(&counts, &["--journal", "pipe.journal"]).await.expect(0);
        assert_eq!(asked(&cluster, "get n").await.1, "2");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_resumes_after_the_file_was_fixed_and_saved_differently() {
    within(LONGEST, async {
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
            write(&cluster, name, broken);
            told(&run(&cluster, &format!("import {name}")).await.expect(1).err, &[label]);
            write(&cluster, name, fixed);
            let resumed = run(&cluster, &format!("import {name}")).await.expect(0);
            told(&resumed.out, &["1 item acknowledged", "1 acknowledged before"]);
            assert_eq!(asked(&cluster, "get n").await.1, "11", "{name}");
            run(&cluster, "del n").await.expect(0);
        }
    })
    .await;
}
