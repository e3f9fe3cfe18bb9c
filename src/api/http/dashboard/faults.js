// The buttons that inject and heal faults, for nodes that allow it.

import { call, problemOf } from "./api.js";
import { byId, grouped, html, listed, nodeLabel, show } from "./dom.js";

/** @import { Cluster, Member } from "./api.js" */

const DELAY_MS = 200;
const PAUSE_MS = 8000;

/** @type {Member[]} */
let members = [];

/** @param {string} via @param {object} fault */
const inject = (via, fault) => call("v1/faults", { via }, fault);

/** Carries out a button's action and returns a sentence about it. @param {string} action @param {string} name */
async function act(action, name) {
  const peers = members.map((member) => member.name).filter((peer) => peer !== name);
  if (action === "cut") {
    await inject(name, { fault: "cut", peers });
    return `You cut ${name} off from the other nodes.`;
  }
  if (action === "delay") {
    await inject(name, { fault: "delay", peers, ms: DELAY_MS });
    return `You delayed the packets from ${name} by ${DELAY_MS} ms.`;
  }
  if (action === "pause") {
    await inject(name, { fault: "pause", ms: PAUSE_MS });
    return `You paused ${name} for ${PAUSE_MS / 1000} s.`;
  }
  // A node without a report may have faults too.
  const targets = members.filter(({ status }) => !status || status.faults);
  const results = await Promise.allSettled(targets.map((member) => inject(member.name, { fault: "heal" })));
  const failure = results.find((result) => result.status === "rejected");
  const missed = targets.filter((_, at) => results[at].status === "rejected").map((member) => member.name);
  if (failure && missed.length === targets.length) throw failure.reason;
  return missed.length > 0 ? `You healed the network, except at ${listed(missed)}.` : "You healed the network.";
}

/** @param {(sentence: string) => void} onDone */
export function startFaults(onDone) {
  byId("fault-controls").addEventListener("click", async ({ target }) => {
    if (!(target instanceof HTMLButtonElement)) return;
    show("fault-error");
    try {
      onDone(await act(target.dataset.action ?? "", target.dataset.node ?? ""));
    } catch (error) {
      show("fault-error", problemOf(error).detail);
    }
  });
}

/** Returns each kind of fault that is active at a member, with the peers that it affects. @param {Member} member */
function faultsOf({ name, status }) {
  /** @type {Map<string, Set<string>>} */
  const peersByKind = new Map();
  for (const { name: peer, fault } of status?.faults?.network ?? []) {
    const kind = typeof fault === "string" ? "is cut off from" : "Delay" in fault ? "delays its packets to" : "disturbs its packets to";
    peersByKind.set(kind, (peersByKind.get(kind) ?? new Set()).add(peer));
  }
  for (const { name: peer } of status?.faults?.bandwidth ?? []) {
    const kind = "limits its bandwidth to";
    peersByKind.set(kind, (peersByKind.get(kind) ?? new Set()).add(peer));
  }
  if (status?.faults?.slow_disk) peersByKind.set("has", new Set(["a slow disk"]));
  return [...peersByKind].map(([kind, peers]) => ({ name, kind, peers: [...peers].sort() }));
}

/** Returns one sentence for each fault, however many members have it. @param {Member[]} members */
export function activeFaults(members) {
  return grouped(members.flatMap(faultsOf), ({ kind, peers }) => `${kind} ${peers}`).map((same) => {
    const subject = `${same.length > 1 ? "each of " : ""}${listed(same.map(({ name }) => name))}`;
    return `Injected fault: ${subject} ${same[0].kind} ${listed(same[0].peers)}.`;
  });
}

/** @param {Cluster} cluster */
export function showFaults(cluster) {
  members = cluster.members;
  byId("faults").hidden = !cluster.data_api || !members.some(({ status }) => status?.faults);
  const rows = members.map(({ name, status }, at) => {
    /** @param {string} action @param {string} text */
    const button = (action, text) =>
      html("button", { "data-action": action, "data-node": name, "aria-label": `${text}: ${name}`, ...(status?.faults ? {} : { disabled: "" }) }, text);
    const buttons = [button("cut", "Cut off"), button("delay", `Delay ${DELAY_MS} ms`), button("pause", `Pause ${PAUSE_MS / 1000} s`)];
    return html("div", { class: "fault-row" }, nodeLabel(name, at), ...buttons);
  });
  show("fault-rows", ...rows);
}
