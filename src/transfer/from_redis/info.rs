//! Interprets a Redis server's reply to `INFO`: which databases it has, and whether its data can be copied.

use std::collections::BTreeMap;

use crate::data::collect::CollectTree;

/// A replica that has heard nothing from its master for longer counts as stale. By default a master sends a ping every
/// 10 seconds, and a replica reports its link as down only after 60.
const SILENCE_SECONDS_MAX: u64 = 30;

/// The fields of a reply to `INFO`, by name.
pub(super) struct Info(BTreeMap<String, String>);

impl Info {
    pub(super) fn parse(text: &str) -> Self {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect_tree())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the number of keys in each database that has any.
    pub(super) fn databases(&self) -> BTreeMap<u32, u64> {
        let keys = |counts: &str| attribute(counts, "keys").and_then(|keys| keys.parse::<u64>().ok()).unwrap_or(0);
        self.numbered("db").map(|(db, counts)| (db, keys(counts))).collect_tree()
    }

    /// Fails if the server speaks the Redis protocol but is not a Redis that stores keys.
    pub(super) fn check_is_data_server(&self) -> Result<(), String> {
        // The source could be the target itself, and copying a collection onto itself would destroy it.
        if self.get("tidewater_version").is_some() {
            return Err("--from names a Tidewater node: use `tidewater export` or a backup to copy its data".into());
        }
        // Valkey calls the field `server_mode`.
        if self.get("redis_mode").or(self.get("server_mode")) != Some("sentinel") {
            return Ok(());
        }
        let mut message = "--from names a Sentinel, which stores no keys: use the address of a master".to_owned();
        for (_, master) in self.numbered("master") {
            let [name, address] = ["name", "address"].map(|part| attribute(master, part).unwrap_or("?").escape_debug());
            message.push_str(&format!("\n  {name} is at {address}"));
        }
        Err(message)
    }

    /// Fails if the server has only a part of its data, or is a replica that has lost contact with its master.
    pub(super) fn check_is_current(&self) -> Result<(), String> {
        if self.get("loading") == Some("1") {
            return Err("it is still loading its data; repeat the command when it has finished".into());
        }
        let silence = self.get("master_last_io_seconds_ago").and_then(|seconds| seconds.parse::<u64>().ok());
        let is_stale = self.get("master_link_status").is_some_and(|status| status != "up")
            || silence.is_some_and(|seconds| seconds > SILENCE_SECONDS_MAX);
        if !is_stale {
            return Ok(());
        }
        let [host, port] = ["master_host", "master_port"].map(|name| self.get(name).unwrap_or("?").escape_debug());
        Err(format!(
            "it is a replica that is not in sync with its master at {host}:{port}, so its data may be old or missing. \
             Copy from the master; if the master is lost, first run REPLICAOF NO ONE on the replica"
        ))
    }

    /// Returns the number and the value of each field whose name is `prefix` followed by a number.
    fn numbered(&self, prefix: &'static str) -> impl Iterator<Item = (u32, &str)> {
        self.0
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?.parse::<u32>().ok()?, value.as_str())))
    }
}

/// Returns the value of `name` in a list such as `keys=3,expires=0`.
fn attribute<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentinel_is_refused_and_its_masters_are_named() {
        for mode in ["redis_mode", "server_mode"] {
            let text = format!("{mode}:sentinel\r\nmaster0:name=main,status=ok,address=127.0.0.1:7000,slaves=0\r\n");
            assert!(Info::parse(&text).check_is_data_server().unwrap_err().contains("main is at 127.0.0.1:7000"));
        }
        assert_eq!(Info::parse("redis_mode:standalone").check_is_data_server(), Ok(()));
    }

    #[test]
    fn only_a_server_with_all_of_its_data_is_current() {
        for (text, is_current) in [
            ("loading:0\nrole:master", true),
            ("loading:1\nrole:master", false),
            ("master_link_status:up\nmaster_last_io_seconds_ago:9", true),
            ("master_link_status:up\nmaster_last_io_seconds_ago:45", false),
            ("master_link_status:down\nmaster_last_io_seconds_ago:-1", false),
        ] {
            assert_eq!(Info::parse(text).check_is_current().is_ok(), is_current, "{text}");
        }
    }

    #[test]
    fn databases_are_listed_with_their_sizes() {
        let info = Info::parse("# Keyspace\r\ndb0:keys=3,expires=1\r\ndb12:keys=40,expires=0\r\ndbx:keys=1\r\n");
        assert_eq!(info.databases(), BTreeMap::from([(0, 3), (12, 40)]));
    }
}
