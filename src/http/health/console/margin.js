// What the cluster can lose. The leader answers that, so it is no part of the frames.

import { byId, element, show } from "./dom.js";
import { polled, route } from "./freshness.js";

const PAUSE_MS = 1900;
const LAST_FAILURE = "One more failure would stop the cluster, or a part of it.";

function showMargin(margin) {
  const mistakes = margin.zone_mistakes ?? [];
  if (margin.shortfall && margin.survives.nodes === 0) {
    // The message gives its reason after the first colon.
    const reason = margin.message.slice(margin.message.indexOf(":") + 1).trim();
    const details = element("span", { class: "muted" }, `Reason: ${[reason, ...mistakes].join("; ")}.`);
    show("margin", element("b", {}, LAST_FAILURE), element("br", {}), details);
  } else {
    show("margin", `Margin: ${[margin.shortfall?.message ?? margin.message, ...mistakes].join("; ")}.`);
  }
  byId("margin").className = margin.shortfall ? "degraded" : "muted";
  return PAUSE_MS;
}

export const margin = polled("margins", route("cluster/margin"), showMargin);
