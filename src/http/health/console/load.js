// Turns the nodes' totals into rates and percentiles, and draws the last two minutes.

import { showChart } from "./chart.js";
import { figure, number, show } from "./dom.js";

export const HISTORY_SECONDS = 120;

let former = new Map();
let rates = new Map();
let history = [];

const sum = (values) => values.reduce((total, value) => total + value, 0);

function duration(us) {
  if (!Number.isFinite(us)) return "–";
  return us < 1e6 ? `${Number((us / 1e3).toPrecision(2))} ms` : `${(us / 1e6).toFixed(1)} s`;
}

/** Returns the mean duration in the percentile's bucket. Interpolating in a wide bucket could exceed the longest call. */
function percentile(buckets, nodes, bounds, share) {
  let rank = share * sum(buckets);
  if (rank === 0) return NaN;
  let at = 0;
  while (at < bounds.length && rank > buckets[at]) rank -= buckets[at++];

  // An older node sends no sums.
  const low = bounds[at - 1] ?? 0;
  const mean = sum(nodes.map((node) => node.sums?.[at] ?? low * node.buckets[at])) / buckets[at];
  return Math.min(Math.max(mean, low), bounds[at] ?? Infinity);
}

function ratesOf(name, load) {
  const before = former.get(name);
  // A restarted node counts from zero.
  if (before?.boot !== load.boot) return undefined;
  const seconds = load.seconds - before.seconds;
  if (seconds <= 0) return rates.get(name);
  const rate = (field) => (load[field] - before[field]) / seconds;
  const buckets = load.buckets.map((count, at) => (count - before.buckets[at]) / seconds);
  const sums = load.bucket_sums_us?.map((us, at) => (us - before.bucket_sums_us[at]) / seconds);
  return { buckets, sums, errors: rate("errors"), requests: rate("requests"), cpu: rate("cpu_seconds") };
}

/** Returns the rates by node. */
export function showLoad({ loads, source }) {
  rates = new Map(Object.entries(loads).map(([name, load]) => [name, ratesOf(name, load)]).filter(([, found]) => found));
  former = new Map(Object.entries(loads));
  const all = [...rates.values()];
  const buckets = [...source.bounds_us, Infinity].map((_, at) => sum(all.map((node) => node.buckets[at])));
  const [p50, p90, p99] = [0.5, 0.9, 0.99].map((share) => percentile(buckets, all, source.bounds_us, share));
  const [calls, errors] = all.length > 0 ? [sum(buckets), sum(all.map((node) => node.errors))] : [NaN, NaN];
  const at = performance.now() / 1000;
  history = [...history.filter((sample) => at - sample.at < HISTORY_SECONDS), { at, calls, errors: errors || NaN, p50, p99 }];
  show("rate", figure(number(calls), "in all", "primary"), figure(number(errors), "failed", errors > 0 ? "critical" : ""));
  show("latency", figure(duration(p50), "p50", "primary"), figure(duration(p90), "p90"), figure(duration(p99), "p99", "moving"));
  showChart("rate", history, { calls: "primary", errors: "critical" }, number);
  showChart("latency", history, { p99: "moving", p50: "primary" }, duration);
  return rates;
}
