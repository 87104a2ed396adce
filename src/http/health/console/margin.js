// What the cluster can lose. The leader answers that, so it is no part of the frames.

import { json } from "./api.js";
import { byId, element, show } from "./dom.js";

const PAUSE_MS = 1900;
const LAST_FAILURE = "One more failure would stop the cluster, or a part of it.";

let nextAt = 0;

export async function refreshMargin() {
  if (performance.now() < nextAt) return;
  nextAt = Infinity;
  const margin = await json("cluster/margin").catch(() => null);
  nextAt = performance.now() + PAUSE_MS;

  const mistakes = margin?.zone_mistakes ?? [];
  if (margin?.shortfall && margin.survives.nodes === 0) {
    // The message gives its reason after the first colon.
    const reason = margin.message.slice(margin.message.indexOf(":") + 1).trim();
    const details = element("span", { class: "muted" }, `Reason: ${[reason, ...mistakes].join("; ")}.`);
    show("margin", element("b", {}, LAST_FAILURE), element("br", {}), details);
  } else {
    show("margin", `Margin: ${[margin?.shortfall?.message ?? margin?.message ?? "unknown", ...mistakes].join("; ")}.`);
  }
  byId("margin").className = margin?.shortfall ? "degraded" : "muted";
}
