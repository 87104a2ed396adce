// How far the projections are behind. Every partition answers each request, so it is no part of the frames.

import { json } from "./api.js";
import { byId, element, number, show, showTable } from "./dom.js";

const HEADINGS = ["Projection", "Lag s", "Entities waiting", "Failing", "Partitions started"];
const PAUSE_MS = { with: 2900, without: 15000 };

let nextAt = 0;

const row = ({ name, lag_ms, waiting, failing, started, partitions, reason }) => [
  name,
  (lag_ms / 1000).toFixed(1),
  number(waiting),
  element("span", { class: failing > 0 ? "critical" : "" }, number(failing)),
  `${number(started)} of ${number(partitions)}${reason ? `: ${reason}` : ""}`,
];

export async function refreshProjections() {
  if (performance.now() < nextAt) return;
  nextAt = Infinity;
  const { projections, error } = await json("cluster/projections").catch((error) => ({ error }));
  nextAt = performance.now() + (projections?.length === 0 ? PAUSE_MS.without : PAUSE_MS.with);

  show("projections-note", ...(error ? [`Not up to date: ${error.message}.`] : []));
  if (!projections) return;
  byId("projections").hidden = projections.length === 0;
  showTable("projections-table", HEADINGS, projections.map(row));
}
