//! Tests of manifests, objects, the lock and pruning on a directory target, and of the choice of S3 credentials.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::catalog::file_name;
use super::coordinator::publish;
use super::lock::TargetLock;
use super::objects::{Uploader, download, sha256};
use super::prune::{expired, prune_locked};
use super::s3::Credentials;
use super::target::{Folder, redacted};
use super::*;
use crate::data::id::Incarnation;
use crate::host::scheduler::Scheduler;
use crate::net::secret::SecretValue;
use crate::ring::record::tests::layout;
use crate::storage::DataFolder;
use crate::storage::folder::RestoreFolder;
use crate::wire::backup::{BackupFile, MemberFiles, PruneOptions, PruneReport};

pub(super) struct Fixture {
    folder: TempDir,
    pub settings: BackupSettings,
    pub target: Target,
}

impl Fixture {
    pub(super) async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let target = Some(TargetUrl::Directory(folder.path().join("target")));
        let settings = BackupSettings { target, keep: 1, ..BackupSettings::default() };
        Self { target: Target::open_or_create(&settings).await.unwrap(), folder, settings }
    }

    pub(super) fn path(&self, below: &str) -> PathBuf {
        self.folder.path().join("target").join(below)
    }

    /// Stores `contents` as a file, and returns it with the number of uploaded bytes.
    pub(super) async fn store(&self, contents: &[u8]) -> (BackupFile, u64) {
        fs::write(self.folder.path().join("f"), contents).unwrap();
        let mut uploader = Uploader::new(&self.target, &self.settings, Scheduler::new(1_000));
        (uploader.store(self.folder.path(), "f").await.unwrap(), uploader.uploaded_bytes)
    }

    /// Adds a backup that began at `second`, and has one file of its own and one that all backups share.
    pub(super) async fn back_up(&self, second: u64, series: &str, origin: u64) -> Manifest {
        let (own, shared) = (self.store(&second.to_be_bytes()).await.0, self.store(b"shared").await.0);
        let encryption = self.settings.cipher.as_ref().map(|cipher| cipher.encryption().unwrap());
        let manifest = Manifest { series: series.into(), origin, encryption, ..manifest(second, own, shared) };
        self.target.write(Folder::Manifests, &file_name(&manifest.id), manifest.encode()).await.unwrap();
        manifest
    }

    pub(super) async fn prune(&self, origin: u64, delete: &[&String]) -> Result<PruneReport, BackupError> {
        let options = PruneOptions { delete: delete.iter().copied().cloned().collect(), ..PruneOptions::default() };
        prune(&self.target, &self.settings, Some(origin), &options).await
    }

    pub(super) fn count(&self, below: &str) -> usize {
        fs::read_dir(self.path(below)).unwrap().count()
    }
}

fn manifest(second: u64, file: BackupFile, inventory: BackupFile) -> Manifest {
    Manifest {
        id: Manifest::new_id(second * 1_000, 1),
        cluster: "c".into(),
        series: "s".into(),
        store_format: 7,
        cluster_version: 6,
        origin: 1,
        epoch: 1,
        began_ms: second * 1_000,
        duration_ms: 1,
        policies: [].into(),
        levels: [].into(),
        encryption: None,
        fallbacks: Default::default(),
        notified: Default::default(),
        phase: None,
        layout: layout(1, &["a"]),
        limits: SizeLimits { key_bytes_max: 1, value_bytes_max: 1, frame_bytes_max: 1 },
        writers: [Incarnation(1)].into(),
        members: BTreeMap::from([("a".into(), MemberFiles { files: vec![file], inventory, uploaded_bytes: 0 })]),
        missing: BTreeMap::new(),
    }
}

fn file(name: &str) -> BackupFile {
    BackupFile { name: name.into(), bytes: 0, sha256: sha256(b"") }
}

fn round_trip(manifest: &Manifest) -> Result<Manifest, String> {
    Manifest::decode(&manifest.id, &manifest.encode())
}

