// The recent runs of a series: the last one for the list, and all of them in a dialog.

/** @import {DeliveryReport, Message, Run} from "./types.js" */
/** @import {Child, Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { get } from "./api.js";
import { deliveryList, findingBadge, worstFinding } from "./consumption.js";
import { errorText, openDialog } from "./dialog.js";
import { badge, dim, html, notice, table } from "./dom.js";
import { formatDuration, formatTime } from "./format.js";
import { t } from "./i18n.js";
import { isCompleted, orEmpty } from "./message-search.js";
import { Panel, SLOW_REFRESH_MS, missingProxies } from "./panel.js";
import { lastDelivery, reportOf } from "./run-findings.js";

/** @type {Record<Run["outcome"], [Tone, Text]>} */
const OUTCOMES = { delivered: ["good", "Delivered"], expired: ["bad", "Expired"], skipped: ["warning", "Skipped"] };

/** @param {Run} run @param {boolean} isClean The brokers were asked, and show no problem. */
function outcomeBadge({ outcome, count, merged }, isClean) {
  const [tone, label] = OUTCOMES[outcome];
  const text = count > 1 ? `${t(label)} × ${count}` : t(label);
  return badge(
    tone === "good" && !isClean ? "neutral" : tone,
    merged ? t("{outcome}, merged", { outcome: text }) : text,
  );
}

/** Nothing if the run is clean, or was not delivered. @param {Run} run @param {DeliveryReport[]} reports */
function findingOf(run, reports) {
  if (run.outcome !== "delivered") return undefined;
  const report = reportOf(run, reports);
  return report ? findingBadge(report.finding) : html("span", { class: "dim" }, t("Consumers not checked"));
}

/** @param {Run[]} runs @param {DeliveryReport[]} reports */
function runTable(runs, reports) {
  /** @type {Column<Run>[]} */
  const columns = [
    { label: t("Due"), kind: "time", cell: (it) => formatTime(it.dueMs) },
    { label: t("Outcome"), cell: (it) => outcomeBadge(it, !findingOf(it, reports)) },
    { label: t("After the delivery"), kind: "text", isOptional: true, cell: (it) => findingOf(it, reports) },
    { label: t("Lateness"), kind: "number", cell: (it) => formatDuration(it.latenessMs) },
    { label: t("Unique key"), cell: (it) => it.outcome === "delivered" && it.uniqueKey },
  ];
  return table(columns, runs);
}

/** The series as it is now, and then the reports on its runs. @param {Message} series */
async function loadRuns({ topic, name }) {
  const found = await orEmpty(get("timers", { topic, name }));
  const series = found.messages.find((it) => it.series && !isCompleted(it.state));
  const lookup = series && lastDelivery(series) && (await get("consumption", { id: series.id }).catch(errorText));
  const [cause, reports] = typeof lookup === "string" ? [lookup, []] : ["", lookup?.deliveries ?? []];
  return { ...found, runs: series?.series?.runs, reports, cause };
}

/** @param {Awaited<ReturnType<typeof loadRuns>>} loaded @returns {Child[]} */
function renderRuns({ runs, reports, cause, ...response }) {
  if (!runs) {
    return [dim(missingProxies(response) ? t("Not found at the proxies that responded.") : t("The series has ended."))];
  }
  return [
    runTable(runs, reports),
    dim(t("A merged run also stands for later occurrences that were missed.")),
    cause && notice("warning", t("The consumers were not looked up: {cause}", { cause })),
    reports.length > 0 &&
      html("div", { id: "consumption" }, html("h3", {}, t("After the delivery")), ...deliveryList(reports)),
  ];
}

/** @param {Message} series */
function openRuns(series) {
  const panel = new Panel({ id: "runs", periodMs: SLOW_REFRESH_MS, load: () => loadRuns(series), render: renderRuns });
  panel.refresh();
  const title = t("Recent runs of {name}", { name: series.name ?? "" });
  return openDialog({ id: "runs-dialog", title, content: [panel.element] });
}

/** The last run of a job that always fails may be too recent to show it. @param {Run[]} runs @param {DeliveryReport[]} reports */
function earlierFinding(runs, reports) {
  const problems = runs.flatMap((run) => {
    /** @type {Pick<DeliveryReport, "finding">} */
    const report = run.outcome === "expired" ? { finding: { kind: "expired-run" } } : (reportOf(run, reports) ?? {});
    return report.finding?.kind === "unknown" ? [] : [report];
  });
  return worstFinding(...problems);
}

/** @param {Message} series @param {DeliveryReport[]} reports */
export function lastRun(series, reports) {
  const [last, ...earlier] = series.series?.runs ?? [];
  if (!last) return dim(t("None yet"));
  const link = html("a", { href: location.hash, "data-action": "runs" }, formatTime(last.dueMs));
  link.addEventListener("click", (event) => {
    event.preventDefault();
    openRuns(series);
  });
  const own = findingOf(last, reports);
  const before = earlierFinding(earlier, reports);
  const isNews = before && before.textContent !== own?.textContent;
  return html(
    "div",
    {},
    link,
    dim(outcomeBadge(last, !own && !before), " ", own),
    isNews && dim(t("Earlier:"), " ", before),
  );
}
