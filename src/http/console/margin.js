// What the cluster can lose. The leader answers that, so it is no part of the frames.

import { json } from "./api.js";
import { byId, show } from "./dom.js";

const PAUSE_MS = 1900;

let nextAt = 0;

export async function refreshMargin() {
  if (performance.now() < nextAt) return;
  nextAt = Infinity;
  const margin = await json("cluster/margin").catch(() => null);
  nextAt = performance.now() + PAUSE_MS;

  const text = margin?.shortfall?.message ?? margin?.message ?? "unknown";
  show("margin", `Margin: ${[text, ...(margin?.zone_mistakes ?? [])].join("; ")}.`);
  byId("margin").className = margin?.shortfall ? "degraded" : "muted";
}
