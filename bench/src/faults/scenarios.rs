//! The built-in scenarios. Any other scenario name is read as a file path.

use std::fs;

/// Name and text of some built-in scenarios. [`built_in`] adds the others.
pub const SHIPPED: [(&str, &str); 9] = [
    ("canonical", include_str!("../../scenarios/canonical.txt")),
    ("clocks", include_str!("../../scenarios/clocks.txt")),
    ("counters", include_str!("../../scenarios/counters.txt")),
    ("flapping", include_str!("../../scenarios/flapping.txt")),
    ("halves", include_str!("../../scenarios/halves.txt")),
    ("lossy", include_str!("../../scenarios/lossy.txt")),
    ("pauses", include_str!("../../scenarios/pauses.txt")),
    ("resize", include_str!("../../scenarios/resize.txt")),
    ("wipe", include_str!("../../scenarios/wipe.txt")),
];

/// Returns the name and text of every built-in scenario.
pub fn built_in() -> impl Iterator<Item = (&'static str, &'static str)> {
    SHIPPED.into_iter().chain([
        ("neighbours", include_str!("../../scenarios/neighbours.txt")),
        ("regions", include_str!("../../scenarios/regions.txt")),
        ("stalls", include_str!("../../scenarios/stalls.txt")),
    ])
}

/// Help text for the scenario syntax.
pub const LANGUAGE: &str = include_str!("language.txt");

/// Returns the text of the built-in scenario `name`, or else of the file `name`.
pub fn find(name: &str) -> Result<String, String> {
    if let Some((_, text)) = built_in().find(|(known, _)| *known == name) {
        return Ok(text.to_owned());
    }
    let bytes = fs::read(name).map_err(|error| {
        let names: Vec<&str> = built_in().map(|(name, _)| name).collect();
        format!("'{name}' is neither a scenario ({}) nor a file that can be read: {error}", names.join(", "))
    })?;
    let text = decode(&bytes).ok_or_else(|| format!("{name} is not text in UTF-8 or UTF-16: save it as UTF-8"))?;
    if text.trim().is_empty() { Err(format!("{name} is empty")) } else { Ok(text) }
}

/// Converts a text file, however an editor has saved it, to lines that end with LF and have no byte order marks.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.chunks(2).map(|pair| pair.try_into().ok().map(unit)).collect::<Option<_>>()?;
        String::from_utf16(&units).ok()
    };
    // A scenario starts with an ASCII character, so a zero byte reveals UTF-16 even without a byte order mark.
    let text = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    };
    // A comment extends to the next LF, so it would swallow the lines behind any other line break.
    let line_breaks = ['\r', '\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}'];
    let text = text.filter(|text| !text.contains('\0'))?;
    Some(text.replace('\u{feff}', "").replace("\r\n", "\n").replace(line_breaks, "\n"))
}

/// Returns a scenario's first line, which is its description.
pub fn heading(text: &str) -> &str {
    text.lines().next().unwrap_or_default().trim_start_matches(['#', ' '])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::schedule::parse;

    #[test]
    fn built_in_scenarios_are_valid_for_three_nodes() {
        let nodes: Vec<String> = ["n1", "n2", "n3"].map(String::from).into();
        for (name, text) in built_in().filter(|(name, _)| !["regions", "neighbours"].contains(name)) {
            let schedule = parse(text).unwrap_or_else(|error| panic!("{name}: {error}"));
            schedule.check(&nodes, true).unwrap_or_else(|error| panic!("{name}: {error}"));
            let ends = schedule.faults.iter().all(|fault| fault.lasts.is_some() || fault.action.resizes());
            assert!(ends, "{name}: a fault without an end");
            assert!(!schedule.faults.is_empty() && heading(text).len() > 10, "{name}");
        }
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        const TEXT: &str = "# Caf\u{e9}\nwith --workload counter\nat 10s partition n1 | n2,n3 for 30s\n";
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cut.txt");
        let read = |bytes: &[u8]| fs::write(&path, bytes).map(|()| find(path.to_str().unwrap())).unwrap();
        for line_end in ["\n", "\r\n", "\r", "\u{2028}"] {
            for mark in ["", "\u{feff}"] {
                let text = format!("{mark}{}", TEXT.replace('\n', line_end));
                let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
                for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), text.clone().into_bytes()] {
                    assert_eq!(read(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
                }
            }
        }
        let utf32: Vec<u8> = TEXT.chars().flat_map(|letter| u32::from(letter).to_le_bytes()).collect();
        for bytes in [&b"# Caf\xe9\n"[..], &utf32] {
            assert!(read(bytes).unwrap_err().ends_with("save it as UTF-8"));
        }
        assert!(read(b"\r\n").unwrap_err().ends_with("is empty"));
    }

    #[test]
    fn unknown_scenario_error_lists_the_built_in_ones() {
        let error = find("no/such/scenario").expect_err("there is none");
        assert!(error.contains("canonical, clocks") && error.contains("no/such/scenario"), "{error}");
        assert!(find("canonical").is_ok());
    }
}
