//! The names and descriptions of a node's metrics, used by `/metrics` and by simulator reports.

use std::collections::BTreeMap;

use super::resources::{CPU_LIMIT, MEMORY_ALLOWED, MEMORY_LIMIT, THREADS};
use super::status::{
    CERTIFICATE_DAYS, CIRCLES, CLUSTER_VERSION, CLUSTER_VERSION_MAX, DISK_FREE, DISK_LOW, DISK_NEEDED, EPOCH,
    HINT_BYTES_MAX, HINTS_FULLEST, IS_MEMBER, LANES_SILENT, LAYOUT_HASH, OUTVOTED, PARTITIONS_LEFT, PHASE, TIME,
    WALL_CLOCK,
};
use super::validity::{CERTIFICATE_LEFT, CERTIFICATE_LIFETIME};

pub(crate) const BACKUP_AGE: &str = "backup_last_success_age_seconds";
pub(crate) const BACKUP_INTERVAL: &str = "backup_interval_seconds";

pub(crate) const BACKGROUND_BUDGET: &str = "background_budget_percent";
pub(crate) const LOG_BYTES: &str = "log_bytes";
pub(crate) const LOG_RETAINED: &str = "log_retained_entries";
pub(crate) const SERIAL_STOPPED: &str = "serial_partitions_stopped";
pub(crate) const SERIAL_VOTES_WAITING: &str = "serial_votes_waiting";
pub(crate) const DEFAULT_USER_OPEN: &str = "default_user_open";
pub(crate) const SUSPECT_SECRETS: &str = "suspect_secrets";
pub(crate) const CATCHING_UP: &str = "catching_up";
pub(crate) const CAUGHT_UP: &str = "caught_up";
pub(crate) const PARTITIONS_CURRENT: &str = "partitions_current";
pub(crate) const PARTITIONS_CAUGHT_UP: &str = "partitions_caught_up";
/// The gauge of the owners, counted per partition, that have overtaken this node and wait for its commands to finish.
pub(crate) const SUCCESSORS_WAITING: &str = "successors_waiting";
/// The gauge that is 1 while this node yields.
pub(crate) const YIELDING: &str = "yielding";
pub(crate) const COPIES_MISSING: &str = "copies_missing";
pub(crate) const FOUNDING: &str = "cluster_founding";
pub(crate) const MEMBERS_ABSENT: &str = "members_absent";
pub(crate) const PARTITIONS_REPAIRED: &str = "partitions_repaired";

/// A metric that has one value for each value of a label. A node's status lists each under the name `NAME/VALUE`.
#[derive(Clone, Copy)]
pub(crate) struct Labelled {
    pub name: &'static str,
    pub label: &'static str,
    pub meaning: &'static str,
}

pub(crate) const PACKET_LOSS: Labelled = Labelled {
    name: "peer_packet_loss_permille",
    label: "peer",
    meaning: "lost share of the latest packets to the peer, in thousandths; absent if hardly any were lost",
};
pub(crate) const UNRESPONSIVE_MS: Labelled = Labelled {
    name: "peer_unresponsive_milliseconds",
    label: "peer",
    meaning: "time for which the peer has been unresponsive; absent while it answers",
};
pub(crate) const UNSUPPORTED_COMMANDS: Labelled = Labelled {
    name: "unsupported_commands_total",
    label: "command",
    meaning: "Redis commands refused because Tidewater does not have them",
};
const REQUESTS_BY_LEVEL: Labelled = Labelled {
    name: "requests_by_level_total",
    label: "level",
    meaning: "requests received from clients, by consistency level",
};
pub(crate) const DUPLICATE_NODE: Labelled = Labelled {
    name: "duplicate_node",
    label: "address",
    meaning: "1 while another process with this node's name runs at the address",
};
pub(crate) const DATA_ENCRYPTION: Labelled = Labelled {
    name: "data_encryption",
    label: "method",
    meaning: "1 for the encryption of the data directory that the node detected: dm-crypt, fscrypt or none",
};
pub(crate) const SETTING_HASH: Labelled = Labelled {
    name: "setting_hash",
    label: "setting",
    meaning: "hash of the value of a setting that must be equal on all nodes",
};
pub(crate) const LABELLED: [Labelled; 7] = [
    SETTING_HASH,
    DUPLICATE_NODE,
    DATA_ENCRYPTION,
    PACKET_LOSS,
    UNRESPONSIVE_MS,
    UNSUPPORTED_COMMANDS,
    REQUESTS_BY_LEVEL,
];