#[test]
fn a_backup_of_cluster_version_9_has_store_format_10_or_11() {
    for (store_format, cluster_version, is_valid) in
        [(10, 9, true), (11, 9, true), (9, 9, false), (12, 9, false), (10, 8, false)]
    {
        let manifest = Manifest { store_format, cluster_version, ..manifest(1, file("CURRENT"), file("inventory")) };
        assert_eq!(round_trip(&manifest).is_ok(), is_valid, "{store_format} at {cluster_version}");
    }
}

#[test]
fn a_manifest_cannot_name_a_file_outside_the_store() {
    for name in ["../tidewater.toml", "/x", "a/b", "..", ".", "", "a\\b", "a\0"] {
        assert!(round_trip(&manifest(1, file(name), file("i"))).unwrap_err().contains("unsafe name"), "{name:?}");
    }
    let object = BackupFile { sha256: "../locks/x".into(), ..file("f") };
    assert!(round_trip(&manifest(1, object, file("i"))).unwrap_err().contains("not a SHA-256"));
}

#[test]
fn a_manifest_survives_reformatting_but_no_change_of_its_contents() {
    let manifest = manifest(1, file("000009.sst"), file("i"));
    let text = String::from_utf8(manifest.encode().to_vec()).unwrap();
    let decode = |text: String| Manifest::decode(&manifest.id, text.as_bytes());
    assert_eq!(decode(format!("\u{feff}{}", text.replace('\n', "\r\n"))), Ok(manifest.clone()));
    assert!(decode(text.replace("e3b0", "e3b1")).unwrap_err().contains("checksum"));
    assert!(decode(text.replace("\"format\": 1", "\"format\": 3")).unwrap_err().contains("format 3"));
    assert!(decode(text[..100].to_owned()).unwrap_err().contains("damaged"));
    assert!(Manifest::decode("other", text.as_bytes()).unwrap_err().contains("describes"));
}

#[tokio::test]
async fn an_intact_object_is_reused_and_a_damaged_one_is_replaced() {
    let fixture = Fixture::new().await;
    // The file needs two chunks.
    let mut contents = vec![7; (8 << 20) + 5];
    let (file, uploaded) = fixture.store(&contents).await;
    assert_eq!((uploaded, fixture.store(&contents).await.1), (file.bytes, 0));

    contents[3] = 8;
    fs::write(fixture.path("objects").join(&file.sha256), &contents).unwrap();
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    assert!(
        download(&fixture.target, &file, first.path(), &|_| ())
            .await
            .unwrap_err()
            .to_string()
            .contains("hash is wrong")
    );
    contents[3] = 7;
    assert_eq!(fixture.store(&contents).await.1, file.bytes);
    download(&fixture.target, &file, second.path(), &|_| ()).await.unwrap();
    assert!(fs::read(second.path().join("f")).unwrap() == contents);
}

#[tokio::test]
async fn a_repeated_download_keeps_an_intact_file_and_replaces_any_other() {
    let (fixture, folder) = (Fixture::new().await, tempfile::tempdir().unwrap());
    let (file, path) = (fixture.store(b"whole").await.0, folder.path().join("f"));
    for leftover in ["who", "wrong", "whole and more"] {
        fs::write(&path, leftover).unwrap();
        download(&fixture.target, &file, folder.path(), &|_| ()).await.unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "whole");
    }
    fs::remove_file(fixture.path("objects").join(&file.sha256)).unwrap();
    assert_eq!(download(&fixture.target, &file, folder.path(), &|_| ()).await, Ok(()));
}

