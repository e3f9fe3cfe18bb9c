//! Tests of defaults, overrides and error messages.

use super::*;
use crate::data::consistency::Level;
use crate::host::options::Password;
use crate::net::secret::SecretValue;

const SMALL: &str = r#"cluster = "shop"
name = "n1"
data = "store"

[tls]
authority = "tls/ca.crt"
certificate = "tls/n1.crt"
key = "tls/n1.key"

[resp]
passwords = ["secret"]

[layout]
replicas = 3

[[layout.members]]
name = "n1"
quic = "10.0.0.1:9001"
resp = "10.0.0.1:7001"
http = "10.0.0.1:8001"

[[layout.members]]
name = "n2"
quic = "10.0.0.2:9001"
resp = "10.0.0.2:7001"
http = "10.0.0.2:8001"

[[layout.members]]
name = "n3"
zone = "b"
quic = "10.0.0.3:9001"
resp = "10.0.0.3:7001"
http = "10.0.0.3:8001"
"#;

fn parsed(text: &str) -> Result<Loaded, ConfigError> {
    parse("node.toml", text, Path::new("/etc/tidewater"), &[], &[])
}

fn refused(text: &str) -> String {
    parsed(text).expect_err("invalid configuration").to_string()
}

/// Returns `SMALL` with the first `from` replaced by `to`.
fn changed(from: &str, to: &str) -> String {
    assert!(SMALL.contains(from), "{from}");
    SMALL.replacen(from, to, 1)
}

fn with_flag(flag: &str) -> Result<Loaded, ConfigError> {
    parse("node.toml", SMALL, Path::new(""), &[], &[flag.to_owned()])
}

fn with_variable(name: &str, value: &str) -> Result<Loaded, ConfigError> {
    parse("node.toml", SMALL, Path::new(""), &[(name.to_owned(), value.to_owned())], &[])
}

#[test]
fn a_small_file_gets_the_defaults() {
    let config = parsed(SMALL).expect("fine").config;
    assert_eq!(config.data, Path::new("/etc/tidewater/store"));
    assert_eq!(config.tls.key, Path::new("/etc/tidewater/tls/n1.key"));
    assert_eq!(config.memory_bytes, 256 << 20);
    assert_eq!(config.quic.listen.to_string(), "0.0.0.0:9001");
    assert_eq!(config.consistency, Consistency::default());
    assert_eq!(config.layout.partitions, 1_024);
    assert_eq!(config.layout.members[2].zone, "b");
    assert_eq!(config.member().map(|member| member.id), Some(config.id()));
    assert!(!format!("{config:?}").contains("secret"));
}

