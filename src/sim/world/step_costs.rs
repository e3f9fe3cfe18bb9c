//! Enforces that one input does not stall its lane: a step uses a limited number of rows, and those are loaded beforehand.
//!
//! In some runs, each node's cache is emptied again and again. Its lanes then rehearse their inputs as the host's do, except that a
//! load takes no time.

use std::cell::RefCell;

use super::World;
use crate::data::clock::Now;
use crate::data::op::{Op as Command, Request};
use crate::node::effects::Effects;
use crate::node::event::Event as Input;
use crate::node::lane::Lane;
use crate::node::replica::Overlay;
use crate::sim::cache::{Cache, CachedDisk, Usage};
use crate::storage::{Batch, Op, Rounds, Space, Storage, StoreError};
use crate::wire::codec;
use crate::wire::message::{Body, PAGE_PLACES, STEP_ROWS};

const EMPTIED_EVERY_US: u64 = 50_000;
/// A step may write this many rows for each of its inputs, besides those that its inputs, requests or replies list.
const WRITTEN_MAX: usize = 2 * STEP_ROWS;
const READ_MAX: u64 = 4 * PAGE_PLACES as u64;
/// Two kinds of step have a larger budget, which "Long removals" in `docs/design/storage.md` explains.
const REPEATED_REMOVAL_MAX: usize = 100_000;
const REPLAYED_MAX: usize = 8_192;
/// An input or a reply has at least this many bytes for each row that it lists.
const LISTED_ROW_BYTES: usize = 2;
/// The commands of a run may wait for one block in this many that they read from the disk, and for a few in any case.
const BLOCKS_PER_WAIT: u64 = 20;
const WAITS_MIN: u64 = 64;

/// The cache of one node.
#[derive(Default)]
pub(super) struct ColdCache {
    pub cache: RefCell<Cache>,
    emptied_us: u64,
}

/// Holds the disk of a node whose cache may lack rows.
#[derive(Clone, Copy)]
pub(super) struct Loader<'a>(pub Option<&'a CachedDisk<'a>>);

impl Loader<'_> {
    /// Loads the rows of an input, and runs it.
    pub fn handle(
        self,
        (lane, now): (&mut Lane, Now),
        input: Input,
        overlay: &mut Overlay,
        out: &mut Effects,
    ) -> Result<(), StoreError> {
        let Some(disk) = self.0 else { return lane.handle(now, input, overlay, out) };
        let (before, is_command) = (disk.cache.borrow().usage, starts_command(&input));
        self.load(overlay, |cached| lane.shard.rehearse_event(now, &input, cached));
        let handled = lane.handle(now, input, overlay, out);
        if is_command {
            let Usage { loaded, unloaded, for_commands, .. } = &mut disk.cache.borrow_mut().usage;
            for_commands[0] += *loaded - before.loaded;
            for_commands[1] += *unloaded - before.unloaded;
        }
        handled
    }

    /// Loads the rows that `rehearse` reads. The reads of a rehearsal do not count toward the step.
    pub fn load(self, overlay: &mut Overlay, mut rehearse: impl FnMut(&Overlay) -> Result<(), StoreError>) {
        let Some(disk) = self.0 else { return };
        let (mut rounds, rows) = (Rounds::default(), disk.cache.borrow().usage.rows);
        loop {
            let missing = overlay.rehearse(&mut rehearse);
            if !rounds.advance(&missing) {
                return disk.cache.borrow_mut().usage.rows = rows;
            }
            missing.iter().for_each(|extent| disk.prefetch(extent));
        }
    }
}

/// Returns true if `input` is the first that a node gets for a client's command. Later ones may find that the cache was emptied meanwhile.
fn starts_command(input: &Input) -> bool {
    match input {
        Input::Request(_) => true,
        Input::Peer(received) => {
            received.message.forwarded().is_some() || matches!(received.message.body(), Some(Body::Read { .. }))
        }
        _ => false,
    }
}

/// The number of inputs in a batch, and the most rows that they list.
#[derive(Clone, Copy)]
pub(super) struct StepSize {
    inputs: usize,
    listed: usize,
}

