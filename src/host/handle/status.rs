//! Assembles a node's status from its lanes and its node-wide counters.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Handle;
use crate::data::acl::DEFAULT_USER;
use crate::data::acl::Denial;
use crate::data::collect::CollectTree;
use crate::data::id::NodeId;
use crate::host::clock;
use crate::host::inbox::{Arrival, LaneSender};
use crate::node::shard::ShardStatus;
use crate::ring::record::{LATEST_VERSION, Phase};
use crate::wire::counters::{
    CATCHING_UP, CAUGHT_UP, COPIES_MISSING, COUNTERS, DEFAULT_USER_OPEN, DUPLICATE_NODE, FOUNDING, LOG_RETAINED,
    MEMBERS_ABSENT, PACKET_LOSS, PARTITIONS_REPAIRED, SETTING_HASH, SUCCESSORS_WAITING, SUSPECT_SECRETS,
    UNRESPONSIVE_MS, UNSUPPORTED_COMMANDS, YIELDING,
};
use crate::wire::status::{
    AbsenceStatus, CERTIFICATE_DAYS, CIRCLES, CLUSTER_VERSION, CLUSTER_VERSION_MAX, DISK_FREE, DISK_LOW, DISK_NEEDED,
    EPOCH, HINT_BYTES_MAX, HINTS_FULLEST, IS_MEMBER, LANES_SILENT, LAYOUT_HASH, NodeStatus, OUTVOTED, PARTITIONS_LEFT,
    PHASE, PeerStatus, RequestStatus, SyncStatus, TIME, WALL_CLOCK,
};

/// How long a status request waits for all lanes together. It is shorter than the caller's timeout, so that the caller
/// learns of an unresponsive lane.
const STATUS_WAIT: Duration = Duration::from_secs(1);

impl Handle {
    /// Adds the awaited members to the error of a node that has yet to get its cluster's users.
    pub(crate) fn reworded(&self, error: &str) -> Option<String> {
        let is_waiting = !self.knows_record() && error.ends_with(&Denial::NotReady.to_string());
        is_waiting.then(|| format!("{error}; this node waits for {}", self.awaited_members()))
    }

    /// Collects and sums the status of all lanes. For a lane that does not respond, for example because its disk hangs,
    /// the previous status is used.
    async fn query_lanes(&self) -> LaneTotals {
        let ask = |lane: &LaneSender| {
            let (reply, answer) = oneshot::channel();
            lane.offer(Arrival::Status(reply)).is_ok().then_some(answer)
        };
        let answers: Vec<_> = self.inner.lanes.iter().map(ask).collect();
        let latest = Instant::from_std(clock::instant_in(STATUS_WAIT.as_micros() as u64));
        let mut parts = Vec::new();
        for answer in answers {
            parts.push(match answer {
                Some(answer) => tokio::time::timeout_at(latest, answer).await.ok().and_then(Result::ok),
                None => None,
            });
        }
        LaneTotals::sum(parts, &mut self.inner.last_status.lock().expect("no code panics under the lock"))
    }

    /// Returns the progress of the full syncs of all lanes.
    pub(in crate::host) async fn sync_status(&self) -> SyncStatus {
        self.query_lanes().await.sum.sync
    }

    /// Returns true if another owner waits for commands that this node began as the first owner. Each lane answers after it has
    /// taken the views that were published before this call.
    pub(in crate::host) async fn has_waiting_successors(&self) -> bool {
        self.query_lanes().await.counters.get(SUCCESSORS_WAITING).is_some_and(|count| *count > 0)
    }

    /// Returns true if this node runs a request for a client or for a peer.
    pub(in crate::host) async fn has_requests(&self) -> bool {
        let has_clients = self.inner.lanes.iter().any(|lane| lane.requests.under_way() > 0);
        has_clients || self.query_lanes().await.sum.under_way > 0
    }

