// A chart of lines over time, with its axes. The labels are HTML, because the drawing is stretched to its panel.

import { element, number, show } from "./dom.js";

/** A longer time between two samples is a gap in the lines. */
const GAP_SECONDS = 5;
/** The axis of time grows with the history, in these steps. */
const STEP_SECONDS = 20;

/** Returns the least of 2, 4, 6, 8, 10, 20, 40, .. that is at least `value`. Its half is a whole number. */
function roundedUp(value) {
  const step = 2 * 10 ** Math.max(0, Math.ceil(Math.log10(value)) - 1);
  return step * Math.max(1, Math.ceil(value / step));
}

/** `series` maps fields of the samples to styles. `format` writes a value with its unit. */
export function showChart(name, history, series, format) {
  const most = Math.max(0, ...history.flatMap((sample) => Object.keys(series).map((field) => sample[field] || 0)));
  const [top, now] = [roundedUp(most), history.at(-1).at];
  const seconds = STEP_SECONDS * Math.max(1, Math.ceil((now - history[0].at) / STEP_SECONDS));
  const line = (field) =>
    history.map((sample, at) => {
      if (!Number.isFinite(sample[field])) return "";
      const point = `${120 * (1 - (now - sample.at) / seconds)} ${100 * (1 - sample[field] / top)}`;
      const continues = Number.isFinite(history[at - 1]?.[field]) && sample.at - history[at - 1].at < GAP_SECONDS;
      return continues ? `L${point}` : `M${point}h0`;
    });
  const axis = (style, labels) => element("div", { class: `${style} muted` }, ...labels.map((label) => element("span", {}, label)));
  const drawing = element(
    "svg",
    { viewBox: "0 0 120 100", preserveAspectRatio: "none" },
    element("path", { class: "grid", d: "M0 0H120M0 50H120M0 100H120M0 0V100M60 0V100M120 0V100" }),
    ...Object.entries(series).map(([field, style]) => element("path", { class: style, d: line(field).join("") })),
  );
  const values = most > 0 ? [format(top), format(top / 2), "0"] : ["", "", "0"];
  show(`${name}-chart`, axis("values", values), drawing, axis("times", [`${seconds} s ago`, `${seconds / 2} s ago`, "now"]));
  show(`${name}-scale`, most > 0 ? `highest in the last ${number(now - history[0].at)} s: ${format(most)}` : "no calls seen");
}
