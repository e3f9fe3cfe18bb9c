//! Backups and restores with real nodes: the loss of every node under checked load, and the failures of a backup.
//!
//! The ignored tests need an S3 server, and `make test-backup` runs them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use tidewater::Client;
use tidewater::client::{TermsError, WithProof};
use tidewater::data::consistency::{Consistency, Level};
use tidewater::data::list::End;
use tidewater::internal::devcluster::process::Signal;

use crate::cluster::bad_input::SmallDisk;
use crate::common::{
    Cluster, Collection, Dev, Load, WAIT_MAX, Workload, command, free_ports, output_of, run_test, told, until, within,
};

pub const LONGEST: Duration = Duration::from_secs(400);
/// The `[backup]` section of a local cluster.
pub const DIRECTORY: &str = "target = \"../backups\"\n";
/// A rate at which a backup of [`fill`]'s data takes several seconds.
const SLOW: &str = "target = \"../backups\"\nrate = \"64KiB\"\n";
const AGE: &str = "backup_last_success_age_seconds";
const CLIENTS: u32 = 3;
/// The rounds of each client before and after a backup. Each round leaves at least one key.
const ROUNDS: u64 = 11;
const EXPIRES_MS: u64 = 4_000_000_000_000;

/// Starts a cluster with 16 partitions and these `[backup]` settings.
pub async fn start(nodes: u16, backup: &str) -> Cluster {
    let mut cluster = Cluster::make(nodes).await.with("layout", "partitions = 16");
    (1..=nodes).for_each(|number| cluster.edit_settings(number, DIRECTORY, backup));
    cluster.start_all().await;
    cluster.until_all_see_each_other().await;
    cluster.until_founded().await;
    cluster.until_in_sync(&cluster.client().await).await;
    cluster
}

async fn patient_client(cluster: &Cluster) -> Client {
    cluster.client().await.within(WAIT_MAX)
}

/// Returns bytes that do not compress.
pub fn noise(mut state: u64, bytes: usize) -> Vec<u8> {
    let next = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..bytes).map(next).collect()
}

/// Writes eight keys with 512 KiB in all.
async fn fill(cluster: &Cluster) {
    let client = patient_client(cluster).await;
    for number in 0..8 {
        client.set(format!("noise:{number}"), noise(number, 64 << 10)).await.expect("written");
    }
    cluster.until_in_sync(&client).await;
}

pub async fn create(cluster: &Cluster) -> Value {
    cluster.operate("backup create --output json").await.expect(0).json()
}

async fn listed(cluster: &Cluster) -> Vec<Value> {
    let listing = cluster.operate("backup list --output json").await.expect(0).json();
    listing["backups"].as_array().expect("a list").clone()
}

pub fn id(backup: &Value) -> &str {
    backup["id"].as_str().expect("an ID")
}

fn target(cluster: &Cluster) -> PathBuf {
    cluster.local.data.join("backups")
}

pub fn files_in(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().map(|file| file.expect("readable").path()).collect()
}

/// Returns the object of a member's largest file, which has the rows.
fn largest_object(cluster: &Cluster, backup: &Value, member: &str) -> PathBuf {
    largest_object_named(cluster, backup, member, "")
}

/// Like [`largest_object`], among the files whose names end with `suffix`.
fn largest_object_named(cluster: &Cluster, backup: &Value, member: &str, suffix: &str) -> PathBuf {
    let manifest = fs::read(target(cluster).join(format!("manifests/{}.json", id(backup)))).expect("a manifest");
    let manifest: Value = serde_json::from_slice(&manifest).expect("JSON");
    let files = manifest["backup"]["members"][member]["files"].as_array().expect("a list");
    let named = files.iter().filter(|file| file["name"].as_str().is_some_and(|name| name.ends_with(suffix)));
    let largest = named.max_by_key(|file| file["bytes"].as_u64()).expect("a file");
    target(cluster).join("objects").join(largest["sha256"].as_str().expect("a hash"))
}

fn checkpoints(cluster: &Cluster, number: u16) -> Vec<PathBuf> {
    files_in(&cluster.node(number).store.join("store/checkpoints"))
}

