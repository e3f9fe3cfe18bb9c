//! Evaluates what the probes found. The module does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use super::probe::Probed;
use super::{Check, Finding};
use crate::admin::ClusterStatus;
use crate::admin::layout::{ChangeProgress, DEFAULT_ZONE, Survey};
use crate::cli::faults::format;
use crate::cli::render::{bytes, count, counted, duration};
use crate::cli::status::{SerialObstacle, held_by};
use crate::data::collect::CollectTree;
use crate::net::options::NetOptions;
use crate::wire::admin::ControlStatus;
use crate::wire::counters::{
    DEFAULT_USER_OPEN, DUPLICATE_NODE, PACKET_LOSS, PARTITIONS_REPAIRED, SETTING_HASH, SUSPECT_SECRETS,
    UNKNOWN_COMMAND, UNSUPPORTED_COMMANDS,
};
use crate::wire::resources::{Encryption, Resources};
use crate::wire::status::{
    CIRCLES, CLUSTER_VERSION, CLUSTER_VERSION_MAX, DISK_FREE, DISK_LOW, DISK_NEEDED, LANES_SILENT, NodeStatus,
};
use crate::wire::validity::Validity;

/// A disk gets a warning when its free space is below this multiple of the required minimum.
const DISK_WARNING_FACTOR: u64 = 4;
/// Blocked garbage collection gets a warning after this long.
const GC_WARNING_MS: u64 = 600_000;
/// A node gets a warning when it lacks more writes than this. Under load every node lacks the latest few.
const BEHIND_WARNING: u64 = 10_000;
/// A link gets a warning when it has recently lost at least this share of its packets, in thousandths.
const LOSS_WARNING_PERMILLE: u64 = 50;
/// A cluster with this many members gets a warning if it has no circles.
const MEMBERS_WITHOUT_CIRCLES: usize = 16;
/// The most unsupported commands that a finding names.
const COMMANDS_SHOWN: usize = 10;

/// Runs every check. `own_certificate` is the validity of the certificate with which the command connects.
pub(super) fn all(probed: &Probed, own_certificate: Validity) -> Vec<Check> {
    let cluster = &probed.cluster;
    vec![
        reachability(probed),
        identity(&probed.seeds, cluster),
        links(cluster),
        clocks(cluster),
        certificates(cluster, own_certificate),
        disks(probed),
        encryption(cluster),
        resources(cluster),
        udp_buffers(cluster),
        versions(probed),
        settings(cluster),
        replication(probed),
        requests(probed),
        serial(probed),
        layout(probed),
        policies(probed),
        zones(probed),
        fallbacks(cluster),
        security(cluster),
        commands(cluster),
    ]
}

/// Returns a failed reachability check. It is the only result to report when no seed node answers.
pub(super) fn no_connection(error: &str) -> Check {
    let advice = "Check that the nodes run, that --connect names their QUIC addresses, that UDP reaches them from this \
                  machine, and that --tls-dir holds a certificate of their cluster.";
    Check { name: "reachability", passed: String::new(), findings: vec![Finding::failure(error.to_owned(), advice)] }
}

fn statuses(cluster: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    cluster.nodes.iter().filter_map(|(_, status)| status.as_ref().ok())
}

fn counter(status: &NodeStatus, name: &str) -> Option<u64> {
    status.counters.get(name).copied()
}

/// Returns the remedy for members that are lost for good, as a clause. It names only commands that the cluster can carry
/// out: an eviction needs the votes of a majority, and a cluster that is not founded has no record to change.
fn remedy_for_loss(probed: &Probed) -> &'static str {
    match probed.survey.as_ref().ok().filter(|survey| survey.record.is_founded()) {
        None => "start an empty node under its name",
        Some(survey) if survey.has_majority() => "start an empty node under its name, or run `tidewater layout evict`",
        Some(_) => "see `tidewater layout recover`, because too few members can vote for any other change",
    }
}

