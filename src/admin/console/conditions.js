// The conditions of the status: one banner for each cause, with its remedy, its buttons and its effects.
// Outside Overview, one line stands for all of them.

/** @import {Condition} from "./types.js" */
/** @import {Child, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { hasToken } from "./api.js";
import { badge, html, prose, proseWithCode, toolbar } from "./dom.js";
import { expiredButton } from "./expired.js";
import { formatProxy, formatTime } from "./format.js";
import { conditionTexts, formatList, messageCount, sentenceGap, t } from "./i18n.js";
import {
  limitButton,
  quotaButton,
  redirectButton,
  redriveButton,
  removeLimitButton,
  resumeButton,
} from "./overrides.js";
import { proxyText } from "./proxy-text.js";
import { href, messagesLink } from "./route.js";
import { fillCommand } from "./shell.js";

/** Further causes and effects are collapsed. */
const MAX_CAUSES = 4;
const MAX_EFFECTS = 3;
/** A button does what the command after a colon does. */
const COMMAND_OF_BUTTON = /(?:: |：)`[^`]*`/g;
/** These commands do not use the admin API. */
const OFFLINE_COMMANDS = ["check", "send"];

/** @type {Record<Condition["severity"], {tone: Tone, label: Text}>} */
export const SEVERITIES = {
  page: { tone: "bad", label: "Urgent" },
  ticket: { tone: "warning", label: "Warning" },
  info: { tone: "neutral", label: "Note" },
};

const ALREADY_REDIRECTED = "A redirect is already in effect. Restore the broker if you can.";

/**
 * These replace a remedy that is in effect, that needs a journal, or that a team cannot apply.
 * They lack the command of a button.
 * @type {Text[]}
 */
const SUBSTITUTE_REMEDIES = [
  ALREADY_REDIRECTED,
  "Start it, or make its brokerIP1 reachable from the proxy. If it is lost for good, redirect its messages.",
  "Ask the operator of the proxy.",
  "Stop its producer, cancel messages, or ask the operator of the proxy to raise the quota.",
];

/**
 * The effects whose remedy holds whatever their cause is. The remedies of the others guess at a cause.
 * @type {Condition["code"][]}
 */
const EFFECTS_WITH_REMEDY = [
  "journal-set-aside",
  "journal-taken-over",
  "journal-unavailable",
  "journal-unprotected",
  "messages-parked",
  "slots-set-aside",
];

/** What the operator has expanded stays so after a refresh. @type {Set<string>} */
const expanded = new Set();

/** Leaves out a pause that delays nothing, which is only an override. @param {Condition[]} conditions */
export const causesOf = (conditions) =>
  conditions.filter((it) => !it.causedBy && (it.code !== "topic-paused" || it.count));

/** The causes that need an operator, the worst first. @param {Condition[]} conditions */
export const problemsOf = (conditions) => causesOf(conditions).filter((it) => it.severity !== "info");

/** @param {string} key @param {Child[]} summary @param {Child[]} content */
function disclosure(key, summary, content) {
  const heading = html("summary", {}, ...summary);
  const element = html("details", { "data-key": key, open: expanded.has(key) }, heading, ...content);
  element.addEventListener("toggle", () => (element.open ? expanded.add(key) : expanded.delete(key)));
  return element;
}

/** @param {string} key @param {Node[]} items @param {number} limit @param {Text} label */
function collapseRest(key, items, limit, label) {
  const rest = items.slice(limit);
  if (rest.length <= 1) return items;
  return [...items.slice(0, limit), disclosure(key, [t(label, { count: rest.length })], rest)];
}

/** @param {Condition} condition @returns {Child[]} */
function actions({ code, limit, remedy, params: { broker = "", topic = "" } }) {
  const list = (/** @type {string} */ state) => messagesLink(t("Show messages"), { topic, state });
  switch (code) {
    case "broker-unreachable":
    case "broker-failing":
    case "journal-unavailable":
    case "journal-not-recovered":
      return [broker && remedy !== ALREADY_REDIRECTED && redirectButton(broker)];
    case "messages-parked":
      return [list("parked"), redriveButton(topic)];
    case "messages-late":
    case "messages-rejected":
    case "topic-not-writable":
      return [list("overdue")];
    case "series-expired":
      return [html("a", { href: href("series", { topic }) }, t("Series"))];
    case "handoff-in-doubt":
      return [list("in-doubt")];
    case "topic-quota":
    case "quota-exceeded":
      return [quotaButton(topic)];
    case "messages-expired":
      return [expiredButton()];
    case "topic-paused":
      return [resumeButton(topic)];
    case "rate-limited":
      return [limitButton(topic, limit ?? null), removeLimitButton(topic)];
    default:
      return [];
  }
}

/** @param {Condition} condition */
function reporters({ proxies = [] }) {
  const names = formatList(proxies.map((it) => formatProxy(it) ?? it));
  return names && t("Reported by {proxies}", { proxies: names });
}

/** Its title does not say where the fault is. @param {Condition} condition */
export const concernsProxy = ({ params }) => Object.keys(params).length === 0;

/** @param {Condition} condition */
function expectedEnd({ limit, endsMs }) {
  if (!endsMs) return "";
  const time = formatTime(endsMs);
  return limit
    ? t("{limit} per second and proxy, until {time} or later", { limit, time })
    : t("until {time}", { time });
}

/** How much it affects, and where. @param {Condition} condition */
function extent(condition) {
  const { code, count } = condition;
  const amount = count && (code === "damage" ? t("records: {count}", { count }) : messageCount(count));
  const parts = [amount, expectedEnd(condition), concernsProxy(condition) && reporters(condition)];
  return html("span", { class: "dim" }, ...parts.map((it) => (it ? ` · ${it}` : null)));
}

/**
 * The admin address of a proxy that has the condition. There is none if a command needs the token or certificate
 * in the settings of the proxy's machine, or if the page is behind a reverse proxy.
 * @param {Condition} condition
 */
function adminAddress({ proxies = [] }) {
  if (hasToken() || location.protocol !== "http:" || !/^\/(console\/)?$/.test(location.pathname)) return null;
  const [first = "here"] = proxies;
  return first === "here" || proxies.includes("here") ? `${location.hostname}:${location.port || 80}` : first;
}

/** @param {string} command @param {string | null} admin */
function wholeCommand(command, admin) {
  const isOffline = OFFLINE_COMMANDS.includes(command.split(" ")[0] ?? "");
  const flag = admin && !isOffline ? fillCommand(" --admin {admin}", () => admin) : "";
  return html("code", {}, `rocketmq-timer-proxy ${command}${flag}`);
}

/** @param {Condition} condition */
function remedy(condition) {
  const english = condition.remedy.replaceAll(COMMAND_OF_BUTTON, "");
  const substitute = SUBSTITUTE_REMEDIES.find((it) => it === english);
  const text = substitute ? t(substitute) : conditionTexts(condition).remedy;
  const parts = text.replaceAll(COMMAND_OF_BUTTON, "").split("`");
  const admin = adminAddress(condition);
  const content = parts.map((it, index) => (index % 2 ? wholeCommand(it, admin) : prose(it)));
  const place = parts.length > 1 && !admin && t("Run commands on the machine of the proxy that reports this.");
  return html("p", { class: "remedy" }, ...content, place && html("span", { class: "dim" }, sentenceGap(), place));
}

