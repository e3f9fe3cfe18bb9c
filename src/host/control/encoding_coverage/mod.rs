//! Fails if any variant of any message has no golden encoding in `tests/compat`.
//!
//! `golden` decodes the pinned bytes with the deserializer in `reader`, to which serde names all variants of each enum
//! that it meets. Each variant needs a sample, and each option and collection needs one that is not empty, so the
//! samples lead to every nested enum. A scan of `src/wire` finds the enums that no pinned message contains.
//!
//! `samples` builds the values of `version-8/messages.txt`.

mod golden;
mod reader;
mod samples;

use std::fs;
use std::path::{Path, PathBuf};

const ADVICE: &str = "pin a sample of each as a line `Type hex` in tests/compat/version-N/messages.txt, where N is \
     the cluster version that adds it; see src/host/control/encoding_coverage/samples.rs";

#[test]
fn every_variant_of_every_message_has_a_golden_encoding() {
    let missing: Vec<_> = golden::coverage().missing().iter().map(|(of, case)| format!("{of} {case}")).collect();
    assert!(missing.is_empty(), "these cases have no golden encoding:\n{}\n{ADVICE}", missing.join("\n"));
}

#[test]
fn every_enum_of_the_wire_layer_has_a_golden_encoding() {
    let (coverage, mut enums) = (golden::coverage(), decodable_enums(Path::new("src/wire")));
    assert!(enums.iter().any(|path| path.ends_with("::PeerFrame")), "the scan found only {enums:?}");
    enums.retain(|path| !coverage.has_enum(path));
    assert!(enums.is_empty(), "these enums have no golden encoding:\n{}\n{ADVICE}", enums.join("\n"));
}

/// Returns the paths of the top-level enums that derive `Deserialize` in a source file or below a folder.
fn decodable_enums(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return entries(path).iter().flat_map(|entry| decodable_enums(entry)).collect();
    }
    let file = path.to_string_lossy();
    let Some(module) = file.trim_start_matches("src/").strip_suffix(".rs") else { return Vec::new() };
    let module = module.trim_end_matches("/mod").replace('/', "::");
    let name_of = |item: &str| {
        let (traits, rest) = item.split_once(")]\n")?;
        let declaration = rest.lines().find(|line| line.starts_with(char::is_alphabetic))?;
        let name = declaration.split_once("enum ")?.1.split([' ', '<']).next()?;
        traits.contains("Deserialize").then(|| format!("{module}::{name}"))
    };
    read(path).split("\n#[derive(").skip(1).filter_map(name_of).collect()
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).expect("a readable folder").map(|entry| entry.expect("a readable entry").path()).collect()
}

/// Cargo runs tests in the package root, so `path` is relative to it.
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
