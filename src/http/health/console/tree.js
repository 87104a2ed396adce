// The supervision tree of each node. Branches with a trouble or an error are open, until the user decides otherwise.

import { byId, byName, counted, element, named, number, roleName, show, showTable } from "./dom.js";
import { polled } from "./freshness.js";

const HEADINGS = ["Actor", "State", "Mailbox", "Handling", "For", "Restarts", "Last error"];
/** Every member answers each request, so a larger cluster is asked less often. */
const PAUSE_MS = { least: 900, perNode: 100 };

/** By path, whether the user has opened or closed a branch. */
const chosen = new Map();
let nodes = [];
/** The trees that span all nodes: owners and sets of shards. */
let ofAll = [];

const isNotable = (entry) => entry.troubled > 0 || entry.last_error || entry.handling_ms >= 1000 && entry.handling || entry.below.some(isNotable);
const duration = (ms) => (ms < 1000 ? `${ms} ms` : `${number(ms / 1000)} s`);
const indented = (depth, ...children) => element("div", {}, ...Array.from({ length: depth }, () => element("i", {})), ...children);
const muted = (text) => element("span", { class: "muted" }, text);
const padded = (...cells) => HEADINGS.map((_, at) => cells[at] ?? "");

function label({ role, kind, name, actors, owner, node }) {
  if (actors !== null) return [muted(`${roleName(role)} `), named(name || kind), muted(` × ${number(actors)}`)];
  return [["task", "linked"].includes(role) ? muted(`${role} `) : "", named(name || kind), owner ? muted(` owned by ${owner}`) : "", node ? muted(` on ${node}`) : ""];
}

function rows(entry, parents, opensByDefault) {
  const { role, kind, name, actors, trouble, troubled, mailbox, handling, handling_ms, restarts, last_error, below, omitted } = entry;
  const path = [...parents, `${role}/${kind}/${name}`];
  const value = JSON.stringify(path);
  const isOpen = chosen.get(value) ?? Boolean(opensByDefault || isNotable(entry) || byId("tree-filter").value);
  const title = element(...(below.length > 0 ? ["button", { value, "aria-expanded": isOpen }] : ["p", {}]), ...label(entry));
  const state = trouble ? element("b", { class: "critical" }, trouble.replaceAll("_", " ")) : element("span", { class: "degraded" }, troubled > 0 ? `${number(troubled)} troubled` : "");
  const canRestart = actors === null && (mailbox !== null || restarts > 0);
  const own = padded(
    indented(parents.length, title),
    state,
    mailbox === null ? "" : number(mailbox),
    handling,
    handling_ms === null ? "" : duration(handling_ms),
    canRestart ? number(restarts) : "",
    last_error,
  );
  if (!isOpen) return [own];
  const more = omitted > 0 ? [padded(indented(path.length, element("p", {}, muted(`and ${number(omitted)} more`))))] : [];
  return [own, ...below.flatMap((next) => rows(next, path, next.role === "runtime")), ...more];
}

function showNodes() {
  const urgency = ({ root }) => (root ? 2 * (root.troubled > 0) + Boolean(isNotable(root)) : 4);
  nodes.sort((a, b) => urgency(b) - urgency(a) || byName(a.node, b.node));
  const first = nodes.find(({ root }) => root)?.node;
  const silent = (node, error) => padded(indented(0, element("p", {}, node)), element("b", { class: "critical" }, "no answer"), "", "", "", "", error);
  const ofNodes = nodes.flatMap(({ node, root, error }) => (root ? rows({ ...root, name: node }, [], node === first) : [silent(node, error)]));
  showTable("tree", HEADINGS, [...ofNodes, ...ofAll.flatMap((root) => rows(root, [], true))]);
  const troubled = nodes.reduce((sum, { root }) => sum + (root?.troubled ?? 0), 0);
  show("tree-note", counted(troubled, "troubled actor"));
}

async function load(request) {
  const query = new URLSearchParams({ name: byId("tree-filter").value.trim(), limit: byId("tree-limit").value });
  return JSON.parse(await request(`cluster/tree?${query}`));
}

export const tree = polled("observer", load, (found) => {
  nodes = found.nodes;
  ofAll = [found.owners, found.shards].filter(Boolean);
  showNodes();
  return Math.max(PAUSE_MS.least, PAUSE_MS.perNode * nodes.length);
});

for (const id of ["tree-filter", "tree-limit"]) byId(id).addEventListener("input", tree.reload);
byId("tree").addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (!button) return;
  chosen.set(button.value, button.getAttribute("aria-expanded") !== "true");
  showNodes();
});
