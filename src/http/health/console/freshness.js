// The age of each panel's data. A panel whose data may be outdated turns grey, and says why at its top.

import { get } from "./api.js";
import { byId, element, span } from "./dom.js";

/** Time that a node has for a response, before the panel counts as outdated. */
const PATIENCE_MS = 4000;
/** The values of the header `x-tumen-caveat`. */
const CAVEATS = {
  not_joined: "this node has not joined its cluster",
  cut_off: "this node cannot reach a majority",
  arbiter_away: "this node cannot reach the arbiter",
  names_lost: "a directory of names is lost",
};

/** For each source of data: its element, when it was last known to be current, its problem, and when it is due again. */
const sources = new Map();

function sourceOf(id) {
  if (!sources.has(id)) sources.set(id, { id, currentAt: null, problem: "", dueAt: 0, askedAt: null, requests: 0 });
  return sources.get(id);
}

function showAge({ id, currentAt, problem, askedAt }) {
  const isLate = askedAt !== null && performance.now() - askedAt > PATIENCE_MS;
  const reason = problem || (isLate ? "the node is slow to respond" : "");
  const panel = byId(id);
  panel.classList.toggle("stale", reason !== "");
  const note = panel.querySelector(":scope > .age");
  if (!reason) return note?.remove();

  const age = currentAt === null ? "" : ` It was last current ${span(performance.now() - currentAt)} ago.`;
  (note ?? panel.insertBefore(element("p", { class: "age" }), panel.children[1] ?? null)).textContent = `Not up to date: ${reason}.${age}`;
}

/** A panel has received data, with the node's caveat if it has made one. */
export function markReceived(id, caveat) {
  const source = sourceOf(id);
  source.problem = caveat ? (CAVEATS[caveat] ?? caveat) : "";
  if (!caveat) source.currentAt = performance.now();
  showAge(source);
}

/** The page has lost its stream. Each panel stays marked until it has new data of its own. */
export function markAllStale(problem) {
  for (const source of sources.values()) showAge(Object.assign(source, { problem, dueAt: 0, askedAt: null, requests: source.requests + 1 }));
}

/**
 * Keeps a panel up to date. `load` gets a function that requests a path, and its result goes to `present`, which returns the
 * pause until the next load. A panel that can't be loaded appears, even if it was hidden because it had nothing to show.
 */
export function polled(id, load, present) {
  async function reload() {
    const source = sourceOf(id);
    const own = ++source.requests;
    let caveat;
    const request = async (path) => {
      const response = await get(path);
      caveat ??= response.headers.get("x-tumen-caveat");
      return response.text();
    };
    source.askedAt ??= performance.now();
    const { data, error } = await load(request).then((data) => ({ data }), (error) => ({ error }));
    if (own !== source.requests) return;

    source.askedAt = null;
    source.dueAt = performance.now() + (error ? 0 : present(data));
    if (!error) return markReceived(id, caveat);
    byId(id).hidden = false;
    showAge(Object.assign(source, { problem: error.message }));
  }

  const refresh = (isUrgent = false) => {
    const { askedAt, dueAt } = sourceOf(id);
    if (askedAt === null && (isUrgent || performance.now() >= dueAt)) reload();
  };
  return { reload, refresh };
}

/** The `load` of a panel that shows one route. */
export const route = (path) => async (request) => JSON.parse(await request(path));

setInterval(() => sources.forEach(showAge), 1000);
