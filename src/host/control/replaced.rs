//! Takes this node out of service if another process has its name and answers at its address in the layout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::{REPLACED, refused};
use crate::data::id::NodeId;
use crate::host::handle::Handle;
use crate::host::shared::LaneShared;
use crate::ring::record::Record;

/// The pause between two checks, and between two dials of the successor.
const PAUSE: Duration = Duration::from_secs(2);

/// Checks for a successor whenever a member refuses this node because its name is in use. Never returns.
pub(super) async fn watch(handle: Handle, shared: Arc<LaneShared>) {
    let peers = &shared.peers;
    let successor = loop {
        let running = peers.until_name_is_disputed().await;
        let asked = running.into_iter().map(|address| refused::record_of(peers.client_identity(), address));
        let answers = join_all(asked).await;
        let records: Vec<Record> = answers.into_iter().flatten().map(|(_, record)| record).collect();
        let listed = listed_address(handle.me(), &handle.control().snapshot().record, &records);
        if let Some(address) = listed
            && peers.dial_duplicate(&address).await
        {
            break address;
        }
        tokio::time::sleep(PAUSE).await;
    };
    tracing::error!(successor, "this node serves no data: {REPLACED}");
    shared.store.fence(REPLACED);
    loop {
        peers.set_members([]);
        tokio::time::sleep(PAUSE).await;
        // The successor reports this node for as long as these dials arrive.
        peers.dial_duplicate(&successor).await;
    }
}

/// Returns the QUIC address of `me` in the newest record. The first layout takes its addresses from each node's
/// settings, so records of one epoch can differ. The most frequent address counts then, and `own` breaks a tie.
fn listed_address(me: NodeId, own: &Record, others: &[Record]) -> Option<String> {
    let records = || others.iter().filter(|record| record.is_of_same_cluster(own)).chain([own]);
    let epoch = records().map(|record| record.epoch).max()?;
    let members = records().filter(|record| record.epoch == epoch).flat_map(Record::active);
    let listed: Vec<&String> = members.filter(|member| member.id == me).map(|member| &member.quic).collect();
    // `max_by_key` returns the last maximum.
    listed.iter().copied().max_by_key(|address| listed.iter().filter(|other| *other == address).count()).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::record::tests::finalized;

    #[test]
    fn the_newest_record_and_then_the_majority_give_the_address() {
        let own = Record { epoch: 5, ..finalized(1, &["a"]) };
        let moved = |epoch| {
            let mut record = Record { epoch, ..own.clone() };
            record.layout.members[0].quic = "moved:1".into();
            record
        };
        for (others, expected) in [
            (vec![moved(6), own.clone()], "moved:1"),
            (vec![moved(4), moved(4)], "a:1"),
            (vec![moved(5)], "a:1"),
            (vec![moved(5), moved(5)], "moved:1"),
            (vec![Record { origin: own.origin ^ 1, ..moved(6) }], "a:1"),
        ] {
            assert_eq!(listed_address(NodeId::from_name("a"), &own, &others).as_deref(), Some(expected));
        }
    }
}
