// What the consumer groups have done with a delivered message, or with the runs of a series.

/** @import {DeliveryReport, Finding, GroupReport, Message, WhyUnknown} from "./types.js" */
/** @import {Child, Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { get } from "./api.js";
import { badge, dim, html, table } from "./dom.js";
import { formatTime } from "./format.js";
import { t } from "./i18n.js";
import { Panel, SLOW_REFRESH_MS } from "./panel.js";
import { proxyText } from "./proxy-text.js";

/** @type {Record<WhyUnknown["cause"], Text>} */
const CAUSES = {
  denied: "The broker's ACL denies the query to the proxy's account.",
  broadcasting: "The group broadcasts, so only its consumers know their progress.",
  "no-offset": "The group has committed no progress in this queue.",
  "not-indexed": "The broker's index lacks the message. It may be disabled, or the message too old.",
  "no-unique-key": "The message's unique key is not known.",
  "beyond-queue": "The broker's queue ends before the message, which may be lost.",
  unreachable: "A broker or name server did not respond.",
  failed: "The query failed.",
};

/** The worst comes first. @type {Record<Finding["kind"], [Tone, Text]>} */
const FINDINGS = {
  "dead-letter": ["bad", "Dead letter"],
  "expired-run": ["bad", "A run has expired"],
  failed: ["warning", "Failed at least once"],
  "not-passed": ["warning", "Has not passed it"],
  unknown: ["neutral", "Unknown"],
};

/** @param {WhyUnknown | undefined} why @returns {Child[]} */
const unknown = (why) => [
  badge("neutral", t("Unknown")),
  why && dim(t(CAUSES[why.cause] ?? CAUSES.failed)),
  why?.detail && dim(proxyText(why.detail)),
];

/** @param {GroupReport} group @returns {Child[]} */
function offsetVerdict({ passed, passedUnknown, earlierMessages = 0 }) {
  if (passed === "yes") return [badge("neutral", t("Has passed it"))];
  if (passed !== "no") return unknown(passedUnknown);
  return [badge("warning", t("Has not passed it")), dim(t("Messages before it: {count}", { count: earlierMessages }))];
}

/** @param {GroupReport} group */
function offsetCell(group) {
  const lag = group.lag !== undefined && dim(t("{count} behind in this queue", { count: group.lag }));
  const offline = group.offline && dim(t("No consumer is connected."));
  const excluded = group.tagExcluded && dim(badge("warning", t("Not subscribed to this tag")));
  return html("div", {}, ...offsetVerdict(group), lag, offline, excluded);
}

/** @param {GroupReport} group @returns {Child[]} */
function deadLetterVerdict({ deadLetter, deadLetterUnknown, deadLetterMs }) {
  if (deadLetter === "yes") return [badge("bad", t("Dead letter")), dim(formatTime(deadLetterMs))];
  return deadLetter === "no" ? [t("No dead letter")] : unknown(deadLetterUnknown);
}

/** @param {GroupReport} group */
function failureCell(group) {
  const { retries, retriesUnknown, nextRetryMs } = group;
  const retried = retries ? dim(badge("warning", t("Failed, reached retry {count}", { count: retries }))) : null;
  const time = formatTime(nextRetryMs);
  const waiting = time && dim(badge("warning", t("Failed, retry at {time}", { time })));
  const unchecked = retriesUnknown ? [dim(t("Retries:")), ...unknown(retriesUnknown)] : [];
  return html("div", {}, ...deadLetterVerdict(group), retried, waiting, ...unchecked);
}

/** @returns {Column<GroupReport>[]} */
const columns = () => [
  { label: t("Consumer group"), cell: (it) => it.group },
  { label: t("Committed offset"), kind: "text", cell: offsetCell },
  { label: t("Dead letter"), kind: "text", cell: failureCell },
];

/** @param {DeliveryReport} delivery @returns {Child[]} */
function groupList({ groups, groupsUnknown, moreGroups = 0 }) {
  if (groupsUnknown) return unknown(groupsUnknown);
  if (groups.length === 0) return [html("p", {}, t("The broker knows no consumer group of this topic."))];
  return [
    table(columns(), groups, (it) => it.group),
    moreGroups > 0 && dim(t("{count} more groups were not looked up.", { count: moreGroups })),
  ];
}

/** @param {DeliveryReport} delivery @returns {Child[]} */
function deliveryParts(delivery) {
  const time = formatTime(delivery.runDueMs);
  return [time && html("h4", {}, t("Run of {time}", { time })), ...groupList(delivery)];
}

/** @param {DeliveryReport[]} deliveries @returns {Child[]} */
export const deliveryList = (deliveries) => [
  ...deliveries.flatMap(deliveryParts),
  dim(t("An offset that has passed a message does not prove that it was handled.")),
];

/** With the groups to which it applies. @param {Finding | undefined} finding */
export function findingBadge(finding) {
  if (!finding) return undefined;
  const [tone, text] = FINDINGS[finding.kind] ?? FINDINGS.unknown;
  const groups = html("span", { class: "dim" }, finding.groups?.join(", "));
  return html("span", { class: "finding" }, badge(tone, t(text)), " ", groups);
}

/** Nothing if no group shows a problem. @param {Pick<DeliveryReport, "finding">[]} deliveries */
export function worstFinding(...deliveries) {
  const findings = deliveries.flatMap((it) => it.finding ?? []);
  return findingBadge(Object.keys(FINDINGS).flatMap((kind) => findings.filter((it) => it.kind === kind))[0]);
}

/**
 * A section that asks the brokers, or nothing if the message has no delivery.
 * @param {Message} message @param {(deliveries: DeliveryReport[]) => void} [onLoad]
 */
export function consumptionSection({ id, delivered, series }, onLoad) {
  if (!delivered && !series?.runs?.some((it) => it.outcome === "delivered")) return null;
  const panel = new Panel({
    id: "consumption",
    heading: [html("h3", {}, t("After the delivery"))],
    periodMs: SLOW_REFRESH_MS,
    load: async () => {
      const consumption = await get("consumption", { id });
      onLoad?.(consumption.deliveries);
      return consumption;
    },
    render: ({ deliveries }) => deliveryList(deliveries),
  });
  panel.refresh();
  return panel.element;
}
