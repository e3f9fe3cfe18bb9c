// Turns the members' reports into sentences about the state of the cluster. It does not touch the page.

import { FEW_MEMBERS, condensed, counted, firstFew, grouped, listed, sum } from "./dom.js";

/** @import { Cluster, Member } from "./api.js" */
/** @typedef {{tone: "good" | "warn" | "bad", title: string, lines: string[]}} Finding */

export const PHASES = ["copy", "dual", "catch-up", "switch", "drain", "release"];

/** Lag below this many writes per node is normal while clients are writing. */
const LAG_NORMAL = 1000;
/** The summary describes at most this many sides of a partition. */
const SIDES_MAX = 6;

/**
 * Returns how `from` sees `to`. A node can be up without a link when only other nodes reach it.
 * @param {Member} from @param {Member} to
 * @returns {"up" | "no link" | "down" | "unknown"}
 */
export function opinion(from, to) {
  const peer = from.status?.peers.find((peer) => peer.name === to.name);
  if (!peer) return "unknown";
  if (!peer.up) return "down";
  return peer.connected ? "up" : "no link";
}

/** Returns the state of the link between two members, by the worse of their opinions. @param {Member} one @param {Member} other */
export function linkState(one, other) {
  const opinions = [opinion(one, other), opinion(other, one)];
  return /** @type {const} */ (["down", "no link", "up"]).find((state) => opinions.includes(state)) ?? "unknown";
}

/** Returns the groups of reporting members that reach each other, largest first. @param {Member[]} members */
export function sides(members) {
  /** @type {Member[][]} */
  let groups = [];
  for (const member of members.filter((member) => member.status)) {
    const joined = groups.filter((group) => group.some((other) => linkState(member, other) === "up"));
    groups = [...groups.filter((group) => !joined.includes(group)), [...joined.flat(), member]];
  }
  return groups.sort((one, other) => other.length - one.length);
}

/**
 * Returns a lower bound on the writes that some owner lacks. Several nodes report the same write, so this is not a sum.
 * @param {Member[]} members
 */
const undelivered = (members) =>
  Math.max(0, ...members.flatMap(({ status }) => (status ? [status.peer_lag, status.hints_for].flatMap(Object.values) : [])));

/** @param {number} writes */
const backlog = (writes) => (writes > 0 ? ` (at least ${counted(writes, "write")} to deliver)` : "");

/** @param {Member[]} members */
const names = (members) => listed(members.map((member) => member.name));

/** A zone is named with its exceptions if it has this many times as many other members. */
const NEARLY_WHOLE = 8;

/**
 * Returns the names of some of the members. In a large cluster, `zone z1` replaces the names of that whole zone.
 * @param {Member[]} some @param {Member[]} members
 */
export function byZone(some, members) {
  const zones = grouped(members, ({ zone }) => zone);
  return zones.flatMap((zone) => {
    const present = zone.filter((member) => some.includes(member));
    const isWhole = members.length > FEW_MEMBERS && zones.length > 1 && zone.length > 1 && present.length === zone.length;
    if (isWhole) return [`zone ${zone[0].zone}`];
    const absent = zone.filter((member) => !some.includes(member));
    const isNearlyWhole = absent.length > 0 && present.length >= NEARLY_WHOLE * absent.length;
    return isNearlyWhole ? [`zone ${zone[0].zone} (without ${names(absent)})`] : present.map(({ name }) => name);
  });
}

/** Names a share of the keys. Rounding never turns it into all keys or none. @param {number} part @param {number} whole */
function keys(part, whole) {
  if (part === whole) return "all keys";
  const percent = (100 * part) / whole;
  if (percent > 99) return "over 99 % of the keys";
  return percent > 0 && percent < 1 ? "under 1 % of the keys" : `${Math.round(percent)} % of the keys`;
}

/**
 * Describes the keys that a group of members can read and write at `quorum`. Fallback nodes can fill up a quorum, but
 * a read needs at least one owner.
 * @param {Member[]} side @param {Cluster} cluster @param {number[][]} ring
 */
function abilities(side, { members }, ring) {
  const quorum = Math.floor(ring[0].length / 2) + 1;
  const subject = listed(byZone(side, members));
  if (side.length < quorum) return `${subject} cannot form a quorum of ${quorum}, so only requests at a lower level succeed there.`;
  const ownersHere = ring.map((owners) => owners.filter((at) => side.includes(members[at])).length);
  const served = ownersHere.filter((count) => count > 0);
  const degraded = served.filter((count) => count < quorum).length;
  const caveat = degraded > 0 ? `; ${keys(degraded, ring.length)} need a fallback node there, so their reads may miss writes` : "";
  return `${subject} can serve quorum requests for ${keys(served.length, ring.length)}${caveat}.`;
}

