//! The shard's side of a scrub: reads row ranges, sends their digests to the other owners and acts on mismatches.

use crate::data::clock::Now;
use crate::data::id::{NodeId, Partition};
use crate::node::effects::Effects;
use crate::node::replica::Turn;
use crate::node::scrub::{Finding, RowRange};
use crate::storage::{SinglePass, Space, Storage, StoreError};
use crate::wire::message::Body;

use super::{Shard, background};

impl Shard {
    /// Starts a scrub (a comparison of stored rows with the other owners) of all partitions that this shard owns.
    pub(super) fn begin_scrub(&mut self, now: Now) {
        let me = self.options.me;
        let (lane, lanes) = (self.options.lane, self.options.lanes);
        let view = self.view.clone();
        let mine = view.partitions_owned(me).filter(|partition| partition.0 % lanes == lane);
        self.scrub.begin(mine, now.mono_us, 0);
    }

    /// Computes the digest of the scrub's next row range, if one is due, and asks the other owners for theirs.
    pub(super) fn scrub(&mut self, now: Now, turn: &mut Turn, out: &mut Effects) -> Result<(), StoreError> {
        if now.mono_us >= self.scrub_at_us {
            self.schedule_scrub(now, now.mono_us + self.options.scrub_interval_us);
            self.begin_scrub(now);
        }
        let Some(RowRange { partition, from }) = self.scrub.next(now.mono_us) else { return Ok(()) };
        let me = self.options.me;
        let others: Vec<NodeId> = self.view.owners(partition).filter(|owner| *owner != me).collect();
        // Rows legitimately differ during a pull or an unfinished full sync. They also differ after clocks were set
        // back: some owners have collected values that expired early, and others keep them until they expire again.
        let busy = self.view.is_changing()
            || self.anti_entropy.is_pulling(partition)
            || self.snapshots.is_expected(partition)
            || self.replica.state(turn, partition)?.unsure
            || self.replica.as_of(turn, now, partition)?.is_behind();
        if busy || !others.iter().all(|owner| self.view.is_up(*owner)) {
            self.scrub.cannot_ask(now.mono_us);
            return Ok(());
        }
        let wall_ms = now.wall_ms;
        let digest = read_once(turn, partition, |turn| self.replica.digest(turn, partition, &from, wall_ms))?;
        self.stats.add("scrub_rows_total", digest.rows);
        if digest.unseen > 0 {
            // Some rows have dots outside the causal context. Mark them as leftover sync rows, so that their dots are
            // added to the context and anti-entropy spreads them.
            self.stats.add("scrub_findings_total", 1);
            self.stats.add("scrub_rows_unseen_total", digest.unseen);
            self.replica.begin_sync(turn, partition)?;
        }
        let number = self.next_ticket;
        self.next_ticket += 1;
        let seen = self.replica.state(turn, partition)?.seen.clone();
        self.scrub_seen = seen.clone();
        for owner in &others {
            let (seen, from, to) = (seen.clone(), from.clone(), digest.next.clone());
            let body = Body::Compare { number, seen, from, to, standing: digest.standing, wall_ms };
            background(out, *owner, partition, body);
        }
        let finding = self.scrub.ask(number, digest.sum, digest.next, digest.rows, others.into_iter(), now.mono_us);
        self.handle_finding(finding, turn)
    }

    /// Raises an alarm for a scrub mismatch. If all other owners agree against this node, also drops the local copy of
    /// the partition, so that a full sync replaces it.
    pub(super) fn handle_finding(&mut self, finding: Option<Finding>, turn: &mut Turn) -> Result<(), StoreError> {
        let Some(finding) = finding else { return Ok(()) };
        self.stats.add("scrub_findings_total", 1);
        let text = match finding {
            // A write accepted since the comparison may exist only here, so the partition must not be dropped.
            Finding::OddOneOut(partition) if self.replica.state(turn, partition)?.seen != self.scrub_seen => {
                format!("{partition:?} differed from all other owners but has changed since; run the scrub again")
            }
            Finding::OddOneOut(partition) => {
                self.stats.add("scrub_partitions_forgotten_total", 1);
                self.replica.forget_partition(turn, partition)?;
                format!("{partition:?} differs from all other owners; dropping the local copy and syncing it from them")
            }
            Finding::Differs(partition, others) => {
                let names: Vec<&str> = others.iter().map(|node| self.view.name_of(*node)).collect();
                format!(
                    "{partition:?} differs from the copy on {}; this node cannot determine which is wrong",
                    names.join(", ")
                )
            }
        };
        self.alarms.push(text);
        Ok(())
    }
}

/// Runs `read` on the rows of `partition` without filling the store's cache, unless the current batch has changed them.
pub(super) fn read_once<T>(turn: &Turn, partition: Partition, read: impl FnOnce(&Turn) -> T) -> T {
    if turn.touches(Space::Rows, &partition.0.to_be_bytes()) {
        return read(turn);
    }
    read(&Turn::new(&SinglePass(turn.store()) as &dyn Storage))
}
