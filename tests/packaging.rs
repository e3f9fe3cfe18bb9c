//! Checks that one `cargo install` command installs both programs, from git and from a `cargo package` archive.
//!
//! These tests only inspect Cargo's metadata. `make test-install` performs the installations.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::Command;

use serde_json::Value;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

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
