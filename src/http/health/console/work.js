// The rates of background work in the whole cluster, and its backlog.

import { byId, element, number, show, showTable } from "./dom.js";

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