#[test]
fn errors_name_the_line_the_setting_and_the_allowed_values() {
    for (text, expected) in [
        // Unknown settings, with suggestions.
        (changed("cluster", "clustre"), "node.toml:1:1: clustre: there is no such setting; did you mean cluster?"),
        (
            changed("replicas", "replicaz"),
            "node.toml:14:1: layout.replicaz: there is no such setting; did you mean layout.replicas?",
        ),
        (
            changed("zone = \"b\"", "zonne = \"b\""),
            "node.toml:30:1: layout.members[3].zonne: there is no such setting; did you mean layout.members.zone?",
        ),
        (
            changed("[resp]", "key_size_max = 5\n[resp]"),
            "tls.key_size_max: there is no such setting; did you mean limits.key_size_max?",
        ),
        (
            changed("[resp]", "[rasp]\nx = 1\n[resp]"),
            "node.toml:10:2: rasp: there is no such setting; did you mean resp?",
        ),
        (
            changed("[resp]", "[resp]\nbananas = 1"),
            "valid names: listen, tls, passwords, passwords_file, open, connections_max, pipeline_max",
        ),
        // Missing.
        (changed("cluster = \"shop\"", ""), "node.toml: cluster: is missing: use a name of 1 to 63 letters"),
        (changed("key = \"tls/n1.key\"", ""), "node.toml:5:2: tls.key: is missing: use a path"),
        (changed("http = \"10.0.0.2:8001\"", ""), "layout.members[2].http: is missing: use host:port"),
        // Wrong type.
        (
            changed("replicas = 3", "replicas = \"3\""),
            "node.toml:14:1: layout.replicas: \"3\" is not allowed: use a whole number from 1 to 7",
        ),
        (
            changed("replicas = 3", "replicas = 3.0"),
            "layout.replicas: 3.0 is not allowed: use a whole number from 1 to 7",
        ),
        (changed("data = \"store\"", "data = 5"), "node.toml:3:1: data: 5 is not allowed: use a path"),
        (changed("[resp]", "[resp]\ntls = \"yes\""), "resp.tls: \"yes\" is not allowed: use true or false"),
        (changed("[tls]", "[http]\nlisten = {}\n[tls]"), "http.listen: a section is not allowed: use an address"),
        (changed("name = \"n1\"", "name = \"n1\"\nlog = \"info\""), "log: \"info\" is not a section: use [log]"),
        (
            changed("replicas = 3", "members = 7").replace("[[layout.members]]", "[[other]]"),
            "layout.members: 7 is not a list of sections: use [[layout.members]]",
        ),
        // Out of range, or of the wrong form.
        (changed("replicas = 3", "replicas = 9"), "layout.replicas: 9 is not allowed: use a whole number from 1 to 7"),
        (
            changed("replicas = 3", "replicas = -1"),
            "layout.replicas: -1 is not allowed: use a whole number from 1 to 7",
        ),
        (
            changed("replicas = 3", "partitions = 1000"),
            "node.toml:14:1: layout.partitions: 1000 is not allowed: use a power of two from 1 to 16384",
        ),
        (
            changed("data =", "memory = \"1MiB\"\ndata ="),
            "node.toml:3:1: memory: \"1MiB\" is not allowed: use a size from 32MiB to 4TiB, as",
        ),
        (
            changed("[tls]", "[tls]\nrefused = [\"ab:cd\"]"),
            "node.toml:6:1: tls.refused: this list is not allowed: use a list of fingerprints of certificates (SHA-256, 64 hexadecimal digits",
        ),
        (changed("data =", "memory = \"much\"\ndata ="), "memory: \"much\" is not allowed: use a size from"),
        (
            changed("data =", "fsync_interval = 5\ndata ="),
            "fsync_interval: 5 is not allowed: use a time from 1ms to 10s, as",
        ),
        (
            changed("data =", "clock_ahead_max = \"2m\"\ndata ="),
            "clock_ahead_max: \"2m\" is not allowed: use a time from 1ms to 1m",
        ),
        (changed("10.0.0.2:9001", "10.0.0.2"), "layout.members[2].quic: \"10.0.0.2\" is not allowed: use host:port"),
        (
            changed("[resp]", "[resp]\nlisten = \"localhost:7001\""),
            "resp.listen: \"localhost:7001\" is not allowed: use an address of this machine and a port",
        ),
        (
            changed("name = \"n1\"", "name = \"n 1\""),
            "node.toml:2:1: name: \"n 1\" is not allowed: use a name of 1 to 63",
        ),
        (
            changed("[tls]", "[consistency]\nread = \"most\"\n[tls]"),
            "consistency.read: \"most\" is not allowed: use one, two, three, quorum",
        ),
        (
            changed("[tls]", "[log]\nfilter = \"a=b=c\"\n[tls]"),
            "log.filter: \"a=b=c\" is not allowed: use a level or levels by module",
        ),
        // Settings that contradict each other.
        (
            changed("name = \"n1\"", "name = \"n9\""),
            "node.toml:2:1: name: 'n9' is not among the members of the layout: n1, n2, n3",
        ),
        (changed("name = \"n2\"", "name = \"n3\""), "layout.members.n3.name: two members are called 'n3'"),
        (
            changed("10.0.0.2:9001", "10.0.0.1:9001"),
            "node.toml:24:1: layout.members.n2.quic: 10.0.0.1:9001 is taken already by 'n1' (quic)",
        ),
        (
            changed("10.0.0.2:8001", "10.0.0.2:7001"),
            "layout.members.n2.http: 10.0.0.2:7001 is taken already by 'n2' (resp)",
        ),
        (
            changed("replicas = 3", "replicas = 4"),
            "node.toml:14:1: layout.replicas: 4 owners of each key need 4 members; there are 3",
        ),
        (
            changed("[tls]", "[consistency]\nwrite = \"any\"\nowners_only = true\n[tls]"),
            "node.toml:5:2: consistency: WRITE any counts stand-ins",
        ),
        (
            changed("[tls]", "[consistency]\nread = 4\n[tls]"),
            "consistency: READ 4 is out of range: with 3 replicas use 1 to 3",
        ),
        (
            changed("[tls]", "[consistency]\nwrite = \"all\"\nzones = 3\n[tls]"),
            "node.toml:7:1: consistency.zones: 3 zones cannot be met: the members are in 2",
        ),
        (
            changed("[tls]", "[quic]\nframe_size_max = \"8MiB\"\n[tls]"),
            "node.toml:6:1: quic.frame_size_max: 8388608 bytes do not hold the largest key and value",
        ),
        (
            changed("[tls]", "[swim]\nprobe_rtt = \"300ms\"\n[tls]"),
            "swim.probe_period: 500 ms is less than twice swim.probe_rtt (300 ms)",
        ),
        (
            changed("[tls]", "[limits]\nhints_size_max = \"1MiB\"\n[tls]"),
            "limits.hints_size_max: is less than limits.value_size_max",
        ),
        (
            changed("[tls]", "lanes = 5\n[limits]\nhints_size_max = \"32MiB\"\n[tls]"),
            "limits.hints_size_max: is less than limits.value_size_max for each of 5 lanes",
        ),
        (
            changed("data =", "op_id_window = \"3s\"\ndata ="),
            "op_id_window: 3000 ms is less than twice consistency.timeout (2000 ms)",
        ),
        (
            changed("[tls]", "[http]\nlisten = \"0.0.0.0:7001\"\n[tls]"),
            "http.listen: 0.0.0.0:7001 clashes with resp.listen 0.0.0.0:7001",
        ),
        (
            changed("passwords = [\"secret\"]", ""),
            "resp.listen: 0.0.0.0:7001 can be reached from other machines and asks for no password",
        ),
        // Invalid TOML.
        (changed("[tls]", "[tls"), "node.toml:5:5: invalid TOML: "),
        (changed("name = \"n1\"", "cluster = \"n1\""), "node.toml:2:1: invalid TOML: duplicate key"),
    ] {
        let error = refused(&text);
        assert!(error.contains(expected), "wanted: {expected}\ngot:    {error}");
    }
}

