// Charts of request rate, errors and latency, computed from the change in each node's counters.

import { html, show, sum, svg } from "./dom.js";

/** @import { Cluster, Status } from "./api.js" */
/** @typedef {{at: number, rate: number, errors: Map<string, number>, took: number[]}} Sample */

/** The charts start with the shorter span of time and widen to the longer. */
const WINDOW_MIN_MS = 15_000;
const WINDOW_MS = 120_000;
/** The upper bounds of the latency buckets in `/status`. One more bucket holds all slower requests. */
const BOUNDS_MS = [0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100, 250, 500, 1000, 2500];

/** @type {Map<string, Status>} */
const previous = new Map();
/** @type {Sample[]} */
let samples = [];

/** @param {Cluster} cluster */
function record({ members }) {
  /** @type {Sample} */
  const sample = { at: performance.now(), rate: 0, errors: new Map(), took: [...BOUNDS_MS, 0].fill(0) };
  let hasData = false;
  for (const { name, status } of members) {
    if (!status) continue;
    const before = previous.get(name);
    previous.set(name, status);
    // The counters of a node that has restarted begin again at zero.
    if (!before || status.uptime_ms <= before.uptime_ms) continue;
    hasData = true;
    for (const [code, count] of Object.entries(status.requests.answers)) {
      const rate = (1000 * Math.max(0, count - (before.requests.answers[code] ?? 0))) / (status.uptime_ms - before.uptime_ms);
      sample.rate += rate;
      if (code !== "OK" && rate > 0) sample.errors.set(code, (sample.errors.get(code) ?? 0) + rate);
    }
    status.requests.took.forEach((count, at) => (sample.took[at] += Math.max(0, count - before.requests.took[at])));
  }
  if (hasData) samples = [...samples.filter(({ at }) => at > sample.at - WINDOW_MS), sample];
}

/** Returns the bucket that holds a quantile, or -1 if there were no requests. @param {number[]} took @param {number} quantile */
function bucket(took, quantile) {
  let left = sum(took) * quantile;
  return left === 0 ? -1 : took.findIndex((count) => (left -= count) <= 0);
}

/** @param {number} at */
const bucketText = (at) => (at < BOUNDS_MS.length ? `≤ ${BOUNDS_MS[at]} ms` : `> ${BOUNDS_MS[at - 1]} ms`);

/** @param {number} value */
const rounded = (value) => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });

/** @param {string} title @param {string} current @param {string} unit @param {(sample: Sample) => number} valueOf @param {string} [tone] */
function chart(title, current, unit, valueOf, tone = "") {
  const [peak, now] = [Math.max(0, ...samples.map(valueOf)), performance.now()];
  const span = Math.max(WINDOW_MIN_MS, now - (samples[0]?.at ?? now));
  const points = samples.map((sample) => [100 - (100 * (now - sample.at)) / span, 98 - (94 * valueOf(sample)) / (peak || 1)]);
  const area = points.length > 0 ? [[points[0][0], 100], ...points, [points[points.length - 1][0], 100]] : [];
  return html(
    "div",
    { class: "chart" },
    html("div", {}, html("span", {}, title), html("strong", {}, current)),
    svg(
      "svg",
      { "class": tone, "viewBox": "0 0 100 100", "preserveAspectRatio": "none", "aria-hidden": "true" },
      svg("polygon", { points: area.join(" ") }),
      svg("polyline", { points: points.join(" ") }),
    ),
    html("small", {}, `peak ${rounded(peak)} ${unit}`),
  );
}

/** @param {Cluster} cluster */
export function showTraffic(cluster) {
  record(cluster);
  const { rate = 0, errors = new Map(), took = [] } = samples.at(-1) ?? {};
  const failures = [...errors].map(([code, rate]) => `${rounded(rate)}/s ${code}`).join(", ");
  const latency = sum(took) > 0 ? `median ${bucketText(bucket(took, 0.5))}, 99 % ${bucketText(bucket(took, 0.99))}` : "no requests";
  const slowest = (/** @type {Sample} */ { took }) => BOUNDS_MS[Math.min(bucket(took, 0.99), BOUNDS_MS.length - 1)] ?? 0;
  show(
    "traffic",
    chart("Requests", `${rounded(rate)}/s`, "per second", (sample) => sample.rate),
    chart("Errors", failures || "none", "per second", (sample) => sum([...sample.errors.values()]), "bad"),
    chart("Latency", latency, "ms (99th percentile)", slowest),
  );
}
