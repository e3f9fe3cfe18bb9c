//! Checks the inputs of each way to install: `cargo install`, the Debian package and the image.
//!
//! These tests install nothing. `make test-install` and the nightly workflow perform the installations.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use serde_json::Value;

const ROOT: &str = env!("REPOSITORY");

fn cargo(args: &[&str]) -> String {
    let output =
        Command::new(env!("CARGO")).args(args).arg("--offline").current_dir(ROOT).output().expect("cargo runs");
    assert!(output.status.success(), "cargo {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8 output")
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a JSON string")
}

/// Returns the workspace's binaries and examples, each as (package, target).
fn programs() -> Vec<(Value, Value)> {
    let metadata: Value = serde_json::from_str(&cargo(&["metadata", "--no-deps", "--format-version=1"])).expect("JSON");
    let mut programs = Vec::new();
    for package in items(&metadata["packages"]) {
        let targets = items(&package["targets"]).iter();
        let executables = targets.filter(|target| matches!(text(&target["kind"][0]), "bin" | "example"));
        programs.extend(executables.map(|target| (package.clone(), target.clone())));
    }
    programs
}

/// Resolves `..` without following symbolic links, as in an unpacked archive.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(normal.pop()),
            part => normal.push(part),
        }
    }
    normal
}

#[test]
fn one_package_installs_exactly_the_two_programs() {
    let mut binaries = BTreeSet::new();
    for (package, target) in programs() {
        assert_eq!(package["name"], "tidewater", "`cargo install --git` fails if two packages have programs");
        if target["kind"][0] == "bin" {
            for feature in items(&target["required-features"]) {
                let is_default = items(&package["features"]["default"]).contains(feature);
                assert!(is_default, "`cargo install` skips {} unless {feature} is a default feature", target["name"]);
            }
            binaries.insert(text(&target["name"]).to_owned());
        }
    }
    assert_eq!(Vec::from_iter(binaries), ["tidewater", "tidewater-bench"]);
}

#[test]
fn archive_has_every_file_that_the_programs_need_and_no_benchmark_results() {
    let list = cargo(&["package", "--list", "--allow-dirty"]);
    let packaged: BTreeSet<PathBuf> = list.lines().map(PathBuf::from).collect();
    let require = |path: &Path| assert!(packaged.contains(path), "add {} to `include` in Cargo.toml", path.display());
    require(Path::new("Cargo.lock"));
    for (_, target) in programs().iter().filter(|(_, target)| target["kind"][0] == "bin") {
        require(Path::new(text(&target["src_path"])).strip_prefix(ROOT).expect("a path in the package"));
    }
    for file in packaged.iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs")) {
        let source = fs::read_to_string(Path::new(ROOT).join(file)).expect("a readable source file");
        for included in ["include_str!(\"", "include_bytes!(\""].iter().flat_map(|start| source.split(start).skip(1)) {
            let (name, _) = included.split_once('"').expect("a closing quote");
            require(&normalize(&file.with_file_name(name)));
        }
    }
    assert!(!list.contains("results.json"), "benchmark results do not belong in the archive");
}

#[test]
fn each_subcommand_has_a_man_page() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path().join("man/man1");
    let write_to =
        |dir: &Path| Command::new(crate::common::PROGRAM).arg("man-pages").arg(dir).output().expect("tidewater runs");
    assert!(write_to(&dir).status.success());
    for name in ["tidewater", "tidewater-get", "tidewater-doctor", "tidewater-layout-add", "tidewater-backup-create"] {
        let page = fs::read_to_string(dir.join(format!("{name}.1"))).expect(name);
        assert!(page.contains(".SH SYNOPSIS"), "{page}");
    }

    let refused = write_to(&dir.join("tidewater.1"));
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write man pages to"));
}

#[test]
fn the_debian_changelog_starts_with_this_version() {
    let entry = format!("tidewater ({}-", env!("CARGO_PKG_VERSION"));
    assert!(include_str!("../packaging/deb/changelog").starts_with(&entry), "add an entry to packaging/deb/changelog");
}

#[test]
fn the_compose_file_mounts_its_configuration_from_a_file() {
    let compose = include_str!("../deploy/compose.yaml");
    let values = |key: &'static str| compose.lines().filter_map(move |line| line.trim().strip_prefix(key));
    assert_eq!(values("content:").count(), 0, "Compose refuses an inline configuration in a read-only service");
    let file = values("file: ").next().expect("a configuration file");
    assert!(Path::new(ROOT).join("deploy").join(file).is_file(), "deploy/{file} is missing");
}

#[test]
fn the_image_has_certificate_authorities() {
    let (_, last_stage) = include_str!("../deploy/Dockerfile").rsplit_once("\nFROM ").expect("a stage");
    assert!(last_stage.lines().any(|line| line.contains("apt-get install") && line.contains("ca-certificates")));
}
