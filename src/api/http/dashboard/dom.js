// Builds elements. Text is only ever added as text nodes, so keys and values cannot become markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number>} Attributes */
/** @typedef {"good" | "warn" | "bad" | "muted"} Tone */

const NODE_COLOURS = 10;
/** With more members than this, the page summarizes instead of showing every node beside every other. */
export const FEW_MEMBERS = 4;
/** A list in a sentence has at most this many items. */
const LISTED_MAX = 6;
/** This many names with consecutive numbers become a range. */
const RANGE_MIN = 4;

/** @param {Child[]} children */
const present = (children) => children.flatMap((child) => (child ? [child] : []));

/** @param {Element} element @param {Attributes} attributes @param {Child[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...present(children));
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element ${id}`);
  return element;
}

/**
 * Replaces the children of an element unless they are the same, so that a refresh keeps the focus and the selection.
 * @param {string} id @param {Child[]} children
 */
export function show(id, ...children) {
  const [parent, next] = [byId(id), fill(document.createElement("div"), {}, children)];
  const [before, after] = [[...parent.childNodes], [...next.childNodes]];
  if (before.length !== after.length || !before.every((child, at) => child.isEqualNode(after[at]))) {
    parent.replaceChildren(...after);
  }
}

/** @param {number} index the member's position on the page */
export const nodeClass = (index) => `node-${index % NODE_COLOURS}`;

/** @param {string} name @param {number} index */
export const nodeLabel = (name, index) => html("span", { class: `node ${nodeClass(index)}` }, name);

/** @param {Tone} tone @param {string} text */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** @param {string} text */
export const muted = (text) => html("span", { class: "muted" }, text);

/** @param {Child[]} headings @param {Child[][]} rows each starts with its own heading */
export function table(headings, rows) {
  const row = (/** @type {Child[]} */ [first, ...rest]) =>
    html("tr", {}, html("th", { scope: "row" }, first), ...rest.map((cell) => html("td", {}, cell)));
  const head = html("tr", {}, ...headings.map((heading) => html("th", { scope: "col" }, heading)));
  return html("table", {}, html("thead", {}, head), html("tbody", {}, ...rows.map(row)));
}

/** @param {number} count @param {string} noun */
export const counted = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/** Orders names by their numbers, so that n2 comes before n10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/**
 * Sorts names, and joins consecutive ones to ranges such as `n1–n9`. Beyond `most` items, the last one counts the rest.
 * @param {string[]} names
 */
export function condensed(names, most = LISTED_MAX) {
  /** @param {string} name */
  const successor = (name) => name.replace(/\d+$/, (digits) => String(Number(digits) + 1).padStart(digits.length, "0"));
  /** @type {string[][]} */
  const runs = [];
  [...names].sort(byName).forEach((name, at, sorted) => {
    if (at === 0 || successor(sorted[at - 1]) !== name) runs.push([]);
    runs[runs.length - 1].push(name);
  });
  const items = runs.flatMap((run) => (run.length >= RANGE_MIN ? [run] : run.map((name) => [name])));
  // A zone must not be counted among the rest as if it were one node. No node's name has a space.
  if (items.length > most) items.sort((one, other) => Number(other[0].includes(" ")) - Number(one[0].includes(" ")));
  const texts = items.map((run) => (run.length > 1 ? `${run[0]}–${run.at(-1)}` : run[0]));
  return texts.length > most ? [...texts.slice(0, most - 1), `${items.slice(most - 1).flat().length} more`] : texts;
}

/** @param {string[]} names */
export const listed = (names) => new Intl.ListFormat("en-GB").format(condensed(names));

/** Returns the first few texts, and then the number of the others. @param {string[]} texts @param {string} noun */
export const firstFew = (texts, noun, most = LISTED_MAX) =>
  texts.length > most ? [...texts.slice(0, most - 1), counted(texts.length - most + 1, `more ${noun}`)] : texts;

/** Groups the items that have equal keys. @template T @param {T[]} items @param {(item: T) => string} keyOf */
export function grouped(items, keyOf) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    groups.set(key, [...(groups.get(key) ?? []), item]);
  }
  return [...groups.values()];
}

/** @param {number[]} numbers */
export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