#[test]
fn all_errors_are_reported_in_file_order() {
    let error = refused(&changed("replicas = 3", "replicas = 0\ncolour = 1").replace("data = \"store\"", "data = 5"));
    let lines: Vec<&str> = error.lines().map(|line| line.split(": ").nth(1).unwrap_or(line)).collect();
    assert_eq!(lines, ["data", "layout.replicas", "layout.colour"]);
}

#[test]
fn passwords_are_never_printed() {
    let error = refused(&changed("[\"secret\"]", "\"secret\""));
    assert!(error.contains("resp.passwords: the given value is not allowed: use a list"), "{error}");
    assert!(!error.contains("secret"));
    let meanings = parsed(SMALL).expect("fine").meanings;
    assert!(meanings.iter().all(|meaning| !meaning.value.contains("secret")), "{meanings:?}");
}

#[test]
fn flags_win_over_the_environment_and_the_environment_over_the_file() {
    let variables = [("TIDEWATER_LAYOUT__REPLICAS".to_owned(), "2".to_owned())];
    let loaded = parse("node.toml", SMALL, Path::new(""), &variables, &[]).expect("fine");
    assert_eq!(loaded.config.layout.replicas, 2);
    let loaded = parse("node.toml", SMALL, Path::new(""), &variables, &["layout.replicas=1".into()]).expect("fine");
    assert_eq!(loaded.config.layout.replicas, 1);
    let meaning = loaded.meanings.iter().find(|meaning| meaning.field == "layout.replicas").expect("listed");
    assert_eq!(meaning.place, Place::Flag);
    let config = with_variable("TIDEWATER_CONSISTENCY__WRITE", "ALL").expect("fine").config;
    assert_eq!(config.consistency.write, Level::All);
    let config = with_variable("TIDEWATER_RESP__PASSWORDS", "one,two").expect("fine").config;
    assert_eq!(config.resp.passwords, [Password("one".into()), Password("two".into())]);
    assert_eq!(with_flag("data=here").expect("fine").config.data, Path::new("here"));
    assert!(with_flag("resp.tls=true").expect("fine").config.resp.tls);
}

