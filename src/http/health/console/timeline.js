// Failovers, moves and other events. The events of one snapshot about many partitions become one line.

import { counted, element, number, show } from "./dom.js";
import { HISTORY_SECONDS } from "./load.js";

const LINES_MAX = 200;
const spaced = (word) => word.replaceAll("_", " ");

/** For each shown kind of event: its style and its text. A text that is a function takes the number of such events. */
const LINES = {
  node_up: ({ node, rejoined }) => ["healthy", rejoined ? `${node} is back after ${number(rejoined.away_ms / 1000)} s` : `${node} is up`],
  node_down: ({ node, reason }) => ["critical", `${node} is down (${reason})`],
  node_removed: ({ node }) => ["degraded", `${node} is no longer a member`],
  leader: ({ leader, term }) => ["primary", leader ? `${leader} leads in term ${term}` : `No leader in term ${term}`],
  partition_moved: ({ from, reason }) =>
    reason === "node_lost"
      ? ["moving", (count) => `Failover of ${counted(count, "partition")} from ${from}`]
      : ["moving", (count) => `${counted(count, "partition")} changed primary (${spaced(reason)})`],
  partition_copies: () => ["moving", (count) => `Replicas of ${counted(count, "partition")} move`],
  partition_lost: () => ["critical", (count) => `${counted(count, "partition")} lost`],
  partition_found: () => ["healthy", (count) => `${counted(count, "partition")} served again`],
  handover_finished: ({ failed, to }) => failed && ["degraded", (count) => `${counted(count, "transfer")} to ${to} failed`],
  rebalance_completed: ({ moves, took_ms }) => ["muted", `${counted(moves, "move")} completed in ${number(took_ms)} ms`],
  config_updated: ({ key, deleted }) => ["muted", `Configuration ${key} ${deleted ? "deleted" : "changed"}`],
  health: ({ node, status, was }) => !node && status !== was && [status, `The cluster is ${status}`],
};

let lines = [];

/** `now` is the time of the node that sent the events. A new connection repeats all that its node keeps. */
export function showTimeline(events, now, isFirst) {
  if (isFirst) lines = lines.filter((line) => line.at < (events[0]?.[0] ?? now));
  for (const [at, event] of events) {
    const [style, text] = LINES[event.event]?.(event) || [];
    if (!text) continue;
    const group = text.call && `${event.version} ${text(0)}`;
    const line = group && lines.find((line) => line.group === group && at - line.at < 1000);
    if (line) line.count += 1;
    else lines = [{ at, style, text, group, count: 1 }, ...lines.slice(0, LINES_MAX - 1)];
  }
  const tick = ({ at, style }) => element("path", { class: style, d: `M${HISTORY_SECONDS - 0.5 - (now - at) / 1000} 0v10` });
  // Failures are drawn last, above the events that follow them within a moment.
  show("ticks", ...lines.toSorted((a, b) => (a.style === "critical") - (b.style === "critical")).map(tick));
  const item = ({ at, style, text, count }) => {
    const date = new Date(at);
    const time = now - at < 12 * 3600e3 ? date.toLocaleTimeString() : date.toLocaleString();
    return element("li", {}, element("time", { class: "muted" }, time), element("span", { class: style }, text.call ? text(count) : text));
  };
  if (events.length > 0) show("timeline", ...lines.map(item));
}
