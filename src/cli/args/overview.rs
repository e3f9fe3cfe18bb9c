//! The list of subcommands in `tidewater --help`. clap has no headings for subcommands, so this module writes the list.

use std::fmt::Write;

use clap::Command;

const CLUSTER: &[&str] =
    &["dev", "node", "status", "doctor", "layout", "policy", "user", "tls", "backup", "restore", "scrub", "upgrade"];
const TESTING: &[&str] = &["demo", "faults", "bench", "sim"];
const SHELL: &[&str] = &["completions", "man-pages"];

/// Makes the help of `command` list its subcommands in groups. A subcommand that no group names works on data.
pub(super) fn with_groups(command: Command) -> Command {
    let named = |names: &[&str]| names.iter().filter_map(|name| command.find_subcommand(name)).collect::<Vec<_>>();
    let is_data = |sub: &&Command| ![CLUSTER, TESTING, SHELL].concat().contains(&sub.get_name()) && !sub.is_hide_set();
    let mut data: Vec<_> = command.get_subcommands().filter(is_data).collect();
    data.sort_by_key(|sub| sub.get_name());
    let mut list = String::new();
    for (heading, subcommands) in
        [("Cluster", named(CLUSTER)), ("Data", data), ("Testing", named(TESTING)), ("Shell", named(SHELL))]
    {
        let _ = writeln!(list, "\n{heading} commands:");
        for sub in subcommands {
            let aliases: String = sub.get_visible_aliases().map(|alias| format!(" [alias: {alias}]")).collect();
            let _ = writeln!(list, "  {:12} {}{aliases}", sub.get_name(), sub.get_about().cloned().unwrap_or_default());
        }
    }
    command
        .help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\nOptions:\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_lists_every_subcommand_once_in_its_group() {
        let command = super::super::command();
        let help = command.clone().render_help().to_string();
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            assert_eq!(help.matches(&format!("\n  {} ", sub.get_name())).count(), 1, "{}: {help}", sub.get_name());
        }
        let places = ["Cluster commands", "  status ", "Data commands", "  get ", "Testing commands", "  sim "];
        assert!(places.map(|text| help.find(text).unwrap()).is_sorted(), "{help}");
    }
}
