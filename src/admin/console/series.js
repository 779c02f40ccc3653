// Every series with its rule and recent runs, and the actions on one of them.

/** @import {Message, Messages, View} from "./types.js" */
/** @import {Column} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { changeButton, queryString } from "./api.js";
import { openDialog } from "./dialog.js";
import { badge, dim, field, html, input, notice, searchForm, table, toolbar } from "./dom.js";
import { formatPrincipal, formatTime } from "./format.js";
import { labeled, t } from "./i18n.js";
import { cancelSeriesButton, runNowButton } from "./message-actions.js";
import { MAX_TEXT_BYTES, loadPage, readFilter, ruleText, stateBadge } from "./message-search.js";
import { pager } from "./messages.js";
import { apply, pauseText, resumeSeriesButton } from "./overrides.js";
import { Panel } from "./panel.js";
import { proxyText } from "./proxy-text.js";
import { href, navigate } from "./route.js";
import { RunFindings, seriesKey } from "./run-findings.js";
import { lastRun } from "./series-runs.js";
import { timeField } from "./time-field.js";
import { parseTime } from "./time-input.js";
import { topicField } from "./topic-field.js";

/** The whole name, which wraps only after a separator. @param {Message} message */
function nameLink({ name = "", topic }) {
  const words = name.split(/(?<=[-_.:/])/).map((it) => html("span", { class: "word" }, it));
  return html("div", {}, html("a", { href: href("messages", { key: name, topic }) }, ...words), dim(topic));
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
      openDialog({ title: labeled(t(label), message.name ?? ""), content, submitLabel: t(label), submit }),
    );
  const others = [runNowButton(message), cancelSeriesButton(message)];
  if (message.series?.paused) return toolbar(resumeSeriesButton(message.topic ?? "", message.name ?? ""), ...others);
  const [until, reason] = [input("until", ""), input("reason", "")];
  const form = [
    dim(t("Its occurrences are skipped, even if it is registered again. The end is optional.")),
    timeField(t("Duration or end time"), until, "future"),
    field(t("Reason"), reason),
  ];
  const pause = () =>
    apply("PUT", path, { for: until.value.trim() ? parseTime(until.value).forApi : null, reason: reason.value });
  const skipText = dim(t("Only its next occurrence is skipped."));
  return toolbar(
    dialogButton("Pause", "pause", form, pause),
    dialogButton("Skip", "skip", [skipText], () => apply("PUT", path, { for: "next" })),
    ...others,
  );
}

/** @param {RunFindings} findings @returns {Column<Message>[]} */
const columns = (findings) => [
  { label: t("Name"), kind: "text", cell: nameLink },
  {
    label: t("Repeats"),
    kind: "text",
    cell: (it) =>
      html(
        "div",
        {},
        ruleText(it),
        dim(`${t("Registered")} `, html("span", { class: "word" }, formatTime(it.accepted))),
      ),
  },
  { label: t("Next due"), kind: "time", cell: nextRun },
  { label: t("Last run"), kind: "time", cell: (it) => lastRun(it, findings.reports(it)) },
  { label: "", kind: "actions", cell: actions },
];

/** @param {Record<string, string>} query @returns {View} */
export function seriesView({ key = "", contains = key, topic = "", size = "50", after = "" }) {
  const filter = readFilter({ contains, topic, size, after, state: "series" });
  const name = input("contains", contains, { type: "search", maxlength: MAX_TEXT_BYTES });
  const topicName = input("topic", topic);
  const search = () => navigate(href("series", { contains: name.value.trim(), topic: topicName.value.trim() }));
  const findings = new RunFindings();
  /** @type {Panel<Messages>} */
  const panel = new Panel({
    id: "series",
    heading: [searchForm([field(t("Name or key contains"), name), topicField(topicName)], search)],
    async load() {
      const page = await loadPage(filter);
      findings.runRound(page.messages, () => panel.redraw(true));
      // In the proxy's order, each registration would move its row.
      page.messages.sort((a, b) => seriesKey(a).localeCompare(seriesKey(b)));
      return page;
    },
    render: (page) => [
      page.warning && notice("warning", proxyText(page.warning)),
      page.messages.length > 0 ? table(columns(findings), page.messages, seriesKey) : dim(t("No series matches.")),
      (page.next || after) && pager(filter, page),
    ],
  });
  return [panel];
}
