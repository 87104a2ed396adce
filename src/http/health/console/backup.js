// The age of the last complete backup. It changes slowly, so it is no part of the frames.

import { byId, show, span } from "./dom.js";
import { polled, route } from "./freshness.js";

const PAUSE_MS = 10_000;

export const backup = polled("backups", route("backup/last"), ({ age_ms = null }) => {
  byId("backups").hidden = age_ms === null;
  show("backup", `The last complete backup is ${span(age_ms)} old.`);
  return PAUSE_MS;
});