/// Fails if the given addresses lead to more than one cluster, or if two nodes have one name.
fn identity(seeds: &[(String, ControlStatus)], cluster: &ClusterStatus) -> Check {
    let is_member = |status: &ControlStatus| !status.is_retired && status.record.is_active(status.member.id);
    let lists = |one: &ControlStatus, other: &ControlStatus| one.record.is_active(other.member.id);
    // Two recoveries without a common survivor keep the cluster's ID, but each drops the other's members. They may later
    // add nodes under those names, so two records for one epoch count too.
    let are_apart = |one: &ControlStatus, other: &ControlStatus| {
        let (ours, theirs) = (&one.record, &other.record);
        !ours.is_of_same_cluster(theirs)
            || !lists(one, other) && !lists(other, one)
            || ours.epoch == theirs.epoch && (&ours.joined, &ours.evicted) != (&theirs.joined, &theirs.evicted)
    };
    let mut clusters: Vec<Vec<&(String, ControlStatus)>> = Vec::new();
    for seed in seeds.iter().filter(|(_, status)| is_member(status)) {
        match clusters.iter_mut().find(|cluster| cluster.iter().all(|(_, other)| !are_apart(&seed.1, other))) {
            Some(cluster) => cluster.push(seed),
            None => clusters.push(vec![seed]),
        }
    }
    let describe = |cluster: &Vec<&(String, ControlStatus)>| {
        let nodes = cluster.iter().map(|(address, status)| format!("{} ({address})", status.member.name));
        nodes.collect::<Vec<_>>().join(", ")
    };
    let finding = (clusters.len() > 1).then(|| {
        let sides: Vec<String> = clusters.iter().map(describe).collect();
        let problem = format!("the addresses lead to {} separate clusters: {}", sides.len(), sides.join(" | "));
        let advice = "Their data is never merged, and the other checks cover only one of them. Correct --connect, or keep \
                      one cluster: export what you need from the others, stop their nodes, and add those again with empty \
                      data directories.";
        Finding::failure(problem, advice)
    });
    let mut findings = Vec::from_iter(finding);
    for status in statuses(cluster) {
        for (address, _) in DUPLICATE_NODE.samples(&status.counters) {
            let problem = format!("a second node called {} runs at {address}, and serves nothing", status.name);
            let advice = "That machine has been replaced. Stop its node for good, and move its clients to a member.";
            findings.push(Finding::failure(problem, advice));
        }
    }
    Check { name: "identity", passed: "the addresses lead to one cluster".into(), findings }
}

fn reachability(probed: &Probed) -> Check {
    let mut findings = Vec::new();
    for (member, status) in &probed.cluster.nodes {
        let Err(why) = status else { continue };
        let (name, address) = (&member.name, &member.quic);
        let peers = statuses(&probed.cluster).flat_map(|status| &status.peers);
        let is_seen = peers.filter(|peer| peer.node == member.id).any(|peer| peer.up && peer.connected);
        let advice = match is_seen {
            true => format!("Other nodes still see {name}, so open UDP to {address} from this machine."),
            false => format!(
                "No node sees {name} either. Start it and read its log; if it is lost for good, {}.",
                remedy_for_loss(probed)
            ),
        };
        findings.push(Finding::failure(format!("{name} does not answer: {why}"), advice));
    }
    for node in &probed.nodes {
        let advice = "If clients or Prometheus run here, check the firewall, the node's `listen` setting and its \
                      address in the layout.";
        findings
            .extend(node.closed_ports.iter().map(|port| Finding::warning(format!("{}'s {port}", node.name), advice)));
    }
    let passed = format!("{} answered on the QUIC, Redis and HTTP ports", counted(probed.nodes.len() as u64, "node"));
    Check { name: "reachability", passed, findings }
}

/// Checks that each node that answered can reach every other such node, and warns of packet loss and injected faults.
/// Nodes that did not answer are skipped, because another check reports them as unreachable.
fn links(cluster: &ClusterStatus) -> Check {
    let mut findings = Vec::new();
    for status in statuses(cluster) {
        let running = status.peers.iter().filter(|peer| statuses(cluster).any(|other| other.node == peer.node));
        let cut_off: Vec<String> = running
            .filter(|peer| !(peer.up && peer.connected))
            .map(|peer| format!("{} ({})", peer.name, peer.quic))
            .collect();
        if !cut_off.is_empty() {
            let advice = "These nodes run, so check the network and the firewalls between them: UDP must pass both \
                          ways. Their logs say why a link failed.";
            findings.push(Finding::failure(format!("{} cannot reach {}", status.name, cut_off.join(", ")), advice));
        }
    }
    for status in statuses(cluster) {
        let losses = PACKET_LOSS.samples(&status.counters);
        for (peer, permille) in losses.filter(|(_, permille)| *permille >= LOSS_WARNING_PERMILLE) {
            let problem = format!("{} lost {} % of its latest packets to {peer}", status.name, permille / 10);
            let advice = "Check the network between them, and the receiver's UDP buffers and CPU load.";
            findings.push(Finding::warning(problem, advice));
        }
    }
    for status in statuses(cluster) {
        for line in status.faults.iter().flat_map(format::lines) {
            let problem = format!("{} {line}: injected fault", status.name);
            findings.push(Finding::warning(problem, "Run `tidewater faults heal`."));
        }
    }
    Check { name: "links", passed: "each node that answers reaches all the others".into(), findings }
}

