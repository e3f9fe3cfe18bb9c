//! Decides whether a restarted node may resume its incarnation.
//!
//! Each new incarnation adds an entry to causal contexts and a row to every counter that it increments. Resuming is
//! safe if the store still has every dot that the incarnation has sent, so the node requires two independent proofs:
//!
//! 1. **The store has lost no commit.** Either the node shut down cleanly, or only its process died: a batch reaches the
//!    operating system before its messages are sent. The *run record* shows that the machine has not rebooted since.
//! 2. **No member knows of a loss.** A disk that was rolled back to a snapshot can pass the first test. So the node
//!    sends a [`DotClaim`] to every other member, and each must confirm it.

use super::keys::{dead_key, log_key, parse_dot};
use super::log::log_entry;
use super::sync::snapshot;
use super::{Overlay, PartitionState, STORED_BYTES_MAX, checkpoint, decode, gc, state};
use crate::data::context::Context;
use crate::data::id::{Dot, Incarnation, Partition};
use crate::node::log_records::LogView;
use crate::ring::view::View;
use crate::storage::{Batch, Space, Storage, StoreError};
use crate::wire::admin::DotClaim;
use crate::wire::codec;

/// The metadata key of the run record: the incarnation of the latest process, and a hash of its environment.
pub(super) const RUN_KEY: &[u8] = b"last-run";
/// A member that stores more hint bytes than this confirms no claim, because reading them would take too long.
const HINT_BYTES_MAX: usize = 256 << 20;

/// Returns the batch that records a starting process. `environment` must change whenever the store may lose a commit.
pub(crate) fn record_run(incarnation: Incarnation, environment: u64) -> Batch {
    let mut batch = Batch::new();
    batch.put(Space::Meta, RUN_KEY, codec::encode(&(incarnation, environment)));
    batch
}

/// Returns the incarnation of the store's previous process, if that process ran in `environment` and never gave the
/// incarnation up.
pub(crate) fn previous_run(store: &dyn Storage, environment: u64) -> Result<Option<Incarnation>, StoreError> {
    let Some(bytes) = store.get(Space::Meta, RUN_KEY)? else { return Ok(None) };
    let (incarnation, recorded): (Incarnation, u64) = decode(&bytes, "the run record")?;
    Ok((recorded == environment).then_some(incarnation))
}

/// Returns the claim that the other members must confirm before the node with this store resumes `incarnation`. Returns
/// `None` if the node has no cluster record, or if the store names no other member: it may have been rolled back to
/// a time before the cluster grew.
pub(crate) fn claim(
    store: &dyn Storage,
    view: &View,
    incarnation: Incarnation,
) -> Result<Option<DotClaim>, StoreError> {
    let members = view.layout.members.iter().filter(|member| view.is_active(member.id));
    if !view.is_founded() || members.count() < 2 {
        return Ok(None);
    }
    let store: &dyn Storage = &LogView::replay(store)?;
    let (mut last_counters, mut contexts) = (Vec::new(), Vec::new());
    for partition in (0..view.layout.partitions).map(Partition) {
        let seen = state::inspect_quickly(store, partition)?.seen;
        let applied = seen.greatest(incarnation);
        last_counters.push(applied.max(checkpointed(store, partition, incarnation)?.spent));
        contexts.extend((applied > 0).then(|| (partition, codec::encode_revised(&seen))));
    }
    Ok(Some(DotClaim { epoch: view.epoch(), incarnation, last_counters, contexts }))
}

