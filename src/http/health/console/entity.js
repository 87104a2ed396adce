// One entity with its place, size, reminders and state.

import { exactly } from "./api.js";
import { byId, element, named, number, show } from "./dom.js";
import { polled } from "./freshness.js";

const PAUSE_MS = 1900;

/** The path of the entity that is shown. */
let chosen;

const bytes = (count) => `${number(count)} bytes`;

/** A button that shows an entity. */
export const entityButton = (kind, key) => element("button", { name: kind, value: key }, named(key));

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

/** An entity that is deleted or unreadable has an error as its state. Other errors make the panel outdated. */
async function load(request) {
  const stored = request(`state/${chosen}`).then((body) => facts(JSON.parse(body)));
  const state = request(chosen).then((body) => JSON.stringify(JSON.parse(body, exactly), null, 2));
  const orIfAnswered = (value) => (error) => (error.status < 502 ? value(error) : Promise.reject(error));
  return Promise.all([stored.catch(orIfAnswered(() => [])), state.catch(orIfAnswered((error) => error.message))]);
}

const entity = polled("entity-panel", load, ([stored, state]) => {
  show("entity-facts", ...stored);
  show("entity", state);
  byId("entity-state").hidden = false;
  return PAUSE_MS;
});

export const refreshEntity = () => chosen && entity.refresh();

function choose(kind, key) {
  chosen = ["entities", kind, key].map(encodeURIComponent).join("/");
  show("entity-name", `${kind} ${key}`);
  show("entity-facts");
  show("entity");
  byId("entity-name").scrollIntoView({ block: "nearest" });
  entity.reload();
}

for (const table of ["top", "results"]) {
  byId(table).addEventListener("click", ({ target }) => {
    const button = target.closest("button");
    if (button) choose(button.name, button.value);
  });
}
