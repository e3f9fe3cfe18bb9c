//! The built-in scenarios. Any other scenario name is read as a file path.

use std::fs;

/// Name and text of each built-in scenario for one zone.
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
    SHIPPED.into_iter().chain([("regions", include_str!("../../scenarios/regions.txt"))])
}

/// Help text for the scenario syntax.
pub const LANGUAGE: &str = include_str!("language.txt");

/// Returns the text of the built-in scenario `name`, or else of the file `name`.
pub fn find(name: &str) -> Result<String, String> {
    if let Some((_, text)) = built_in().find(|(known, _)| *known == name) {
        return Ok(text.to_owned());
    }
    fs::read_to_string(name).map_err(|error| {
        let names: Vec<&str> = built_in().map(|(name, _)| name).collect();
        format!("'{name}' is neither a scenario ({}) nor a file that can be read: {error}", names.join(", "))
    })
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
        for (name, text) in SHIPPED {
            let schedule = parse(text).unwrap_or_else(|error| panic!("{name}: {error}"));
            schedule.check(&nodes, true).unwrap_or_else(|error| panic!("{name}: {error}"));
            let ends = schedule.faults.iter().all(|fault| fault.lasts.is_some() || fault.action.resizes());
            assert!(ends, "{name}: a fault without an end");
            assert!(!schedule.faults.is_empty() && heading(text).len() > 10, "{name}");
        }
    }

    #[test]
    fn unknown_scenario_error_lists_the_built_in_ones() {
        let error = find("no/such/scenario").expect_err("there is none");
        assert!(error.contains("canonical, clocks") && error.contains("no/such/scenario"), "{error}");
        assert!(find("canonical").is_ok());
    }
}