#[tokio::test]
async fn a_backup_whose_lock_has_lapsed_is_published_only_if_its_objects_are_still_there() {
    let fixture = Fixture::new().await;
    let mut lock = TargetLock::acquire(&fixture.target, "one").await.unwrap();
    let (own, shared) = (fixture.store(b"own").await.0, fixture.store(b"shared").await.0);
    lock.lapse();
    assert!(lock.while_held(fixture.target.delete(Folder::Objects, &own.sha256)).await.is_err());
    assert_eq!(publish(&fixture.target, &mut lock, &manifest(1, own, shared.clone())).await, Ok(()));
    assert_eq!((fixture.count("manifests"), fixture.count("locks"), lock.check()), (1, 1, Ok(())));

    let pruned = fixture.store(b"pruned during the outage").await.0;
    lock.lapse();
    fs::remove_file(fixture.path("objects").join(&pruned.sha256)).unwrap();
    let broken = manifest(2, pruned, shared);
    // An attempt whose reply was lost has written the manifest.
    fs::write(fixture.path("manifests").join(file_name(&broken.id)), broken.encode()).unwrap();
    let failed = publish(&fixture.target, &mut lock, &broken).await;
    assert!(failed.unwrap_err().0.contains("is missing"));
    lock.release().await;
    assert_eq!((fixture.count("manifests"), fixture.count("locks")), (1, 0));
}

#[tokio::test]
async fn a_written_manifest_stays_if_the_lock_cannot_be_regained() {
    let fixture = Fixture::new().await;
    let mut lock = TargetLock::acquire(&fixture.target, "one").await.unwrap();
    let written = fixture.back_up(1, "s", 1).await;
    lock.lapse();
    // A file in place of the folder makes every request for a lock fail.
    fs::remove_dir_all(fixture.path("locks")).unwrap();
    fs::write(fixture.path("locks"), "").unwrap();
    assert!(publish(&fixture.target, &mut lock, &written).await.is_err());
    assert_eq!(fixture.count("manifests"), 1);
}

#[tokio::test]
async fn a_live_lock_excludes_pruning_and_a_stale_one_does_not() {
    let fixture = Fixture::new().await;
    let lock = TargetLock::acquire(&fixture.target, "one").await.unwrap();
    fixture.store(b"not in a manifest yet").await;
    assert!(fixture.prune(1, &[]).await.unwrap_err().0.contains("locks/one"));
    assert_eq!((fixture.count("objects"), lock.check()), (1, Ok(())));
    lock.release().await;
    assert_eq!(fixture.count("locks"), 0);

    let dead = File::create(fixture.path("locks/dead")).unwrap();
    dead.set_modified(SystemTime::now() - Duration::from_secs(29)).unwrap();
    fs::write(fixture.path(&format!("objects/{}#1", sha256(b"unfinished"))), "x").unwrap();
    assert_eq!(fixture.prune(1, &[]).await.unwrap().objects_deleted, 1);
    assert_eq!((fixture.count("locks"), fixture.count("objects")), (0, 0));
}

#[tokio::test]
async fn pruning_deletes_nothing_while_a_manifest_is_unreadable_or_the_newest_backup_is_broken() {
    let fixture = Fixture::new().await;
    let (_, middle, newest) =
        (fixture.back_up(1, "s", 1).await, fixture.back_up(2, "s", 1).await, fixture.back_up(3, "s", 1).await);
    fs::write(fixture.path("manifests").join(file_name(&middle.id)), "{").unwrap();
    assert!(fixture.prune(1, &[]).await.unwrap_err().0.contains("nothing was deleted"));
    assert_eq!((fixture.count("manifests"), fixture.count("objects")), (3, 4));
    assert_eq!(fixture.prune(1, &[&middle.id]).await.unwrap().kept, 2);

    fs::remove_file(fixture.path("objects").join(&newest.members["a"].files[0].sha256)).unwrap();
    assert!(fixture.prune(1, &[]).await.unwrap_err().0.contains("is missing"));
    assert_eq!((fixture.count("manifests"), fixture.count("objects")), (2, 2));
}

