// Polls the cluster's state and updates every part of the page.

import { call, problemOf, setCredentials } from "./api.js";
import { diagnose } from "./diagnosis.js";
import { byId, byName, counted, firstFew, html, show } from "./dom.js";
import { activeFaults, showFaults, startFaults } from "./faults.js";
import { inspectedPartition, showInspector, startInspector } from "./inspector.js";
import { showRing } from "./ring.js";
import { showLiveness, showRepair } from "./tables.js";
import { showTraffic } from "./traffic.js";

/** @import { Cluster } from "./api.js" */
/** @import { Finding } from "./diagnosis.js" */

const POLL_MS = 1000;
const EVENTS_MAX = 100;
const TITLES_MAX = 4;
/** For this long after an outage, any lag counts as catching up. */
const RECOVERY_MS = 10_000;

const main = /** @type {HTMLElement} */ (document.querySelector("main"));
const login = /** @type {HTMLFormElement} */ (byId("login"));

/** The owners of each partition. They are fetched again only when the layout has changed. */
let ring = { of: "", owners: /** @type {number[][]} */ ([]) };
let headline = "";
let recoversUntil = 0;

/** @param {string} sentence @param {string} [tone] */
function logEvent(sentence, tone = "") {
  const events = byId("events");
  events.prepend(html("li", {}, html("time", {}, new Date().toLocaleTimeString("en-GB")), html("span", { class: tone }, sentence)));
  events.children[EVENTS_MAX]?.remove();
}

/** @param {Finding[]} findings @param {string[]} [faults] */
function showSummary(findings, faults = []) {
  const title = firstFew(findings.map((finding) => finding.title), "finding", TITLES_MAX).join(" · ");
  const lines = [...findings.flatMap((finding) => finding.lines), ...faults];
  byId("summary").className = findings[0].tone;
  show("summary", html("h2", {}, title), ...lines.map((line) => html("p", {}, line)));
  if (title !== headline) logEvent(title, findings[0].tone);
  headline = title;
  document.title = `${title} · Tidewater`;
}

/** Returns a text that changes whenever the owners of a partition may have changed. @param {Cluster} cluster */
const placement = ({ layout, node, members }) =>
  `${layout} ${members.map(({ name }) => name)} ${members.find(({ name }) => name === node)?.status?.counters.cluster_epoch}`;

/** Returns the members in the order in which the page shows them. @param {Cluster} cluster */
const inOrder = ({ members }) => [...members].sort((one, other) => byName(one.name, other.name));

/** @returns {Promise<Cluster>} */
async function fetchCluster() {
  /** @type {Cluster} */
  let cluster = await call("v1/cluster", {});
  if (placement(cluster) !== ring.of) {
    cluster = await call("v1/cluster", { ring: "yes" });
    const ordered = inOrder(cluster);
    const places = cluster.members.map((member) => ordered.indexOf(member));
    ring = { of: placement(cluster), owners: (cluster.ring ?? []).map((owners) => owners.map((at) => places[at])) };
  }
  return { ...cluster, members: inOrder(cluster) };
}

/** @param {Cluster} cluster */
function showCluster(cluster) {
  const findings = diagnose(cluster, ring.owners, performance.now() < recoversUntil);
  if (findings[0].tone === "bad") recoversUntil = performance.now() + RECOVERY_MS;
  if (findings[0].tone === "good") recoversUntil = 0;
  show("about", `cluster ${cluster.cluster} · ${counted(cluster.members.length, "node")} · layout ${cluster.layout} · served by ${cluster.node}`);
  showSummary(findings, activeFaults(cluster.members));
  showRing(cluster, ring.owners, inspectedPartition());
  showLiveness(cluster);
  showFaults(cluster);
  showTraffic(cluster);
  showRepair(cluster);
  showInspector(cluster);
  main.hidden = false;
  main.classList.remove("stale");
}

async function poll() {
  try {
    showCluster(await fetchCluster());
  } catch (error) {
    const { status, code, detail } = problemOf(error);
    main.classList.add("stale");
    if (status === 401 || code === "NOPERM") {
      // Polling resumes after the login, so that a wrong password is not tried every second.
      login.hidden = false;
      return showSummary([{ tone: "warn", title: "Log in", lines: [code === "NOAUTH" ? "This node needs a password." : detail] }]);
    }
    const lines = [`The cluster's state is unknown: ${detail}.`, "Every node serves this page, so you can open another node's address."];
    showSummary([{ tone: "bad", title: status === 0 ? "No connection" : "Request refused", lines }]);
  }
  setTimeout(poll, POLL_MS);
}

login.addEventListener("submit", (event) => {
  event.preventDefault();
  const given = new FormData(login);
  setCredentials(String(given.get("user")), String(given.get("password")));
  login.hidden = true;
  void poll();
});
startInspector();
startFaults(logEvent);
void poll();
