//! Opens the sample stores and backups of `tests/compat` for the unit tests of the pure layers.

use std::fs;
use std::path::{Path, PathBuf};

use super::{ReadOnlyStore, Storage};

/// Applies `read` to each sample, and returns the results with the paths of the samples.
pub(crate) fn read_samples<T>(read: fn(&dyn Storage) -> T) -> Vec<(PathBuf, T)> {
    let root = Path::new("tests/compat");
    let open = |path: PathBuf| (path.clone(), read(&ReadOnlyStore::open(&path).unwrap()));
    stores_in(root).into_iter().map(open).chain(backups_in(root, read)).collect()
}

/// Returns every RocksDB directory below `folder`.
fn stores_in(folder: &Path) -> Vec<PathBuf> {
    if folder.join("CURRENT").exists() {
        return vec![folder.to_owned()];
    }
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).flat_map(|path| stores_in(&path)).collect()
}

/// Applies `read` to the checkpoint of each member of each unencrypted sample backup.
fn backups_in<T>(folder: &Path, read: fn(&dyn Storage) -> T) -> Vec<(PathBuf, T)> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(backups_in(&path, read));
        } else if folder.ends_with("manifests") {
            let manifest: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            let members = manifest["backup"]["members"].as_object().filter(|_| manifest["format"] == 1);
            for (name, member) in members.into_iter().flatten() {
                let scratch = tempfile::tempdir().unwrap();
                for file in member["files"].as_array().unwrap() {
                    let object = folder.join("../objects").join(file["sha256"].as_str().unwrap());
                    fs::copy(object, scratch.path().join(file["name"].as_str().unwrap())).unwrap();
                }
                found.push((path.join(name), read(&ReadOnlyStore::open(scratch.path()).unwrap())));
            }
        }
    }
    found
}