fn clocks(cluster: &ClusterStatus) -> Check {
    let advice = "Run NTP on every machine. Writes are refused when clocks differ by more than `clock_ahead_max`.";
    let findings = cluster.clock_notes().into_iter().map(|note| Finding::warning(note, advice)).collect();
    Check { name: "clocks", passed: "the clocks agree".into(), findings }
}

fn certificates(cluster: &ClusterStatus, own: Validity) -> Check {
    const RENEW_NODE: &str = "Renew it with `tidewater tls issue --force` and install it; the node reloads it.";
    let of_nodes = statuses(cluster).filter_map(|status| {
        Some((format!("{}'s certificate", status.name), Validity::reported(&status.counters)?, RENEW_NODE))
    });
    let renew_own = "Renew it with `tidewater tls issue --force`.";
    let own = ("the certificate in --tls-dir".to_owned(), own, renew_own);
    let all: Vec<_> = of_nodes.chain([own]).collect();
    let finding = |(whose, validity, advice): &(String, Validity, &str)| match validity.days_left() {
        _ if !validity.is_expiring() => None,
        0 => Some(Finding::failure(format!("{whose} has expired or expires today"), *advice)),
        days => Some(Finding::warning(format!("{whose} expires in {}", counted(days, "day")), *advice)),
    };
    let least = all.iter().map(|(_, validity, _)| validity.days_left()).min().unwrap_or(0);
    let passed = format!("all are valid for at least {}", counted(least, "day"));
    Check { name: "certificates", passed, findings: all.iter().filter_map(finding).collect() }
}

fn disks(probed: &Probed) -> Check {
    const ADD_SPACE: &str = "Add disk space or delete keys.";
    let (cluster, mut findings) = (&probed.cluster, Vec::new());
    for status in statuses(cluster) {
        let (name, read) = (&status.name, |name| counter(status, name).unwrap_or(0));
        let (free, needed) = (bytes(read(DISK_FREE)), bytes(read(DISK_NEEDED)));
        if let Some(cause) = &status.fenced {
            let advice = "The node's /health says whether a restart helps. If not, empty its data directory and start \
                          it; it copies its data from the other nodes.";
            findings.push(Finding::failure(format!("{name} serves no data: {cause}"), advice));
        } else if read(LANES_SILENT) > 0 {
            let problem = format!("{name} has {} not responding", counted(read(LANES_SILENT), "lane"));
            findings.push(Finding::failure(problem, "Check whether its disk hangs or its CPUs are saturated."));
        }
        if read(PARTITIONS_REPAIRED) > 0 {
            let partitions = counted(read(PARTITIONS_REPAIRED), "damaged partition");
            let advice = "The node copies them by itself. Check its disk, and replace the disk if this recurs.";
            findings.push(Finding::warning(format!("{name} deleted {partitions} when it started"), advice));
        }
        if read(DISK_LOW) > 0 {
            let problem = format!("{name} refuses writes: it has {free} free and needs {needed}");
            findings.push(Finding::failure(problem, ADD_SPACE));
        } else if read(DISK_FREE) < read(DISK_NEEDED).saturating_mul(DISK_WARNING_FACTOR) {
            let problem = format!("{name} has {free} free and refuses writes below {needed}");
            findings.push(Finding::warning(problem, ADD_SPACE));
        }
    }
    if let Ok(survey) = &probed.survey {
        // Joining and leaving nodes appear only in the survey.
        let others = survey.record.active().filter(|member| statuses(cluster).all(|status| status.node != member.id));
        for member in others.filter(|member| survey.is_disk_full(member)) {
            let problem = format!("{} takes part in the layout change, but its disk is full", member.name);
            findings.push(Finding::failure(problem, "Add disk space there; the change then continues by itself."));
        }
    }
    let least = statuses(cluster).filter_map(|status| counter(status, DISK_FREE)).min().unwrap_or(0);
    Check { name: "disks", passed: format!("every store works and has at least {} free", bytes(least)), findings }
}

