// One entity with its place, size, reminders and state.

import { exactly, json, text } from "./api.js";
import { byId, element, number, show } from "./dom.js";

/** Number of the newest choice. Responses to older ones are dropped. */
let choices = 0;

const bytes = (count) => `${number(count)} bytes`;

/** A button that shows an entity. */
export const entityButton = (kind, key) => element("button", { name: kind, value: key }, key);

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

for (const table of ["top", "results"]) {
  byId(table).addEventListener("click", ({ target }) => target.matches("button") && showEntity(target.name, target.value));
}
