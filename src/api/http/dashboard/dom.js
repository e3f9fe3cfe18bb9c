// Builds elements. Text is only ever added as text nodes, so keys and values cannot become markup.

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number>} Attributes */
/** @typedef {"good" | "warn" | "bad" | "muted"} Tone */

const NODE_COLOURS = 8;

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

/** @param {number} index the member's position in the layout */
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

/** @param {string[]} names */
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);

/** @param {number[]} numbers */
export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