/// Reports the encryption of the data directories. It has no findings, because a node cannot see every kind.
fn encryption(cluster: &ClusterStatus) -> Check {
    let mut methods: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for status in statuses(cluster) {
        let method = match Resources::of_counters(&status.counters).and_then(|resources| resources.encryption) {
            Some(Encryption::DmCrypt) => "dm-crypt on",
            Some(Encryption::Fscrypt) => "fscrypt on",
            Some(Encryption::NotDetected) => "neither dm-crypt nor fscrypt detected on",
            None => "not reported by",
        };
        methods.entry(method).or_default().push(&status.name);
    }
    let described: Vec<_> = methods.iter().map(|(method, names)| format!("{method} {}", names.join(", "))).collect();
    Check { name: "encryption", passed: described.join("; "), findings: Vec::new() }
}

fn resources(cluster: &ClusterStatus) -> Check {
    let (mut findings, mut reporting, mut cramped) = (Vec::new(), 0, Vec::new());
    for status in statuses(cluster) {
        let Some(resources) = Resources::of_counters(&status.counters) else { continue };
        reporting += 1;
        cramped.extend(resources.could_cache_more(status.store_bytes).then_some(status.name.as_str()));
        for excess in resources.excesses() {
            findings.push(Finding::warning(format!("{} {}", status.name, excess.problem), excess.advice));
        }
    }
    let mut passed = format!("{} reported settings within the limits on memory and CPU", counted(reporting, "node"));
    if !cramped.is_empty() {
        passed += &format!(
            "; the store far exceeds the cache on {}, where `memory = \"33%\"` would use spare memory",
            cramped.join(", ")
        );
    }
    Check { name: "resources", passed, findings }
}

fn udp_buffers(cluster: &ClusterStatus) -> Check {
    let wanted = NetOptions::default().socket_buffer_bytes as u64;
    let granted = |status: &NodeStatus| {
        Some(counter(status, "udp_receive_buffer_bytes")?.min(counter(status, "udp_send_buffer_bytes")?))
    };
    let advice = format!(
        "Run `sysctl -w net.core.rmem_max={wanted} net.core.wmem_max={wanted}` on the machine, keep it in \
         /etc/sysctl.d, and restart the node."
    );
    let finding = |status: &NodeStatus| {
        let granted = bytes(granted(status).filter(|granted| *granted < wanted)?);
        let problem = format!("{} got {granted} instead of {}, so bursts can lose packets", status.name, bytes(wanted));
        Some(Finding::warning(problem, &advice))
    };
    let reporting = statuses(cluster).filter_map(granted).count() as u64;
    let passed = format!("{} reported the full {}", counted(reporting, "node"), bytes(wanted));
    Check { name: "udp-buffers", passed, findings: statuses(cluster).filter_map(finding).collect() }
}

fn versions(probed: &Probed) -> Check {
    let cluster = &probed.cluster;
    let version = |status, name| counter(status, name).unwrap_or_default();
    let mut programs: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for status in statuses(cluster) {
        let program = format!("{} (protocol {})", status.version, version(status, CLUSTER_VERSION_MAX));
        programs.entry(program).or_default().push(&status.name);
    }
    let described: Vec<_> =
        programs.iter().map(|(program, names)| format!("{program} on {}", names.join(", "))).collect();
    let active = statuses(cluster).map(|status| version(status, CLUSTER_VERSION)).max();
    let possible = statuses(cluster).map(|status| version(status, CLUSTER_VERSION_MAX)).min();
    let mut findings = Vec::new();
    if programs.len() > 1 {
        let problem = format!("the nodes run different releases: {}", described.join("; "));
        findings.push(Finding::warning(problem, "Finish the rolling upgrade, one node at a time."));
    } else if let Some(note) = cluster.founding_note() {
        findings.push(Finding::warning(note, "Start every member, and let UDP pass between them."));
    } else if let Some((active, possible)) = active.zip(possible).filter(|(active, possible)| active < possible) {
        let problem = format!("the cluster has version {active}, but its nodes support {possible}");
        let can_finalize = |survey: &Survey| survey.check_upgraded().is_ok() && survey.record.is_stable();
        let advice = match probed.survey.as_ref().is_ok_and(can_finalize) {
            true => "Run `tidewater upgrade finalize` once you no longer need to roll back.",
            false => "The upgrade can be finalized only while every member runs and the layout is not changing.",
        };
        findings.push(Finding::warning(problem, advice));
    }
    for (name, other) in cluster.layout_mismatches() {
        let problem = format!("{name} has a different layout from {other}, so they do not replicate");
        findings
            .push(Finding::failure(problem, "Give all nodes the same [layout] and restart those that you changed."));
    }
    Check { name: "versions", passed: described.join("; "), findings }
}

