// Passes each frame of the stream to the panels.

import { follow, stopFollowing } from "./api.js";
import { byId, show } from "./dom.js";
import { showHealth, showInvariants } from "./health.js";
import { showLoad } from "./load.js";
import { showMap } from "./map.js";
import { refreshBackup } from "./backup.js";
import { refreshMargin } from "./margin.js";
import { showNodes } from "./nodes.js";
import { openPlayground } from "./playground.js";
import { refreshProjections } from "./projections.js";
import { refreshSearch } from "./search.js";
import { showTimeline } from "./timeline.js";
import { refreshTop } from "./top.js";
import { refreshTree } from "./tree.js";
import { refreshJobs, showWork } from "./work.js";

/** The newest value of each part of the frames, and the rates by node. */
let state = {};

function onFrame(frame, isFirst) {
  state = { ...(isFirst ? { map: null } : state), ...frame };
  const { cluster, source, health, format } = state;
  show("cluster-name", `· cluster ${cluster.name}`);
  show("source", `seen by ${source.name} · mode ${cluster.mode} · format ${format.format ?? "none"} · snapshot ${cluster.version} · term ${cluster.term}`);
  showStatus(health.status, "");
  byId("panels").hidden = false;
  byId("login").hidden = true;
  if (frame.loads) state.rates = showLoad(state);
  if (frame.loads) showWork(state);
  showHealth(state);
  refreshJobs();
  refreshMargin();
  refreshBackup();
  showInvariants(state);
  showMap(state);
  showNodes(state);
  byId("entities").hidden = source.kinds.length === 0;
  showTimeline(frame.events, frame.now, isFirst);
  refreshTop(source.kinds);
  refreshProjections();
  refreshTree();
  refreshSearch(source.kinds, isFirst || frame.events.length > 0);
}

function onError(error) {
  if (error.status !== 401) return showStatus("disconnected", `No live data: ${error.message}. Retrying.`);
  showStatus("locked", sessionStorage.getItem("token") ? "The node does not accept this token." : "");
  sessionStorage.removeItem("token");
  byId("panels").hidden = true;
  byId("login").hidden = false;
  byId("token").focus();
}

function showStatus(status, problem) {
  show("status", status);
  show("connection", ...(problem ? [problem] : []));
  byId("status").className = `badge ${status}`;
  byId("panels").classList.toggle("stale", problem !== "");
  document.title = `${status} · ${state.cluster?.name ?? "tumen"}`;
}

function connect() {
  const onResponse = (response) => response.headers.has("x-tumen-demo") && openPlayground(connect);
  follow({ onResponse, onFrame, onError });
}

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", byId("token").value.trim());
  event.target.reset();
  connect();
});
byId("node-filter").addEventListener("input", () => showNodes(state));
// A hidden tab costs the cluster nothing, and frees one of the browser's six connections to the node.
document.addEventListener("visibilitychange", () => {
  if (!document.hidden) return connect();
  stopFollowing();
  showStatus("paused", "");
});
connect();
