// A line chart over time. The plot stretches to its box, and the labels are HTML, so that they keep their size.

import { h } from "./dom.js";
import { timeOfDay } from "./format.js";

const SPAN_MIN_MS = 60_000;
const COLORS = 6;
const GRID = [1, 0.75, 0.5, 0.25, 0];

/** The lowest top of the axis that covers `highest` and gives each grid line a round number. */
function axisTop(highest) {
  const step = Math.max(highest / 4, 1);
  const magnitude = 10 ** Math.floor(Math.log10(step));
  return 4 * magnitude * [1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((factor) => factor * magnitude >= step);
}

/** Splits a line where values are missing. */
function segments(points) {
  const all = [[]];
  for (const point of points) point ? all.at(-1).push(point) : all.push([]);
  return all.filter((segment) => segment.length);
}

/**
 * `series` is a list of `[name, read]`, where `read` takes one of `points`. The legend has the values at `cursor.time`,
 * or the latest. Several charts may share a cursor.
 */
export function chart(points, series, format, cursor) {
  const end = points.at(-1).time_ms;
  const rangeMs = Math.max(end - points[0].time_ms, SPAN_MIN_MS);
  const top = axisTop(Math.max(...series.flatMap(([, read]) => points.map((point) => read(point) ?? 0))));
  const x = (point) => 100 - (100 * (end - point.time_ms)) / rangeMs;
  const selected = points.find((point) => point.time_ms >= cursor.time) ?? points.at(-1);
  const color = (position) => ({ class: `series-${position % COLORS}` });

  const plot = ([, read], position) => {
    const located = points.map((point) => Number.isFinite(read(point)) && [x(point), 100 - (100 * read(point)) / top]);
    const paths = segments(located).map((line) => [
      // More areas on top of each other would turn grey.
      series.length <= 2 && h("path.area", { d: `M${line[0][0]},100L${line.join(" ")}V100` }),
      h("path.line", { d: `M${line[0]}L${line.join(" ")}` }),
    ]);
    return h("g", color(position), paths);
  };
  const legend = ([name, read], position) =>
    h("span", h("i", color(position)), name, h("b", Number.isFinite(read(selected)) ? format(read(selected)) : "–"));
  const onpointermove = ({ clientX, currentTarget }) => {
    const { right, width } = currentTarget.getBoundingClientRect();
    cursor.move(end - (rangeMs * (right - clientX)) / width);
  };
  const frame = { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  const grid = GRID.map((level) => h("path.grid", { d: `M0,${100 * level}H100` }));
  const crosshair = cursor.time && h("path.cursor", { d: `M${x(selected)},0V100` });
  const values = GRID.map((level) => h("span", level ? format(level * top) : "0"));
  const times = (cursor.time ? [selected.time_ms] : [end - rangeMs, end - rangeMs / 2, end]).map(timeOfDay);
  return h(
    "div.chart",
    h("div.y-axis", values),
    h("svg", { ...frame, onpointermove, onpointerleave: () => cursor.move() }, grid, series.map(plot), crosshair),
    h(
      "div.x-axis",
      times.map((time) => h("span", time)),
    ),
    h("div.legend", series.map(legend)),
  );
}