/// Returns true if the member with this store and view is certain that it holds no dot beyond the claim, and that the
/// claiming node has forgotten no write on which garbage collection has relied.
///
/// The member keeps running. A dot can move from a hint to the log, so this reads the hints before it pins the rest.
pub(crate) fn confirms(store: &dyn Storage, view: &View, claim: &DotClaim) -> Result<bool, StoreError> {
    // With another cluster record, the claiming node may not know every member.
    let is_current = claim.epoch == view.epoch() && claim.last_counters.len() == usize::from(view.layout.partitions);
    if !is_current || !covers_hints(store, claim)? {
        return Ok(false);
    }
    let pinned = store.snapshot();
    let store: &dyn Storage = &LogView::replay(pinned.as_ref().map_or(store, |pinned| pinned as &dyn Storage))?;
    for (partition, counter) in (0..view.layout.partitions).map(Partition).zip(claim.last_counters.iter().copied()) {
        let last = Dot { incarnation: claim.incarnation, counter };
        if snapshot::is_installing(store, partition)?
            || has_any(store, Space::Meta, keys_after(dead_key, partition, last))?
            || has_any(store, Space::Log, keys_after(log_key, partition, last))?
        {
            return Ok(false);
        }
        let state = checkpointed(store, partition, claim.incarnation)?;
        // The rows of an unfinished full sync have dots that the causal context lacks.
        if state.unsure || state.seen.greatest(claim.incarnation) > counter {
            return Ok(false);
        }
    }
    for (partition, theirs) in &claim.contexts {
        let Ok(theirs) = codec::decode_revised(theirs, STORED_BYTES_MAX) else { return Ok(false) };
        if lacks_stable_write(store, *partition, &theirs)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns true if the causal context `theirs` lacks a write that this member has trimmed from its log, or that is below
/// the GC watermark. That write may be a counter reset whose baseline is gone. If the claiming node continued its old
/// running total, the deleted increments would return.
fn lacks_stable_write(store: &dyn Storage, partition: Partition, theirs: &Context) -> Result<bool, StoreError> {
    let (overlay, state) = (Overlay::new(store), checkpointed(store, partition, Incarnation(0))?);
    for missing in theirs.missing(&state.seen) {
        let oldest = log_entry(&overlay, partition, Dot { incarnation: missing.incarnation, counter: missing.first })?;
        let watermark = gc::agreed(&overlay, partition)?;
        if oldest.is_none_or(|entry| entry.made < watermark) {
            return Ok(true);
        }
    }
    Ok(!theirs.covers(&state.log_start))
}

/// Returns true if no stored hint has a dot beyond the claim. A hint's key starts with its partition and ends with its
/// last dot.
fn covers_hints(store: &dyn Storage, claim: &DotClaim) -> Result<bool, StoreError> {
    let covers = |key: &[u8]| {
        let last = claim.last_counters.get(usize::from(u16::from_be_bytes(*key.first_chunk()?)))?;
        final_dot(key).map(|dot| dot.incarnation != claim.incarnation || dot.counter <= *last)
    };
    let (mut is_covered, mut bytes) = (true, 0);
    store.scan(Space::Hints, &[], &[u8::MAX; 3], &mut |key, value| {
        bytes += key.len() + value.len();
        is_covered = bytes <= HINT_BYTES_MAX && covers(key) == Some(true);
        is_covered
    })?;
    Ok(is_covered)
}

fn checkpointed(
    store: &dyn Storage,
    partition: Partition,
    incarnation: Incarnation,
) -> Result<PartitionState, StoreError> {
    let mut state = PartitionState::default();
    checkpoint::restore(&Overlay::new(store), partition, incarnation, &mut state)?;
    Ok(state)
}

/// Returns the range of the storage keys of the dots that follow `last` in its incarnation.
fn keys_after(key: fn(Partition, Dot) -> Vec<u8>, partition: Partition, last: Dot) -> (Vec<u8>, Vec<u8>) {
    let at = |counter| key(partition, Dot { counter, ..last });
    (at(last.counter.saturating_add(1)), at(u64::MAX))
}

fn final_dot(key: &[u8]) -> Option<Dot> {
    parse_dot(key.last_chunk::<16>()?)
}

fn has_any(store: &dyn Storage, space: Space, (from, to): (Vec<u8>, Vec<u8>)) -> Result<bool, StoreError> {
    let mut found = false;
    store.scan(space, &from, &to, &mut |_, _| {
        found = true;
        false
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::clock::{Hlc, Now};
    use crate::data::id::NodeId;
    use crate::data::mutation::{Delta, Effect, Mutation};
    use crate::data::op::Key;
    use crate::data::path::{Component, Path};
    use crate::node::hints::Hints;
    use crate::node::replica::Replica;
    use crate::node::replica::cache::object_cache::Objects;
    use crate::ring::layout::Layout;
    use crate::ring::record::Record;
    use crate::ring::record::tests::layout;
    use crate::storage::MemoryStore;

    const P: Partition = Partition(0);
    const NOW: Now = Now { wall_ms: 1_800_000_000_000, mono_us: 0 };
    const WRITER: Incarnation = Incarnation(1);
    const PEER: Incarnation = Incarnation(2);
    const DOT: Dot = Dot { incarnation: WRITER, counter: 5 };

    fn first_record() -> Record {
        Record::first(Layout { partitions: 1, ..layout(1, &["a", "b"]) })
    }

    fn view() -> View {
        View::of_record(&first_record().successor())
    }

    fn delta(dot: Dot, removes: Vec<Dot>) -> Delta {
        let effects = vec![Effect { path: Path::new(Component::Member, "m"), removes, put: None }];
        let mutations = vec![Mutation { dot, effects }];
        Delta { key: Key::new("k"), op_id: None, remember: false, made: Hlc(1), basis: None, mutations }
    }

    /// Returns the store of a process that has run one batch in the environment 7.
    fn store_after<T>(incarnation: Incarnation, batch: impl FnOnce(&mut Replica, &mut Overlay) -> T) -> MemoryStore {
        let store = MemoryStore::new();
        store.commit(&record_run(incarnation, 7), false).unwrap();
        let mut replica = Replica::new(incarnation, 1, Objects::new(0, 0));
        let mut overlay = Overlay::new(&store as &dyn Storage);
        batch(&mut replica, &mut overlay);
        replica.finish(&mut overlay);
        store.commit(&overlay.into_batch(), false).unwrap();
        store
    }

    fn claim_upto(counter: u64) -> DotClaim {
        DotClaim { epoch: 1, incarnation: WRITER, last_counters: vec![counter], contexts: Vec::new() }
    }

    #[test]
    fn a_claim_covers_the_dots_of_an_owner_and_of_a_fallback_node() {
        let write = delta(DOT, Vec::new());
        for store in [
            store_after(WRITER, |replica, overlay| replica.apply_delta(overlay, NOW, &write, true).unwrap()),
            store_after(WRITER, |replica, overlay| replica.reserve_dots(overlay, NOW, &write).unwrap()),
        ] {
            assert_eq!(claim(&store, &view(), WRITER).unwrap().unwrap().last_counters, [5]);
            assert_eq!(claim(&store, &View::of_record(&first_record()), WRITER), Ok(None));
        }
    }

    #[test]
    fn a_sole_member_makes_no_claim() {
        let alone = View::of_record(&Record { epoch: 1, ..Record::first(layout(1, &["a"])) });
        assert_eq!(claim(&MemoryStore::new(), &alone, WRITER), Ok(None));
    }

    #[test]
    fn a_member_refutes_a_claim_with_a_later_dot_in_any_form() {
        let (write, removal) = (delta(DOT, Vec::new()), delta(Dot { incarnation: PEER, counter: 1 }, vec![DOT]));
        let seen = [DOT].into_iter().collect();
        for store in [
            store_after(PEER, |replica, overlay| replica.apply_delta(overlay, NOW, &write, false).unwrap()),
            store_after(PEER, |replica, overlay| replica.apply_delta(overlay, NOW, &removal, true).unwrap()),
            store_after(PEER, |replica, overlay| replica.finish_sync(overlay, P, &seen, &[], false).unwrap()),
            store_after(PEER, |_, overlay| {
                let mut hints = Hints::load(overlay, [P].into_iter()).unwrap();
                hints.keep(overlay, P, [NodeId(3)].into_iter(), &write, u64::MAX).unwrap()
            }),
        ] {
            assert_eq!([4, 5].map(|last| confirms(&store, &view(), &claim_upto(last))), [Ok(false), Ok(true)]);
        }
    }

    #[test]
    fn a_node_may_lack_a_recent_write_but_not_a_stable_one() {
        let own = store_after(WRITER, |replica, overlay| {
            replica.apply_delta(overlay, NOW, &delta(DOT, Vec::new()), true).unwrap()
        });
        let claim = claim(&own, &view(), WRITER).unwrap().unwrap();
        let missed = Dot { incarnation: PEER, counter: 1 };
        for (trimmed, watermark, expected) in [(None, 1, true), (None, 2, false), (Some(missed), 1, false)] {
            let store = store_after(PEER, |replica, overlay| {
                replica.apply_delta(overlay, NOW, &delta(missed, Vec::new()), true).unwrap();
                replica.promise(overlay, NOW, P, Hlc(watermark)).unwrap();
                replica.agree(overlay, P, Hlc(watermark)).unwrap();
                replica.trim(overlay, P, &trimmed.into_iter().collect()).unwrap()
            });
            assert_eq!(confirms(&store, &view(), &claim), Ok(expected));
        }
    }

    #[test]
    fn a_member_that_cannot_be_certain_confirms_nothing() {
        let syncing = store_after(PEER, |replica, overlay| replica.begin_sync(overlay, P).unwrap());
        assert_eq!(confirms(&syncing, &view(), &claim_upto(5)), Ok(false));
        for claim in [DotClaim { epoch: 0, ..claim_upto(5) }, DotClaim { last_counters: Vec::new(), ..claim_upto(5) }] {
            assert_eq!(confirms(&MemoryStore::new(), &view(), &claim), Ok(false));
        }
    }

    #[test]
    fn the_run_record_is_void_in_another_environment_and_after_data_loss() {
        let store = store_after(WRITER, |_, _| ());
        assert_eq!([7, 8].map(|environment| previous_run(&store, environment)), [Ok(Some(WRITER)), Ok(None)]);
        let store = store_after(WRITER, |replica, overlay| replica.forget_partition(overlay, P).unwrap());
        assert_eq!(previous_run(&store, 7), Ok(None));
        let store = store_after(WRITER, |replica, _| replica.reincarnate(Incarnation(3)));
        assert_eq!(previous_run(&store, 7), Ok(None));
    }
}
