//! Enforces the architecture described in `src/lib.rs` by scanning the source: the order of layers, one wrapper per
//! third-party library, no I/O in the pure layers, one source of time and randomness, and no undeclared files. Each
//! failure names the file and line and says how to fix it.

#[path = "architecture/imports.rs"]
mod imports;

use std::fs;
use std::path::{Path, PathBuf};

/// The layers (top-level modules) from lowest to highest. Layers of the same rank must not import each other.
const LAYERS: &[&[&str]] = &[
    &["data"],
    &["ring"],
    &["wire"],
    &["storage"],
    &["node"],
    &["net", "records"],
    &["host", "client"],
    &["api"],
    &["admin", "sim"],
    &["config"],
    &["devcluster", "transfer"],
    &["cli"],
];

/// Layers that must stay deterministic for the simulator: no sockets, threads, files or clocks.
const PURE: &[&str] = &["data", "ring", "wire", "node", "sim"];

/// Each third-party library, with the only files or folders below `src` that may import it.
const WRAPPERS: &[(&str, &[&str])] = &[
    ("age", &["host/backup/cipher.rs", "host/backup/encryption_tests.rs"]),
    ("axum", &["api/http"]),
    ("bincode", &["wire/codec.rs"]),
    ("clap", &["cli"]),
    ("clap_complete", &["cli"]),
    ("clap_mangen", &["cli"]),
    ("crdts", &["data"]),
    ("flate2", &["transfer/import/decode.rs"]),
    ("foca", &["node/membership"]),
    ("hashring", &["ring"]),
    ("http_body_util", &["api/http"]),
    ("hyper", &["api/http"]),
    ("hyper_util", &["api/http"]),
    ("indicatif", &["admin/progress.rs"]),
    ("mlua", &["api/resp/lua"]),
    ("object_store", &["host/backup/target.rs", "host/backup/s3.rs"]),
    ("opentelemetry_proto", &["host/telemetry/export.rs"]),
    ("prost", &["host/telemetry/export.rs"]),
    ("rmp", &["api/resp/lua/msgpack.rs"]),
    ("quick_cache", &["node/replica"]),
    ("quinn", &["net"]),
    ("quinn_proto", &["net"]),
    ("rcgen", &["net"]),
    ("redis", &["transfer/from_redis/source.rs"]),
    ("reqwest", &["net/http_post.rs"]),
    ("rlimit", &["cli/node/mod.rs"]),
    ("rocksdb", &["storage/rocks"]),
    ("rustls", &["net", "host/backup/s3.rs"]),
    (
        "serde_json",
        &["api/resp/lua/json.rs", "api/http", "admin", "records", "transfer", "cli", "host/backup/manifest.rs"],
    ),
    ("smallvec", &["data", "wire", "node", "api/resp/queue.rs"]),
    ("tikv_jemallocator", &["main.rs"]),
    ("tokio_rustls", &["net", "api/resp"]),
    ("toml", &["config", "devcluster"]),
    ("tracing_appender", &["cli/log.rs"]),
    ("utoipa", &["api/http"]),
    ("uuid", &["data/id.rs"]),
    ("x509_parser", &["net"]),
    ("xxhash_rust", &["data", "wire", "node", "storage", "ring"]),
];

/// The only files that may read the clock or the operating system's random source.
const CLOCKS: &[&str] = &["host/clock.rs", "net/entropy.rs"];
const CLOCK_WORDS: &[&str] = &["Instant::now", "SystemTime::now", "SysRng", "OsRng", "thread_rng", "rand::rng("];

/// Names that must not appear in a pure layer.
const IMPURE_WORDS: &[&str] = &[
    "tokio",
    "std::thread",
    "std::net",
    "std::fs",
    "std::env",
    "std::process",
    "RandomState",
    "rocksdb",
    "crate::net",
    "crate::host",
    "crate::api",
];

struct Source {
    /// The path relative to `src`, with forward slashes.
    name: String,
    text: String,
}