/// The label in [`UNSUPPORTED_COMMANDS`] for all names that the program does not know. Such a name may be a password.
pub(crate) const UNKNOWN_COMMAND: &str = "unknown";

impl Labelled {
    /// Returns the name under which a status lists this metric for the label value `value`.
    pub(crate) fn key(self, value: &str) -> String {
        format!("{}/{value}", self.name)
    }

    /// Returns the label value in `key`, or `None` if `key` does not belong to this metric.
    pub(crate) fn label_of(self, key: &str) -> Option<&str> {
        key.strip_prefix(self.name)?.strip_prefix('/')
    }

    /// Returns this metric's samples among the counters of a status, each with its label value.
    pub(crate) fn samples(self, counters: &BTreeMap<String, u64>) -> impl Iterator<Item = (&str, u64)> {
        counters.iter().filter_map(move |(key, count)| Some((self.label_of(key)?, *count)))
    }
}

/// For each kind of background work, in the scheduler's order: the metric that counts its time, and its display name.
pub(crate) const BACKGROUND_TIME: [(&str, &str); 7] = [
    ("background_catch_up_microseconds_total", "catch-up"),
    ("background_hints_microseconds_total", "hints"),
    ("background_transfer_microseconds_total", "transfer"),
    ("background_cleanup_microseconds_total", "cleanup"),
    ("background_compaction_microseconds_total", "compaction"),
    ("background_scrub_microseconds_total", "scrub"),
    ("background_backup_microseconds_total", "backup"),
];

