// Entities, names, children, keys and configuration, searched through the node's ordinary routes.

import { exactly } from "./api.js";
import { byId, counted, element, named, show, showTable } from "./dom.js";
import { entityButton } from "./entity.js";
import { polled } from "./freshness.js";

const HEADINGS = ["Name", "Subject", "State or value", "Node"];
const ALL = "All subjects";
const ROWS_MAX = 100;
const CELL_LEN_MAX = 300;
const TYPING_PAUSE_MS = 200;
const REFRESH_MS = 4000;
/** A search reads all names, so the pause after it is at least this many times its duration. */
const PAUSE_FACTOR = 20;

const limited = (route) => (prefix) => `${route}?limit=${ROWS_MAX}&prefix=${prefix}`;
const shortened = (value) => (value.length > CELL_LEN_MAX ? `${value.slice(0, CELL_LEN_MAX)}…` : value);
const plain = (value) => shortened(typeof value === "string" ? value : JSON.stringify(value));

function childRow({ name, kind, state, node, restarts }) {
  const count = Number(plain(restarts));
  return [named(name), `child ${kind}`, count > 0 ? `${state}, ${counted(count, "restart")}` : state, node];
}

/** Among all subjects, one with `needsText` is searched only once the user has typed something. */
const BUILT_IN = {
  Children: { path: limited("children"), rows: (body) => body.children.map(childRow) },
  Names: {
    path: limited("registry"),
    rows: (body) => body.names.map(({ name, kind, node }) => [named(name), `name ${kind ?? ""}`, null, node]),
    needsText: true,
  },
  Configuration: {
    path: (prefix) => `config?prefix=${prefix}`,
    rows: (body) => body.values.map(({ key, value, version }) => [named(key), `configuration, version ${plain(version)}`, shortened(JSON.stringify(value) ?? "–"), null]),
  },
  "Settings of this node": {
    path: () => "config",
    rows: (body, prefix) =>
      Object.entries(body).filter(([name]) => name.startsWith(prefix)).map(([name, value]) => [name, "setting", plain(value ?? "–"), null]),
    needsText: true,
  },
};

const entities = (kind) => ({
  path: limited(`entities/${encodeURIComponent(kind)}`),
  rows: (body) => body.keys.map((key) => [entityButton(kind, key), `entity ${kind}`, null, null]),
  needsText: true,
});

/** Every text has a partition, so this comes last. */
const PARTITION = {
  path: (key) => `partitions/key?key=${key}`,
  rows: ({ id, primary_node }, key) => [[named(key), "key of a worker or store", id, primary_node]],
  needsText: true,
};

let subjects = BUILT_IN;
let pause;
let cheapAt = 0;

async function search(request) {
  const [choice, text, begun] = [byId("subject").value, byId("prefix").value.trim(), performance.now()];
  const chosen = Object.entries(subjects).filter(([name, { needsText }]) => name === choice || (choice === ALL && (text || !needsText)));
  const searchIn = async ([name, { path, rows }]) => {
    try {
      const body = JSON.parse(await request(path(encodeURIComponent(text))), exactly);
      return { found: rows(body, text), more: body.more };
    } catch (error) {
      return { found: [], name, error };
    }
  };

  const results = await Promise.all(chosen.map(searchIn));
  if (results.every(({ error }) => error)) throw results[0].error;
  return { results, tookMs: Math.min(performance.now() - begun, 1000) };
}

const panel = polled("search-panel", search, ({ results, tookMs }) => {
  const isCut = results.some(({ found, more }) => more || found.length > ROWS_MAX);
  const rows = results.flatMap(({ found }) => found.slice(0, ROWS_MAX));
  const missing = results.filter(({ error }) => error).map(({ name, error }) => ` Without "${name}": ${error.message}.`);
  show("found", isCut ? `The first ${ROWS_MAX} of a subject. Type more to narrow them.` : `${counted(rows.length, "result")}.`, ...missing);
  showTable("results", HEADINGS, rows);
  cheapAt = performance.now() + PAUSE_FACTOR * tookMs;
  return Math.max(REFRESH_MS, PAUSE_FACTOR * tookMs);
});

/** Repeats the search after events, and every few seconds for the changes that have none. */
export function refreshSearch(kinds, hasEvents) {
  const ofEntities = Object.fromEntries(kinds.map((kind) => [`Entities: ${kind}`, entities(kind)]));
  subjects = { ...BUILT_IN, ...ofEntities, "Partition of a key": PARTITION };
  show("subject", ...[ALL, ...Object.keys(subjects)].map((name) => element("option", {}, name)));
  panel.refresh(hasEvents && performance.now() >= cheapAt);
}

byId("search").addEventListener("input", () => {
  clearTimeout(pause);
  pause = setTimeout(panel.reload, TYPING_PAUSE_MS);
});
byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  panel.reload();
});