/// Compares the settings that must be equal on all nodes, and names the members whose settings are unknown.
fn settings(cluster: &ClusterStatus) -> Check {
    let mut values: BTreeMap<&str, BTreeMap<u64, Vec<&str>>> = BTreeMap::new();
    let mut unknown = Vec::new();
    for (member, status) in &cluster.nodes {
        let hashes: Vec<(&str, u64)> =
            status.iter().flat_map(|status| SETTING_HASH.samples(&status.counters)).collect();
        if hashes.is_empty() {
            let why = if status.is_ok() { "does not report them" } else { "does not answer" };
            let problem = format!("the settings of {} were not compared, because it {why}", member.name);
            unknown.push(Finding::skipped(problem, "Run `tidewater doctor` again once the node is up and upgraded."));
        }
        for (setting, hash) in hashes {
            values.entry(setting).or_default().entry(hash).or_default().push(&member.name);
        }
    }
    let mut findings = Vec::new();
    for (setting, groups) in values.iter().filter(|(_, groups)| groups.len() > 1) {
        let mut sides: Vec<String> = groups.values().map(|names| names.join(", ")).collect();
        sides.sort_unstable();
        let problem = format!("`{setting}` must be equal on all nodes, but differs: {}", sides.join(" | "));
        let advice = "`tidewater node --check` prints a node's values. Correct them, and restart one node at a time.";
        findings.push(Finding::failure(problem, advice));
    }
    findings.extend(unknown);
    let passed = format!("all nodes agree on {}", counted(values.len() as u64, "shared setting"));
    Check { name: "settings", passed, findings }
}

fn replication(probed: &Probed) -> Check {
    const WATCH: &str = "This ends by itself while all nodes are up; follow it with `tidewater status`.";
    let (cluster, mut findings) = (&probed.cluster, Vec::new());
    if let Ok(survey) = &probed.survey
        && let Some(problem) = survey.missing_copies()
    {
        let advice = match survey.record.is_stable() {
            true => "Start more nodes with `join`, and add them with `tidewater layout add`.",
            false => "Add nodes once the layout change has ended.",
        };
        findings.push(Finding::failure(problem, advice));
    }
    let peers = statuses(cluster).flat_map(|status| &status.peers);
    let fenced: BTreeMap<_, _> =
        peers.filter_map(|peer| Some((&peer.name, peer.absence.filter(|away| away.fenced)?))).collect_tree();
    for name in fenced.keys() {
        let problem = format!("{name} was down for longer than `horizon` and is fenced");
        findings.push(Finding::failure(problem, format!("Stop it, and {}.", remedy_for_loss(probed))));
    }
    for status in statuses(cluster) {
        let name = &status.name;
        for (owner, hints) in status.hints_for.iter().filter(|(_, hints)| **hints > 0) {
            findings.push(Finding::warning(format!("{name} keeps {} for {owner}", counted(*hints, "hint")), WATCH));
        }
        if status.behind > BEHIND_WARNING {
            findings.push(Finding::warning(format!("{name} lacks {}", counted(status.behind, "write")), WATCH));
        }
        if status.sync.under_way > 0 {
            let partitions = counted(status.sync.under_way + status.sync.waiting, "partition");
            findings.push(Finding::warning(format!("{name} is copying {partitions}"), WATCH));
        }
        if let Some(held) = status.held.as_ref().filter(|held| held.for_ms > GC_WARNING_MS) {
            let advice = "Bring the named nodes back; until then deleted keys keep using disk space.";
            findings.push(Finding::warning(format!("{name} {}", held_by(held)), advice));
        }
        if status.scrub.findings > 0 {
            let problem = format!("{name}'s last scrub found {}", counted(status.scrub.findings, "difference"));
            findings.push(Finding::warning(problem, "Read its log, check the disks, and run `tidewater scrub` again."));
        }
    }
    Check { name: "replication", passed: "no node keeps hints or is far behind".into(), findings }
}