impl Source {
    fn layer(&self) -> Option<&str> {
        self.name.split_once('/').map(|(layer, _)| layer)
    }

    fn is_test(&self) -> bool {
        self.name.ends_with("/tests.rs") || self.name.contains("/tests/")
    }

    /// Returns the numbered lines of code, without comments and without the unit tests at the end of the file.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate().take_while(|(_, line)| !line.starts_with("#[cfg(test)]"));
        lines.map(|(at, line)| (at + 1, line)).filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("REPOSITORY"))
}

fn walk(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a readable folder") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            walk(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

fn sources() -> Vec<Source> {
    let src = root().join("src");
    let mut paths = Vec::new();
    walk(&src, &mut paths);
    paths.sort();
    let read = |path: PathBuf| Source {
        name: path.strip_prefix(&src).expect("below src").to_string_lossy().replace('\\', "/"),
        text: fs::read_to_string(&path).expect("readable text"),
    };
    paths.into_iter().map(read).collect()
}

/// Returns true if the line contains `word` as a whole word.
fn contains_word(line: &str, word: &str) -> bool {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(is_part) && !after.is_some_and(is_part)
    })
}

fn rank(layer: &str) -> Option<usize> {
    LAYERS.iter().position(|layers| layers.contains(&layer))
}

fn check(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn a_layer_imports_only_lower_layers() {
    let mut violations = Vec::new();
    for source in sources() {
        let Some(layer) = source.layer() else { continue };
        let Some(mine) = rank(layer) else {
            violations.push(format!("src/{}: unknown layer {layer}; add it to LAYERS and to src/lib.rs", source.name));
            continue;
        };
        // Unit tests follow the layer order too. A test that needs a higher layer belongs in `tests/`.
        for (at, line) in source.text.lines().enumerate() {
            for (start, _) in line.match_indices("crate::") {
                let rest = &line[start + "crate::".len()..];
                let other: String =
                    rest.chars().take_while(|letter| letter.is_alphanumeric() || *letter == '_').collect();
                let Some(theirs) = rank(&other) else { continue };
                if other != layer && theirs >= mine && !line.trim_start().starts_with("//") {
                    violations.push(format!(
                        "src/{}:{}: {layer} imports {other}, which is not a lower layer; move the shared code \
                         down, or pass it in as an argument",
                        source.name,
                        at + 1
                    ));
                }
            }
        }
    }
    check(violations);
}

#[test]
fn libraries_are_imported_only_by_their_wrappers() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (at, line) in source.code() {
            for (library, wrappers) in WRAPPERS {
                let path = format!("{library}::");
                let named = line.match_indices(&path).any(|(start, _)| {
                    let before = line[..start].chars().next_back();
                    !before.is_some_and(|letter| letter.is_alphanumeric() || letter == '_' || letter == ':')
                }) || line.trim_start().starts_with(&format!("use {library};"));
                let within = wrappers
                    .iter()
                    .any(|wrapper| source.name == *wrapper || source.name.starts_with(&format!("{wrapper}/")));
                if named && !within {
                    violations.push(format!(
                        "src/{}:{at}: {library} is used outside its wrapper ({}); call or extend the wrapper",
                        source.name,
                        wrappers.join(", ")
                    ));
                }
            }
        }
    }
    check(violations);
}

#[test]
fn pure_layers_do_no_io() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| source.layer().is_some_and(|layer| PURE.contains(&layer))) {
        // The frontends run on a deterministic executor, with Tokio's channels and in-memory streams.
        let is_allowed = |word: &str| {
            source.name.starts_with("sim/redis/") && ["tokio", "crate::host", "crate::api"].contains(&word)
        };
        for (at, line) in source.code() {
            for word in IMPURE_WORDS.iter().filter(|word| contains_word(line, word) && !is_allowed(word)) {
                violations.push(format!(
                    "src/{}:{at}: {word} is used in a pure layer; pass the value in, or move the I/O to host",
                    source.name
                ));
            }
        }
    }
    check(violations);
}

