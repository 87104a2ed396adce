// The partition map: a row for each node, a column for each partition. All cells of a role are one path, so the number of
// elements doesn't grow with the cluster.

import { byId, byName, element, number, show } from "./dom.js";

/** The shape of each role in a cell of size 1, so that none depends on its colour. */
const SHAPES = {
  primary: "m.1 .1h.8v.8h-.8z",
  replica: "m.1 .36h.8v.28h-.8z",
  joining: "m.1 .8h.8l-.4-.6z",
  moving: "m.5 .1l.4 .4l-.4 .4l-.4-.4z",
  lost: "m.1 .2h.25l.55 .6h-.25zm.55 0h.25l-.55 .6h-.25z",
};
/** A replica on a node that is away is no lost partition. Health names those. */
const labelOf = (role) => (role === "lost" ? "replica offline" : role);
/** Time for which a change of primary stays visible. It matches the animation in the style sheet. */
const MOVE_MS = 4000;

let drawn = { partitions: [] };
let selected;
/** The last primary of each partition. Frames between a failure and its failover show none. */
const primaries = new Map();

const primaryOf = (partition) => partition.roles.find(([, role]) => role === "primary")?.[0];

export function showMap({ map, cluster, loads }) {
  const copies = new Set(Object.entries(loads).flatMap(([node, load]) => load.receiving.map((name) => `${node} ${name}`)));
  const copiesKey = [...copies].join();
  if (drawn.map === map && drawn.cluster === cluster && drawn.copiesKey === copiesKey) return;
  const partitions = (map ?? []).map(([name, epoch, roles]) => ({
    name,
    epoch,
    roles: roles.map(([node, role]) => [node, role !== "primary" && copies.has(`${node} ${name}`) ? "moving" : role]),
  }));
  const nodes = cluster.nodes.toSorted((a, b) => byName(a.zone ?? "", b.zone ?? "") || byName(a.name, b.name));
  const rows = new Map(nodes.map((node, row) => [node.name, row]));
  showFrame(nodes, partitions.length);
  showCells(partitions, rows);
  showMoves(partitions, rows);
  drawn = { map, cluster, copiesKey, partitions };
  select(selected);
}

function showFrame(nodes, columns) {
  const { style } = byId("map").parentElement;
  style.setProperty("--rows", nodes.length);
  style.setProperty("--row", `${Math.max(11, Math.min(32, Math.floor(400 / nodes.length)))}px`);
  byId("map").setAttribute("viewBox", `0 0 ${columns || 1} ${nodes.length || 1}`);
  byId("map").setAttribute("aria-valuemax", Math.max(0, columns - 1));
  byId("cells").classList.toggle("sparse", nodes.length > 16);
  const label = ({ name, state, zone }) =>
    element("div", { class: state === "up" ? "" : state, title: name }, name, element("span", { class: "muted" }, zone ? ` ${zone}` : ""));
  show("map-nodes", ...nodes.map(label));
}

function showCells(partitions, rows) {
  const cells = Object.fromEntries(Object.keys(SHAPES).map((role) => [role, []]));
  partitions.forEach(({ roles }, column) => {
    for (const [node, role] of roles) if (rows.has(node)) cells[role].push(`M${column} ${rows.get(node)}${SHAPES[role]}`);
  });
  const stripe = [...rows.values()].filter((row) => row % 2 === 0).map((row) => `M0 ${row}H${partitions.length}v1H0z`);
  const path = (role, d) => element("path", { class: role, d });
  show("cells", ...Object.entries({ stripe, ...cells }).map(([role, parts]) => path(role, parts.join(""))));
  const icon = (role) => element("svg", { viewBox: "0 0 1 1", "aria-hidden": true }, path(role, `M0 0${SHAPES[role]}`));
  show("legend", ...Object.keys(SHAPES).map((role) => element("li", {}, icon(role), `${number(cells[role].length)} ${labelOf(role)}`)));
}

/** Draws an arrow from each former primary to the new one. */
function showMoves(partitions, rows) {
  const arrows = partitions.map((partition, column) => {
    const former = primaries.get(partition.name);
    const present = primaryOf(partition) ?? former;
    primaries.set(partition.name, present);
    const from = rows.get(former);
    const to = rows.get(present);
    if (from === undefined || to === undefined || from === to) return "";
    const head = 0.2 * Math.sign(to - from);
    return `M${column + 0.5} ${from + 0.5}V${to + 0.5 - 2 * head}m-.25 ${-head}l.25 ${head}l.25 ${-head}`;
  });
  if (!arrows.some(Boolean)) return;
  const path = byId("moves").appendChild(element("path", { class: "moving", d: arrows.join("") }));
  setTimeout(() => path.remove(), MOVE_MS);
}

function select(column) {
  const { partitions, cluster } = drawn;
  if (partitions.length === 0) return show("partition", "No partitions exist yet.");
  if (column === undefined) return show("partition", "Each column is a partition. Point at one, or use the arrow keys.");
  selected = Math.max(0, Math.min(partitions.length - 1, column));
  const { name, epoch, roles } = partitions[selected];
  const text = `${name}, epoch ${epoch}: ${roles.map(([node, role]) => `${labelOf(role)} on ${node}`).join(", ") || "no replica"}`;
  show("partition", text);
  byId("map").setAttribute("aria-valuenow", selected);
  byId("map").setAttribute("aria-valuetext", text);
  byId("cursor").setAttribute("d", `M${selected} 0h1V${cluster.nodes.length}h-1z`);
}

for (const type of ["pointermove", "pointerdown"]) {
  byId("map").addEventListener(type, (event) => {
    const { left, width } = byId("map").getBoundingClientRect();
    select(Math.floor(((event.clientX - left) / width) * drawn.partitions.length));
  });
}
byId("map").addEventListener("focus", () => select(selected ?? 0));
byId("map").addEventListener("keydown", (event) => {
  const steps = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -16, PageUp: 16, Home: -Infinity, End: Infinity };
  if (!(event.key in steps)) return;
  event.preventDefault();
  select((selected ?? 0) + steps[event.key]);
});
