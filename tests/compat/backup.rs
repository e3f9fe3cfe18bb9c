//! A backup written by commit 428aa42 restores with all its contents.
//!
//! `backup-428aa42/backups` is a backup directory. Its cluster had N = 2 and 8 partitions, began with n1 and n2, and
//! was finalized. It then ran `before.txt`, added n3, ran `after.txt`, and created the backup.
//!
//! A backup holds no certificates, so the test issues new ones. Every expiry is in the past or in the year 2200, and
//! the test retries no operation ID, so the age of the backup does not matter.

use std::fmt::Write as _;
use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::process::Command;

use crate::resp::Resp;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// The time limit for any one step.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The expiry of every key with a TTL: 1 January 2200.
const EXPIRY_MS: &str = "7258118400000";

/// The reads of every key in the backup, with their replies.
const READS: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all OWNERS yes TIMEOUT 10000", "OK"),
    ("GET string", "second"),
    ("PEXPIRETIME string", "-1"),
    ("GET binary", r"\x00\xff\r\n"),
    ("GET counter", "42"),
    ("GET decimal", "-1.25"),
    ("GET reset-counter", "103"),
    ("SMEMBERS set", "a c"),
    ("HGETALL hash", "count 5 name tide"),
    ("TYPE siblings", "siblings"),
    ("TW.FLAG flag", "1"),
    ("TW.FLAG cleared-flag", "0"),
    ("TYPE sorted", "zset"),
    ("ZRANGE sorted 0 -1 WITHSCORES", "lowest -inf moved -2 grace 20 ada 25.5"),
    ("ZRANGEBYSCORE sorted 0 21", "grace"),
    ("ZSCORE sorted ada", "25.5"),
    ("PFCOUNT visitors", "5"),
    ("PFCOUNT merged", "6"),
    ("MGET transaction script", "2 written"),
    ("MGET ttl-string ttl-counter", "lasting 3"),
    ("SMEMBERS ttl-set", "x y"),
    ("HGETALL ttl-hash", "field value"),
    ("ZRANGE ttl-sorted 0 -1 WITHSCORES", "member 1"),
    ("PFCOUNT ttl-visitors", "2"),
    ("PEXPIRETIME ttl-string", EXPIRY_MS),
    ("PEXPIRETIME ttl-counter", EXPIRY_MS),
    ("PEXPIRETIME ttl-set", EXPIRY_MS),
    ("PEXPIRETIME ttl-hash", EXPIRY_MS),
    ("PEXPIRETIME ttl-sorted", EXPIRY_MS),
    ("PEXPIRETIME ttl-visitors", EXPIRY_MS),
    ("GET persisted", "kept"),
    ("PEXPIRETIME persisted", "-1"),
    ("EXISTS deleted-string deleted-counter deleted-set deleted-sorted expired", "0"),
    ("SELECT 1", "OK"),
    ("GET string", "other-database"),
    ("PEXPIRETIME string", EXPIRY_MS),
    ("ZRANGE sorted 0 -1 WITHSCORES", "only 7"),
    ("DBSIZE", "2"),
    ("SELECT 0", "OK"),
    ("DBSIZE", "21"),
];

/// Logins and commands that show the rules of every user in the backup.
const LOGINS: &[(&str, &str)] = &[
    ("AUTH deleted deleted-password", "WRONGPASS"),
    ("AUTH disabled disabled-password", "WRONGPASS"),
    ("AUTH reader replaced-password", "WRONGPASS"),
    ("AUTH reader reader-password", "OK"),
    ("GET string", "second"),
    ("GET counter", "NOPERM"),
    ("SET string refused", "NOPERM"),
    ("AUTH ops ops-password", "OK"),
    ("ACL USERS", "default disabled ops reader"),
];

/// Writes that build on restored rows. A reused dot would make the owners drop them.
const WRITES: &[(&str, &str)] = &[
    ("TW.CONSISTENCY READ all WRITE all OWNERS yes TIMEOUT 10000", "OK"),
    ("INCR counter", "43"),
    ("GET counter", "43"),
    ("SREM set a", "1"),
    ("SADD set d", "1"),
    ("SMEMBERS set", "c d"),
    ("ZINCRBY sorted -10 ada", "15.5"),
    ("ZRANGE sorted 0 -1", "lowest moved ada grace"),
    ("PFADD visitors ada", "0"),
];

