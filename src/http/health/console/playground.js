// The buttons of `tumen demo`. A node's own page has none.

import { json } from "./api.js";
import { openBank } from "./bank.js";
import { byId, element, show } from "./dom.js";

/** Label of each button of a node, and its effect. */
const ACTIONS = {
  kill: ["Kill", "Its process is gone. If a majority of the nodes is left, replicas take over immediately."],
  freeze: ["Freeze", "It may wake up, so the majority waits for its lease to expire before replicas take over."],
  "cut-off": ["Cut off", "It cannot reach any other node, and stops serving when its lease expires."],
  drain: ["Drain", "It hands its partitions over without a failed call."],
  heal: ["Heal", "It catches up and gets its share back."],
};

/** The effect of each button of the actors. */
const ACTOR_ACTIONS = {
  "crash-loop": "The loop of one reader panics. Its worker restarts, and spawns a new loop.",
  "crash-singleton": "The singleton reporter panics. The cluster starts it again.",
  "hang-singleton": "The singleton reporter hangs. It is stuck after 3 s, and restarted after 20 s.",
};

async function breakActor({ target }) {
  if (!target.matches("button")) return;
  show("actor-result", await json(`demo?action=${target.name}`, "POST").then(() => ACTOR_ACTIONS[target.name], (error) => error.message));
}

function showButtons({ nodes, has_load }) {
  const group = ({ name, fault }) => {
    // A disabled button would lose the focus.
    const button = ([action, [label]]) => {
      const isOff = (action === "heal") === (fault === null);
      return element("button", { name: action, value: name, "aria-label": `${label} ${name}`, "aria-disabled": isOff }, label);
    };
    const state = element("span", { class: fault ? "critical" : "muted" }, fault?.replace("-", " ") ?? "running");
    return element("div", {}, element("p", {}, element("b", {}, name), " ", state), ...Object.entries(ACTIONS).map(button));
  };
  show("faults", ...nodes.map(group));
  show("toggle-load", has_load ? "Stop load" : "Start load");
  byId("toggle-load").name = has_load ? "stop-load" : "start-load";
  byId("add-node").name = "add";
  byId("playground").hidden = byId("panels").hidden = false;
}

/** `reconnect` runs after each fault, because it may have hit the node whose stream the page follows. */
export function openPlayground(reconnect) {
  const showError = (error) => show("action-result", error.message);
  json("demo").then(showButtons, showError);
  openBank();
  byId("actor-faults").hidden = false;
  byId("actor-faults").onclick = breakActor;
  byId("playground").onclick = async ({ target }) => {
    if (!target.matches("button:not([aria-disabled=true])")) return;
    const { name: action, value: node } = target;
    try {
      showButtons(await json(`demo?${new URLSearchParams({ action, node })}`, "POST"));
      if (node) show("action-result", `${node}: ${ACTIONS[action][1]}`);
      if (node && action !== "heal") reconnect();
    } catch (error) {
      showError(error);
    }
  };
}