/** @param {Cluster} cluster @param {number[][]} ring @returns {Finding[]} */
function outages(cluster, ring) {
  const { members } = cluster;
  const groups = sides(members);
  const silent = members.filter((member) => !member.status);
  const down = silent.filter((member) => !members.some((other) => opinion(other, member) === "up"));
  const waiting = backlog(undelivered(members));
  /** @type {Finding[]} */
  const findings = [];
  if (groups.length > 1) {
    findings.push({
      tone: "bad",
      title: `Network partition: ${firstFew(groups.map((side) => condensed(byZone(side, members)).join(", ")), "group").join(" | ")}`,
      lines: [
        `The nodes are running, but these groups cannot reach each other. ${groups.slice(0, SIDES_MAX).map((side) => abilities(side, cluster, ring)).join(" ")}`,
        `Each side misses the other's writes, so their copies drift apart${waiting}. They merge when the network heals.`,
      ],
    });
  }
  if (down.length > 0) {
    const why = `${names(down)} may have stopped or be cut off: no node that answers here can reach ${down.length > 1 ? "them" : "it"}.`;
    const lines = [`${why} ${groups.length === 1 ? abilities(groups[0], cluster, ring) : ""}`, `Missed writes are kept and delivered later${waiting}.`];
    findings.push({ tone: "bad", title: `Unreachable: ${listed(byZone(down, members))}`, lines });
  }
  for (const member of silent.filter((member) => !down.includes(member))) {
    const lines = [`Other nodes still see ${member.name} as up, but its HTTP port gave no status: ${member.error}.`];
    findings.push({ tone: "warn", title: `No report from ${member.name}`, lines });
  }
  const broken = groups.flatMap((side) =>
    side.flatMap((one, at) => side.slice(0, at).filter((other) => linkState(one, other) !== "up").map((other) => names([other, one]))),
  );
  if (broken.length > 0) {
    const lines = [`There is no working link between ${firstFew(broken, "pair").join("; between ")}.`];
    findings.push({ tone: "warn", title: "Some links are down", lines });
  }
  return findings;
}

/** @param {Member} member @returns {Finding[]} */
function nodeProblems({ name, status }) {
  const problems = [
    status?.fenced && `${name} has stopped using its store: ${status.fenced}.`,
    status?.counters.disk_low && `${name} is low on disk space and refuses writes other than removals.`,
    status?.counters.layout_outvoted && `${name} refuses requests because most members have a different layout.`,
    status?.counters.lanes_silent && `${name} has a lane that does not respond; its disk may be hanging.`,
  ];
  return problems.flatMap((line) => (line ? [{ tone: "bad", title: `${name} needs attention`, lines: [line] }] : []));
}

/** @param {Cluster} cluster @returns {Finding[]} */
function missingCopies({ members, replicas }) {
  const missing = Math.max(0, ...members.map(({ status }) => status?.counters.copies_missing ?? 0));
  const lines = [`Each key is stored on ${counted(replicas - missing, "node")} instead of ${replicas}. Add ${counted(missing, "node")}.`];
  return missing > 0 ? [{ tone: "bad", title: "Copies are missing", lines }] : [];
}

/** @param {Cluster} cluster @param {boolean} isRecovering @returns {Finding[]} */
function repairs({ members }, isRecovering) {
  const statuses = members.flatMap(({ status }) => (status ? [status] : []));
  const phase = Math.max(0, ...statuses.map((status) => status.counters.layout_phase ?? 0));
  const waiting = undelivered(members);
  if (phase > 0) {
    const left = sum(statuses.map((status) => status.counters.layout_partitions_left ?? 0));
    const lines = [`Partitions are moving to their new owners: phase ${phase} of ${PHASES.length}, ${PHASES[phase - 1]}, with ${counted(left, "transfer")} left.`];
    return [{ tone: "warn", title: "The layout is changing", lines }];
  }
  const isSyncing = statuses.some((status) => status.sync.under_way + status.unheard + status.hints > 0);
  if (isSyncing || waiting > (isRecovering ? 0 : LAG_NORMAL)) {
    const lines = [`The owners are comparing their copies and fetching what they missed${backlog(waiting)}.`];
    return [{ tone: "warn", title: "Catching up", lines }];
  }
  return [];
}

/**
 * Returns the findings, most serious first; never none.
 * @param {Cluster} cluster
 * @param {number[][]} ring the owners of each partition, as indices into `cluster.members`
 * @param {boolean} isRecovering true soon after an outage, when even a small lag is left over from it
 * @returns {Finding[]}
 */
export function diagnose(cluster, ring, isRecovering) {
  const findings = [...cluster.members.flatMap(nodeProblems), ...outages(cluster, ring)];
  if (findings.length === 0) findings.push(...repairs(cluster, isRecovering));
  findings.unshift(...missingCopies(cluster));
  if (findings.length > 0) return findings;
  const copies = Math.min(cluster.replicas, cluster.members.length);
  const waiting = undelivered(cluster.members);
  const lines = [
    `Every node reaches every other, and each key is stored on ${counted(copies, "node")}.`,
    waiting > 0 ? "The latest writes are still on their way to some copies, which is normal." : "All copies are in sync.",
  ];
  return [{ tone: "good", title: "Healthy", lines }];
}