#[test]
fn invalid_overrides_are_reported_with_their_source() {
    for (result, expected) in [
        (
            with_variable("TIDEWATER_MEMORY", "lots"),
            "environment variable TIDEWATER_MEMORY: memory: 'lots' is not allowed: use a size",
        ),
        (with_flag("memory=lots"), "--set: memory: 'lots' is not allowed: use a size"),
        (with_flag("memry=1GiB"), "--set: memry: there is no such setting; did you mean memory?"),
        (with_flag("memory"), "--set: 'memory' is not an assignment: use name=value"),
        (with_flag("resp.password=x"), "did you mean resp.passwords?"),
        (with_flag("replicas=2"), "did you mean layout.replicas?"),
    ] {
        let error = result.expect_err(expected).to_string();
        assert!(error.contains(expected), "wanted: {expected}\ngot:    {error}");
    }
}

#[test]
fn an_unknown_variable_warns_but_a_client_variable_does_not() {
    let loaded = with_variable("TIDEWATER_MEMROY", "1GiB").expect("fine");
    let expected = "environment variable TIDEWATER_MEMROY is not a setting; did you mean memory?";
    assert!(loaded.warnings.iter().any(|warning| warning == expected), "{:?}", loaded.warnings);
    let quiet = parsed(SMALL).expect("fine").warnings.len();
    assert_eq!(with_variable("TIDEWATER_CONNECT", "a:1").expect("fine").warnings.len(), quiet);
}

#[test]
fn an_opentelemetry_endpoint_variable_is_not_ignored_silently() {
    let loaded = with_variable("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318").expect("fine");
    assert!(loaded.warnings.iter().any(|warning| warning.contains("set trace.endpoint")), "{:?}", loaded.warnings);
}

#[test]
fn an_unreadable_file_is_named_in_the_error() {
    let error = load(Path::new("/nowhere/node.toml"), &[], &[]).expect_err("there is none");
    assert!(error.to_string().contains("cannot read the settings in /nowhere/node.toml"), "{error}");
}

#[test]
fn malformed_documents_are_refused_without_panicking() {
    let deep = format!("a = {}{}", "[".repeat(100_000), "]".repeat(100_000));
    for text in
        ["", "\u{0}", "\u{feff}=", "[[layout.members]]", "layout = 1", "[layout]\nmembers = [1, 2]", "\"\" = 1", &deep]
    {
        refused(text);
    }
}

#[test]
fn the_manual_lists_every_setting_with_its_default() {
    let page = include_str!("../../docs/configuration.md");
    let example = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).expect("an example");
    let loaded = parsed(example).expect("the example is valid");
    let row = |setting: &str| {
        let row = page.lines().find_map(|line| line.strip_prefix(&format!("| `{setting}` | ")));
        row.unwrap_or_else(|| panic!("docs/configuration.md has no row for {setting}"))
    };
    for setting in settings() {
        row(&setting);
    }
    for meaning in loaded.meanings.iter().filter(|meaning| meaning.place == Place::Nowhere) {
        let is_described_in_words = meaning.field.ends_with(".listen") || meaning.value == "(0 given)";
        if !is_described_in_words && !meaning.field.contains('[') {
            let row = row(&meaning.field);
            assert!(
                row.starts_with(&format!("`{}` |", meaning.value)),
                "{} is {}: {row}",
                meaning.field,
                meaning.value
            );
        }
    }
}

/// Returns the manual's example of a node that joins.
fn joining() -> &'static str {
    let page = include_str!("../../docs/configuration.md");
    page.split("```toml\n").nth(2).and_then(|rest| rest.split("```").next()).expect("a second example")
}

