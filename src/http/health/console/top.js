// The busiest actors, keys, methods and concurrency limits of the cluster.

import { byId, counted, element, gauge, named, number, roleName, show, showTable } from "./dom.js";
import { entityButton } from "./entity.js";
import { polled } from "./freshness.js";

const HEADINGS = { actors: ["Actor", "Kind", "Node"], keys: ["Key", "Kind", "Node"], methods: ["Method", "Kind", "Most on"] };
const LIMIT_HEADINGS = ["Limit", "Node", "Running", "Waiting", "Permits/s", "Utilisation", "Wait ms", "Refused/s"];
const FIGURES = ["Messages/s", "Busy", "Wait ms", "Refused/s"];
/** Every member answers each request, so a larger cluster is asked less often. */
const PAUSE_MS = { least: 1900, perNode: 100 };

let busiest = { nodes: [], actors: [], keys: [], methods: [], limits: [] };
/** The kinds of entity whose state this node can show. */
let shownKinds = [];

const rounded = (value) => (value > 0 && value < 10 ? value.toFixed(1) : number(value));

const refusals = (rate) => element("span", { class: rate > 0 ? "critical" : "" }, rounded(rate));

function row(list, { role, kind, name, actor, node, per_second, busy, wait_ms, refused_per_second }) {
  const hasState = list === "actors" && role === "entity" && shownKinds.includes(kind);
  return [
    hasState ? entityButton(kind, name) : named(name),
    `${roleName(role)} ${kind}${actor ? `, ${actor}` : ""}`,
    node,
    rounded(per_second),
    // The time of a method is a sum over many actors, so it has no upper end.
    list === "methods" ? `${number(100 * busy)} %` : gauge(busy),
    rounded(wait_ms),
    refusals(refused_per_second),
  ];
}

function limitRow({ name, last_resort_for, node, concurrent, running, waiting, per_second, utilisation, wait_ms, refused_per_second }) {
  return [
    last_resort_for ? `${name} (last resort)` : name,
    node,
    `${number(running)} of ${number(concurrent)}`,
    number(waiting),
    rounded(per_second),
    gauge(utilisation),
    rounded(wait_ms),
    refusals(refused_per_second),
  ];
}

function showList() {
  const list = byId("top-list").value;
  if (list === "limits") showTable("top", LIMIT_HEADINGS, busiest.limits.map(limitRow));
  else showTable("top", [...HEADINGS[list], ...FIGURES], busiest[list].map((entry) => row(list, entry)));

  const silent = busiest.nodes.filter(({ error }) => error);
  const missing = silent.length > 0 ? ` Without ${counted(silent.length, "node")} (${silent[0].node}: ${silent[0].error}).` : "";
  show("top-note", busiest[list].length > 0 ? "Estimates for the last 5 to 10 seconds." : "None in the last 5 seconds.", missing);
}

const load = async (request) => JSON.parse(await request(`cluster/top?sort=${byId("top-sort").value}`));

const top = polled("busiest", load, (answer) => {
  // An older node reports no limits.
  busiest = { limits: [], ...answer };
  showList();
  return Math.max(PAUSE_MS.least, PAUSE_MS.perNode * busiest.nodes.length);
});

export function refreshTop(kinds) {
  shownKinds = kinds;
  top.refresh();
}

byId("top-list").addEventListener("input", showList);
byId("top-sort").addEventListener("input", top.reload);