#[tokio::test]
async fn clusters_that_share_a_target_prune_only_their_own_backups() {
    let fixture = Fixture::new().await;
    let (old, _) = (fixture.back_up(1, "original", 1).await, fixture.back_up(2, "original", 1).await);
    let restored = fixture.back_up(3, "restored", 2).await;
    assert_eq!(Catalog::select(&fixture.target, None).await, Ok(restored.clone()));
    assert!(fixture.prune(2, &[]).await.unwrap().deleted.is_empty());

    fixture.back_up(4, "original", 1).await;
    assert!(Catalog::select(&fixture.target, None).await.unwrap_err().0.contains("ambiguous"));
    let report = fixture.prune(1, &[]).await.unwrap();
    assert!(report.deleted.len() == 2 && report.deleted[0] == old.id && report.objects_deleted == 2);
    assert_eq!(check_files(&fixture.target, &restored).await, Ok(()));
}

#[tokio::test]
async fn an_unreadable_latest_backup_is_not_replaced_by_an_older_one() {
    let fixture = Fixture::new().await;
    let (old, new) = (fixture.back_up(1, "s", 1).await, fixture.back_up(2, "s", 1).await);
    fs::write(fixture.path("manifests").join(file_name(&new.id)), "").unwrap();
    assert!(Catalog::select(&fixture.target, None).await.unwrap_err().0.contains(&new.id));
    assert_eq!(Catalog::select(&fixture.target, Some(&old.id)).await, Ok(old));
    assert!(Catalog::select(&fixture.target, Some("../x")).await.unwrap_err().0.contains("there is no backup"));
}

#[tokio::test]
async fn a_cluster_that_is_recreated_empty_starts_a_series_that_is_not_chosen_silently() {
    let backup = |second, series: &str, writers: &[u64]| Manifest {
        series: series.into(),
        writers: writers.iter().copied().map(Incarnation).collect(),
        ..manifest(second, file("f"), file("i"))
    };
    let mut catalog = Catalog { manifests: vec![backup(1, "old", &[])], unreadable: Vec::new() };
    let series_of = |catalog: &Catalog, writers: &[u64]| {
        catalog.series_of(1, "c", &writers.iter().copied().map(Incarnation).collect()).map(str::to_owned)
    };
    assert_eq!(series_of(&catalog, &[7]).as_deref(), Some("old"));
    catalog.manifests.push(backup(2, "old", &[7]));
    assert_eq!((series_of(&catalog, &[]), series_of(&catalog, &[8])), (None, None));

    let fixture = Fixture::new().await;
    for newest in [backup(3, "new", &[8]), Manifest { origin: 2, ..backup(3, "new", &[]) }] {
        catalog.manifests.truncate(2);
        catalog.manifests.push(newest);
        assert!(catalog.latest(&fixture.target).unwrap_err().0.contains("ambiguous"));
        assert_eq!(series_of(&catalog, &[7, 9]).as_deref(), Some("old"));
    }
}

#[test]
fn serial_writes_do_not_make_two_clusters_one_series() {
    use crate::data::id::{Dot, StoreId};
    use crate::node::backup::Inventory;
    let writers = |store| {
        let partitions = vec![Default::default()];
        let mut inventory = Inventory { as_of_ms: 0, store: StoreId(store), fences: Default::default(), partitions };
        inventory.partitions[0].seen.insert(Dot { incarnation: Incarnation::SERIAL, counter: 1 });
        super::coordinator::writers(&inventory).collect()
    };
    let old = Manifest { series: "old".into(), writers: writers(7), ..manifest(1, file("f"), file("i")) };
    let catalog = Catalog { manifests: vec![old], unreadable: Vec::new() };
    assert_eq!([7, 8].map(|store| catalog.series_of(1, "c", &writers(store))), [Some("old"), None]);
}

