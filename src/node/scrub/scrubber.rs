//! Drives a scrub: reads row ranges, sends their digests to the other owners and acts on mismatches.

use super::{Cause, Finding, RowRange, Scrub};
use crate::data::id::{NodeId, Partition};
use crate::node::context::ShardContext;
use crate::node::repair::Repair;
use crate::node::replica::Overlay;
use crate::storage::{SinglePass, Space, Storage, StoreError};
use crate::wire::message::Body;

use crate::data::context::Context;
use crate::wire::message::Ticket;

/// One shard's scrub and its schedule.
#[derive(Default)]
pub(crate) struct Scrubber {
    pub scrub: Scrub,
    /// The causal context sent with the current comparison, kept to detect writes that arrive during it.
    seen: Context,
    /// Monotonic time at which the next background scrub starts.
    pub(super) at_us: u64,
}

impl Scrubber {
    pub fn due_us(&self) -> u64 {
        self.at_us.min(self.scrub.poll_timeout())
    }

    /// Handles another owner's digest of the current row range.
    pub fn handle_digest(
        &mut self,
        cx: &mut ShardContext,
        from: NodeId,
        number: Ticket,
        digest: Option<u128>,
    ) -> Result<(), StoreError> {
        let finding = self.scrub.take(from, number, digest, cx.now.mono_us);
        self.handle_finding(cx, finding)
    }

    /// Starts the scrub that an operator has asked for, or lets the running one serve as that.
    pub fn begin_for_operator(&mut self, cx: &mut ShardContext) {
        self.begin(cx, cx.now.mono_us);
        self.scrub.cause = Cause::Operator;
    }

    /// Starts a scrub (a comparison of stored rows with the other owners) of all partitions that this shard owns.
    pub(super) fn begin(&mut self, cx: &mut ShardContext, at_us: u64) {
        let me = cx.options.me;
        let view = cx.view;
        let mine = view.partitions_owned(me).filter(|partition| cx.replica.share.contains(*partition));
        self.scrub.begin(mine, at_us, 0);
    }

    /// Computes the digest of the scrub's next row range, if one is due, and asks the other owners for theirs.
    pub fn step(&mut self, cx: &mut ShardContext, repair: &Repair) -> Result<(), StoreError> {
        if cx.now.mono_us >= self.at_us {
            self.schedule(cx.now, cx.now.mono_us + cx.options.scrub_interval_us);
            self.begin(cx, cx.now.mono_us);
        }
        let Some(RowRange { partition, from }) = self.scrub.next(cx.now.mono_us) else { return Ok(()) };
        let me = cx.options.me;
        let others: Vec<NodeId> = cx.view.owners(partition).filter(|owner| *owner != me).collect();
        let is_owner_down = others.iter().any(|owner| !cx.view.is_up(*owner));
        if is_owner_down && self.scrub.cause == Cause::Operator {
            self.scrub.skip_partition();
            return Ok(());
        }
        // Rows legitimately differ during a pull or an unfinished full sync. They also differ after clocks were set
        // back: some owners have collected values that expired early, and others keep them until they expire again.
        let busy = cx.view.is_changing()
            || repair.anti_entropy.is_pulling(partition)
            || repair.snapshots.is_expected(cx.replica, partition)
            || cx.replica.state(cx.overlay, partition)?.unsure
            || cx.replica.as_of(cx.overlay, cx.now, partition)?.is_behind();
        if busy || is_owner_down {
            self.scrub.cannot_ask(cx.now.mono_us);
            return Ok(());
        }
        let wall_ms = cx.now.wall_ms;
        let digest = read_once(cx.overlay, partition, |overlay| cx.replica.digest(overlay, partition, &from, wall_ms))?;
        cx.stats.add("scrub_rows_total", digest.rows);
        if digest.unseen > 0 {
            // Some rows have dots outside the causal context. Mark them as leftover sync rows, so that their dots are
            // added to the context and anti-entropy spreads them.
            cx.stats.add("scrub_findings_total", 1);
            cx.stats.add("scrub_rows_unseen_total", digest.unseen);
            cx.replica.begin_sync(cx.overlay, partition)?;
        }
        let number = cx.tickets.issue();
        let seen = cx.replica.state(cx.overlay, partition)?.seen.clone();
        self.seen = seen.clone();
        for owner in &others {
            let (seen, from, to) = (seen.clone(), from.clone(), digest.next.clone());
            let body = Body::Compare { number, seen, from, to, standing: digest.standing, wall_ms };
            cx.out.send_background(*owner, partition, body);
        }
        let finding = self.scrub.ask(number, digest.sum, digest.next, digest.rows, others.into_iter(), cx.now.mono_us);
        self.handle_finding(cx, finding)
    }

    /// Raises an alarm for a scrub mismatch. If all other owners agree against this node, also drops the local copy of
    /// the partition, so that a full sync replaces it.
    fn handle_finding(&mut self, cx: &mut ShardContext, finding: Option<Finding>) -> Result<(), StoreError> {
        let Some(finding) = finding else { return Ok(()) };
        cx.stats.add("scrub_findings_total", 1);
        let text = match finding {
            // A write accepted since the comparison may exist only here, so the partition must not be dropped.
            Finding::OddOneOut(partition) if cx.replica.state(cx.overlay, partition)?.seen != self.seen => {
                format!("{partition:?} differed from all other owners but has changed since; run the scrub again")
            }
            Finding::OddOneOut(partition) => {
                cx.stats.add("scrub_partitions_forgotten_total", 1);
                cx.replica.forget_partition(cx.overlay, partition)?;
                format!("{partition:?} differs from all other owners; dropping the local copy and syncing it from them")
            }
            Finding::Differs(partition, others) => {
                let names: Vec<&str> = others.iter().map(|node| cx.view.name_of(*node)).collect();
                format!(
                    "{partition:?} differs from the copy on {}; this node cannot determine which is wrong",
                    names.join(", ")
                )
            }
        };
        cx.alarms.push(text);
        Ok(())
    }
}

/// Runs `read` on the rows of `partition` without filling the store's cache, unless the current batch has changed them.
pub(crate) fn read_once<T>(overlay: &Overlay, partition: Partition, read: impl FnOnce(&Overlay) -> T) -> T {
    if overlay.touches(Space::Rows, &partition.0.to_be_bytes()) {
        return read(overlay);
    }
    read(&Overlay::new(&SinglePass(overlay.store()) as &dyn Storage))
}
