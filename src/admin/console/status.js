// The top of each page: a headline, the counters and the conditions.

/** @import {Condition, Status} from "./types.js" */
/** @import {Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { access, getStatus } from "./api.js";
import { conditionLine, conditionList, problemsOf } from "./conditions.js";
import { html } from "./dom.js";
import { formatDuration, formatNumber, formatTime } from "./format.js";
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

/** @param {Status} status */
function lateness({ conditions, late, atMs, oldestMs }) {
  const duration = formatDuration(Math.max(0, atMs - (oldestMs ?? atMs)));
  const text = t("{messages} late, the oldest by {duration}", { messages: messageCount(late), duration });
  const end = lastEnd(conditions, "rate-limited");
  if (!end) return text;
  const values = { text, time: formatTime(end) };
  return conditions.some((it) => it.code === "messages-late")
    ? t("{text}, some because of a rate limit, until {time} or later", values)
    : t("{text}, because of a rate limit, until {time} or later", values);
}

/** Among the conditions that delay messages. @param {Condition[]} conditions @param {string} code */
const lastEnd = (conditions, code) =>
  Math.max(0, ...conditions.filter((it) => it.code === code && it.count).map((it) => it.endsMs ?? 0));

/** What producers and consumers notice. @param {Status} status */
function symptoms(status) {
  const { conditions, late, paused, parked, inDoubt } = status;
  const pauseEnd = lastEnd(conditions, "topic-paused");
  const isIncomplete = status.incomplete || missingProxies(status) || status.lost?.length;
  return [
    conditions.some((it) => it.severity !== "info" && SEND_FAILURES.includes(it.code)) &&
      t("Delayed sends are failing"),
    conditions.some((it) => it.code === "quota-exceeded") && t("Delayed sends beyond a quota are rejected"),
    late > 0 && lateness(status),
    (parked + inDoubt > 0 || (paused > 0 && !pauseEnd)) && t("Some due messages are not being delivered"),
    pauseEnd && t("{messages} paused until {time}", { messages: messageCount(paused), time: formatTime(pauseEnd) }),
    status.missing.length > 0 && t("A proxy is not ready"),
    isIncomplete && late === 0 && t("Not all messages are counted, so some may be late"),
  ];
}

/** @param {Condition[]} problems */
function problemSummary(problems) {
  const [count, urgent] = [problems.length, problems.filter((it) => it.severity === "page").length];
  if (count === 0) return "";
  if (count === 1) return urgent ? t("1 problem needs action now") : t("1 problem needs attention");
  return urgent
    ? t("{count} problems, {urgent} urgent", { count, urgent })
    : t("{count} problems need attention", { count });
}

/** Has the tone of the worst finding. @param {Status} status @returns {{tone: Tone, text: string}} */
function headline(status) {
  const problems = problemsOf(status.conditions);
  const text = [...symptoms(status), problemSummary(problems)].filter(Boolean).join(" · ");
  if (!text) return { tone: "good", text: t("No message is late") };
  return { tone: problems[0]?.severity === "page" || status.missing.length > 0 ? "bad" : "warning", text };
}

/** @param {Status} status */
function counters(status) {
  // A team gets the journals without their counts.
  const journals = access?.team ? undefined : status.journals;
  /** @type {[Text, number | undefined, string][]} */
  const all = [
    ["Pending", status.pending, href("messages")],
    ["Overdue", status.overdue, href("messages", { state: "overdue" })],
    ["Parked", status.parked, href("messages", { state: "parked" })],
    ["In doubt", status.inDoubt || undefined, href("messages", { state: "in-doubt" })],
    ["Unprotected", journals?.reduce((sum, it) => sum + it.unprotected, 0), href("cluster")],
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
      // It replaces good news while the panel's data is outdated.
      const unknown = tone === "good" && html("strong", { class: "unknown" }, t("The current state is unknown"));
      const summary = html("div", { class: `summary ${tone}` }, html("h2", {}, text), unknown, counters(status));
      return [summary, isBrief ? conditionLine(status.conditions) : conditionList(status.conditions)];
    },
  });
