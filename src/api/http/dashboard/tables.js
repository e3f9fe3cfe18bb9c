// The table of each node's opinion of the others, and the table of replication and repair.

import { PHASES, byZone, opinion } from "./diagnosis.js";
import { FEW_MEMBERS, badge, condensed, counted, grouped, html, muted, nodeLabel, show, table } from "./dom.js";

/** @import { Cluster, Member, Status } from "./api.js" */

/** A cell names at most this many peers. */
const BACKLOGS_MAX = 2;
const OPINION_TONES = /** @type {const} */ ({ "up": "good", "no link": "warn", "down": "bad", "unknown": "muted" });

/** Returns a table with one row for all nodes that have the same opinions. @param {Member[]} members */
function sharedOpinions(members) {
  const all = (/** @type {Member[]} */ some) => (some.length === members.length ? "all nodes" : condensed(byZone(some, members), Infinity).join(", "));
  const seen = (/** @type {Member} */ from, /** @type {Member} */ to) => (from === to && from.status ? "up" : opinion(from, to));
  const rows = grouped(members, (from) => String(members.map((to) => seen(from, to)))).map((group) => {
    const states = Object.entries(OPINION_TONES).map(([state, tone]) => {
      const peers = members.filter((to) => seen(group[0], to) === state);
      return peers.length > 0 && html("p", {}, badge(tone, state), ` ${all(peers)}`);
    });
    return [all(group), group[0].status ? html("div", {}, ...states) : muted("no report")];
  });
  return table(["These nodes", "see"], rows);
}

/** @param {Cluster} cluster */
export function showLiveness({ members }) {
  if (members.length > FEW_MEMBERS) return show("liveness", html("div", { class: "shared" }, sharedOpinions(members)));
  const rows = members.map((from, at) => [
    html("span", {}, nodeLabel(from.name, at), members.length <= 3 && muted(" sees")),
    ...members.map((to) => {
      const state = opinion(from, to);
      return from === to ? muted(from.status ? "itself" : "no report") : badge(OPINION_TONES[state], state);
    }),
  ]);
  show("liveness", table(["", ...members.map(({ name }, at) => nodeLabel(name, at))], rows));
}

/** @param {number} done @param {number} all @param {string} text */
const progress = (done, all, text) => html("span", {}, html("progress", { value: done, max: Math.max(all, 1) }), text);

/** @param {Record<string, number>} counts by node name */
function perNode(counts) {
  const parts = Object.entries(counts).flatMap(([name, count]) => (count > 0 ? [`${count.toLocaleString("en")} for ${name}`] : []));
  if (parts.length > BACKLOGS_MAX) {
    const most = Math.max(...Object.values(counts)).toLocaleString("en");
    return html("span", { title: parts.join(", ") }, badge("warn", `up to ${most} each for ${parts.length} nodes`));
  }
  return parts.length > 0 ? badge("warn", parts.join(", ")) : muted("none");
}

/** @param {Status} status */
function antiEntropy({ behind, unheard, counters }) {
  const fetched = `${counted(counters.exchange_rows_taken_total ?? 0, "write")} fetched`;
  if (behind > 0) return badge("warn", `${behind.toLocaleString("en")} to fetch, ${fetched}`);
  return unheard > 0 ? badge("warn", `${counted(unheard, "partition")} not compared`) : muted(fetched);
}

/** @param {Status} status */
function fullSync({ sync }) {
  if (sync.under_way + sync.waiting === 0) return muted("idle");
  return progress(sync.permille, 1000, `${sync.under_way} running, ${sync.waiting} waiting`);
}

/** @param {Status} status */
function scrubState({ scrub }) {
  const found = counted(scrub.findings, "difference");
  if (scrub.running) return progress(scrub.partitions_done, scrub.partitions, `${scrub.partitions_done} of ${scrub.partitions}, ${found}`);
  return muted(scrub.partitions > 0 ? `done, ${found}` : "not run");
}

/** @param {Status} status */
function layoutChange({ counters }) {
  const phase = counters.layout_phase ?? 0;
  if (phase === 0) return muted("none");
  return progress(phase - 1, PHASES.length, `${PHASES[phase - 1]}, ${counted(counters.layout_partitions_left ?? 0, "partition")} left`);
}

/** The budget for background work, and the kinds of work that have used a second or more of it. @param {Status} status */
function background({ counters }) {
  if (counters.background_budget_percent === undefined) return muted("no report");
  const used = Object.entries(counters).flatMap(([name, time]) => {
    const work = /^background_(.+)_microseconds_total$/.exec(name)?.[1];
    return work && time >= 1e6 ? [`${work.replace("_", "-")} ${Math.round(time / 1e6).toLocaleString("en")} s`] : [];
  });
  return muted(`${counters.background_budget_percent} %${used.length > 0 ? `, used by ${used.join(", ")}` : ""}`);
}

/** @param {Cluster} cluster */
export function showRepair({ members }) {
  const headings = ["Node", "Updates not yet confirmed", "Hints", "Anti-entropy", "Full sync", "Scrub", "Layout change", "Background budget"];
  const rows = members.map(({ name, status }, at) => [
    nodeLabel(name, at),
    ...(status
      ? [perNode(status.peer_lag), perNode(status.hints_for), antiEntropy(status), fullSync(status), scrubState(status), layoutChange(status), background(status)]
      : headings.slice(1).map(() => muted("no report"))),
  ]);
  show("repair", table(headings, rows));
}
