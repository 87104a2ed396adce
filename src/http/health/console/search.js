// Entities, names, children and configuration, searched by prefix through the node's ordinary routes.

import { exactly, text } from "./api.js";
import { byId, counted, element, show, showTable } from "./dom.js";
import { entityButton } from "./entity.js";

const ROWS_MAX = 100;
const CELL_LEN_MAX = 300;
const TYPING_PAUSE_MS = 200;
const REFRESH_MS = 5000;

const limited = (route) => (prefix) => `${route}?limit=${ROWS_MAX}&prefix=${prefix}`;
const shortened = (value) => (value.length > CELL_LEN_MAX ? `${value.slice(0, CELL_LEN_MAX)}…` : value);
const plain = (value) => shortened(typeof value === "string" ? value : JSON.stringify(value));

const children = (route) => ({
  path: limited(route),
  headings: ["Name", "Kind", "State", "Node", "Restarts"],
  rows: (body) => body.children.map(({ name, kind, state, node, restarts }) => [name, kind, state, node, plain(restarts)]),
});

const entities = (kind) => ({
  kind,
  path: limited(`entities/${encodeURIComponent(kind)}`),
  headings: ["Key"],
  rows: (body) => body.keys.map((key) => [entityButton(kind, key)]),
});

const BUILT_IN = {
  Singletons: children("singletons"),
  Children: children("children"),
  Names: {
    path: limited("registry"),
    headings: ["Name", "Kind", "Node"],
    rows: (body) => body.names.map(({ name, kind, node }) => [name, kind, node]),
  },
  Configuration: {
    path: (prefix) => `config?prefix=${prefix}`,
    headings: ["Key", "Value", "Version"],
    rows: (body) => body.values.map(({ key, value, version }) => [key, shortened(JSON.stringify(value) ?? "–"), plain(version)]),
  },
  "Settings of this node": {
    path: () => "config",
    headings: ["Setting", "Value"],
    rows: (body, prefix) =>
      Object.entries(body).filter(([name]) => name.startsWith(prefix)).map(([name, value]) => [name, plain(value ?? "–")]),
  },
};

let subjects = BUILT_IN;
/** Number of the newest search. Responses to older ones are dropped. */
let searches = 0;
let pause;
let [refreshedAt, tookMs] = [0, 0];

const subject = () => subjects[byId("subject").value];

async function search() {
  const [{ path, headings, rows }, prefix, own] = [subject(), byId("prefix").value, ++searches];
  let [found, note] = [[], ""];
  const begun = performance.now();
  try {
    const body = JSON.parse(await text(path(encodeURIComponent(prefix))), exactly);
    tookMs = Math.min(performance.now() - begun, 1000);
    found = rows(body, prefix);
    note = body.more || found.length > ROWS_MAX ? `The first ${ROWS_MAX}. Type more to narrow them.` : counted(found.length, "result");
  } catch (error) {
    note = `The search failed: ${error.message}`;
  }
  if (own !== searches) return;
  show("found", note);
  showTable("results", headings, found.slice(0, ROWS_MAX));
}

function searchSoon() {
  clearTimeout(pause);
  pause = setTimeout(search, TYPING_PAUSE_MS);
}

/** Repeats the search after events, and every few seconds for the changes that have none. */
export function refreshSearch(kinds, hasEvents) {
  // A search reads all names, so a slow one is repeated less often.
  if (performance.now() - refreshedAt < Math.max(hasEvents ? 0 : REFRESH_MS, 20 * tookMs)) return;
  refreshedAt = performance.now();
  subjects = { ...BUILT_IN, ...Object.fromEntries(kinds.map((kind) => [`Entities: ${kind}`, entities(kind)])) };
  show("subject", ...Object.keys(subjects).map((name) => element("option", {}, name)));
  // A list of entities asks every partition, so it waits for the user.
  if (!subject().kind) searchSoon();
}

byId("search").addEventListener("input", searchSoon);
byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  search();
});
