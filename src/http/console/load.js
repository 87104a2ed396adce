// Turns the nodes' totals into rates and percentiles, and draws the last two minutes.

import { element, figure, number, show } from "./dom.js";

export const HISTORY_SECONDS = 120;
/** A longer time between two samples is a gap in the charts. */
const GAP_SECONDS = 5;

let former = new Map();
let rates = new Map();
let history = [];

const sum = (values) => values.reduce((total, value) => total + value, 0);

function duration(us) {
  if (!Number.isFinite(us)) return "–";
  return us < 1e6 ? `${Number((us / 1e3).toPrecision(2))} ms` : `${(us / 1e6).toFixed(1)} s`;
}

/** Interpolates within a bucket, as Prometheus does. Beyond the last bound it returns that bound. */
function percentile(buckets, bounds, share) {
  let rank = share * sum(buckets);
  if (rank === 0) return NaN;
  for (const [at, high] of bounds.entries()) {
    const low = bounds[at - 1] ?? 0;
    if (rank <= buckets[at]) return low + ((high - low) * rank) / buckets[at];
    rank -= buckets[at];
  }
  return bounds.at(-1);
}

function ratesOf(name, load) {
  const before = former.get(name);
  // A restarted node counts from zero.
  if (before?.boot !== load.boot) return undefined;
  const seconds = load.seconds - before.seconds;
  if (seconds <= 0) return rates.get(name);
  const rate = (field) => (load[field] - before[field]) / seconds;
  const buckets = load.buckets.map((count, at) => (count - before.buckets[at]) / seconds);
  return { buckets, errors: rate("errors"), requests: rate("requests"), cpu: rate("cpu_seconds") };
}

/** `series` maps fields of the samples to styles. */
function showChart(name, series, format) {
  const most = Math.max(0, ...history.flatMap((sample) => Object.keys(series).map((field) => sample[field] || 0)));
  // The axis grows with the history.
  const seconds = Math.max(GAP_SECONDS, history.at(-1).at - history[0].at);
  const line = (field) =>
    history.map((sample, at) => {
      if (!Number.isFinite(sample[field])) return "";
      const point = `${120 * (1 - (history.at(-1).at - sample.at) / seconds)} ${98 - (96 * sample[field]) / (most || 1)}`;
      const continues = Number.isFinite(history[at - 1]?.[field]) && sample.at - history[at - 1].at < GAP_SECONDS;
      return continues ? `L${point}` : `M${point}h0`;
    });
  show(`${name}-chart`, ...Object.entries(series).map(([field, style]) => element("path", { class: style, d: line(field).join("") })));
  show(`${name}-scale`, most > 0 ? `highest in the last ${number(seconds)} s: ${format(most)}` : "no calls seen");
}

/** Returns the rates by node. */
export function showLoad({ loads, source }) {
  rates = new Map(Object.entries(loads).map(([name, load]) => [name, ratesOf(name, load)]).filter(([, found]) => found));
  former = new Map(Object.entries(loads));
  const all = [...rates.values()];
  const buckets = [...source.bounds_us, Infinity].map((_, at) => sum(all.map((node) => node.buckets[at])));
  const [p50, p90, p99] = [0.5, 0.9, 0.99].map((share) => percentile(buckets, source.bounds_us, share));
  const [calls, errors] = all.length > 0 ? [sum(buckets), sum(all.map((node) => node.errors))] : [NaN, NaN];
  const at = performance.now() / 1000;
  history = [...history.filter((sample) => at - sample.at < HISTORY_SECONDS), { at, calls, errors: errors || NaN, p50, p99 }];
  show("rate", figure(number(calls), "in all", "primary"), figure(number(errors), "failed", errors > 0 ? "critical" : ""));
  show("latency", figure(duration(p50), "p50", "primary"), figure(duration(p90), "p90"), figure(duration(p99), "p99", "moving"));
  showChart("rate", { calls: "primary", errors: "critical" }, number);
  showChart("latency", { p99: "moving", p50: "primary" }, duration);
  return rates;
}