async fn until_uploading(cluster: &Cluster, number: u16) {
    until("the node has a checkpoint", WAIT_MAX * 3, async || !checkpoints(cluster, number).is_empty()).await;
}

/// Kills the nodes that are running, and deletes every data directory.
pub async fn destroy(cluster: &mut Cluster) {
    for number in 1..=cluster.local.nodes().len() as u16 {
        cluster.destroy(number).await;
    }
}

pub fn restore_line(number: u16, restore_id: &str) -> String {
    format!("restore --config data/n{number}/node.toml --restore-id {restore_id}")
}

pub async fn restore(cluster: &mut Cluster) -> Client {
    for number in 1..=cluster.local.nodes().len() as u16 {
        cluster.operate(&restore_line(number, "test")).await.expect(0);
    }
    cluster.start_all().await;
    let client = patient_client(cluster).await;
    cluster.until_in_sync(&client).await;
    client.with(Consistency { read: Level::All, ..Consistency::default() })
}

async fn survives_the_loss_of_every_node(settings: &str) -> Cluster {
    let mut cluster = start(4, settings).await;
    let client = patient_client(&cluster).await;
    // This value makes a table file that needs more than one request.
    let large = noise(0, 5 << 20);
    for key in ["{large}1", "{large}2"] {
        client.set(key, large.clone()).await.expect("written");
    }
    client.set("lease", "held").await.expect("written");
    client.expire_at("lease", Some(EXPIRES_MS)).await.expect("written");
    let jobs: Vec<String> = (0..400).map(|at| (at % 7).to_string()).collect();
    client.push_to_list("queue", End::Right, &jobs).await.expect("pushed");
    client.pop_from_list("queue", End::Left, 3).await.expect("popped");
    for value in ["red", "blue"] {
        client.put_sibling("colours", value, None).await.expect("written");
    }
    assert_eq!(cluster.resp(1).await.line("ACL SETUSER ada on >lovelace ~* +@read").await, "+OK");

    let (timeout, deletes) = (Some(WAIT_MAX), Some(Consistency::default()));
    let collection = Some(Collection::Set);
    let workload = Workload { clients: CLIENTS, timeout, deletes, collection, ..Workload::default() };
    let load = Load::start(&cluster, workload).await;
    load.clients.until_served(ROUNDS).await;
    let began = Instant::now();
    let backup = create(&cluster).await;
    let taken = began..Instant::now();
    assert_eq!((&backup["state"], &backup["nodes"]), (&"complete".into(), &4.into()), "{backup}");
    load.clients.until_served(ROUNDS).await;
    let ledger = load.stop().await;
    ledger.assert_no_errors();

    destroy(&mut cluster).await;
    let drill =
        cluster.operate("backup verify --restore --config data/n1/node.toml --output json").await.expect(0).json();
    assert!(drill["restore"]["keys"].as_u64() > Some(ROUNDS * u64::from(CLIENTS)), "{drill}");
    let client = restore(&mut cluster).await;
    ledger.audit_snapshot(&client, taken).await;
    for counter in (0..CLIENTS).map(|number| format!("counter:{number}")) {
        let audited = client.get(&counter).await.expect("read").value;
        // A reused dot would make the owners drop this increment, or disagree.
        let count = client.increment(&counter, 1_000_000).await.expect("incremented").value - 1_000_000;
        assert_eq!(audited, Some(count.to_string().into()));
        assert_eq!(client.increment(&counter, -1_000_000).await.expect("decremented").value, count);
    }
    assert!(client.get("{large}2").await.expect("read").value.is_some_and(|value| value == large));
    assert_eq!(client.deadline("lease").await.expect("read").value, Some(Some(EXPIRES_MS)));
    assert_eq!(client.push_to_list("queue", End::Left, [&jobs[2]]).await.expect("pushed").value, 398);
    assert_eq!(client.list_range("queue", 0, -1).await.expect("read").value, jobs[2..]);
    assert_eq!(client.siblings("colours").await.expect("read").value.values.len(), 2);
    assert_eq!(cluster.resp(4).await.line("AUTH ada lovelace").await, "+OK");
    cluster.until_in_sync(&client).await;
    cluster.operate("scrub").await.expect(0);

    // The restored cluster prunes only its own backups.
    let (first, second) = (create(&cluster).await, create(&cluster).await);
    assert!(first["series"] == second["series"] && first["series"] != backup["series"]);
    let pruned = cluster.operate("backup prune --keep 1 --output json").await.expect(0).json();
    assert_eq!((&pruned["deleted"][0], &pruned["kept"]), (&first["id"], &2.into()), "{pruned}");
    for kept in [&backup, &second] {
        cluster.operate(&format!("backup verify {} --deep --config data/n1/node.toml", id(kept))).await.expect(0);
    }
    cluster
}

