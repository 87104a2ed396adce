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

  const text = margin?.shortfall?.message ?? margin?.message ?? "unknown";
  const details = `Margin: ${[text, ...(margin?.zone_mistakes ?? [])].join("; ")}.`;
  if (margin?.shortfall && margin.survives.nodes === 0) {
    show("margin", element("b", {}, LAST_FAILURE), element("br", {}), element("span", { class: "muted" }, details));
  } else {
    show("margin", details);
  }
  byId("margin").className = margin?.shortfall ? "degraded" : "muted";
}
