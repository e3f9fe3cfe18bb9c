//! Tests of encrypted objects and manifests on a directory target.

use std::fs;

use super::cipher::tests::{cipher, key_pair};
use super::objects::{self, ReadError, sha256};
use super::tests::Fixture;
use super::*;

async fn use_keys(fixture: &mut Fixture, keys: Option<&str>, further: &[&String]) {
    fixture.settings.cipher = keys.map(|keys| cipher(keys, further).unwrap());
    fixture.target = Target::open(&fixture.settings).await.unwrap();
}

#[tokio::test]
async fn an_object_of_any_size_is_an_age_file_and_is_reused() {
    let (mut fixture, (key, _)) = (Fixture::new().await, key_pair());
    use_keys(&mut fixture, Some(&key), &[]).await;
    // The last file fits into one request, but its ciphertext does not.
    for length in [0, 1, 64 << 10, (64 << 10) + 1, 8 << 20] {
        let contents = vec![7; length];
        let file = fixture.store(&contents).await.0;
        let stored = || fs::read(fixture.path("objects").join(&file.sha256)).unwrap();
        let first = stored();
        assert!(age::decrypt(&key.parse::<age::x25519::Identity>().unwrap(), &first).unwrap() == contents);
        assert!(objects::read(&fixture.target, &file).await.unwrap() == contents);
        assert!(fixture.store(&contents).await == (file.clone(), 0) && stored() == first);
        assert_ne!(file.sha256, sha256(&contents));
    }
}

#[tokio::test]
async fn an_object_is_reused_only_for_the_same_recipients() {
    let (mut fixture, [a, b, c]) = (Fixture::new().await, [(); 3].map(|()| key_pair()));
    for (key, further, uploaded) in [
        (None, vec![], 4),
        (Some(&a.0), vec![&b.1, &c.1], 4),
        (Some(&a.0), vec![&c.1, &b.1, &c.1], 0),
        (Some(&a.0), vec![&b.1], 4),
        (Some(&a.0), vec![], 4),
        (Some(&b.0), vec![], 4),
        (None, vec![], 0),
    ] {
        use_keys(&mut fixture, key.map(String::as_str), &further).await;
        assert_eq!(fixture.store(b"rows").await.1, uploaded);
    }
    assert_eq!(fixture.count("objects"), 5);
}

#[tokio::test]
async fn a_changed_or_swapped_object_is_found_and_replaced() {
    let mut fixture = Fixture::new().await;
    use_keys(&mut fixture, Some(&key_pair().0), &[]).await;
    let (backup, other) = (fixture.back_up(1, "s", 1).await, fixture.store(b"unused").await.0);
    let file = &backup.members["a"].inventory;
    let [path, other] = [file, &other].map(|file| fixture.path("objects").join(&file.sha256));
    let good = fs::read(&path).unwrap();
    let (last, start) = good.split_last().unwrap();
    for (bytes, has_right_size) in [
        ([start, &[last ^ 1]].concat(), true),
        (fs::read(other).unwrap(), true),
        (start.to_vec(), false),
        ([&good[..], b"\n"].concat(), false),
        (b"shared".to_vec(), false),
    ] {
        fs::write(&path, bytes).unwrap();
        assert_eq!(check_files(&fixture.target, &backup).await.is_ok(), has_right_size);
        let checked = objects::check_all(&fixture.target, std::slice::from_ref(file), &|_| ()).await;
        assert!(matches!(checked, Err(ReadError::Damaged(_))), "{checked:?}");
        fixture.settings.recheck = has_right_size;
        assert_eq!(fixture.store(b"shared").await, (file.clone(), 6));
        assert_eq!(check_files(&fixture.target, &backup).await, Ok(()));
    }
}

#[tokio::test]
async fn reading_needs_any_recipients_key_and_pruning_needs_none() {
    let (mut fixture, [own, offline, new]) = (Fixture::new().await, [(); 3].map(|()| key_pair()));
    let plain = fixture.back_up(1, "s", 1).await;
    use_keys(&mut fixture, Some(&own.0), &[&offline.1]).await;
    fixture.back_up(2, "s", 1).await;
    let newest = fixture.back_up(3, "s", 1).await;
    for keys in [&own.0, &offline.0, &format!("{}\n{}", new.0, own.0)] {
        use_keys(&mut fixture, Some(keys), &[]).await;
        for backup in [&plain, &newest] {
            let target = fixture.target.for_reading(backup).unwrap();
            assert_eq!(objects::read(&target, &backup.members["a"].inventory).await.unwrap(), b"shared");
        }
    }
    for (keys, cause) in [(Some(&new.0[..]), "another key"), (None, "no key was given")] {
        use_keys(&mut fixture, keys, &[]).await;
        let error = fixture.target.for_reading(&newest).err().unwrap().0;
        assert!(error.contains(cause) && error.contains(&offline.1), "{error}");
    }
    assert_eq!(fixture.prune(1, &[]).await.unwrap().objects_deleted, 3);
    assert_eq!(check_files(&fixture.target, &newest).await, Ok(()));
    assert_eq!(Catalog::load(&fixture.target).await.unwrap().manifests, [newest]);
}