/** @param {Condition} condition */
function observation(condition) {
  const detail = condition.detail && t("Observed: {detail}", { detail: proxyText(condition.detail, null) });
  const text = [detail, !concernsProxy(condition) && reporters(condition)].filter(Boolean).join(" · ");
  return text && html("p", { class: "observation dim" }, proseWithCode(text));
}

/** Only parked messages need an action once their cause is fixed. @param {Condition} effect */
function effectItem(effect) {
  const key = `${effect.causedBy} ${effect.id}`;
  const title = [prose(conditionTexts(effect).title), extent(effect)];
  const buttons = toolbar(...actions(effect));
  const needsAction = effect.code === "messages-parked";
  const hasRemedy = EFFECTS_WITH_REMEDY.includes(effect.code);
  const advice = hasRemedy ? remedy(effect) : html("p", { class: "remedy" }, t("Fix the cause above."));
  const content = disclosure(key, title, [advice, observation(effect), !needsAction && buttons]);
  return html("div", { class: "effect", "data-key": key }, content, needsAction && buttons);
}

/** @param {Condition} cause @param {Condition[]} conditions */
function banner(cause, conditions) {
  const { tone, label } = SEVERITIES[cause.severity];
  const title = html("h3", {}, prose(conditionTexts(cause).title));
  const summary = html("div", {}, badge(tone, t(label)), " ", title, extent(cause));
  const heading = html("div", { class: "cause" }, summary, toolbar(...actions(cause)));
  const effects = conditions.filter((it) => it.causedBy === cause.id).map(effectItem);
  const items = collapseRest(`${cause.id} effects`, effects, MAX_EFFECTS, "{count} more effects");
  const list = items.length > 0 && html("div", { class: "effects" }, html("h4", {}, t("Effects")), ...items);
  const attributes = { class: `condition ${tone}`, "data-key": cause.id };
  return html("article", attributes, heading, remedy(cause), observation(cause), list);
}

/** @param {Condition[]} conditions */
export function conditionList(conditions) {
  const banners = causesOf(conditions).map((it) => banner(it, conditions));
  return html("div", { id: "conditions" }, ...collapseRest("causes", banners, MAX_CAUSES, "{count} more causes"));
}

/** A link to Overview that counts the causes that need an operator, and names the worst. @param {Condition[]} conditions */
export function conditionLine(conditions) {
  const problems = problemsOf(conditions);
  const [worst] = problems;
  if (!worst) return null;
  const { tone, label } = SEVERITIES[worst.severity];
  const count = problems.length;
  return html(
    "a",
    { id: "problems", class: `condition ${tone}`, href: href("") },
    badge(tone, t(label)),
    html("strong", {}, count === 1 ? t("1 problem") : t("{count} problems", { count })),
    html("span", { class: "title" }, conditionTexts(worst).title),
    html("span", { class: "link" }, t("Show in Overview")),
  );
}
