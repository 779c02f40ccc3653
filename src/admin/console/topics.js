// The topics, with their backlogs and controls.

/** @import {Topic, View} from "./types.js" */
/** @import {Column} from "./dom.js" */

import { get } from "./api.js";
import { badge, dim, field, html, input, table, toolbar } from "./dom.js";
import { formatDuration, formatNumber, formatTime } from "./format.js";
import { t } from "./i18n.js";
import {
  limitButton,
  overridesPanel,
  pauseButton,
  quotaButton,
  redriveButton,
  resetQuotaButton,
  resumeButton,
} from "./overrides.js";
import { Panel } from "./panel.js";
import { href, messagesLink } from "./route.js";

const MAX_ROWS = 100;

/** @param {Topic} topic */
function state({ paused, limit, oldestMs, parked, quota }) {
  const duration = formatDuration(Math.max(0, Date.now() - (oldestMs ?? 0)));
  const isLate = oldestMs !== null && !paused;
  return toolbar(
    isLate && badge("bad", t("Late by {duration}", { duration })),
    paused && badge("warning", t("Paused")),
    limit !== null && badge("warning", t("Limit {limit}/s", { limit })),
    quota && badge(quota.percent < 90 ? "neutral" : "warning", t("{percent}% of quota {limit}", { ...quota })),
    !isLate && !paused && (parked > 0 ? badge("bad", t("Parked")) : badge("good", t("On time"))),
  );
}

/** @param {Topic} topic */
const actions = ({ topic, paused, limit, parked, quota, maxPending }) =>
  toolbar(
    parked > 0 && redriveButton(topic),
    paused ? resumeButton(topic) : pauseButton(topic),
    limitButton(topic, limit),
    quotaButton(topic, maxPending ?? quota?.limit, t("Quota")),
    maxPending !== undefined && resetQuotaButton(topic),
  );

/** @param {number} count @param {string} topic @param {string} state */
const countLink = (count, topic, state) => (count > 0 ? messagesLink(formatNumber(count), { topic, state }) : "0");

/** @returns {Column<Topic>[]} */
const columns = () => [
  { label: t("Topic"), cell: (it) => messagesLink(it.topic, { topic: it.topic }) },
  { label: t("State"), cell: state },
  { label: t("Pending"), kind: "number", cell: (it) => formatNumber(it.pending) },
  { label: t("Overdue"), kind: "number", cell: (it) => countLink(it.overdue, it.topic, "overdue") },
  { label: t("Parked"), kind: "number", cell: (it) => countLink(it.parked, it.topic, "parked") },
  { label: t("Delivered/s"), kind: "number", cell: (it) => formatNumber(it.perSecond) },
  { label: t("Next due"), kind: "time", cell: (it) => formatTime(it.nextDue) },
  { label: "", kind: "actions", cell: actions },
];

/** @param {Record<string, string>} query @returns {View} */
export function topicsView(query) {
  const name = input("name", query.name ?? "", { type: "search" });
  const topics = new Panel({
    id: "topics",
    heading: [html("h2", {}, t("Topics")), field(t("Name contains"), name)],
    load: () => get("topics"),
    render({ topics }) {
      const matches = topics.filter((it) => it.topic.toLowerCase().includes(name.value.trim().toLowerCase()));
      if (matches.length === 0) return [dim(topics.length ? t("No topic matches.") : t("No topic has held messages."))];
      const cut = t("Showing {shown} of {total}. Filter by name to see the others.", {
        shown: MAX_ROWS,
        total: matches.length,
      });
      // The proxy lists the latest topics first. Rows in that order would move under the pointer.
      const rows = matches.slice(0, MAX_ROWS).sort((a, b) => a.topic.localeCompare(b.topic));
      return [table(columns(), rows, (it) => it.topic), matches.length > MAX_ROWS && dim(cut)];
    },
  });
  name.addEventListener("input", () => {
    history.replaceState(null, "", href("topics", { name: name.value }));
    topics.redraw();
  });
  return [overridesPanel(), topics];
}
