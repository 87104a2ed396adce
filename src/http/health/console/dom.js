// Builds elements. Data only ever becomes text, never markup.

/** Number of characters that are shown of the start and the end of a long name. */
const NAME_LEN = { start: 14, end: 22 };

export const byId = (id) => document.getElementById(id);
export const number = (value) => (Number.isFinite(value) ? Math.round(value).toLocaleString("en") : "–");
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const byName = new Intl.Collator("en", { numeric: true }).compare;

export function element(tag, attributes, ...children) {
  const namespace = ["svg", "path"].includes(tag) ? "2000/svg" : "1999/xhtml";
  const made = document.createElementNS(`http://www.w3.org/${namespace}`, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

export function span(ms) {
  const seconds = Math.floor(Math.max(ms, 0) / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/** A name. A long one loses its middle, because names often differ only at their end. */
export function named(name) {
  const letters = [...name];
  if (letters.length <= NAME_LEN.start + NAME_LEN.end + 1) return name;
  return element("span", { title: name }, `${letters.slice(0, NAME_LEN.start).join("")}…${letters.slice(-NAME_LEN.end).join("")}`);
}

/** Every permanent child has the role `singleton`, so only the word "child" is right for all of them. */
export const roleName = (role) => (role === "singleton" ? "child" : role);

/** A large value with its label. */
export const figure = (value, label, style = "") => element("span", { class: style }, element("b", {}, value), ` ${label} `);

/** A share as a bar and in percent. */
export function gauge(share) {
  if (!Number.isFinite(share)) return "–";
  const bar = element("meter", { value: share.toFixed(2), low: 0.7, high: 0.9, optimum: 0, "aria-hidden": true });
  return element("span", { class: "gauge" }, `${number(100 * share)} %`, bar);
}

/** Sets the children of an element. Equal ones stay, and with them the focus, a selection and a screen reader's place. */
export function show(id, ...children) {
  patch(byId(id), element("div", {}, ...children));
}

function patch(present, wanted) {
  const children = [...wanted.childNodes];
  while (present.childNodes.length > children.length) present.lastChild.remove();
  children.forEach((child, at) => {
    const old = present.childNodes[at];
    if (!old) return present.append(child);
    if (old.isEqualNode(child)) return;
    if (!child.tagName || old.tagName !== child.tagName) return old.replaceWith(child);
    for (const { name } of [...old.attributes]) if (!child.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of child.attributes) old.setAttribute(name, value);
    patch(old, child);
  });
}

/** Fills a table. The first cell of a row is its heading. */
export function showTable(id, headings, rows) {
  if (rows.length === 0) return show(id);
  const head = element("tr", {}, ...headings.map((text) => element("th", { scope: "col" }, text)));
  const row = ([first, ...rest]) =>
    element("tr", {}, element("th", { scope: "row" }, first), ...rest.map((cell) => element("td", {}, cell ?? "–")));
  show(id, element("thead", {}, head), element("tbody", {}, ...rows.map(row)));
}