#[test]
fn a_directory_backup_survives_the_loss_of_every_node() {
    run_test(LONGEST, async { drop(survives_the_loss_of_every_node(DIRECTORY).await) });
}

/// Returns the settings for the loopback server that `tests/backup/with-s3.sh` has started.
pub fn s3_settings(prefix: &str, key_id: &str, secret: &str) -> String {
    let endpoint = std::env::var("S3_TEST_ENDPOINT").expect("`make test-backup` starts the S3 server");
    assert!(endpoint.starts_with("http://127.0.0.1:"), "{endpoint} is not on loopback");
    format!(
        "target = \"s3://tidewater/{prefix}\"\n\
         s3 = {{ endpoint = \"{endpoint}\", access_key_id = \"{key_id}\", secret_access_key = \"{secret}\" }}\n"
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; run `make test-backup`"]
async fn an_s3_backup_survives_the_loss_of_every_node() {
    let settings = s3_settings("of/every-node", "test-key-id", "test-secret");
    within(LONGEST, async { drop(survives_the_loss_of_every_node(&settings).await) }).await;
}

async fn fails_without_showing_credentials(settings: &str, expected: &str) {
    let cluster = start(1, settings).await;
    let failed = cluster.operate("backup create").await.expect(1);
    assert!(failed.err.contains("in the backup target s3://tidewater/") && failed.err.contains(expected), "{failed:?}");
    let checked = cluster.operate("node --config data/n1/node.toml --check").await.expect(0);
    let (_, status) = cluster.page(1, "/status").await;
    for text in [failed.err, checked.out, status, cluster.log(1)] {
        assert!(!text.contains("hush"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; run `make test-backup`"]
async fn wrong_s3_credentials_are_reported_and_not_shown() {
    within(LONGEST, fails_without_showing_credentials(&s3_settings("refused", "hush-id", "hush-secret"), "403")).await;
}

#[test]
fn an_unreachable_s3_server_is_reported() {
    // The socket is bound but does not listen, so it refuses connections and no other process can take its port.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("bound");
    let settings = format!(
        "target = \"s3://tidewater/x\"\n\
         s3 = {{ endpoint = \"https://{}\", access_key_id = \"hush-id\", secret_access_key = \"hush-secret\" }}\n",
        socket.local_addr().expect("an address")
    );
    run_test(LONGEST, fails_without_showing_credentials(&settings, "Connection refused"));
}

#[tokio::test]
async fn only_https_needs_the_certificate_authorities_of_the_system() {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("bound");
    let empty = tempfile::tempdir().expect("a directory");
    for (scheme, expected) in [("http", "Connection refused"), ("https", "install the package ca-certificates")] {
        let mut list = command(["backup", "list", "--from", "s3://tidewater/x"]);
        list.env("AWS_ENDPOINT_URL_S3", format!("{scheme}://{}", socket.local_addr().expect("an address")));
        list.env("AWS_ACCESS_KEY_ID", "test-key-id").env("AWS_SECRET_ACCESS_KEY", "test-secret");
        list.env_remove("AWS_SESSION_TOKEN").env_remove("SSL_CERT_FILE").env("SSL_CERT_DIR", empty.path());
        output_of(&mut list).await.fails(1, &[expected]);
    }
}

#[test]
fn backups_need_an_admin_and_a_shared_target() {
    run_test(LONGEST, async {
        let mut cluster = start(3, DIRECTORY).await;
        cluster.stop(3).await;
        cluster.edit_settings(3, DIRECTORY, "target = \".\"\n");
        cluster.restart(3).await;
        cluster.operate("backup create").await.fails(1, &["n3: ", "the same backup.target"]);
        assert!(listed(&cluster).await.is_empty());

        fs::remove_file(cluster.local.tls_dir().join("admin.crt")).expect("removed");
        for verb in ["create", "list", "verify", "prune"] {
            assert!(cluster.operate(&format!("backup {verb}")).await.expect(1).err.contains("admin certificate"));
        }
    });
}

#[test]
fn a_damaged_object_is_found_stops_a_restore_and_is_replaced_by_the_next_backup() {
    run_test(LONGEST, async {
        let mut cluster = start(1, DIRECTORY).await;
        fill(&cluster).await;
        let first = create(&cluster).await;
        let object = largest_object(&cluster, &first, "n1");
        let hash = object.file_name().and_then(|name| name.to_str()).expect("a hash");
        let mut bytes = fs::read(&object).expect("an object");

        fs::remove_file(&object).expect("removed");
        assert!(cluster.operate("backup verify").await.expect(1).err.contains("is missing"));
        bytes[100] ^= 1;
        fs::write(&object, &bytes).expect("written");
        for depth in ["--deep", "--restore"] {
            cluster.operate(&format!("backup verify {depth}")).await.fails(1, &[hash, "is damaged"]);
        }
        let elsewhere = format!("{} --set data=restored --backup {}", restore_line(1, "test"), id(&first));
        assert!(cluster.operate(&elsewhere).await.expect(1).err.contains("belongs to another cluster"));
        cluster.stop(1).await;
        assert!(cluster.operate(&restore_line(1, "test")).await.expect(1).err.contains("empty data directory"));
        assert!(cluster.operate(&elsewhere).await.expect(1).err.contains("is damaged"));
        let refused = cluster.operate("node --config data/n1/node.toml --set data=restored").await.expect(1);
        told(&refused.err, &["restore into this directory has not finished"]);

        cluster.restart(1).await;
        create(&cluster).await;
        let third = create(&cluster).await;
        assert!(third["uploaded_bytes"].as_u64() < third["bytes"].as_u64().map(|bytes| bytes / 2), "{third}");
        cluster.stop(1).await;
        cluster.operate(&elsewhere).await.expect(0);
    });
}

#[test]
fn a_member_with_a_damaged_object_is_restored_from_the_other_replicas() {
    run_test(LONGEST, async {
        let mut cluster = start(3, DIRECTORY).await;
        fill(&cluster).await;
        assert_eq!(cluster.resp(1).await.line("DEL noise:0").await, ":1");
        assert_eq!(cluster.resp(1).await.line("ACL SETUSER default >pw -@write").await, "+OK");
        let backup = create(&cluster).await;
        destroy(&mut cluster).await;
        let flip_a_bit = |member| {
            // A table belongs to one member, whereas equal blob files of several members share an object.
            let object = largest_object_named(&cluster, &backup, member, ".sst");
            let mut bytes = fs::read(&object).expect("an object");
            bytes[100] ^= 1;
            fs::write(&object, &bytes).expect("written");
        };
        flip_a_bit("n2");
        assert!(cluster.operate(&restore_line(2, "test")).await.expect(1).err.contains("add --from-replicas"));
        let from_replicas = |number| format!("{} --from-replicas", restore_line(number, "test"));
        flip_a_bit("n3");
        assert!(cluster.operate(&from_replicas(2)).await.expect(1).err.contains("too few intact replicas of 16"));
        flip_a_bit("n3");
        cluster.operate(&restore_line(1, "test")).await.expect(0);
        assert!(cluster.operate(&from_replicas(2)).await.expect(0).out.contains("n2 starts empty"));
        assert!(!cluster.operate(&from_replicas(3)).await.expect(0).out.contains("starts empty"));

        // Until it has the users, the empty node must not take `default` for unrestricted.
        cluster.restart(2).await;
        let early = cluster.resp(2).await.line("TW.WITH WRITE one -- SET k v").await;
        assert!(early.contains("access rules"), "{early}");
        cluster.start_all().await;
        let client = patient_client(&cluster).await;
        cluster.until_in_sync(&client).await;
        cluster.kill(1).await;
        cluster.kill(3).await;
        let mut resp = cluster.resp(2).await;
        assert_eq!(resp.line("AUTH pw").await, "+OK");
        for number in 0..8 {
            let length = resp.line(&format!("TW.WITH READ one -- STRLEN noise:{number}")).await;
            assert_eq!(length, if number == 0 { ":0" } else { ":65536" });
        }
    });
}

#[test]
fn a_running_backup_excludes_others_and_a_killed_member_fails_only_that_backup() {
    run_test(LONGEST, async {
        let mut cluster = start(3, SLOW).await;
        let good = create(&cluster).await;
        fill(&cluster).await;
        let (running, ()) = tokio::join!(cluster.operate("backup create"), async {
            until_uploading(&cluster, 3).await;
            // The paused member keeps the backup running while the other commands are tried.
            cluster.pause(3);
            let on_n2 = ["create", "prune"].map(|verb| format!("backup {verb} --connect {}", cluster.node(2).quic));
            let refused =
                tokio::join!(cluster.operate("backup create"), cluster.operate(&on_n2[0]), cluster.operate(&on_n2[1]));
            for refused in <[_; 3]>::from(refused) {
                assert!(refused.code == 1 && refused.err.contains("another backup"), "{refused:?}");
            }
            cluster.local.signal(3, Signal::Kill).expect("ours");
        });
        assert!(running.code == 1 && running.err.contains("n3 stopped answering"), "{running:?}");
        assert_eq!(listed(&cluster).await.len(), 1);
        cluster.operate(&format!("backup verify {} --deep", id(&good))).await.expect(0);

        // Without n3 the backup is partial, and it does not count as a success.
        let partial = cluster.operate("backup create").await.expect(0);
        assert!(partial.out.contains("is partial") && partial.err.contains("lacks n3"), "{partial:?}");
        assert!(cluster.metric(1, AGE).await * 1_000 > listed(&cluster).await[1]["age_ms"].as_u64().expect("a time"));
        cluster.kill(2).await;
        assert!(cluster.operate("backup create").await.expect(1).err.contains("too few owners"));

        destroy(&mut cluster).await;
        assert!(restore(&mut cluster).await.exists("noise:7").await.expect("read").value);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_policies_and_ends_sessions() {
    let mut cluster = start(1, DIRECTORY).await;
    cluster.operate("policy add --prefix id: --serial").await.expect(0);
    cluster.operate("policy add --prefix cache: --read one --fallback any").await.expect(0);
    let session = patient_client(&cluster).await.session();
    let (_, before) = session.increment("id:order", 1).with_proof().await.unwrap();
    create(&cluster).await;
    destroy(&mut cluster).await;
    let client = restore(&mut cluster).await;
    assert!(cluster.operate("policy list").await.expect(0).out.contains("read one, fallback any"));
    let (id, after) = client.increment("id:order", 1).with_proof().await.unwrap();
    assert!(id.value == 2 && after.position > before.position, "{id:?} {before:?} {after:?}");
    for key in ["id:order", "other"] {
        let refused = client.resume_session(session.session_token().unwrap()).get(key).with_proof().await.unwrap_err();
        assert!(matches!(refused.terms, Some(TermsError::BadSession(_))), "{refused}");
    }
}

#[test]
fn the_lock_and_the_checkpoint_of_a_killed_coordinator_do_not_stay() {
    run_test(LONGEST, async {
        let mut cluster = start(1, SLOW).await;
        fill(&cluster).await;
        let (killed, ()) = tokio::join!(cluster.operate("backup create"), async {
            until_uploading(&cluster, 1).await;
            cluster.local.signal(1, Signal::Kill).expect("ours");
        });
        assert!(killed.code == 3 && killed.err.contains("stopped answering"), "{killed:?}");
        assert_eq!(files_in(&target(&cluster).join("locks")).len(), 1);
        cluster.until_gone(1).await;
        cluster.edit_settings(1, SLOW, DIRECTORY);
        cluster.restart(1).await;
        assert!(checkpoints(&cluster, 1).is_empty() && listed(&cluster).await.is_empty());
        assert_eq!(create(&cluster).await["state"], "complete");
        assert!(checkpoints(&cluster, 1).is_empty() && files_in(&target(&cluster).join("locks")).is_empty());
    });
}

#[test]
fn a_full_target_fails_the_backup_and_keeps_the_previous_one() {
    let Some(disk) = SmallDisk::mount() else { return };
    run_test(LONGEST, async {
        let cluster = start(1, &format!("target = {:?}\n", disk.folder.path())).await;
        let good = create(&cluster).await;
        fill(&cluster).await;
        disk.fill(128 << 10);
        assert!(cluster.operate("backup create").await.expect(1).err.contains("No space left"));
        assert!(cluster.operate("backup verify --deep").await.expect(0).out.contains(id(&good)));
        // Pruning needs a lock file, and must be able to free space on a target that has none left.
        disk.fill(0);
        cluster.operate(&format!("backup prune --delete {}", id(&good))).await.expect(0);
    });
}

#[test]
fn the_schedule_backs_up_and_prunes_and_the_age_survives_a_restart() {
    run_test(LONGEST, async {
        let mut cluster = start(3, "target = \"../backups\"\ninterval = \"2s\"\nkeep = 2\n").await;
        assert_eq!(cluster.metric(2, "backup_interval_seconds").await, 2);
        let mut seen = BTreeSet::new();
        until("old backups are pruned", WAIT_MAX * 5, async || {
            let manifests = files_in(&target(&cluster).join("manifests"));
            let manifests: Vec<_> =
                manifests.into_iter().filter(|path| path.extension() == Some("json".as_ref())).collect();
            seen.extend(manifests.clone());
            seen.len() >= 4 && manifests.len() == 2
        })
        .await;

        for number in 1..=3 {
            cluster.kill(number).await;
        }
        let listing = cluster.operate("backup list --from data/backups --output json").await.expect(0).json();
        assert_eq!(listing["backups"][0]["state"], "complete");
        tokio::time::sleep(Duration::from_secs(3)).await;
        // The node must know the age even if it cannot read the target.
        cluster.edit_settings(2, "../backups", "../unmounted/backups");
        cluster.restart(2).await;
        assert!(cluster.metric(2, AGE).await >= 3);
    });
}

#[test]
fn dev_restore_starts_a_cluster_that_can_grow() {
    run_test(LONGEST, async {
        let cluster = start(2, DIRECTORY).await;
        patient_client(&cluster).await.increment("visits", 41).await.expect("written");
        create(&cluster).await;
        let (copy, first) = (cluster.path().join("copy"), free_ports(3));
        let dev = Dev::spawn(&copy, 3, first, &["--restore", target(&cluster).to_str().expect("text")]);
        let is_ready = async || dev.node(1).is_some() && dev.node(2).is_some();
        until("the restored nodes are ready", WAIT_MAX * 3, is_ready).await;
        let ports = format!("--resp-port {first} --quic-port {first} --http-port {}", first + 3);
        let refused = cluster.run(&format!("dev --data copy --restore data/backups {ports}")).await.expect(2);
        told(&refused.err, &["already holds a cluster"]);

        let on_copy = format!("--connect 127.0.0.1:{first} --tls-dir copy/tls --timeout 60s");
        cluster.operate(&format!("status --wait in-sync {on_copy}")).await.expect(0);
        cluster.operate("dev --data copy --add-node").await.expect(0);
        assert_eq!(cluster.operate(&format!("get visits --read all {on_copy}")).await.expect(0).out.trim(), "41");
    });
}
