// The busiest actors, keys and methods of the cluster.

import { json } from "./api.js";
import { byId, counted, element, gauge, number, show, showTable } from "./dom.js";
import { entityButton } from "./entity.js";

const HEADINGS = { actors: ["Actor", "Kind", "Node"], keys: ["Key", "Kind", "Node"], methods: ["Method", "Kind", "Most on"] };
const FIGURES = ["Messages/s", "Busy", "Wait ms", "Refused/s"];
/** Every member answers each request, so a larger cluster is asked less often. */
const PAUSE_MS = { least: 1900, perNode: 100 };

let busiest = { nodes: [], actors: [], keys: [], methods: [] };
/** The kinds of entity whose state this node can show. */
let shownKinds = [];
let requests = 0;
let nextAt = 0;

const rounded = (value) => (value > 0 && value < 10 ? value.toFixed(1) : number(value));

function row(list, { role, kind, name, actor, node, per_second, busy, wait_ms, refused_per_second }) {
  const hasState = list === "actors" && role === "entity" && shownKinds.includes(kind);
  const refused = element("span", { class: refused_per_second > 0 ? "critical" : "" }, rounded(refused_per_second));
  return [
    hasState ? entityButton(kind, name) : name,
    actor ? `${role} ${kind}, ${actor}` : `${role} ${kind}`,
    node,
    rounded(per_second),
    // The time of a method is a sum over many actors, so it has no upper end.
    list === "methods" ? `${number(100 * busy)} %` : gauge(busy),
    rounded(wait_ms),
    refused,
  ];
}

function showList() {
  const list = byId("top-list").value;
  showTable("top", [...HEADINGS[list], ...FIGURES], busiest[list].map((entry) => row(list, entry)));

  const silent = busiest.nodes.filter(({ error }) => error);
  const missing = silent.length > 0 ? ` Without ${counted(silent.length, "node")} (${silent[0].node}: ${silent[0].error}).` : "";
  show("top-note", busiest[list].length > 0 ? "Estimates for the last 5 to 10 seconds." : "None in the last 5 seconds.", missing);
}

async function load() {
  const request = ++requests;
  nextAt = Infinity;
  const answer = await json(`cluster/top?sort=${byId("top-sort").value}`).catch((error) => ({ error }));
  if (request !== requests) return;

  nextAt = performance.now() + Math.max(PAUSE_MS.least, PAUSE_MS.perNode * busiest.nodes.length);
  if (answer.error) return show("top-note", `Not up to date: ${answer.error.message}.`);
  busiest = answer;
  showList();
}

export function refreshTop(kinds) {
  shownKinds = kinds;
  if (performance.now() >= nextAt) load();
}

byId("top-list").addEventListener("input", showList);
byId("top-sort").addEventListener("input", load);
