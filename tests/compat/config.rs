//! The example `deploy/node.toml` parses, documents every setting and shows the real defaults.

use std::collections::BTreeSet;
use std::path::Path;

use tidewater::internal::cli::config::{parse, settings};

const EXAMPLE: &str = include_str!("../../deploy/node.toml");

/// The settings of deploy/node.toml that have no default, or whose default depends on other settings. The default of `memory`
/// suits nodes that share a machine, and the example one that has its own.
const MINIMAL: &str = r#"
cluster = "shop"
name = "n1"
data = "/var/lib/tidewater"
memory = "33%"
tls = { authority = "/etc/tidewater/tls/ca.crt", certificate = "/etc/tidewater/tls/n1.crt", key = "/etc/tidewater/tls/n1.key" }
layout = { members = [
    { name = "n1", zone = "a", quic = "10.0.0.1:9001", resp = "n1.example.net:7001", http = "10.0.0.1:8001" },
    { name = "n2", zone = "b", quic = "10.0.0.2:9001", resp = "n2.example.net:7001", http = "10.0.0.2:8001" },
    { name = "n3", zone = "c", quic = "10.0.0.3:9001", resp = "n3.example.net:7001", http = "10.0.0.3:8001" },
] }
"#;

#[test]
fn the_example_lists_exactly_the_known_settings() {
    let mut listed = BTreeSet::new();
    // The `member` settings are commented out, because they cannot be used without `join`.
    let document: toml::Table = EXAMPLE.replace("\n#member.", "\nmember.").parse().expect("deploy/node.toml is TOML");
    collect(&document, "", &mut listed);
    let known: BTreeSet<String> = settings().into_iter().collect();
    assert_eq!(known.difference(&listed).collect::<Vec<_>>(), Vec::<&String>::new(), "missing from deploy/node.toml");
    assert_eq!(
        listed.difference(&known).collect::<Vec<_>>(),
        Vec::<&String>::new(),
        "unknown settings in deploy/node.toml"
    );
}

#[test]
fn the_example_shows_the_real_defaults() {
    let own = ["resp.passwords=secret".to_owned()];
    let load = |text| parse("node.toml", text, Path::new(""), &[], &own).unwrap_or_else(|error| panic!("{error}"));
    let (listed, minimal) = (load(EXAMPLE), load(MINIMAL));
    assert_eq!(format!("{:#?}", listed.config), format!("{:#?}", minimal.config));
}

#[test]
fn the_example_password_is_rejected() {
    let refused =
        parse("node.toml", EXAMPLE, Path::new(""), &[], &[]).expect_err("the example password is public").to_string();
    assert!(refused.contains("resp.passwords: ") && refused.contains("choose your own"), "{refused}");
    assert_eq!(refused.lines().count(), 1, "only the password is rejected: {refused}");
}

#[test]
fn every_setting_in_the_example_has_a_comment() {
    let mut above = "";
    for (at, line) in EXAMPLE.lines().enumerate() {
        let is_setting = line.contains(" = ") && !line.starts_with('#');
        // Further members, and the addresses below the first, repeat documented settings.
        let is_repeated = EXAMPLE.lines().take(at).any(|earlier| earlier.split('=').next() == line.split('=').next());
        if is_setting && !is_repeated && !["resp ", "http "].iter().any(|name| line.starts_with(name)) {
            assert!(above.starts_with('#'), "deploy/node.toml:{}: no comment above {line}", at + 1);
        }
        above = line;
    }
}

fn collect(table: &toml::Table, section: &str, listed: &mut BTreeSet<String>) {
    for (key, value) in table {
        let name = if section.is_empty() { key.clone() } else { format!("{section}.{key}") };
        match value {
            toml::Value::Table(inner) => collect(inner, &name, listed),
            toml::Value::Array(items) if items.iter().any(toml::Value::is_table) => {
                items.iter().filter_map(toml::Value::as_table).for_each(|inner| collect(inner, &name, listed));
            }
            _ => {
                listed.insert(name);
            }
        }
    }
}