fn requests(probed: &Probed) -> Check {
    let (mut findings, mut slowest) = (Vec::new(), Duration::ZERO);
    for node in &probed.nodes {
        match &node.requests {
            Err(why) => {
                let advice =
                    "Resolve the findings above first. If there are none, read the node's log and its SLOWLOG.";
                findings.push(Finding::failure(format!("through {}, {why}", node.name), advice));
            }
            Ok(served) if served.is_degraded => {
                let problem =
                    format!("through {}, too few in-sync owners answered, so reads may miss writes", node.name);
                findings.push(Finding::warning(
                    problem,
                    "Bring the missing owners back. An owner that has just started counts once it has caught up.",
                ));
            }
            Ok(served) => slowest = slowest.max(served.slowest),
        }
    }
    let mut served = probed.nodes.iter().filter_map(|node| node.requests.as_ref().ok());
    if let Some(served) = served.find(|served| !served.denied.is_empty()) {
        let problem =
            format!("not tested, because the certificate's user lacks the right: {}", served.denied.join(", "));
        let advice = "To test them, use a certificate whose user may read and write the keys `tidewater:doctor:*`.";
        findings.push(Finding::skipped(problem, advice));
    }
    let what = if probed.is_read_only { "a read" } else { "a write, a read and a delete" };
    let passed = format!("{what} at quorum succeeded through each node that answers (slowest: {})", duration(slowest));
    Check { name: "requests", passed, findings }
}

fn serial(probed: &Probed) -> Check {
    let finding = |status: &NodeStatus| {
        let SerialObstacle { stops_commands, problem, down } = SerialObstacle::of(status)?;
        let advice = format!("Bring back {down}; if a node is lost for good, {}.", remedy_for_loss(probed));
        let problem = format!("{} {problem}", status.name);
        Some(if stops_commands { Finding::failure(problem, advice) } else { Finding::warning(problem, advice) })
    };
    let passed = "no node reports a partition without a majority for serial commands".into();
    Check { name: "serial", passed, findings: statuses(&probed.cluster).filter_map(finding).collect() }
}

/// Reports a layout change that is in progress, and fails if the change waits for a member that is down.
fn layout(probed: &Probed) -> Check {
    let finding = match &probed.survey {
        Ok(survey) => ChangeProgress::of(survey).map(|progress| {
            let problem = format!("changing to layout {}: {progress}", progress.target);
            match survey.record.is_stable() || progress.awaited_down().is_empty() {
                true => Finding::warning(problem, "Follow the change with `tidewater layout show`."),
                false => {
                    let (down, remedy) = (progress.awaited_down().join(", "), remedy_for_loss(probed));
                    Finding::failure(problem, format!("Start {down}; if a node is lost for good, {remedy}."))
                }
            }
        }),
        Err(_) => Some(Finding::warning(
            "no node reported whether the layout is changing".into(),
            "Run `tidewater layout show` for the reason.",
        )),
    };
    Check { name: "layout", passed: "no layout change is in progress".into(), findings: finding.into_iter().collect() }
}

fn policies(probed: &Probed) -> Check {
    const ADVICE: &str =
        "Add replicas or zones with `tidewater layout`, or lower the policy with `tidewater policy add`.";
    let findings = match &probed.survey {
        Ok(survey) => {
            let unmet = survey.record.unmet_policies(&survey.record.layout);
            unmet.iter().map(|unmet| Finding::failure(unmet.to_string(), ADVICE)).collect()
        }
        Err(_) => {
            let problem = "no node reported the cluster record, so the policies and the number of copies are unchecked";
            vec![Finding::failure(problem.into(), "Run `tidewater layout show` for the reason.")]
        }
    };
    Check { name: "policies", passed: "the layout can meet every policy".into(), findings }
}