#[tokio::test]
async fn a_cluster_restored_from_the_backup_serves_everything() {
    let folder = copy_of_the_backup();
    let folder = folder.path();
    run(folder, "tls init --dir tls --cluster compat").await;
    run(folder, "tls issue --dir tls --name client --role client").await;
    let addresses = configure(folder);
    for name in NAMES {
        run(folder, &format!("tls issue --dir tls --name {name} --role node")).await;
        run(folder, &format!("restore --config {name}.toml --from backups --restore-id compat")).await;
    }
    let nodes = NAMES.map(|name| {
        let mut node = command(folder, &format!("node --config {name}.toml --set log.filter=error"));
        node.stdout(Stdio::null()).spawn().expect("the program runs")
    });
    let mut connections = Vec::new();
    for address in &addresses {
        connections.push(connect(address).await);
    }
    run(folder, &format!("status --wait in-sync --timeout 90s --tls-dir tls --connect {}", addresses.join(","))).await;

    for resp in &mut connections {
        resp.expect(READS).await;
        // The order of the siblings is unspecified, and their context follows them.
        let siblings = resp.call("TW.GET siblings").await;
        assert!(siblings.starts_with("left right ") || siblings.starts_with("right left "), "{siblings}");
        resp.expect(LOGINS).await;
    }
    connections[0].expect(WRITES).await;
    for mut node in nodes {
        node.kill().await.expect("it is a child");
    }
}

/// `--restore` also checks every file's hash, and every row against the digests that the release recorded.
#[tokio::test]
async fn the_backup_passes_verification() {
    let folder = copy_of_the_backup();
    run(folder.path(), "backup verify --restore --from backups --scratch .").await;
}

/// Returns a temporary folder that has the backup in `backups`.
fn copy_of_the_backup() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    crate::store::copy(Path::new("tests/compat/backup-428aa42/backups"), &folder.path().join("backups"));
    folder
}

/// Writes each node's configuration with free loopback ports. Returns the addresses, which serve both QUIC and RESP.
fn configure(folder: &Path) -> [String; 3] {
    // The ports lie below the ephemeral range, so that no outgoing connection takes one before its node has started.
    let is_free =
        |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok() && UdpSocket::bind(("127.0.0.1", *port)).is_ok();
    let mut ports = (30_000 + std::process::id() as u16 % 200 * 10..32_768).filter(is_free);
    let addresses = NAMES.map(|_| [(); 2].map(|()| format!("127.0.0.1:{}", ports.next().expect("a free port"))));
    let mut layout = "[layout]\nreplicas = 2\npartitions = 8\n".to_owned();
    for (name, [own, http]) in NAMES.iter().zip(&addresses) {
        let _ =
            write!(layout, "[[layout.members]]\nname = '{name}'\nquic = '{own}'\nresp = '{own}'\nhttp = '{http}'\n");
    }
    for (name, [own, http]) in NAMES.iter().zip(&addresses) {
        // With `horizon = 0`, no member is ever fenced for its downtime.
        let config = format!(
            "cluster = 'compat'\nname = '{name}'\ndata = '{name}'\nthreads = 1\nexchange_interval = '200ms'\n\
             horizon = '0s'\nquic.listen = '{own}'\nresp.listen = '{own}'\nhttp.listen = '{http}'\n\
             tls = {{ authority = 'tls/ca.crt', certificate = 'tls/{name}.crt', key = 'tls/{name}.key' }}\n{layout}"
        );
        fs::write(folder.join(format!("{name}.toml")), config).unwrap();
    }
    addresses.map(|[own, _]| own)
}

fn command(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidewater"));
    command.args(line.split(' ')).current_dir(folder).env_clear().stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs the words of `line`, and requires success.
async fn run(folder: &Path, line: &str) {
    let output = tokio::time::timeout(WAIT_MAX, command(folder, line).output()).await;
    let output = output.unwrap_or_else(|_| panic!("`{line}` did not exit")).expect("the program runs");
    assert!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

async fn connect(address: &str) -> Resp {
    let began = Instant::now();
    loop {
        match Resp::connect(address).await {
            Ok(resp) => return resp,
            Err(error) => assert!(began.elapsed() < WAIT_MAX, "no node answers at {address}: {error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
