// Bar and line charts over time, with linear axes from zero and a legend.

import { html, svg } from "./dom.js";
import { DAY, HOUR, MINUTE, formatTime, isUtc } from "./format.js";

const HEIGHT = 190;
const MARGIN = { top: 10, right: 18, bottom: 24, left: 58 };
const TICK_SPACING_PX = 70;
const TIME_STEPS = [5, 10, 15, 30].map((it) => it * MINUTE).concat([1, 2, 3, 6, 12].map((it) => it * HOUR));
const DAY_STEPS = [1, 2, 5, 10, 30, 60, 120].map((it) => it * DAY);

/**
 * @typedef {{label: string, color: "first" | "second" | "late"}} Series
 * @typedef {{fromMs: number, toMs: number, values: (number | null)[], label: string, href?: string}} Point
 * @typedef {{x: (atMs: number) => number, y: (value: number) => number}} Scale
 * @typedef {object} Chart
 * @property {string} label What the vertical axis measures.
 * @property {number} width
 * @property {number} fromMs
 * @property {number} toMs
 * @property {Series[]} series
 * @property {Point[]} points
 * @property {(value: number) => string} format
 * @property {number[]} [units] The values in whose multiples the axis may count, ascending.
 */

/** A round step, of which at most four reach `max`. @param {number} max @param {number[]} units */
function valueStep(max, units) {
  const unit = units.filter((it) => it <= max / 4).at(-1) ?? 1;
  const rough = Math.max(1, max / 4 / unit);
  const power = 10 ** Math.floor(Math.log10(rough));
  return unit * power * ([1, 2, 5].find((it) => it * power >= rough) ?? 10);
}

/** @param {Chart} chart @param {Scale} scale */
function timeTicks({ fromMs, toMs, width }, { x }) {
  const shortest = ((toMs - fromMs) * TICK_SPACING_PX) / (width - MARGIN.left - MARGIN.right);
  const step = [...TIME_STEPS, ...DAY_STEPS].find((it) => it >= shortest) ?? 180 * DAY;
  const offset = isUtc() ? 0 : new Date(fromMs).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = Math.ceil((fromMs - offset) / step) * step + offset; at <= toMs; at += step) {
    // Noon, because daylight saving may move midnight to the day before.
    const label = step >= DAY ? formatTime(at + DAY / 2).slice(5, 10) : formatTime(at).slice(11, 16);
    const bottom = HEIGHT - MARGIN.bottom;
    ticks.push(svg("line", { class: "axis", x1: x(at), x2: x(at), y1: bottom, y2: bottom + 4 }));
    ticks.push(svg("text", { class: "time-tick", x: x(at), y: HEIGHT - 6, "text-anchor": "middle" }, label));
  }
  return ticks;
}

/** @param {Chart} chart @param {number} max @param {(scale: Scale) => Node[]} draw */
function frame(chart, max, draw) {
  const { width, fromMs, toMs } = chart;
  const step = valueStep(max, chart.units ?? []);
  const steps = Math.max(1, Math.ceil(max / step));
  /** @type {Scale} */
  const scale = {
    x: (atMs) => MARGIN.left + ((atMs - fromMs) / (toMs - fromMs)) * (width - MARGIN.left - MARGIN.right),
    y: (value) => HEIGHT - MARGIN.bottom - (value / (steps * step)) * (HEIGHT - MARGIN.top - MARGIN.bottom),
  };
  const grid = Array.from({ length: steps + 1 }, (_, index) => index * step).flatMap((value) => {
    const y = scale.y(value);
    const label = value === 0 ? "0" : chart.format(value);
    return [
      svg("line", { class: value === 0 ? "axis" : "grid", x1: MARGIN.left, x2: width - MARGIN.right, y1: y, y2: y }),
      svg("text", { class: "value-tick", x: MARGIN.left - 6, y: y + 4, "text-anchor": "end" }, label),
    ];
  });
  const legend = chart.series.map((it) => html("span", { class: "key" }, html("i", { class: it.color }), it.label));
  const attributes = { viewBox: `0 0 ${width} ${HEIGHT}`, role: "group", "aria-label": chart.label };
  return html(
    "figure",
    {},
    html("figcaption", {}, html("strong", {}, chart.label), ...legend),
    svg("svg", attributes, ...grid, ...timeTicks(chart, scale), ...draw(scale)),
  );
}

/** The full-height area of a point, which shows its values on hover. @param {Point} point @param {Scale} scale */
function hoverArea({ fromMs, toMs, label }, { x }) {
  const area = { x: x(fromMs), width: x(toMs) - x(fromMs), y: MARGIN.top, height: HEIGHT - MARGIN.top - MARGIN.bottom };
  return svg("rect", { class: "hover", ...area }, svg("title", {}, label));
}

/** Stacks the series. A bar with an `href` is a link. @param {Chart} chart */
export function barChart(chart) {
  const total = (/** @type {Point} */ point) => point.values.map(Number).reduce((sum, it) => sum + it, 0);
  return frame(chart, Math.max(0, ...chart.points.map(total)), (scale) =>
    chart.points.map((point) => {
      const [x, width] = [scale.x(point.fromMs), Math.max(1, scale.x(point.toMs) - scale.x(point.fromMs) - 1)];
      let y = scale.y(0);
      const parts = point.values.map((value, index) => {
        // One message must be visible beside a million.
        const height = value ? Math.max(2, scale.y(0) - scale.y(value)) : 0;
        y -= height;
        return height > 0 && svg("rect", { class: chart.series[index]?.color, x, y, width, height });
      });
      if (!point.href) return hoverArea(point, scale);
      return svg("a", { href: point.href, "aria-label": point.label }, ...parts, hoverArea(point, scale));
    }),
  );
}

/** A line has a gap where a value or a point is missing. @param {Chart} chart */
export function lineChart(chart) {
  const { points } = chart;
  return frame(chart, Math.max(0, ...points.flatMap((it) => it.values.map(Number))), (scale) => {
    const lines = chart.series.map(({ color }, index) => {
      const segments = points.map((point, at) => {
        const [value, previous] = [point.values[index], points[at - 1]];
        if (typeof value !== "number") return "";
        const isConnected = previous?.toMs === point.fromMs && previous.values[index] !== null;
        return `${isConnected ? "L" : "M"}${scale.x((point.fromMs + point.toMs) / 2)} ${scale.y(value)}h0.01`;
      });
      return svg("path", { class: color, d: segments.join("") });
    });
    return [...lines, ...points.map((point) => hoverArea(point, scale))];
  });
}
