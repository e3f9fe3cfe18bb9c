//! Encrypted backups with real nodes. The ignored test needs an S3 server and `age`, and `make test-backup` runs it.

use std::fs;
use std::path::Path;
use std::process::Command;

use age::secrecy::ExposeSecret as _;

use crate::cluster::backup::{
    DIRECTORY, LONGEST, create, destroy, files_in, id, noise, restore, restore_line, s3_settings, start,
};
use crate::common::{Cluster, WAIT_MAX, run_test, within};

const USER: &str = "zq8Xw3vK1pLm9RtY";

/// Writes a key file, and returns its recipient.
#[allow(deprecated)]
fn new_key(cluster: &Cluster, name: &str) -> String {
    let key = age::x25519::Identity::generate();
    cluster.write(name, key.to_string().expose_secret());
    key.to_public().to_string()
}

/// Returns whether `files` contain a part of the stored values, and whether they contain the user's name.
fn reveals(files: &[Vec<u8>]) -> [bool; 2] {
    [&noise(1, 64)[32..], USER.as_bytes()]
        .map(|known| files.iter().any(|file| file.windows(known.len()).any(|window| window == known)))
}

/// Turns encryption on after a plain backup, and restores the cluster. `dump` returns every file in the target.
async fn encrypts_and_restores(target: &str, value_bytes: usize, dump: impl Fn(&Path) -> Vec<Vec<u8>>) -> Cluster {
    let mut cluster = start(2, target).await;
    let (client, value) = (cluster.client().await.within(WAIT_MAX), noise(1, value_bytes));
    for key in ["{large}1", "{large}2"] {
        client.set(key, value.clone()).await.expect("written");
    }
    assert_eq!(cluster.resp(1).await.line(&format!("ACL SETUSER {USER} on >lovelace")).await, "+OK");
    let plain = create(&cluster).await;
    let before = dump(cluster.path());
    assert_eq!(reveals(&before), [true; 2]);

    let [_, offline, _] = ["node.key", "offline.key", "wrong.key"].map(|name| new_key(&cluster, name));
    let encrypted = format!("{target}key_file = \"../../node.key\"\nrecipients = [\"{offline}\"]\n");
    for number in [1, 2] {
        cluster.stop(number).await;
        cluster.edit_settings(number, target, &encrypted);
        cluster.restart(number).await;
        cluster.until_in_sync(&client).await;
        if number == 1 {
            for coordinator in cluster.local.addresses() {
                let refused = cluster.operate(&format!("backup create --connect {coordinator}")).await;
                refused.fails(1, &["differs from the coordinator's"]);
            }
            assert_eq!(dump(cluster.path()).len(), before.len());
        }
    }
    create(&cluster).await;
    let last = create(&cluster).await;
    assert!(last["uploaded_bytes"].as_u64() < last["bytes"].as_u64().map(|bytes| bytes / 2), "{last}");
    destroy(&mut cluster).await;
    cluster.operate(&format!("{} --set data=old --backup {}", restore_line(1, "old"), id(&plain))).await.expect(0);

    fs::rename(cluster.path().join("node.key"), cluster.path().join("away.key")).unwrap();
    for line in ["list", "prune --keep 1", "verify --deep --key-file offline.key"] {
        cluster.operate(&format!("backup {line} --config data/n1/node.toml")).await.expect(0);
    }
    assert_eq!(reveals(&dump(cluster.path())), [false; 2]);
    let elsewhere = format!("{} --set data=new", restore_line(1, "new"));
    for (flags, code, cause) in [
        ("--quiet", 2, "cannot read the backup key"),
        ("--set backup.key_file= --set backup.recipients=", 1, "no key was given"),
        ("--key-file wrong.key --from-replicas", 1, "encrypted with another key"),
    ] {
        cluster.operate(&format!("{elsewhere} {flags}")).await.fails(code, &[cause]);
        assert!(!cluster.path().join("new").exists());
    }
    cluster.operate(&format!("{elsewhere} --key-file offline.key")).await.expect(0);

    fs::rename(cluster.path().join("away.key"), cluster.path().join("node.key")).unwrap();
    assert!(restore(&mut cluster).await.get("{large}2").await.expect("read").value.is_some_and(|read| read == value));
    assert_eq!(cluster.resp(2).await.line(&format!("AUTH {USER} lovelace")).await, "+OK");
    cluster
}

#[test]
fn a_directory_backup_is_encrypted_and_restored() {
    let dump = |folder: &Path| -> Vec<Vec<u8>> {
        let files = files_in(&folder.join("data/backups")).into_iter().flat_map(|folder| files_in(&folder));
        files.map(|file| fs::read(file).unwrap()).collect()
    };
    run_test(LONGEST, async { drop(encrypts_and_restores(DIRECTORY, 256 << 10, dump).await) });
}

fn standard_output(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// Downloads every file below `prefix` in the test bucket, without Tidewater's own client.
fn bucket_files(prefix: &str) -> Vec<Vec<u8>> {
    let get = |path: &str| {
        let flags = "--silent --show-error --fail --max-time 60 --user test-key-id:test-secret \
                     --aws-sigv4 aws:amz:us-east-1:s3 --header x-amz-content-sha256:UNSIGNED-PAYLOAD";
        let url = format!("{}/tidewater{path}", std::env::var("S3_TEST_ENDPOINT").unwrap());
        standard_output(Command::new("curl").args(flags.split(' ')).arg(url))
    };
    let listing = String::from_utf8(get("")).unwrap();
    assert!(listing.contains("<IsTruncated>false"), "{listing}");
    let listing = roxmltree::Document::parse(&listing).unwrap();
    let keys = listing.descendants().filter(|node| node.tag_name().name() == "Key").filter_map(|node| node.text());
    keys.filter(|key| key.starts_with(prefix)).map(|key| get(&format!("/{key}"))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; run `make test-backup`"]
async fn an_s3_backup_is_encrypted_and_restored_and_the_age_tool_decrypts_it() {
    let target = s3_settings("encrypted", "test-key-id", "test-secret");
    within(LONGEST, async {
        let cluster = encrypts_and_restores(&target, 5 << 20, |_| bucket_files("encrypted/")).await;
        let decrypt = |object: Vec<u8>| {
            cluster.write("object", object);
            standard_output(Command::new("age").args(["-d", "-i", "offline.key", "object"]).current_dir(cluster.path()))
        };
        let decrypted: Vec<_> = bucket_files("encrypted/objects/").into_iter().map(decrypt).collect();
        assert_eq!(reveals(&decrypted), [true; 2]);
        assert!(decrypted.iter().any(|file| file.len() > 8 << 20), "no object needed a multipart upload");
    })
    .await;
}
