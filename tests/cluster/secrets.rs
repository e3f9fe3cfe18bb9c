//! Secrets, certificate files and arguments as editors and shells pass them, and the messages about them.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;

use crate::common::{Cluster, output_of, told};

const PASSWORD: &str = "harbour-lantern-4711";
const CHECK: &str = "node --config data/n1/node.toml --check";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_intended_passwords_log_in_and_a_suspect_one_is_reported() {
    let cluster = Cluster::make(1).await.with("resp", "passwords_file = \"../../passwords\"");
    cluster.write("passwords", format!("\u{feff}{PASSWORD}\r\n# Changed in May\r\n#\r\n \r\n#harbour\r\n"));
    let cluster = cluster.started().await;
    cluster.until_founded().await;
    let input = File::open(cluster.path().join("passwords")).unwrap();
    output_of(cluster.cli().command("user set --password-stdin ada on").stdin(input)).await.expect(0);
    for (user, password, reply) in [
        ("ada", PASSWORD, "+OK"),
        ("default", PASSWORD, "+OK"),
        ("default", "#harbour", "+OK"),
        ("default", "# Changed in May", "-WRONGPASS"),
        ("default", "#", "-WRONGPASS"),
        ("default", " ", "-WRONGPASS"),
    ] {
        told(&cluster.resp(1).await.ask(&[b"AUTH", user.as_bytes(), password.as_bytes()]).await, &[reply]);
    }
    cluster.until_logged(1, "looks like a comment").await;
    for text in [cluster.run(CHECK).await.expect(0).out, cluster.log(1)] {
        assert!(text.contains("resp.passwords_file: line 5 of") && !text.contains("harbour"), "{text}");
    }
    told(&cluster.operate("doctor").await.out, &["on n1 a password"]);
}

#[tokio::test]
async fn messages_show_control_characters_and_hide_secrets() {
    let cluster = Cluster::make(1).await;
    for (line, shown) in [
        ("layout members @\r", "\\r' is not an address"),
        ("layout members \u{feff}@", "\\u{feff}"),
        ("status --timeout 1s\x1b[2J", "1s\\u{1b}[2J"),
        ("status\r", "status\\r"),
        ("node --config node.toml\r", "node.toml\\r"),
        ("node --config data/n1/node.toml --set tls.key=key\r", "key\\r"),
        ("backup verify --from . --key-file AGE-SECRET-KEY-1harbour", "not the key"),
    ] {
        let failed = cluster.run(&line.replace('@', &cluster.node(1).quic)).await;
        told(&failed.err, &[shown]);
        assert!(!failed.err.contains(['\r', '\x1b', '\u{feff}']) && !failed.err.contains("harbour"), "{failed:?}");
    }
    let mut check = cluster.cli().command(CHECK);
    output_of(check.env("TIDEWATER_RESP__PASSWORDS", OsStr::from_bytes(b"caf\xe9"))).await.fails(2, &["not UTF-8"]);

    let root = cluster.local.tls_dir().join("ca.crt");
    fs::create_dir(cluster.path().join("out")).unwrap();
    cluster.write("out/ca.crt", fs::read_to_string(root).unwrap().replace('\n', "\r\n"));
    cluster.run("tls issue --dir data/tls --out out --name n1 --role node").await.expect(0);
}
