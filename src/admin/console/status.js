// The top of each page: a headline, the counters and the conditions.

/** @import {Status} from "./types.js" */
/** @import {Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { getStatus } from "./api.js";
import { causesOf, conditionLine, conditionList } from "./conditions.js";
import { html } from "./dom.js";
import { formatDuration, formatNumber } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { Panel, missingProxies } from "./panel.js";
import { href } from "./route.js";

const SEND_FAILURES = [
  "store-failed",
  "disk-full",
  "disk-slow",
  "overloaded",
  "memory-full",
  "sends-rejected",
  "wrong-cluster",
  "no-broker",
];

/** What producers and consumers notice. @param {Status} status */
function symptoms({ conditions, late, atMs, oldestMs }) {
  const duration = formatDuration(Math.max(0, atMs - (oldestMs ?? atMs)));
  const urgent = conditions.filter((it) => it.severity !== "info");
  const all = [
    urgent.some((it) => SEND_FAILURES.includes(it.code)) && t("Delayed sends are failing"),
    late > 0 && t("{messages} late, the oldest by {duration}", { messages: messageCount(late), duration }),
  ];
  return all.filter(Boolean).join(" · ");
}

/** Says that no message is late only if nothing is urgent. @param {Status} status @returns {{tone: Tone, text: string}} */
function headline(status) {
  const text = symptoms(status);
  if (text) return { tone: "bad", text };
  const causes = causesOf(status.conditions);
  const count = causes.filter((it) => it.severity === "page").length;
  if (count === 1) return { tone: "bad", text: t("1 problem needs action now") };
  if (count > 1) return { tone: "bad", text: t("{count} problems need action now", { count }) };
  if (status.missing.length > 0) return { tone: "bad", text: t("A proxy is not ready") };
  if (status.parked + status.inDoubt + status.paused > 0) {
    return { tone: "warning", text: t("Some due messages are not being delivered") };
  }
  if (missingProxies(status)) return { tone: "warning", text: t("No message is late at the proxies that responded") };
  if (causes.some((it) => it.severity === "ticket")) {
    return { tone: "warning", text: t("No message is late, but something needs attention") };
  }
  return { tone: "good", text: t("No message is late") };
}

/** @param {Status} status */
function counters(status) {
  /** @type {[Text, number | undefined, string][]} */
  const all = [
    ["Pending", status.pending, href("messages")],
    ["Overdue", status.overdue, href("messages", { state: "overdue" })],
    ["Parked", status.parked, href("messages", { state: "parked" })],
    ["In doubt", status.inDoubt || undefined, href("messages", { state: "in-doubt" })],
    ["Unprotected", status.journals?.reduce((sum, it) => sum + it.unprotected, 0), href("cluster")],
  ];
  const counter = (/** @type {(typeof all)[number]} */ [label, count, target]) =>
    count !== undefined && html("a", { href: target }, html("strong", {}, formatNumber(count)), " ", t(label));
  return html("div", { class: "counters" }, ...all.map(counter));
}

/** @param {boolean} isBrief */
export const statusPanel = (isBrief) =>
  new Panel({
    id: "status",
    partialText: "Incomplete: the messages of {proxies} are not counted.",
    load: getStatus,
    render(status) {
      const { tone, text } = headline(status);
      const summary = html("div", { class: `summary ${tone}` }, html("h2", {}, text), counters(status));
      return [summary, isBrief ? conditionLine(status.conditions) : conditionList(status.conditions)];
    },
  });