impl StepSize {
    pub fn of(inputs: &[Input]) -> Self {
        let bytes = |input: &Input| match input {
            Input::Request(call) => call.request.payload_bytes(),
            Input::Peer(received) => codec::encoded_len(&received.message),
            _ => 0,
        };
        Self { inputs: inputs.len(), listed: inputs.iter().map(bytes).sum::<usize>() / LISTED_ROW_BYTES }
    }

    /// Returns the size of the step that ends the installation of snapshots, and applies the node's own saved writes.
    pub fn of_installation() -> Self {
        Self { inputs: 0, listed: REPLAYED_MAX }
    }

    /// Adds the rows that the lane's waiting requests list. A `ZADD` reads first, so it writes its members in the step of a reply.
    /// Also adds a page of the writes that the lane replays, which cannot divide a large write.
    pub fn with_backlog_of(self, lane: &mut Lane) -> Self {
        let rows = |(request, is_repeated_removal): (&Request, bool)| match request.op {
            _ if is_repeated_removal => REPEATED_REMOVAL_MAX,
            Command::Set { .. } | Command::Append { .. } if request.is_plain() => 0,
            _ => request.payload_bytes() / LISTED_ROW_BYTES,
        };
        let replayed = if lane.shard.replay_due_us() == u64::MAX { 0 } else { REPLAYED_MAX };
        let listed = self.listed + replayed + lane.shard.waiting_requests().map(rows).sum::<usize>();
        Self { listed, ..self }
    }
}

impl World {
    /// Begins to count the reads of a batch. Returns true if the run has cold caches.
    pub(super) fn age_cache(&mut self, at: usize) -> bool {
        let (is_cold, cold) = (self.shortcut_seed.is_multiple_of(4), &mut self.nodes[at].cold);
        cold.cache.get_mut().usage = Usage::default();
        if is_cold && self.now_us >= cold.emptied_us + EMPTIED_EVERY_US {
            cold.emptied_us = self.now_us;
            cold.cache.get_mut().empty();
        }
        is_cold
    }

    /// Checks the rows of a step, and keeps those that it has written in the cache.
    pub(super) fn check_step(&mut self, at: usize, size: StepSize, batch: &Batch, out: &Effects) {
        let (cache, mut written) = (self.nodes[at].cold.cache.get_mut(), 0);
        for op in batch {
            if let Op::Put { space, key, .. } | Op::Delete { space, key } = op {
                cache.add(*space, key);
                written += usize::from(*space == Space::Rows);
            }
        }
        let Usage { rows, loaded, unloaded, for_commands } = cache.usage;
        if loaded + unloaded > 0 {
            self.count("sim_blocks_loaded", loaded);
            self.count("sim_blocks_awaited", unloaded);
            self.count("sim_command_blocks_loaded", for_commands[0]);
            self.count("sim_command_blocks_awaited", for_commands[1]);
        }
        let (StepSize { inputs, listed }, steps) = (size, size.inputs.max(1));
        let replied = || out.replies.iter().map(|reply| codec::encoded_len(&reply.response.result)).sum::<usize>();
        let writes_too_many = written > WRITTEN_MAX * steps + listed
            && written > WRITTEN_MAX * steps + listed + replied() / LISTED_ROW_BYTES;
        if writes_too_many || rows > READ_MAX * steps as u64 {
            self.violate("steps", format!("node {at} reads {rows} rows and writes {written} for {inputs} inputs"));
        }
    }

    /// Checks that commands have rarely waited for a block during the run.
    pub(super) fn check_loads(&mut self) {
        let [loaded, awaited] = ["sim_command_blocks_loaded", "sim_command_blocks_awaited"]
            .map(|name| self.coverage.get(name).copied().unwrap_or(0));
        if awaited > WAITS_MIN + (loaded + awaited) / BLOCKS_PER_WAIT {
            self.violate("steps", format!("commands have waited for {awaited} blocks, and loaded {loaded} beforehand"));
        }
    }
}
