// The table of jobs. Those that need attention come first.

import { byId, byName, counted, element, named, showTable, span } from "./dom.js";
import { polled, route } from "./freshness.js";

/** The state comes second and has the error, so that a phone shows both. */
const HEADINGS = ["Name", "State", "Last run", "Last success", "Next run", "Form", "Node"];
const STYLES = { failing: "critical", stopped: "critical", retrying: "degraded", undeclared: "degraded", paused: "degraded", held: "degraded" };
const PAUSE_MS = { with: 900, without: 15000 };

const urgency = ({ state }) => ["degraded", "critical"].indexOf(STYLES[state]);

function lastRun({ history, now_ms }) {
  const timeOf = (run) => run.end_ms ?? run.start_ms ?? run.due_ms;
  const run = history.toSorted((a, b) => timeOf(a) - timeOf(b)).at(-1);
  if (!run) return null;
  const time = span(now_ms - timeOf(run));
  return run.outcome === "running" ? `running for ${time}` : `${run.outcome.replaceAll("_", " ")} ${time} ago`;
}

function cells(job) {
  const { name, form, schedule, shards, state, nodes, last_success_ms, next_run_ms, last_error, now_ms } = job;
  const withoutSuccess = form === "scheduled" ? "none recorded" : null;
  return [
    named(name),
    element("div", {}, element("p", { class: STYLES[state] ?? "" }, state), last_error ?? ""),
    lastRun(job),
    last_success_ms === null ? withoutSuccess : `${span(now_ms - last_success_ms)} ago`,
    next_run_ms === null ? null : `in ${span(next_run_ms - now_ms)}`,
    schedule ?? (shards === null ? form : counted(shards, "shard")),
    nodes.length > 2 ? counted(nodes.length, "node") : nodes.join(", ") || null,
  ];
}

export const jobs = polled("jobs", route("cluster/jobs"), ({ jobs: all }) => {
  byId("jobs").hidden = all.length === 0;
  byId("panels").classList.toggle("with-jobs", all.length > 0);
  showTable("jobs-table", HEADINGS, all.toSorted((a, b) => urgency(b) - urgency(a) || byName(a.name, b.name)).map(cells));
  return all.length > 0 ? PAUSE_MS.with : PAUSE_MS.without;
});
