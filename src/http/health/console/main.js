// Passes each frame of the stream to the panels.

import { follow, needsLogin, stopFollowing } from "./api.js";
import { backup } from "./backup.js";
import { byId, show } from "./dom.js";
import { refreshEntity } from "./entity.js";
import { markAllStale, markReceived } from "./freshness.js";
import { showHealth, showInvariants } from "./health.js";
import { jobs } from "./jobs.js";
import { showLoad } from "./load.js";
import { showMap } from "./map.js";
import { margin } from "./margin.js";
import { showNodes } from "./nodes.js";
import { openPlayground } from "./playground.js";
import { projections } from "./projections.js";
import { refreshSearch } from "./search.js";
import { showTimeline } from "./timeline.js";
import { refreshTop } from "./top.js";
import { tree } from "./tree.js";
import { showWork } from "./work.js";

/** The newest value of each part of the frames, and the rates by node. */
let state = {};

/** The snapshot may be older than a node's failure, so a node is up only if it has sent its report. */
function withReports(cluster, loads) {
  const stateOf = ({ name, state }) => (!["up", "unheard"].includes(state) ? state : loads[name] ? "up" : "unheard");
  if (cluster.nodes.every((node) => stateOf(node) === node.state)) return cluster;
  return { ...cluster, nodes: cluster.nodes.map((node) => ({ ...node, state: stateOf(node) })) };
}

function onFrame(frame, isFirst) {
  state = { ...(isFirst ? { map: null } : state), ...frame };
  if (frame.cluster || frame.loads) state.cluster = withReports(frame.cluster ?? state.cluster, state.loads);
  const { cluster, source, health, format, caveat } = state;
  show("cluster-name", `· cluster ${cluster.name}`);
  show("source", `seen by ${source.name} · mode ${cluster.mode} · format ${format.format ?? "none"} · snapshot ${cluster.version} · term ${cluster.term}`);
  const lacksReports = cluster.nodes.some(({ state }) => state === "unheard");
  showStatus(health.status === "healthy" && (lacksReports || caveat) ? "unknown" : health.status, "");
  byId("panels").hidden = false;
  byId("login").hidden = true;
  if (frame.loads) state.rates = showLoad(state);
  if (frame.loads) showWork(state);
  showHealth(state);
  showInvariants(state);
  showMap(state);
  showNodes(state);
  byId("entities").hidden = source.kinds.length === 0;
  showTimeline(frame.events, frame.now, isFirst);
  for (const { id } of document.querySelectorAll(".streamed")) markReceived(id, caveat);
  // The health of a node that is cut off says just that, and is current.
  markReceived("health", health.status === "healthy" && caveat);

  for (const panel of [jobs, margin, backup, projections, tree]) panel.refresh();
  refreshTop(source.kinds);
  refreshEntity();
  refreshSearch(source.kinds, isFirst || frame.events.length > 0);
}

function onError(error) {
  markAllStale(`the page has lost its node (${error.message})`);
  if (!needsLogin(error)) return showStatus("disconnected", `No live data: ${error.message}. Retrying.`);
  showStatus("locked", sessionStorage.getItem("token") || error.status === 403 ? `The node does not accept this token: ${error.message}` : "");
  sessionStorage.removeItem("token");
  byId("panels").hidden = true;
  byId("login").hidden = false;
  byId("token").focus();
}

function showStatus(status, problem) {
  show("status", status);
  show("connection", ...(problem ? [problem] : []));
  byId("status").className = `badge ${status}`;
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
  markAllStale("the tab was hidden");
  showStatus("paused", "");
});
connect();