#[test]
fn only_the_clock_modules_read_time_and_randomness() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test() && !CLOCKS.contains(&source.name.as_str())) {
        for (at, line) in source.code() {
            for word in CLOCK_WORDS.iter().filter(|word| line.contains(**word)) {
                violations.push(format!(
                    "src/{}:{at}: {word} is used outside {}; call those modules, or take the value as an argument",
                    source.name,
                    CLOCKS.join(" and ")
                ));
            }
        }
    }
    check(violations);
}

/// The operation of a request with a bundle is a read without a payload, whatever the bundle's commands do.
#[test]
fn a_request_is_not_judged_by_its_operation_alone() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        for (at, line) in source.code() {
            let methods = ["is_read", "only_removes", "asks_for_room", "payload_bytes"];
            for method in methods.into_iter().filter(|method| line.contains(&format!("request.op.{method}()"))) {
                violations.push(format!("src/{}:{at}: this ignores a bundle; use request.{method}()", source.name));
            }
        }
    }
    check(violations);
}

#[test]
fn the_coordinator_names_no_operation_or_data_type() {
    let is_checked =
        |source: &&Source| source.name.starts_with("node/coordinator/") && source.name != "node/coordinator/plan.rs";
    let mut violations = Vec::new();
    for source in sources().iter().filter(is_checked) {
        for (at, line) in source.code() {
            // `Op::` also matches the enums of the data types, such as `SetOp::`.
            for path in ["Op::", "Operation::", "Type::"].into_iter().filter(|path| line.contains(path)) {
                violations.push(format!(
                    "src/{}:{at}: the coordinator uses {path}; ask Needs, or add a method to node::types::DataType",
                    source.name
                ));
            }
        }
    }
    check(violations);
}

#[test]
fn a_part_of_the_coordinator_cannot_reach_the_state_of_another() {
    let parts = [("forwarding/", "Forwarder"), ("confirm/", "Confirmer"), ("retry/", "Retries"), ("unit/", "Units")];
    let mut violations = Vec::new();
    for source in sources() {
        let name = source.name.strip_prefix("node/coordinator/");
        let Some(name) = name.filter(|name| *name != "mod.rs" && !name.starts_with("life/")) else { continue };
        let others = parts.iter().filter(|(folder, _)| !name.starts_with(folder)).map(|(_, state)| *state);
        for state in others.chain(["Lifecycle", "Coordinator"]) {
            for (at, _) in source.code().filter(|(_, line)| contains_word(line, state)) {
                violations
                    .push(format!("src/{}:{at}: {state} is out of reach here; return a Next to life/", source.name));
            }
        }
    }
    check(violations);
}

#[test]
fn no_retry_depends_on_the_text_of_an_error() {
    let is_checked = |source: &&Source| !source.is_test() && ["node", "client"].map(Some).contains(&source.layer());
    let mut violations = Vec::new();
    for source in sources().iter().filter(is_checked) {
        for (at, line) in source.code() {
            let equals_error =
                ["== RequestError::", "!= RequestError::", "== Err(RequestError::"].iter().any(|start| {
                    line.split(start).skip(1).any(|rest| rest.starts_with(|first: char| first.is_ascii_lowercase()))
                });
            // A comparison with an enum's variant reads no text.
            let equals_text =
                line.split("cause == ").skip(1).any(|rest| !rest.split(' ').take(1).any(|it| it.contains("::")));
            let reads_text = ["cause.contains", "cause.starts_with", "cause.ends_with"];
            if equals_error || equals_text || reads_text.iter().any(|test| line.contains(test)) {
                violations
                    .push(format!("src/{}:{at}: the text of an error is compared; match its variant", source.name));
            }
        }
    }
    check(violations);
}

