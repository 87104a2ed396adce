// How far the projections are behind. Every partition answers each request, so it is no part of the frames.

import { byId, element, number, showTable } from "./dom.js";
import { polled, route } from "./freshness.js";

const HEADINGS = ["Projection", "Lag s", "Entities waiting", "Failing", "Partitions started"];
const PAUSE_MS = { with: 2900, without: 15000 };

const row = ({ name, lag_ms, waiting, failing, started, partitions, reason }) => [
  name,
  (lag_ms / 1000).toFixed(1),
  number(waiting),
  element("span", { class: failing > 0 ? "critical" : "" }, number(failing)),
  `${number(started)} of ${number(partitions)}${reason ? `: ${reason}` : ""}`,
];

export const projections = polled("projections", route("cluster/projections"), ({ projections: all }) => {
  byId("projections").hidden = all.length === 0;
  showTable("projections-table", HEADINGS, all.map(row));
  return all.length > 0 ? PAUSE_MS.with : PAUSE_MS.without;
});
