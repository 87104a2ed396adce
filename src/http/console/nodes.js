// The table of nodes. Those that need attention come first.

import { byId, byName, element, number, showTable } from "./dom.js";

const HEADINGS = ["Node", "State", "Role", "Zone", "Primaries", "Replicas", "Requests/s", "Waiting", "Lag", "CPU %", "Memory MB"];

export function showNodes({ cluster, map, loads, rates }) {
  const counts = new Map(cluster.nodes.map(({ name }) => [name, { primary: 0, replica: 0, joining: 0, lost: 0 }]));
  for (const [, , roles] of map ?? []) for (const [node, role] of roles) if (counts.has(node)) counts.get(node)[role] += 1;
  const filter = byId("node-filter").value.trim().toLowerCase();
  const nodes = cluster.nodes.filter(({ name, zone, state }) => [name, zone, state].join(" ").toLowerCase().includes(filter));
  nodes.sort((a, b) => (a.state === "up") - (b.state === "up") || byName(a.name, b.name));
  const rows = nodes.map(({ name, state, votes, zone }) => {
    const [{ primary, replica }, load, rate] = [counts.get(name), loads[name], rates.get(name)];
    const role = name === cluster.leader ? "leader" : votes ? "voter" : "member";
    const memory = (load?.resident_bytes ?? NaN) / 2 ** 20;
    const figures = [primary, replica, rate?.requests, load?.waiting, load?.lag, 100 * rate?.cpu, memory];
    return [name, element("span", { class: state }, state), role, zone, ...figures.map(number)];
  });
  showTable("nodes", HEADINGS, rows);
}
