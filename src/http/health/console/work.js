// The jobs, the rates of background work in the whole cluster, and its backlog.

import { json } from "./api.js";
import { byId, counted, element, number, show, showTable } from "./dom.js";

const HEADINGS = ["Work", "Kind", "Method", "Succeeded/s", "Failed/s", "Rejected/s", "Failed in all"];
const COUNTS = ["successes", "failures", "rejections"];

let former = {};

const idOf = ({ work, kind, method }) => JSON.stringify([work, kind, method]);

/** Adds the rates of one node to `rows`. An older node reports no work, and a restarted one counts from zero. */
function addRates(rows, load, before) {
  const seconds = before?.boot === load.boot ? load.seconds - before.seconds : 0;
  const earlier = new Map((before?.work ?? []).map((totals) => [idOf(totals), totals]));
  for (const totals of load.work ?? []) {
    const id = idOf(totals);
    const row = rows.get(id) ?? { ...totals, successes: 0, failures: 0, rejections: 0, failed: 0 };
    for (const count of seconds > 0 ? COUNTS : []) row[count] += (totals[count] - (earlier.get(id)?.[count] ?? 0)) / seconds;
    row.failed += totals.failures;
    rows.set(id, row);
  }
}

const cells = ({ work, kind, method, successes, failures, rejections, failed }) => [
  work,
  kind,
  method,
  successes.toFixed(1),
  element("span", { class: failures > 0 ? "critical" : "" }, failures.toFixed(1)),
  rejections.toFixed(1),
  number(failed),
];

export function showWork({ loads }) {
  const rows = new Map();
  for (const [name, load] of Object.entries(loads)) addRates(rows, load, former[name]);
  former = loads;

  const total = (field) => Object.values(loads).reduce((sum, load) => sum + (load.backlog?.[field] ?? 0), 0);
  byId("work").hidden = rows.size === 0 && total("waiting") === 0;
  const backlog = `${number(total("waiting"))} waiting, ${number(total("failing"))} failing, ${number(total("dead"))} dead`;
  show("work-note", `Sent messages, effects and projections: ${backlog}`);
  showTable("work-table", HEADINGS, [...rows.keys()].sort().map((id) => cells(rows.get(id))));
}

const JOB_HEADINGS = ["Name", "Form", "State", "Node", "Last success", "Next run", "Last error"];
const JOB_STYLES = { failing: "critical", stopped: "critical", retrying: "degraded", undeclared: "degraded", paused: "degraded", held: "degraded" };
const JOBS_PAUSE_MS = { with: 900, without: 15000 };

let jobsAt = 0;

function span(ms) {
  const seconds = Math.floor(Math.max(ms, 0) / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

function jobCells({ name, form, schedule, shards, state, nodes, last_success_ms, next_run_ms, last_error, now_ms }) {
  const withoutSuccess = form === "scheduled" ? "none recorded" : null;
  return [
    name,
    schedule ?? (shards === null ? form : counted(shards, "shard")),
    element("span", { class: JOB_STYLES[state] ?? "" }, state),
    nodes.length > 2 ? counted(nodes.length, "node") : nodes.join(", ") || null,
    last_success_ms === null ? withoutSuccess : `${span(now_ms - last_success_ms)} ago`,
    next_run_ms === null ? null : `in ${span(next_run_ms - now_ms)}`,
    last_error,
  ];
}

export async function refreshJobs() {
  if (performance.now() < jobsAt) return;
  jobsAt = Infinity;
  const { jobs, error } = await json("cluster/jobs").catch((error) => ({ error }));
  jobsAt = performance.now() + (jobs?.length === 0 ? JOBS_PAUSE_MS.without : JOBS_PAUSE_MS.with);

  show("jobs-note", ...(error ? [`Not up to date: ${error.message}.`] : []));
  if (!jobs) return;
  byId("jobs").hidden = jobs.length === 0;
  byId("panels").classList.toggle("with-jobs", jobs.length > 0);
  showTable("jobs-table", JOB_HEADINGS, jobs.map(jobCells));
}
