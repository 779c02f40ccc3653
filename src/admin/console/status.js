// The overall status, and the causes of lateness with their remedies.

/** @import {Cause, Status} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { get } from "./api.js";
import { button, html, notice } from "./dom.js";
import { formatDuration, formatNumber, localizeTimes } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { redirectButton, redriveButton, removeLimitButton, resumeButton } from "./overrides.js";
import { Panel, missingProxies } from "./panel.js";
import { href } from "./route.js";

/** @type {Record<Cause["kind"], Text>} */
const CAUSES = {
  "broker-failing": "The broker is failing",
  "no-lease": "The journal grants no lease",
  "not-writable": "The topic is not writable",
  rejected: "The broker rejects messages",
  paused: "The topic is paused",
  "rate-limited": "The topic is rate limited",
  "in-doubt": "An evacuation was interrupted",
  other: "Messages are waiting",
};

/** A broker that is down causes a warning for each journal and proxy. */
const MAX_WARNINGS = 2;
let showsAllWarnings = false;

/** @param {Status} status */
function headline(status) {
  if (status.late > 0) {
    const duration = formatDuration(Math.max(0, status.atMs - (status.oldestMs ?? status.atMs)));
    return t("{messages} late, the oldest by {duration}", { messages: messageCount(status.late), duration });
  }
  if (status.parked + status.inDoubt + status.paused > 0) return t("Some due messages are not being delivered");
  return missingProxies(status) ? t("No message is late at the proxies that responded") : t("No message is late");
}

/** @param {Status} status */
function faults({ refuses, closed, missing, damaged }) {
  return [
    refuses && t("New delayed messages are rejected: {cause}", { cause: refuses }),
    closed.length > 0 && t("Producers cannot connect to {brokers}.", { brokers: closed.join(", ") }),
    missing.length > 0 && t("Not ready: {conditions}", { conditions: missing.join(", ") }),
    damaged > 0 && t("Corrupt records on disk: {count}. See the log.", { count: damaged }),
  ].flatMap((text) => (text ? [notice("bad", text)] : []));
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

/** @param {Cause} cause */
function remedy({ kind, topic, broker, remedy }) {
  if (broker && (kind === "no-lease" || (kind === "broker-failing" && remedy))) return redirectButton(broker);
  if (!topic || !remedy) return null;
  if (kind === "rejected") return redriveButton(topic);
  if (kind === "paused") return resumeButton(topic);
  return kind === "rate-limited" ? removeLimitButton(topic) : null;
}

/** @param {Cause} cause */
function causeItem(cause) {
  const place = [cause.topic, cause.broker, messageCount(cause.messages)].filter(Boolean).join(" · ");
  const title = html("div", {}, html("strong", {}, t(CAUSES[cause.kind])), ` · ${place}`);
  return html("li", {}, html("div", {}, title, html("div", { class: "dim" }, localizeTimes(cause.why))), remedy(cause));
}

/** Adds up the proxies' reports of one cause. A pause that delays nothing is only an override. @param {Cause[]} causes */
function combineCauses(causes) {
  /** @type {Map<string, Cause>} */
  const combined = new Map();
  for (const cause of causes.filter((it) => it.messages > 0 || it.kind !== "paused")) {
    const key = JSON.stringify([cause.kind, cause.topic, cause.broker, cause.kind === "in-doubt" && cause.why]);
    const known = combined.get(key);
    const messages = cause.messages + (known?.messages ?? 0);
    combined.set(key, { ...(known?.remedy ? known : cause), messages });
  }
  return [...combined.values()];
}

/** @param {string[]} warnings */
function warningList(warnings) {
  const notices = warnings.map((it) => notice("warning", localizeTimes(it)));
  if (notices.length <= MAX_WARNINGS) return notices;
  const toggle = button("", { "data-action": "warnings" }, () => show(!showsAllWarnings));
  const show = (/** @type {boolean} */ all) => {
    showsAllWarnings = all;
    notices.slice(MAX_WARNINGS).forEach((it) => (it.hidden = !all));
    toggle.textContent = all ? t("Show fewer warnings") : t("Show all {count} warnings", { count: notices.length });
  };
  show(showsAllWarnings);
  return [...notices, toggle];
}

/** @param {Status} status @param {boolean} showsCauses */
function render(status, showsCauses) {
  const [problems, warnings] = [faults(status), status.warnings ?? []];
  const isBad = problems.length > 0 || status.late + status.parked + status.inDoubt > 0;
  const isDegraded = warnings.length + status.paused > 0 || missingProxies(status);
  const tone = isBad ? "bad" : isDegraded ? "warning" : "good";
  const summary = html("div", { class: `summary ${tone}` }, html("h2", {}, headline(status)), counters(status));
  if (!showsCauses) return [summary, ...problems];
  const items = combineCauses(status.causes).map(causeItem);
  const causes = items.length > 0 && html("ul", { id: "causes" }, ...items);
  return [summary, ...problems, causes, ...warningList(warnings)];
}

/** @param {boolean} showsCauses */
export const statusPanel = (showsCauses) =>
  new Panel({ id: "status", load: () => get("status"), render: (status) => render(status, showsCauses) });