/// Every metric without labels, as `(name, description)`. Names that end in `_total` count since the node started; the
/// others are gauges.
pub const COUNTERS: &[(&str, &str)] = &[
    ("access_denied_total", "requests refused because their user lacks a right"),
    (BACKGROUND_TIME[6].0, "time used by backups"),
    (BACKGROUND_BUDGET, "percentage of the node's threads' time that background work may use at present"),
    (BACKGROUND_TIME[0].0, "time used by anti-entropy, full syncs that merge rows, and read repair"),
    (BACKGROUND_TIME[3].0, "time used by garbage collection and log trimming"),
    (BACKGROUND_TIME[4].0, "time used by the store's compactions"),
    (BACKGROUND_TIME[1].0, "time used to deliver and to apply hints"),
    (BACKGROUND_TIME[5].0, "time used by scrubs"),
    ("background_sent_bytes_total", "bytes of background traffic (anti-entropy, hints, repair) sent to other nodes"),
    (BACKGROUND_TIME[2].0, "time used by snapshot transfers and layout changes"),
    (BACKUP_INTERVAL, "seconds between scheduled backups; 0 without a schedule"),
    (BACKUP_AGE, "seconds since the last complete backup began or, if there is none, since a target was configured"),
    ("blocked_clients", "clients that wait in a blocking command"),
    ("blocking_lost_total", "pops whose elements neither reached a client nor could be put back"),
    ("blocking_polls_total", "reads with which the node checked keys that clients wait for"),
    ("blocking_restored_total", "pops that were put back because their reply had not reached the client"),
    (CATCHING_UP, "1 from this node's start until it has told its peers that it has caught up with those that are up"),
    (CAUGHT_UP, "1 once this node has caught up with all other owners since it started"),
    (CERTIFICATE_LEFT, "time until the first certificate of the node's chain expires"),
    (CERTIFICATE_LIFETIME, "total validity of the certificate of the node's chain that expires first"),
    (CERTIFICATE_DAYS, "days until the node's certificate expires"),
    ("bundles_rolled_back_total", "bundles that this node undid, so that their commands ran one by one"),
    ("bundles_total", "scripts, moves and parts of transactions that this node ran as one request"),
    ("clients_refused_total", "client connections rejected"),
    ("clock_ahead_refused_total", "writes rejected because their timestamp was too far ahead"),
    (CIRCLES, "1 if each partition has only as many fallback nodes as owners"),
    (EPOCH, "epoch of the cluster record, which rises with every layout command and every phase of a change"),
    (FOUNDING, "1 while this node belongs to a new cluster that waits for its members"),
    (CLUSTER_VERSION, "cluster version, which rises when an upgrade is finalized"),
    (CLUSTER_VERSION_MAX, "newest cluster version that this node's program supports"),
    ("commit_steps_total", "records written to or deleted from the store"),
    ("commits_total", "batches committed to the store"),
    (COPIES_MISSING, "copies that each key lacks because the cluster has fewer members than replicas"),
    ("counter_rows_dropped_total", "removed counter rows garbage-collected"),
    (CPU_LIMIT, "CPU quota of the container when the node started, in thousandths of a core; absent without one"),
    ("confirmed_requests_total", "read phases in which this owner's confirmed copy stood for a quorum"),
    ("deferred_writes_total", "writes of scripts whose replication did not hold their script up"),
    ("counts_reset_total", "overwrites that needed a second write to remove increments held by other owners"),
    ("deadlines_dropped_total", "expiry rows garbage-collected"),
    (DEFAULT_USER_OPEN, "1 if other users exist while the user `default` has every right and needs no password"),
    (SUSPECT_SECRETS, "warnings at start-up about passwords and other secrets that may not be read as intended"),
    ("delete_rows_dropped_total", "tombstones garbage-collected"),
    (DISK_FREE, "free disk space in bytes"),
    (DISK_LOW, "1 while low disk space makes the node reject writes other than removals"),
    (DISK_NEEDED, "free disk space in bytes below which the node rejects writes"),
    ("duplicates_total", "retried operations that had already been applied"),
    ("exchange_rows_sent_total", "log entries sent by anti-entropy"),
    ("exchange_rows_taken_total", "log entries received by anti-entropy"),
    ("expired_requests_total", "requests refused because their deadline passed before they could run"),
    ("expired_rows_dropped_total", "expired rows garbage-collected"),
    ("feed_keys_total", "keys that this owner has listed for the change feed"),
    ("feed_questions_total", "requests for one partition's changes that this owner has received"),
    ("feed_misses_total", "requests for a partition's changes that no owner's log could serve, and that need a reset"),
    ("fenced_messages_total", "messages rejected because their sender is fenced"),
    ("floors_total", "garbage collection passes started after all members agreed on a GC watermark"),
    ("foreground_sent_bytes_total", "bytes sent to other nodes on behalf of client requests"),
    ("forward_hedges_total", "forwarded reads that also went to a second owner"),
    ("forward_retries_total", "forwarded requests that left an owner without its reply"),
    ("forwards_total", "requests forwarded to an owner"),
    ("frames_broken_total", "frames received with invalid framing"),
    ("frames_refused_total", "frames received that could not be decoded"),
    ("full_syncs_total", "full syncs started because another owner's log no longer had the missing entries"),
    ("handshakes_failed_total", "connections that failed during the handshake"),
    ("freshness_probes_total", "messages that asked other owners for their contexts, to prove this replica's age"),
    ("health_probes_total", "probes sent to peers that owed an answer, or whose latency had to be measured"),
    ("hedges_total", "hedged requests sent because an owner was slow"),
    (
        "hints_collapsed_total",
        "hints offloaded to the other owners because hint storage was full or their owner is fenced",
    ),
    (HINT_BYTES_MAX, "capacity for hints in bytes"),
    (HINTS_FULLEST, "share of its hint capacity that the fullest lane uses, in thousandths"),
    ("hints_delivered_total", "hints delivered to their owners"),
    ("hints_kept_total", "hints stored by this node as a fallback node"),
    ("hints_refused_total", "hints rejected because hint storage was full"),
    ("incarnations_minted_total", "new incarnations started because the store had lost some of this node's writes"),
    ("increments_doubted_total", "reads that asked the owners whether a retried increment was counted twice"),
    (LANES_SILENT, "unresponsive lanes, whose last known figures are included in the other metrics"),
    (LAYOUT_HASH, "hash of the cluster's first layout, excluding addresses"),
    (PARTITIONS_LEFT, "partitions on which this node must still catch up in the current phase of a layout change"),
    (MEMBERS_ABSENT, "members without which a layout change has proceeded, and which have not caught up since"),
    (PARTITIONS_REPAIRED, "damaged partitions that this node deleted when it started, and copies from other nodes"),
    (PHASE, "phase of the layout change: 0 none, 1 copy, 2 dual, 3 catch-up, 4 switch, 5 drain, 6 release"),
    (OUTVOTED, "1 while the node rejects requests because most members have a different layout"),
    ("lagging_reads_total", "reads at `one` that reached an owner which knew that it was behind"),
    ("links_accepted_total", "incoming QUIC connections accepted"),
    ("lives_reopened_total", "keys whose expired initial TTL generation was cleared for reuse"),
    (LOG_BYTES, "approximate size of the replication log"),
    (LOG_RETAINED, "replication log entries that are kept only for the change feed"),
    ("log_trimmed_total", "replication log entries trimmed"),
    (
        "logs_too_long_total",
        "anti-entropy rounds in which the replication log was too long to keep for unreachable owners",
    ),
    (IS_MEMBER, "1 if this node is a member, and 0 if it waits to be added or has been removed"),
    ("logins_failed_total", "logins refused for a wrong password, or for a missing or disabled user"),
    (MEMORY_ALLOWED, "the memory setting and the buffers that come on top of it"),
    (MEMORY_LIMIT, "memory of the machine or container when the node started"),
    ("level_fallbacks_total", "requests that succeeded at their fallback level, because too few nodes were reachable"),
    ("members_fenced_total", "members fenced for exceeding the maximum downtime (horizon)"),
    ("messages_dropped_total", "peer messages dropped because a lane's queue was full"),
    ("max_age_quorum_reads_total", "reads with a maximum age that needed a quorum, for lack of a recent proof"),
    ("messages_refused_total", "peer messages rejected because their partition does not exist"),
    ("moved_over_total", "misplaced writes relocated to the correct TTL generation"),
    ("objects_read_total", "keys read from the store"),
    ("objects_remembered_total", "keys found in the object cache"),
    ("peers_unresponsive_total", "times a lane stopped waiting for a peer that answered nothing"),
    ("prefetches_total", "requests and peer messages that waited while another thread loaded their rows"),
    ("op_ids_forgotten_total", "operation IDs dropped after their deduplication window"),
    ("page_bytes_received_total", "bytes received in pages of full syncs, replication logs and operation IDs"),
    (PARTITIONS_CURRENT, "owned partitions that are not bootstrapping, and have caught up with the owners that are up"),
    (PARTITIONS_CAUGHT_UP, "owned partitions whose owners are all up, and in which this node has caught up with them"),
    ("partitions_released_total", "copies of partitions deleted after their new owners had stored them"),
    ("pulls_total", "anti-entropy pulls requested"),
    ("read_repairs_left_total", "read repairs left to anti-entropy because the repair queue was full"),
    ("read_repairs_total", "read repairs sent to owners"),
    ("reads_confirmed_by_context_total", "reads that other owners confirmed by their causal contexts"),
    (
        "reads_abridged_repeated_total",
        "reads that needed a key's garbage after all, because the coordinator lacked a write",
    ),
    ("reads_abridged_total", "read phases that skipped the garbage of a key with many expired or removed rows"),
    ("reads_doubted_total", "reads that re-read owners in full although their digests matched"),
    ("reads_total", "read requests received from clients"),
    ("relayed_forwards_total", "requests sent to their first owner through another node"),
    ("repairs_taken_total", "read repairs received from other nodes"),
    ("scan_keys_read_total", "keys that a scan read individually because the owners disagreed about them"),
    ("scrub_findings_total", "row ranges in which a scrub found a difference between owners"),
    ("scrub_partitions_forgotten_total", "partitions that a scrub found damaged and discarded, to be copied again"),
    ("scrub_rows_total", "rows compared by scrubs"),
    ("scrub_rows_unseen_total", "rows found by scrubs that were missing from the causal context"),
    ("serial_decisions_awaited_total", "plain requests and messages that waited for a serial write to their key"),
    ("serial_elections_total", "attempts of this node to become the leader of a partition's serial commands"),
    ("serial_old_disks_total", "times another owner's serial vote showed that this node's disk is an old copy"),
    ("serial_owner_reads_total", "serial reads that this owner answered without a leader"),
    (SERIAL_STOPPED, "partitions in which this node sees no majority of owners that can vote on serial commands"),
    (
        SERIAL_VOTES_WAITING,
        "partitions in which this node has lost its serial vote and waits for an owner that is down",
    ),
    (
        "serial_positions_lost_total",
        "positions of serial writes that no owner had any more, because most lost their disks",
    ),
    ("serial_proposals_total", "groups of serial writes that this node proposed"),
    ("serial_redrafts_total", "groups of serial writes that ran again because the leader had missed a plain write"),
    ("serial_resends_total", "serial writes that a node sent again because their leader had failed or changed"),
    (
        "session_reads_widened_total",
        "read phases that asked other nodes because the local replica did not satisfy a session",
    ),
    ("sessions_behind_total", "requests that failed because no reachable node satisfied their session token"),
    ("silent_asked_total", "requests sent to owners that were marked unresponsive"),
    ("silent_passed_over_total", "times an unresponsive owner was skipped"),
    ("slow_commands_total", "commands that took longer than the threshold of the slow log"),
    (
        "snapshot_replays_total",
        "installed snapshots after which the node applied several pages of its own writes again",
    ),
    ("snapshots_failed_total", "snapshots that could not be installed, so that their rows were merged instead"),
    ("snapshots_installed_total", "partitions that were copied as a snapshot and ingested as tables"),
    ("snapshots_started_total", "snapshots that this node asked for, including those whose sender then went down"),
    ("stamped_again_total", "writes re-timestamped to follow a newer write"),
    ("stand_in_coordinated_total", "writes coordinated by this node as a fallback node"),
    ("stand_ins_asked_total", "requests sent to fallback nodes to store a hint"),
    ("stood_still_total", "times a lane stalled and read pending replies before timing requests out"),
    (SUCCESSORS_WAITING, "owners, counted per partition, that wait to succeed this node as the first owner"),
    (YIELDING, "1 while this node lets other owners coordinate, because it is catching up, stopping or slow"),
    ("strangers_refused_total", "connections rejected from nodes that are not members"),
    ("sync_bytes_total", "bytes received in full syncs"),
    ("sync_pages_compared_total", "pages of full syncs for which only the rows that differ were requested"),
    ("sync_rows_entered_total", "pages of rows from interrupted full syncs added to the causal context"),
    ("sync_rows_total", "rows received in full syncs"),
    ("syncing_refused_total", "writes rejected during a full sync of their partition"),
    ("syncs_broken_off_total", "full syncs restarted because their source lost its disk"),
    ("syncs_done_total", "full syncs completed"),
    ("syncs_under_way", "partitions being pulled from other owners, in full or in part"),
    (TIME, "cluster time as agreed by a majority of members, in Unix milliseconds"),
    ("takeovers_total", "times a lane gave up on a first owner that answered no node"),
    ("timeouts_total", "requests that timed out before enough replicas answered"),
    ("unit_leases_expired_total", "transactions and scripts that lost their key because their node went silent"),
    ("units_total", "key locks that this node granted to transactions and scripts"),
    ("trace_spans_dropped_total", "spans lost because the collector was unreachable or too slow"),
    ("trace_spans_exported_total", "spans accepted by the collector"),
    ("udp_receive_buffer_bytes", "size of the UDP receive buffer that the kernel granted"),
    ("udp_send_buffer_bytes", "size of the UDP send buffer that the kernel granted"),
    (WALL_CLOCK, "this machine's wall clock, in Unix milliseconds"),
    (THREADS, "worker threads of the node"),
    ("writes_total", "write requests received from clients"),
];

/// Returns the description of the metric `name`, or `None` if there is no such metric.
pub fn meaning(name: &str) -> Option<&'static str> {
    COUNTERS.iter().find(|(known, _)| *known == name).map(|(_, meaning)| *meaning)
}