#[tokio::test]
async fn pruning_after_a_failure_keeps_only_the_uploads_of_the_last_attempt() {
    let fixture = Fixture::new().await;
    let good = fixture.back_up(1, "s", 1).await;
    fixture.store(b"from an earlier attempt").await;
    let spared = [fixture.store(b"from the last attempt").await.0.sha256].into();
    let lock = TargetLock::acquire(&fixture.target, "one").await.unwrap();
    let options = PruneOptions::default();
    let report = prune_locked(&fixture.target, &lock, &fixture.settings, Some(1), &options, &spared).await.unwrap();
    assert_eq!((report.objects_deleted, check_files(&fixture.target, &good).await), (1, Ok(())));
    assert!(fixture.path("objects").join(sha256(b"from the last attempt")).exists());
}

#[test]
fn retention_keeps_complete_and_young_backups() {
    let mut all: Vec<Manifest> = (0..6).map(|second| manifest(second, file("f"), file("i"))).collect();
    all[3..].iter_mut().for_each(|partial| drop(partial.missing.insert("b".into(), "down".into())));
    let series: Vec<&Manifest> = all.iter().collect();
    assert!(expired(&series, 2, u64::MAX).into_iter().eq([&all[0].id, &all[3].id]));
    assert!(expired(&series, 1, 2_500).into_iter().eq([&all[0].id, &all[1].id]));
}

/// This test builds no client, so it cannot contact a server.
#[test]
fn s3_credentials_come_from_the_settings_or_the_environment_and_are_required() {
    let find = |settings: &S3Settings, variables: &[(&str, &str)]| {
        Credentials::find(settings, |name| variables.iter().find(|one| one.0 == name).map(|one| one.1.to_owned()))
    };
    let keys = |key_id: &str, secret: &str| {
        Ok(Credentials::Static { key_id: key_id.into(), secret: secret.into(), token: None })
    };
    let (empty, environment) = (S3Settings::default(), [("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")]);
    assert!(find(&empty, &[]).is_err_and(|error| error.0.contains("there are no S3 credentials")));
    assert!(find(&empty, &environment[..1]).is_err_and(|error| error.0.contains("need both")));
    assert!(find(&empty, &environment) == keys("k", "s"));
    assert!(find(&empty, &[environment[0], ("AWS_SECRET_ACCESS_KEY", "s\r\n")]) == keys("k", "s"));
    let [access_key_id, secret_access_key] = ["a", "b"].map(|text| Some(SecretValue::new(text.into())));
    assert!(find(&S3Settings { access_key_id, secret_access_key, ..empty }, &environment) == keys("a", "b"));
}

#[test]
fn a_server_error_loses_its_credentials() {
    let error = "<Message>no key AKIA1\nhere</Message><CanonicalRequestBytes>74 6f</CanonicalRequestBytes>";
    assert_eq!(redacted(error.into(), &["AKIA1".into()]), "<Message>no key (redacted) here</Message>");
}

#[test]
fn no_node_starts_on_an_interrupted_restore_and_no_restore_overwrites_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let open = |path: &Path| DataFolder::open(path, "n", "c", "").map(|(_, start)| start);
    let interrupted = RestoreFolder::begin(folder.path(), &[]).unwrap();
    fs::write(interrupted.store_path().join("000008.sst"), "wanted").unwrap();
    fs::write(interrupted.store_path().join("000009.sst"), "half").unwrap();
    drop(interrupted);
    assert!(open(folder.path()).unwrap_err().to_string().contains("run `tidewater restore` again"));

    let repeated = RestoreFolder::begin(folder.path(), &["000008.sst"]).unwrap();
    let kept: Vec<_> = fs::read_dir(repeated.store_path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(kept, ["000008.sst"]);
    repeated.finish("n", "c").unwrap();
    assert!(open(folder.path()).is_ok_and(|start| !start.first && start.clean.is_none()));
    assert!(
        RestoreFolder::begin(folder.path(), &[]).is_err_and(|error| error.to_string().contains("empty data directory"))
    );
}
