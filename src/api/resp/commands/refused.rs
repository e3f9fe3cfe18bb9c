//! Redis commands that Tidewater does not support, each with the reason and an alternative.

use super::prelude::*;

/// Groups of unsupported commands, each with its explanation.
pub(super) const REFUSED: &[(&[&str], &str)] = &[
    (
        &["GEOADD", "GEOPOS", "GEODIST", "GEOHASH", "GEOSEARCH", "GEOSEARCHSTORE", "GEORADIUS", "GEORADIUSBYMEMBER"],
        "positions are not indexed: store a geohash as the score of a sorted set",
    ),
    (&["MONITOR"], "each node sees only a part of the commands: use SLOWLOG, metrics or traces"),
    (&["FUNCTION", "FCALL", "FCALL_RO"], "function libraries are not stored: use EVAL or EVALSHA"),
    (
        &["SWAPDB", "LCS", "SORT", "SORT_RO"],
        "its keys live on different nodes and cannot be changed or compared in one step: read, then write each key separately",
    ),
    (&["PFDEBUG", "PFSELFTEST"], "it inspects Redis's own encoding of a HyperLogLog: use PFCOUNT"),
    (&["MIGRATE"], "nodes do not connect to other servers: use DUMP and RESTORE"),
    (
        &["SAVE", "BGSAVE", "BGREWRITEAOF", "LASTSAVE", "WAITAOF"],
        "every write is kept on disk already; use TW.CONSISTENCY DURABLE to wait for fsync",
    ),
    (
        &["REPLICAOF", "SLAVEOF", "FAILOVER", "PSYNC", "SYNC", "REPLCONF"],
        "there is no master and nothing to promote: every owner of a key accepts writes",
    ),
    (
        &["SHUTDOWN", "DEBUG", "LATENCY", "MODULE", "RESTORE-ASKING"],
        "the node is run from its command line and its configuration: see `tidewater --help`",
    ),
];

/// Returns the error for `name` if it is a Redis command that Tidewater does not support. The error begins like
/// Redis's reply to an unknown command, because client libraries detect a missing feature by those words.
pub fn reason(name: &[u8]) -> Option<Refusal> {
    let (_, why) = REFUSED.iter().find(|(names, _)| names.iter().any(|refused| is(name, refused)))?;
    Some(format!("ERR unknown command '{}', which is not supported: {why}", String::from_utf8_lossy(name)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_commands_are_not_in_the_command_table() {
        for name in REFUSED.iter().flat_map(|(names, _)| *names) {
            assert!(super::super::find(name.as_bytes()).is_none(), "{name}");
        }
        let refusal = reason(b"geoadd").expect("refused");
        assert!(refusal.starts_with("ERR unknown command 'geoadd', which is not supported: positions"), "{refusal}");
        assert!(reason(b"nonsense").is_none());
    }
}