#[test]
fn a_joining_node_advertises_its_listen_addresses_unless_it_has_others() {
    let flags =
        ["join=n1.example.net:9001", "member.zone=b", "member.resp=n4.example.net:7001", "consistency.write=three"];
    let (loaded, extra) =
        parse_all("node.toml", joining(), Path::new(""), &[], &flags.map(String::from)).expect("valid");
    assert_eq!((extra.host.join, loaded.config.first_layout()), (vec!["n1.example.net:9001".to_owned()], None));
    let Member { zone, quic, resp, .. } = loaded.config.member().expect("it describes itself");
    assert_eq!([zone, quic, resp], ["b", "10.0.0.4:9001", "n4.example.net:7001"]);

    let advertised_only =
        joining().replace("quic.listen", "member.quic").replace("[\"10.0.0.1:9001\", \"10.0.0.2:9001\"]", "'a:1'");
    assert_eq!(parsed(&advertised_only).expect("valid").config.quic.listen.to_string(), "0.0.0.0:9001");
}

#[test]
fn incomplete_or_contradictory_join_settings_are_named() {
    for (text, expected) in [
        (
            joining().replace("http.listen", "#"),
            "http.listen: is missing: a node with `join` needs http.listen or member.http",
        ),
        (joining().replace("10.0.0.2:9001", "10.0.0.2"), "join: this list is not allowed: use host:port"),
        (format!("{}[layout]\nreplicas = 3", joining()), "layout.members: no members are listed"),
        (format!("{SMALL}[member]\nzone = 'a'"), "member: needs `join`"),
    ] {
        assert!(refused(&text).contains(expected), "{}", refused(&text));
    }
}

#[test]
fn one_file_with_join_and_a_layout_serves_first_and_later_members() {
    let text = format!("join = '10.0.0.1:9001'\n{SMALL}");
    let load = |flags: &str| {
        let flags: Vec<String> = flags.split(' ').map(String::from).collect();
        parse_all("node.toml", &text, Path::new(""), &[], &flags).expect("valid")
    };
    let (first, extra) = load("name=n3 member.zone=east");
    assert_eq!(first.config.first_layout(), parsed(SMALL).expect("valid").config.first_layout());
    let proposed = extra.host.member.expect("it describes itself");
    assert_eq!(
        (&proposed.zone[..], &proposed.quic[..], first.config.quic.listen.port()),
        ("east", "10.0.0.3:9001", 9001)
    );
    let (later, _) = load("name=n4 member.quic=n4:1 member.resp=n4:2 member.http=n4:3");
    assert_eq!((later.config.first_layout(), later.config.resp.listen.port()), (None, 2));
    assert_eq!(parsed(&text).expect("valid").config.first_layout(), None, "a program that gets no `join` cannot found");
}

#[test]
fn secrets_come_from_files_and_appear_in_no_error() {
    let folder = tempfile::tempdir().expect("a directory");
    let load = |contents: &str, flag: &str| {
        std::fs::write(folder.path().join("secret"), contents).expect("written");
        let text = changed("passwords = [\"secret\"]", "passwords_file = 'secret'");
        let text = format!("{text}[backup.s3]\nsecret_access_key_file = 'key'\n");
        std::fs::write(folder.path().join("key"), "hush\n").expect("written");
        parse_all("node.toml", &text, folder.path(), &[], &[flag.to_owned()]).map_err(|error| error.to_string())
    };
    let (loaded, extra) = load("hush, \"one\"\r\n\ntwo\n", "threads=1").expect("valid");
    assert_eq!(loaded.config.resp.passwords, [Password("hush, \"one\"".into()), Password("two".into())]);
    assert_eq!(extra.host.backup.s3.secret_access_key, Some(SecretValue::new("hush".into())));
    for (contents, flag, expected) in [
        ("\n", "threads=1", "secret is empty"),
        (&"hush".repeat(200), "threads=1", "has a value that is not allowed"),
        ("hush", "resp.passwords=other", "resp.passwords_file: cannot be used with resp.passwords"),
        ("hush", "resp.passwords_file=/nowhere/secret", "/nowhere/secret cannot be read"),
    ] {
        let error = load(contents, flag).expect_err(expected);
        assert!(error.contains(expected) && !error.contains("hush"), "{error}");
    }
}
