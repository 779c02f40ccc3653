// The start page: overrides, the last hour and the forecast.

/** @import {Bar, Responses, View} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { access, get } from "./api.js";
import { barChart, lineChart } from "./chart.js";
import { dim, field, html, select } from "./dom.js";
import { HOUR, SECOND, UNITS, formatCompact, formatDuration, formatNumber, formatTime } from "./format.js";
import { labeled, messageCount, sentenceGap, t } from "./i18n.js";
import { overridesPanel } from "./overrides.js";
import { Panel } from "./panel.js";
import { href } from "./route.js";

/** @type {{name: string, label: Text, step: string, count: number}[]} */
const RANGES = [
  { name: "hour", label: "Next hour", step: "1m", count: 60 },
  { name: "day", label: "Next 24 hours", step: "30m", count: 48 },
  { name: "month", label: "Next 30 days", step: "1d", count: 30 },
  { name: "year", label: "Next 12 months", step: "7d", count: 54 },
];
const SIDE_BY_SIDE_PX = 800;

/** The width inside a section. @param {HTMLElement} section */
const innerWidth = (section) => Math.max(240, section.querySelector(".body")?.clientWidth ?? 0);

/** In the largest unit that divides it. @param {number} ms */
function formatTick(ms) {
  const { text, size } = UNITS.filter((it) => ms % it.size === 0).at(-1) ?? UNITS[0];
  return ms < SECOND ? formatDuration(ms) : t(text, { n: ms / size });
}

/** @param {Responses["activity"]} activity @param {number} fullWidth */
function activityCharts({ stepMs, intervals }, fullWidth) {
  const last = intervals.at(-1);
  if (!last) return [dim(t("No samples yet. The proxy keeps them in memory from its start."))];
  const isSplit = fullWidth >= SIDE_BY_SIDE_PX;
  const toMs = last.fromMs + stepMs;
  const axes = { width: isSplit ? fullWidth / 2 - 8 : fullWidth, fromMs: toMs - HOUR, toMs };
  /**
   * @param {[Text, import("./chart.js").Series["color"], Exclude<keyof typeof last, "fromMs">][]} lines
   * @param {(value: number) => string} format
   */
  const data = (lines, format) => {
    const describe = (/** @type {typeof last} */ interval) =>
      lines.map(([label, , key]) => labeled(t(label), interval[key] === null ? "–" : format(interval[key])));
    const points = intervals.map((it) => ({
      fromMs: it.fromMs,
      toMs: it.fromMs + stepMs,
      values: lines.map(([, , key]) => it[key]),
      label: [formatTime(it.fromMs), ...describe(it)].join("\n"),
    }));
    const series = lines.map(([, color], index) => ({ color, label: describe(last)[index] ?? "" }));
    return { ...axes, series, points: points.filter((it) => it.fromMs >= axes.fromMs) };
  };
  const rates = data(
    [
      ["Accepted", "first", "producedPerSecond"],
      ["Delivered", "second", "deliveredPerSecond"],
    ],
    formatNumber,
  );
  const lateness = data(
    [
      ["Delivered, p99", "first", "latenessP99Ms"],
      ["Oldest waiting", "late", "oldestLateMs"],
    ],
    formatDuration,
  );
  return [
    html(
      "div",
      { class: isSplit ? "side-by-side" : undefined },
      lineChart({ ...rates, label: t("Messages per second"), format: formatCompact }),
      lineChart({ ...lateness, label: t("Lateness"), format: formatTick, units: UNITS.map(({ size }) => size) }),
    ),
  ];
}

/** @param {Bar} bar */
function barPoint({ fromMs, toMs, due, paused }) {
  const label = `${formatTime(fromMs)} – ${formatTime(toMs)}\n${messageCount(due)}`;
  const [from, to] = [fromMs, toMs].map((it) => new Date(it).toISOString());
  return {
    fromMs,
    toMs,
    values: [Math.max(0, due - paused), paused],
    label: paused > 0 ? `${label}\n${labeled(t("Due during a pause"), formatNumber(paused))}` : label,
    href: due > 0 ? href("messages", { from, to }) : undefined,
  };
}

/** @param {Responses["forecast"]} forecast @param {number} width */
function forecastChart({ bars, fastestPerSecond, later = 0 }, width) {
  const [first, last] = [bars[0], bars.at(-1)];
  const total = bars.reduce((sum, bar) => sum + bar.due, 0);
  const afterwards = later > 0 ? [dim(t("Due after this period: {messages}.", { messages: messageCount(later) }))] : [];
  if (!first || !last || total === 0) return [dim(t("No message is due in this period.")), ...afterwards];
  const peak = bars.reduce((most, bar) => (bar.due > most.due ? bar : most));
  const drainMs = fastestPerSecond > 0 ? (peak.due / fastestPerSecond) * SECOND : 0;
  const sentences = [
    t("Due in this period: {messages}. The peak is {peak} from {time}.", {
      messages: messageCount(total),
      peak: peak.due,
      time: formatTime(peak.fromMs),
    }),
    drainMs > peak.toMs - peak.fromMs &&
      t("At the highest rate so far, {rate} per second, it takes {duration}.", {
        rate: formatNumber(fastestPerSecond),
        duration: formatDuration(drainMs),
      }),
    t("Select a bar to list its messages."),
  ];
  const chart = barChart({
    label: t("Messages per {duration}", { duration: formatDuration(last.toMs - last.fromMs) }),
    width,
    fromMs: first.fromMs,
    toMs: last.toMs,
    series: [
      { label: t("Due"), color: "first" },
      { label: t("Due during a pause"), color: "second" },
    ],
    points: bars.map(barPoint),
    format: formatCompact,
  });
  return [chart, dim(sentences.filter(Boolean).join(sentenceGap())), ...afterwards];
}

/** @param {Record<string, string>} query @returns {View} */
export function overviewView(query) {
  const initial = RANGES.some((it) => it.name === query.range) ? query.range : undefined;
  const range = select("range", Object.fromEntries(RANGES.map((it) => [it.name, t(it.label)])), initial ?? "day");
  /** @type {Panel<Responses["activity"]>} */
  const activity = new Panel({
    id: "activity",
    heading: [html("h2", {}, t("Last hour"))],
    partialText: "Without the samples of {proxies}.",
    load: () => get("activity"),
    render: (data) => activityCharts(data, innerWidth(activity.element)),
  });
  /** @type {Panel<Responses["forecast"]>} */
  const forecast = new Panel({
    id: "forecast",
    heading: [html("h2", {}, t("Forecast")), field(t("Period"), range)],
    load() {
      const chosen = RANGES[range.selectedIndex];
      return get("forecast", { step: chosen?.step, count: chosen?.count.toString() });
    },
    render: (data) => forecastChart(data, innerWidth(forecast.element)),
  });
  range.addEventListener("change", () => {
    history.replaceState(null, "", href("", { range: range.value }));
    forecast.reset();
  });
  new ResizeObserver(() => requestAnimationFrame(() => [activity, forecast].forEach((it) => it.redraw()))).observe(
    forecast.element,
  );
  // The last hour is sampled for all topics together.
  return access?.team ? [overridesPanel(), forecast] : [overridesPanel(), activity, forecast];
}
