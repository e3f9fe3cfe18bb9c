//! Figures that show whether a storage engine keeps up with its writes.

/// The write stalls and the compaction backlog of a log-structured engine.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct EngineStats {
    /// The number of commits that have had to wait for flushes or compactions, and their total wait in microseconds.
    pub(crate) stalls: u64,
    pub(crate) stalled_us: u64,
    /// True while the engine throttles or stops writes.
    pub(crate) is_stalled: bool,
    /// The bytes that the engine must rewrite to catch up with compaction.
    pub(crate) compaction_debt_bytes: u64,
    /// The number of compactions in progress.
    pub(crate) compactions: u64,
    /// The highest number of level-0 (not yet compacted) tables in any one key space.
    pub(crate) level0_tables: u64,
    pub(crate) write_buffer_bytes: u64,
}