    /// Returns the metrics that describe the cluster record and this node's part in a layout change.
    fn record_gauges(&self) -> [(&'static str, u64); 13] {
        let (control, snapshot) = (self.control(), self.control().snapshot());
        let record = &snapshot.record;
        let phase = Phase::ALL.into_iter().position(|phase| Some(phase) == record.phase());
        [
            (LAYOUT_HASH, record.origin),
            (EPOCH, record.epoch),
            (CIRCLES, (!record.fallbacks.is_all()).into()),
            (CLUSTER_VERSION, record.version.into()),
            (CLUSTER_VERSION_MAX, LATEST_VERSION.into()),
            (PHASE, phase.map_or(0, |at| at as u64 + 1)),
            (PARTITIONS_LEFT, control.progress(record.epoch).partitions_left.into()),
            (IS_MEMBER, (record.is_active(self.me()) && !snapshot.is_retired).into()),
            (COPIES_MISSING, record.copies_missing() as u64),
            (MEMBERS_ABSENT, record.attendance.absent.len() as u64),
            (PARTITIONS_REPAIRED, control.partitions_repaired.load(Ordering::Relaxed)),
            (FOUNDING, control.is_founding().into()),
            ("page_bytes_received_total", control.page_bytes()),
        ]
    }

    /// Returns true if other users exist, but a client can avoid their passwords and limits by not logging in.
    fn is_default_user_open(&self) -> bool {
        let (access, users) = (self.access(), self.access().users());
        let is_open = users.get(DEFAULT_USER).is_some_and(|user| {
            user.is_enabled && user.is_unrestricted() && access.needs_no_password(DEFAULT_USER, user)
        });
        is_open && users.len() > 1
    }

    /// Adds the hashes of the settings that must be equal on all nodes to every later status. Only the first call counts.
    pub(crate) fn report_settings(&self, hashes: Vec<(&'static str, u64)>) {
        let _ = self.inner.shared_settings.set(hashes);
    }

    /// Returns this node's status, after querying every lane.
    pub async fn status(&self) -> NodeStatus {
        let LaneTotals { sum, mut counters } = self.query_lanes().await;
        let shared = &self.inner.shared;
        counters.insert("commits_total".into(), shared.commits.load(Ordering::Relaxed));
        counters.insert("commit_steps_total".into(), shared.commit_inputs.load(Ordering::Relaxed));
        counters.insert("syncs_under_way".into(), sum.pulls);
        counters.insert(HINT_BYTES_MAX.into(), sum.hint_bytes_max);
        counters.insert(DISK_LOW.into(), shared.disk.low.load(Ordering::Relaxed).into());
        counters.insert(DISK_FREE.into(), shared.disk.free_bytes.load(Ordering::Relaxed));
        counters.insert(DISK_NEEDED.into(), shared.disk.needed_bytes.load(Ordering::Relaxed));
        counters.insert(OUTVOTED.into(), shared.peers.is_outvoted().into());
        counters.insert(WALL_CLOCK.into(), clock::machine_wall_ms());
        counters.insert(TIME.into(), clock::wall_ms());
        counters.extend(self.record_gauges().map(|(name, value)| (name.to_owned(), value)));
        counters.extend(self.control().backups().gauges());
        counters.extend(self.wakeups().counters().map(|(name, value)| (name.to_owned(), value)));
        counters.extend(self.scheduler().counters());
        counters.extend(self.telemetry().status_counters().into_iter().map(|(name, value)| (name.to_owned(), value)));
        counters.insert(CERTIFICATE_DAYS.into(), shared.peers.certificate_days());
        counters.extend(shared.peers.certificate_validity().counters());
        counters.insert(CAUGHT_UP.into(), self.catching_up().is_none().into());
        // A node that joins or leaves has not caught up before the change ends, and a stalled change must block no restart.
        let is_catching_up = !self.has_announced_catch_up() && self.control().snapshot().record.is_stable();
        counters.insert(CATCHING_UP.into(), is_catching_up.into());
        counters.insert(YIELDING.into(), self.view().yields(self.me()).into());
        counters.insert(SUSPECT_SECRETS.into(), self.access().suspect_secrets());
        counters.insert(DEFAULT_USER_OPEN.into(), self.is_default_user_open().into());
        counters.extend(shared.peers.losses().into_iter().map(|(peer, permille)| (PACKET_LOSS.key(&peer), permille)));
        counters.extend(shared.peers.duplicate().map(|address| (DUPLICATE_NODE.key(&address.to_string()), 1)));
        let settings = self.inner.shared_settings.get().into_iter().flatten();
        counters.extend(settings.map(|(name, hash)| (SETTING_HASH.key(name), *hash)));
        let unsupported = self.telemetry().unsupported_commands().counts();
        counters.extend(unsupported.into_iter().map(|(name, count)| (UNSUPPORTED_COMMANDS.key(&name), count)));
        let (net, (clients, strangers)) = (shared.peers.net_counts(), shared.peers.refused());
        let (traffic, (failed_logins, refused_actions)) = (&shared.traffic, self.access().denial_counts());
        for (name, count) in [
            ("foreground_sent_bytes_total", traffic.foreground_sent_bytes.load(Ordering::Relaxed)),
            ("background_sent_bytes_total", traffic.background_sent_bytes.load(Ordering::Relaxed)),
            ("logins_failed_total", failed_logins),
            ("access_denied_total", refused_actions),
            ("links_accepted_total", net.links_accepted),
            ("handshakes_failed_total", net.handshakes_failed),
            ("clients_refused_total", clients),
            ("strangers_refused_total", strangers),
            ("frames_broken_total", net.bad_frames),
            ("frames_refused_total", traffic.refused.load(Ordering::Relaxed)),
            ("messages_dropped_total", traffic.dropped.load(Ordering::Relaxed)),
        ] {
            counters.insert(name.into(), count);
        }
        // The lanes count the requests that expire later, so add to their total.
        *counters.entry("expired_requests_total".into()).or_default() +=
            self.inner.expired_in_transit.load(Ordering::Relaxed);
        let mut requests = RequestStatus::default();
        self.inner.lanes.iter().for_each(|lane| lane.requests.tell(&mut requests));
        let view = self.view();
        let me = self.inner.me;
        let name_of = |node: NodeId| view.name_of(node).to_string();
        for (peer, since_us) in self.inner.health.unresponsive_since_us() {
            counters.insert(UNRESPONSIVE_MS.key(&name_of(peer)), clock::mono_us().saturating_sub(since_us) / 1_000);
        }
        // A node that is cut off from the majority never fences its peers.
        let may_fence = view.up_members().count() * 2 > view.layout.members.len();
        NodeStatus {
            node: me,
            name: self.name().into(),
            version: env!("CARGO_PKG_VERSION").into(),
            incarnation: self.inner.incarnation,
            uptime_ms: (clock::mono_us() - self.inner.started_us) / 1_000,
            layout: view.layout.version,
            partitions_owned: view.partitions_owned(me).count() as u32,
            partitions: view.layout.partitions.into(),
            hints: sum.hints,
            hint_bytes: sum.hint_bytes,
            hints_for: sum.hints_for.into_iter().map(|(node, count)| (name_of(node), count)).collect_tree(),
            log_entries: sum.log_entries.saturating_sub(counters.get(LOG_RETAINED).copied().unwrap_or(0)),
            peer_lag: sum.peer_lag.into_iter().map(|(node, lag)| (name_of(node), lag)).collect_tree(),
            behind: sum.behind,
            unheard: sum.unheard,
            garbage: sum.garbage,
            scrub: sum.scrub,
            sync: sum.sync,
            requests,
            held: sum.held,
            store_bytes: shared.disk.store_bytes.load(Ordering::Relaxed),
            fenced: shared.store.fenced().or(sum.fenced_out.map(String::from)),
            faults: shared.faults.as_ref().map(|faults| faults.status(&view)),
            peers: view
                .peers_of(me)
                .map(|member| PeerStatus {
                    node: member.id,
                    name: member.name.clone(),
                    zone: member.zone.clone(),
                    quic: member.quic.clone(),
                    up: view.is_up(member.id),
                    connected: shared.peers.connected(member.id),
                    absence: sum.absences.get(&member.id).map(|absence| AbsenceStatus {
                        for_ms: absence.for_us / 1_000,
                        left_ms: absence.left_us.filter(|_| may_fence).map(|left_us| left_us / 1_000),
                        fenced: absence.fenced,
                    }),
                })
                .collect(),
            counters,
        }
    }
}

/// The status of all lanes of a node, summed.
struct LaneTotals {
    sum: ShardStatus,
    counters: BTreeMap<String, u64>,
}

impl LaneTotals {
    /// Sums `parts`, substituting the entry in `last` for each lane that did not respond, and updates `last`.
    fn sum(parts: Vec<Option<ShardStatus>>, last: &mut [ShardStatus]) -> Self {
        // Export every counter from the start, so that monitoring sees its first increment.
        let counted = COUNTERS.iter().filter(|(name, _)| name.ends_with("_total"));
        let counters = counted.map(|(name, _)| (name.to_string(), 0)).collect_tree();
        let mut totals = Self { sum: ShardStatus::default(), counters };
        let mut unresponsive = 0;
        for (part, last) in parts.into_iter().zip(last) {
            match part {
                Some(part) => *last = part,
                None => {
                    unresponsive += 1;
                    // The lane's current replication lag is unknown.
                    totals.sum.unheard += 1;
                }
            }
            totals.add(last.clone());
        }
        totals.counters.insert(LANES_SILENT.into(), unresponsive);
        totals
    }

    fn add(&mut self, part: ShardStatus) {
        let sum = &mut self.sum;
        sum.hints += part.hints;
        sum.hint_bytes += part.hint_bytes;
        sum.hint_bytes_max += part.hint_bytes_max;
        let full = part.hint_bytes.saturating_mul(1_000) / part.hint_bytes_max.max(1);
        let fullest = self.counters.entry(HINTS_FULLEST.into()).or_insert(0);
        *fullest = full.max(*fullest);
        sum.log_entries += part.log_entries;
        sum.behind += part.behind;
        sum.unheard += part.unheard;
        sum.pulls += part.pulls;
        sum.under_way += part.under_way;
        sum.garbage += part.garbage;
        sum.scrub.add(&part.scrub);
        sum.sync.add(&part.sync);
        sum.fenced_out = sum.fenced_out.or(part.fenced_out);
        sum.absences.extend(part.absences);
        sum.held = [sum.held.take(), part.held].into_iter().flatten().max_by_key(|held| held.for_ms);
        for (node, count) in part.hints_for {
            *sum.hints_for.entry(node).or_insert(0) += count;
        }
        for (node, count) in part.peer_lag {
            *sum.peer_lag.entry(node).or_insert(0) += count;
        }
        for (name, count) in part.stats.iter() {
            *self.counters.entry(name.to_string()).or_insert(0) += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_lane_contributes_its_last_status() {
        let part = |hints, reads| {
            let mut part = ShardStatus { hints, peer_lag: [(NodeId(2), hints)].into(), ..ShardStatus::default() };
            part.stats.add("reads_total", reads);
            part
        };
        let mut last = vec![ShardStatus::default(); 2];
        let totals = LaneTotals::sum(vec![Some(part(3, 10)), Some(part(4, 20))], &mut last);
        assert_eq!((totals.sum.hints, totals.sum.unheard, totals.counters[LANES_SILENT]), (7, 0, 0));
        let totals = LaneTotals::sum(vec![Some(part(0, 11)), None], &mut last);
        assert_eq!((totals.sum.hints, totals.sum.peer_lag[&NodeId(2)]), (4, 4));
        assert_eq!((totals.sum.unheard, totals.counters[LANES_SILENT]), (1, 1), "its lag is unknown");
        assert_eq!(totals.counters["reads_total"], 31, "no counter falls");
        assert_eq!(totals.counters["hedges_total"], 0, "exported before its first increment");
    }
}
