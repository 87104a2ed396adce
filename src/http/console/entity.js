// The entities that get the most messages, and one entity with its place, size, reminders and state.

import { exactly, json, text } from "./api.js";
import { byId, element, number, show, showTable } from "./dom.js";

const BUSY_MAX = 10;

/** Number of the newest choice. Responses to older ones are dropped. */
let choices = 0;

const bytes = (count) => `${number(count)} bytes`;

/** A button that shows an entity. */
export const entityButton = (kind, key) => element("button", { name: kind, value: key }, key);

export function showBusyKeys({ loads, source }) {
  byId("entities").hidden = source.kinds.length === 0;
  const keys = Object.entries(loads).flatMap(([node, load]) => (load.busy_keys ?? []).map((busy) => ({ ...busy, node })));
  keys.sort((a, b) => b.per_second - a.per_second);
  const rate = (value) => (value < 10 ? value.toFixed(1) : number(value));
  const rows = keys.slice(0, BUSY_MAX).map(({ kind, key, node, per_second }) => [entityButton(kind, key), kind, node, rate(per_second)]);
  showTable("busy", ["Key", "Kind", "Node", "Messages/s"], rows);
  show("busy-note", rows.length > 0 ? "Estimates for the last 5 to 10 seconds." : "No key stands out.");
}

function facts({ node, partition, state_bytes, item_bytes, waiting_messages, reminders, unreadable }) {
  const items = item_bytes === 0 ? "" : `, and ${item_bytes === null ? "uncounted items" : bytes(item_bytes)} in collections and events`;
  const due = reminders.map(({ name, due_unix_ms }) => element("p", {}, `${name}: ${new Date(due_unix_ms).toLocaleString()}`));
  return [
    ["Node", node ?? "–"],
    ["Partition", partition ?? "–"],
    ["Size", bytes(state_bytes) + items],
    ["Waiting messages", number(waiting_messages)],
    ["Reminders", ...(due.length > 0 ? due : ["none"])],
    ...(unreadable ? [["Unreadable", unreadable]] : []),
  ].flatMap(([term, ...values]) => [element("dt", { class: "muted" }, term), element("dd", {}, ...values)]);
}

async function showEntity(kind, key) {
  const [path, own] = [["entities", kind, key].map(encodeURIComponent).join("/"), ++choices];
  const state = text(path).then((body) => JSON.stringify(JSON.parse(body, exactly), null, 2));
  const [stored, shown] = await Promise.all([json(`state/${path}`).then(facts, () => []), state.catch((error) => error.message)]);
  if (own !== choices) return;
  show("entity-name", `${kind} ${key}`);
  show("entity-facts", ...stored);
  show("entity", shown);
  byId("entity-state").hidden = false;
  byId("entity-name").scrollIntoView({ block: "nearest" });
}

for (const table of ["busy", "results"]) {
  byId(table).addEventListener("click", ({ target }) => target.matches("button") && showEntity(target.name, target.value));
}