#[test]
fn the_redis_frontend_decides_nothing_by_the_text_of_an_error() {
    // These files format an error, label it for metrics, or pass it between Lua and its caller.
    let may_read = ["protocol/outcome.rs", "observer.rs", "lua/"];
    let inspections = ["starts_with", "ends_with", "contains", "strip_prefix", "strip_suffix", "split", "find"];
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.is_test()) {
        let Some(name) = source.name.strip_prefix("api/resp/") else { continue };
        for (at, line) in source.code().filter(|_| !may_read.iter().any(|allowed| name.starts_with(allowed))) {
            let inspects = |text: &str| inspections.iter().any(|method| line.contains(&format!("{text}.{method}")));
            let matches_frame = line.contains("Frame::Error(text) if");
            if matches_frame || ["error", "refusal", "cause", ".text"].into_iter().any(inspects) {
                violations.push(format!(
                    "src/{}:{at}: the text of an error is inspected; use the code of its ErrorReply instead",
                    source.name
                ));
            }
        }
    }
    check(violations);
}

#[test]
fn every_counter_has_a_description() {
    let all = sources();
    let table = all.iter().find(|source| source.name == "wire/counters.rs").expect("src/wire/counters.rs");
    let mut violations = Vec::new();
    for source in all.iter().filter(|source| matches!(source.layer(), Some("node" | "host")) && !source.is_test()) {
        for (at, line) in source.code() {
            for name in
                line.split('"').skip(1).step_by(2).filter(|text| text.ends_with("_total") && !text.starts_with('_'))
            {
                if !table.text.contains(&format!("\"{name}\"")) {
                    violations.push(format!(
                        "src/{}:{at}: {name} has no description; add one to src/wire/counters.rs",
                        source.name
                    ));
                }
            }
        }
    }
    check(violations);
}

#[test]
fn every_file_is_declared_as_a_module() {
    let all = sources();
    let mut violations = Vec::new();
    for source in &all {
        if ["lib.rs", "main.rs"].contains(&source.name.as_str()) {
            continue;
        }
        let (folder, file) = source.name.rsplit_once('/').unwrap_or(("", &source.name));
        // A `mod.rs` is declared in the parent folder, under its own folder's name.
        let (module, parent) = match file {
            "mod.rs" => match folder.rsplit_once('/') {
                Some((parent, name)) => (name, parent),
                None => (folder, ""),
            },
            file => (file.trim_end_matches(".rs"), folder),
        };
        let parent = if parent.is_empty() { "lib.rs".into() } else { format!("{parent}/mod.rs") };
        let declares = |text: &str| {
            text.lines().any(|line| {
                let line = line.trim_start();
                let line = line.split_once("mod ").filter(|(before, _)| before.is_empty() || before.starts_with("pub"));
                line.is_some_and(|(_, rest)| rest.trim_end_matches(';').trim_end_matches(" {") == module)
            })
        };
        if !all.iter().any(|other| other.name == parent && declares(&other.text)) {
            violations.push(format!("src/{}: no `mod {module};` in {parent}: declare it or delete it", source.name));
        }
    }
    check(violations);
}

#[test]
fn every_folder_has_module_documentation() {
    let mut violations = Vec::new();
    let all = sources();
    for source in all.iter().filter(|source| source.name.ends_with("mod.rs") || source.name == "lib.rs") {
        if !source.text.starts_with("//! ") {
            violations
                .push(format!("src/{}:1: add a `//!` comment with the module's purpose and invariants", source.name));
        }
    }
    check(violations);
}

#[test]
fn the_crate_documentation_shows_every_layer_in_order() {
    let lib = fs::read_to_string(root().join("src/lib.rs")).expect("src/lib.rs");
    let group = |layers: &&[&str]| match layers {
        [layer] => layer.to_string(),
        layers => format!("{{{}}}", layers.join(", ")),
    };
    let order = LAYERS.iter().map(group).collect::<Vec<_>>().join(" < ");
    let mut violations = Vec::new();
    if !lib.contains(&order) {
        violations.push(format!("src/lib.rs: the order of layers must read: {order}"));
    }
    for layer in LAYERS.iter().copied().flatten() {
        if !lib.contains(&format!("//! | `{layer}` |")) {
            violations.push(format!("src/lib.rs: the table of layers has no row for {layer}"));
        }
    }
    check(violations);
}
