// The age of the last complete backup. It changes slowly, so it is no part of the frames.

import { json } from "./api.js";
import { byId, show } from "./dom.js";

const PAUSE_MS = 10_000;
const UNITS = [
  ["days", 86_400_000],
  ["hours", 3_600_000],
  ["minutes", 60_000],
];

let nextAt = 0;

export async function refreshBackup() {
  if (performance.now() < nextAt) return;
  nextAt = Infinity;
  const last = await json("backup/last").catch(() => null);
  nextAt = performance.now() + PAUSE_MS;

  const ageMs = last?.age_ms ?? null;
  byId("backup").hidden = ageMs === null;
  if (ageMs !== null) show("backup", `The last complete backup is ${age(ageMs)} old.`);
}

function age(ms) {
  const unit = UNITS.find(([, length]) => ms >= 2 * length);
  return unit ? `${Math.floor(ms / unit[1])} ${unit[0]}` : "less than 2 minutes";
}
