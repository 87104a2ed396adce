// The table of nodes. Those that need attention come first.

import { byId, byName, element, gauge, number, showTable } from "./dom.js";

const HEADINGS = ["Node", "State", "Role", "Zone", "Primaries", "Replicas", "Full", "Requests/s", "Waiting", "Lag", "CPU %", "Memory MB", "Stored MB", "Files MB", "Free disk MB", "Cache hits %", "Labels"];
/** Number of kinds and of partitions in the table of stored data. */
const LARGEST_SHOWN = 5;

const megabytes = (bytes) => (bytes ?? NaN) / 2 ** 20;

export function showNodes({ cluster, map, loads, rates }) {
  const counts = new Map(cluster.nodes.map(({ name }) => [name, { primary: 0, replica: 0, joining: 0, lost: 0 }]));
  for (const [, , roles] of map ?? []) for (const [node, role] of roles) if (counts.has(node)) counts.get(node)[role] += 1;
  const filter = byId("node-filter").value.trim().toLowerCase();
  const nodes = cluster.nodes.filter(({ name, zone, state }) => [name, zone, state].join(" ").toLowerCase().includes(filter));
  nodes.sort((a, b) => (a.state === "up") - (b.state === "up") || byName(a.name, b.name));
  const rows = nodes.map(({ name, state, votes, zone }) => {
    const [{ primary, replica }, load, rate] = [counts.get(name), loads[name], rates.get(name)];
    const role = name === cluster.leader ? "leader" : votes ? "voter" : "member";
    const sizes = [load?.resident_bytes, load?.storage?.stored_bytes, load?.storage?.file_bytes, load?.storage?.resources.disk?.free_bytes];
    const hitRate = load?.storage?.cache_hits / (load?.storage?.cache_hits + load?.storage?.cache_misses);
    const figures = [rate?.requests, load?.waiting, load?.lag, 100 * rate?.cpu, ...sizes.map(megabytes), 100 * hitRate];
    return [name, element("span", { class: state }, state), role, zone, number(primary), number(replica), gauge(load?.fullness), ...figures.map(number), cluster.labels?.[name]?.join?.(", ")];
  });
  showTable("nodes", HEADINGS, rows);
  showStored(Object.values(loads).flatMap((load) => load.storage ?? []));
}

function showStored(storages) {
  const largest = (field, merge) => {
    const sizes = new Map();
    for (const [name, bytes] of storages.flatMap((storage) => Object.entries(storage[field]))) sizes.set(name, merge(sizes.get(name) ?? 0, bytes));
    return [...sizes].sort((a, b) => b[1] - a[1]).slice(0, LARGEST_SHOWN);
  };
  const kinds = largest("kinds", (sum, bytes) => sum + bytes).map(([name, bytes]) => [name, "kind, all replicas", number(bytes / 2 ** 10)]);
  const partitions = largest("largest_partitions", Math.max).map(([name, bytes]) => [name, "one replica", number(bytes / 2 ** 10)]);
  showTable("stored", ["Largest", "Counted", "Stored KB"], [...kinds, ...partitions]);
}
