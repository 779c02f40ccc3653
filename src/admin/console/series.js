// Every series with its rule and recent runs, and the actions on one of them.

/** @import {DeliveryReport, Message, Run, View} from "./types.js" */
/** @import {Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { changeButton, queryString } from "./api.js";
import { consumptionSection, worstFinding } from "./consumption.js";
import { openDialog } from "./dialog.js";
import { badge, dim, field, html, input, searchForm, table, toolbar } from "./dom.js";
import { formatDuration, formatPrincipal, formatTime } from "./format.js";
import { t } from "./i18n.js";
import { cancelSeriesButton, runNowButton } from "./message-actions.js";
import { MAX_TEXT_BYTES, loadPage, readFilter, ruleText, stateBadge } from "./message-search.js";
import { pager } from "./messages.js";
import { apply, pauseText } from "./overrides.js";
import { Panel } from "./panel.js";
import { href, navigate } from "./route.js";
import { parseTime } from "./time-input.js";

/** @type {Record<Run["outcome"], [Tone, Text]>} */
const OUTCOMES = { delivered: ["good", "Delivered"], expired: ["bad", "Expired"], skipped: ["warning", "Skipped"] };

/** The whole name, which wraps only after a separator. @param {Message} message */
function nameLink({ name = "", topic }) {
  const words = name.split(/(?<=[-_.:/])/).map((it) => html("span", { class: "word" }, it));
  return html("div", {}, html("a", { href: href("messages", { key: name, topic }) }, ...words), dim(topic));
}

/** @param {Run} run */
function outcomeBadge({ outcome, count, merged }) {
  const [tone, label] = OUTCOMES[outcome];
  const text = count > 1 ? `${t(label)} × ${count}` : t(label);
  return badge(tone, merged ? t("{outcome}, merged", { outcome: text }) : text);
}

/** @param {Run[]} runs @param {DeliveryReport[]} deliveries */
function runTable(runs, deliveries) {
  /** @param {Run} run */
  const finding = (run) => {
    const delivery = deliveries.find((it) => it.runDueMs === run.dueMs);
    return delivery && worstFinding(delivery);
  };
  /** @type {Column<Run>[]} */
  const columns = [
    { label: t("Due"), kind: "time", cell: (it) => formatTime(it.dueMs) },
    { label: t("Outcome"), cell: outcomeBadge },
    { label: t("After the delivery"), kind: "text", isOptional: true, cell: finding },
    { label: t("Lateness"), kind: "number", cell: (it) => formatDuration(it.latenessMs) },
    { label: t("Unique key"), cell: (it) => it.outcome === "delivered" && it.uniqueKey },
  ];
  return table(columns, runs);
}

/** @param {Message} message */
function lastRun(message) {
  const { name = "", series } = message;
  const runs = series?.runs ?? [];
  if (!runs[0]) return dim(t("None yet"));
  const link = html("a", { href: location.hash, "data-action": "runs" }, formatTime(runs[0].dueMs));
  link.addEventListener("click", (event) => {
    event.preventDefault();
    const list = html("div", { id: "runs" }, runTable(runs, []));
    const note = dim(t("A merged run also stands for later occurrences that were missed."));
    const consumers = consumptionSection(message, (deliveries) => list.replaceChildren(runTable(runs, deliveries)));
    openDialog({ id: "runs-dialog", title: t("Recent runs of {name}", { name }), content: [list, note, consumers] });
  });
  return html("div", {}, link, dim(outcomeBadge(runs[0])));
}

/** @param {Message} message */
function nextRun(message) {
  const pause = message.series?.paused;
  if (!pause) return html("div", {}, formatTime(message.dueMs), dim(stateBadge(message)));
  const next = message.series?.nextDelivery;
  const title = `${formatPrincipal(pause.by)} ${pause.reason}`;
  return html("div", { title }, next && formatTime(next), dim(badge("warning", pauseText(pause))));
}

/** @param {Message} message */
function actions(message) {
  const path = `series/pauses${queryString({ topic: message.topic, name: message.name })}`;
  /** @param {Text} label @param {string} action @param {Node[]} content @param {() => Promise<Node[]>} submit */
  const dialogButton = (label, action, content, submit) =>
    changeButton(t(label), action, () =>
      openDialog({ title: `${t(label)}: ${message.name}`, content, submitLabel: t(label), submit }),
    );
  if (message.series?.paused) {
    const text = dim(t("Skipped occurrences are not delivered later."));
    return toolbar(
      dialogButton("Resume", "resume", [text], () => apply("DELETE", path)),
      runNowButton(message),
      cancelSeriesButton(message),
    );
  }
  const [until, reason] = [input("until", ""), input("reason", "")];
  const form = [
    dim(t("Its occurrences are skipped, even if it is registered again. The end is optional.")),
    field(t("Duration or end time"), until),
    field(t("Reason"), reason),
  ];
  const pause = () =>
    apply("PUT", path, { for: until.value ? parseTime(until.value).forApi : null, reason: reason.value });
  const skipText = dim(t("Only its next occurrence is skipped."));
  return toolbar(
    dialogButton("Pause", "pause", form, pause),
    dialogButton("Skip", "skip", [skipText], () => apply("PUT", path, { for: "next" })),
    runNowButton(message),
    cancelSeriesButton(message),
  );
}

/** @returns {Column<Message>[]} */
const columns = () => [
  { label: t("Name"), kind: "text", cell: nameLink },
  {
    label: t("Repeats"),
    kind: "text",
    cell: (it) => html("div", {}, ruleText(it), dim(`${t("Registered")} ${formatTime(it.accepted)}`)),
  },
  { label: t("Next due"), kind: "time", cell: nextRun },
  { label: t("Last run"), kind: "time", cell: lastRun },
  { label: "", kind: "actions", cell: actions },
];

/** @param {Record<string, string>} query @returns {View} */
export function seriesView({ key = "", contains = key, topic = "", size = "50", after = "" }) {
  const filter = readFilter({ contains, topic, size, after, state: "series" });
  const name = input("contains", contains, { type: "search", maxlength: MAX_TEXT_BYTES });
  const topicName = input("topic", topic);
  const search = () => navigate(href("series", { contains: name.value.trim(), topic: topicName.value.trim() }));
  const panel = new Panel({
    id: "series",
    heading: [searchForm([field(t("Name or key contains"), name), field(t("Topic"), topicName)], search)],
    // A registration moves its row, which must not happen under the pointer.
    isStatic: true,
    load: () => loadPage(filter),
    render: (page) => [
      page.messages.length > 0 ? table(columns(), page.messages, (it) => it.id) : dim(t("No series matches.")),
      (page.next || after) && pager(filter, page),
    ],
  });
  return [panel];
}