fn zones(probed: &Probed) -> Check {
    let advice = "Run `tidewater layout members` with --adopt-zones, or correct the node's `member.zone`.";
    let Ok(survey) = &probed.survey else {
        let unchecked =
            Finding::skipped("no node reported its zone".into(), "Run `tidewater layout show` for the reason.");
        return Check { name: "zones", passed: String::new(), findings: vec![unchecked] };
    };
    let findings = survey.record.target().members.iter().filter_map(|member| {
        let own = &survey.status(member)?.member.zone;
        let problem = format!("{} runs in zone {own}, but the layout has it in {}", member.name, member.zone);
        (own != DEFAULT_ZONE && *own != member.zone).then(|| Finding::warning(problem, advice))
    });
    Check { name: "zones", passed: "no node's zone differs from the layout's".into(), findings: findings.collect() }
}

fn fallbacks(cluster: &ClusterStatus) -> Check {
    let (members, has_circles) =
        (cluster.nodes.len(), statuses(cluster).any(|status| counter(status, CIRCLES) == Some(1)));
    let finding = (!has_circles && members >= MEMBERS_WITHOUT_CIRCLES).then(|| {
        let problem = format!("any of the {members} members stops all garbage collection while it is down");
        let advice =
            "Run `tidewater layout fallbacks circle`, unless a node that is cut off must accept writes to every key.";
        Finding::warning(problem, advice)
    });
    let passed = if has_circles {
        "each partition has as many as it has owners"
    } else {
        "every member can stand in for any owner"
    };
    Check { name: "fallbacks", passed: passed.into(), findings: finding.into_iter().collect() }
}

fn security(cluster: &ClusterStatus) -> Check {
    let names = |applies: fn(&NodeStatus) -> bool| {
        let names: Vec<&str> =
            statuses(cluster).filter(|status| applies(status)).map(|status| &status.name[..]).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let mut findings = Vec::new();
    if let Some(names) = names(|status| counter(status, DEFAULT_USER_OPEN) == Some(1)) {
        let problem =
            format!("on {names} the user `default` has every right and no password, so other users restrict nothing");
        let advice = "Set `resp.passwords`, or create an administrator and run `ACL SETUSER default off`.";
        findings.push(Finding::warning(problem, advice));
    }
    if let Some(names) = names(|status| counter(status, SUSPECT_SECRETS) > Some(0)) {
        let problem = format!("on {names} a password or another secret may not be read as intended");
        let advice = "Correct the setting that the node's log and `tidewater node --check` name, and restart the node.";
        findings.push(Finding::warning(problem, advice));
    }
    if let Some(names) = names(|status| status.faults.is_some()) {
        let problem = format!("`allow_faults` is set on {names}, so a client can cut off, kill or wipe a node");
        findings.push(Finding::warning(problem, "Outside of tests, remove the setting and restart the nodes."));
    }
    let passed = "no node allows fault injection, or reports an open `default` user beside other users".into();
    Check { name: "security", passed, findings }
}

/// Warns of the Redis commands that the nodes have refused as unsupported, the most frequent first.
fn commands(cluster: &ClusterStatus) -> Check {
    let mut totals: BTreeMap<&str, u64> = BTreeMap::new();
    for (name, times) in statuses(cluster).flat_map(|status| UNSUPPORTED_COMMANDS.samples(&status.counters)) {
        *totals.entry(name).or_default() += times;
    }
    let mut totals: Vec<(&str, u64)> = totals.into_iter().collect();
    totals.sort_by_key(|(_, times)| std::cmp::Reverse(*times));
    let mut shown = Vec::new();
    for (name, times) in totals.iter().copied().take(COMMANDS_SHOWN) {
        let name = match name {
            UNKNOWN_COMMAND => "unknown names".to_owned(),
            _ => name.to_ascii_uppercase().replace('|', " "),
        };
        shown.push(format!("{name} ({})", count(times)));
    }
    if totals.len() > COMMANDS_SHOWN {
        shown.push(format!("and {} more", totals.len() - COMMANDS_SHOWN));
    }
    let mut findings = Vec::new();
    if !shown.is_empty() {
        let problem = format!("since they started, the nodes have refused these Redis commands: {}", shown.join(", "));
        let advice = "Find the applications that send them: some libraries, such as phpredis, hide the error. Send a \
                      command with redis-cli to see an alternative.";
        findings.push(Finding::warning(problem, advice));
    }
    Check { name: "commands", passed: "no node reports having refused an unsupported Redis command".into(), findings }
}
