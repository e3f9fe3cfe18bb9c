// Draws the ring of partitions, and inside it the nodes with their links.

import { linkState } from "./diagnosis.js";
import { FEW_MEMBERS, grouped, html, muted, nodeClass, nodeLabel, show, svg } from "./dom.js";

/** @import { Cluster } from "./api.js" */

const OUTER = 146;
const BANDS_WIDTH = 30;
const MEMBERS_RADIUS = 76;
/** With more members than this, only the links that are down are drawn. */
const ALL_LINKS_MAX = 8;
/** With more members than this, a name does not fit into its circle. */
const LABELS_INSIDE_MAX = 12;
/** With more members than this, names would overlap, so only the members that do not answer show theirs. */
const ALL_LABELS_MAX = 32;
const LINK_TONES = { "up": "good", "no link": "warn", "down": "bad", "unknown": "muted" };

/** @param {number} turn the fraction of a full turn, clockwise from the top @param {number} radius */
function point(turn, radius) {
  const angle = 2 * Math.PI * turn;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((value) => Number(value.toFixed(2)));
}

/** Returns one band per owner of a partition, the first owner outermost. @param {number[][]} ring */
function bands(ring) {
  const width = BANDS_WIDTH / ring[0].length;
  return ring[0].flatMap((_, rank) => {
    const radius = OUTER - width * (rank + 0.5);
    /** @type {Map<number, string>} */
    const paths = new Map();
    ring.forEach((owners, partition) => {
      // An arc whose ends meet is not drawn, so a ring of one partition needs two halves.
      const [from, middle, to] = [0, 0.5, 1].map((part) => point((partition + part) / ring.length, radius));
      const arc = `A${radius},${radius} 0 0 1 `;
      paths.set(owners[rank], `${paths.get(owners[rank]) ?? ""}M${from}${arc}${middle}${arc}${to}`);
    });
    return [...paths].map(([owner, d]) => svg("path", { class: `arc ${nodeClass(owner)}`, d, "stroke-width": width - 1.5 }));
  });
}

/** @param {string} name */
const shortened = (name) => (name.length > 4 ? `…${name.slice(-3).replace(/^.*[-_.](?=.)/, "")}` : name);

/** Places a label outside its circle, along the radius and never upside down. @param {number} turn @param {number} radius */
const beside = (turn, radius) => ({
  class: "beside",
  transform: `translate(${point(turn, radius + 14)}) rotate(${360 * turn + (turn < 0.5 ? -90 : 90)})`,
});

/** Lists the members with their shares of the keys. @param {Cluster} cluster @param {number[][]} ring */
function legend({ members }, ring) {
  const entries = members.map(({ name, zone }, at) => {
    const share = Math.round((100 * ring.filter((owners) => owners.includes(at)).length) / ring.length);
    const text = members.length > FEW_MEMBERS ? ` ${share} %` : ` zone ${zone}, ${share} % of keys`;
    return { zone, label: html("span", {}, nodeLabel(name, at), muted(text)) };
  });
  if (members.length <= FEW_MEMBERS) return [html("div", { class: "legend" }, ...entries.map(({ label }) => label))];
  return grouped(entries, ({ zone }) => zone).map((same) =>
    html("div", { class: "legend zone" }, muted(`Shares of the keys in zone ${same[0].zone}`), ...same.map(({ label }) => label)),
  );
}

/** @param {Cluster} cluster */
function network({ members }) {
  const places = members.map((_, at) => point(at / members.length, members.length > 1 ? MEMBERS_RADIUS : 0));
  const links = members.flatMap((one, at) =>
    members.slice(0, at).map((other, otherAt) => {
      const state = linkState(one, other);
      const [[x1, y1], [x2, y2]] = [places[at], places[otherAt]];
      const title = svg("title", {}, `${other.name} and ${one.name}: ${state}`);
      const isDrawn = members.length <= ALL_LINKS_MAX || state === "down" || state === "no link";
      return isDrawn && svg("line", { class: `link ${LINK_TONES[state]} ${members.length > LABELS_INSIDE_MAX ? "thin" : ""}`, x1, y1, x2, y2 }, title);
    }),
  );
  const radius = Math.min(22, 220 / members.length);
  const isCrowded = members.length > ALL_LABELS_MAX;
  const nodes = members.map(({ name, zone, status }, at) =>
    svg(
      "g",
      { class: `member ${nodeClass(at)} ${status ? "" : "silent"}`, transform: `translate(${places[at]})` },
      svg("title", {}, `${name} in zone ${zone}`),
      svg("circle", { r: radius, class: isCrowded ? "small" : "" }),
      (!isCrowded || !status) &&
        svg("text", members.length > LABELS_INSIDE_MAX ? beside(at / members.length, radius) : {}, shortened(name)),
    ),
  );
  return [...links, ...nodes];
}

/** @param {Cluster} cluster @param {number[][]} ring @param {number | null} marked the partition of the inspected key */
export function showRing(cluster, ring, marked) {
  const [[x1, y1], [x2, y2]] = [OUTER + 7, OUTER - BANDS_WIDTH - 7].map((radius) => point(((marked ?? 0) + 0.5) / ring.length, radius));
  const marker = marked !== null && svg("line", { class: "marker", x1, y1, x2, y2 }, svg("title", {}, "The inspected key"));
  const attributes = { "viewBox": "-155 -155 310 310", "role": "img", "aria-label": "The ring and the links between nodes" };
  show("ring", svg("svg", attributes, ...bands(ring), marker, ...network(cluster)), ...legend(cluster, ring));
}
