// Pauses, rate limits, quotas, redirects and redrives: their dialogs, and the list of those in effect.

/** @import {ActiveOverride, Broker, OverrideSet, SeriesPause, Topic} from "./types.js" */
/** @import {Child} from "./dom.js" */

import { access, changeButton, get, getStatus, operatorButton, queryString, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import {
  badge,
  dim,
  field,
  html,
  input,
  notice,
  present,
  prose,
  proseWithCode,
  select,
  table,
  toolbar,
} from "./dom.js";
import { formatPrincipal, formatProxy, formatTime } from "./format.js";
import { labeled, messageCount, t } from "./i18n.js";
import { Panel, combineMissing, missingNotice } from "./panel.js";
import { proxyText } from "./proxy-text.js";
import { timeField } from "./time-field.js";
import { parseTime } from "./time-input.js";
import { topicField } from "./topic-field.js";

const MAX_RATE = 1_000_000;
const MAX_QUOTA = 2 ** 32 - 1;

/** The pause that a request has left in force, if it ends later than requested. @param {OverrideSet} result */
function keptPause({ kept, paused, pausedUntil = "", by = "", reason = "" }) {
  if (!kept) return null;
  const pause = paused ? describePause(paused) : describeTopicPause({ until: pausedUntil, by, reason });
  return notice("warning", t("An earlier request ends later than yours, so that end stays: {pause}", { pause }));
}

/** Returns what the operator must know about the result. @param {string} method @param {string} path @param {unknown} [body] */
export async function apply(method, path, body) {
  try {
    const result = /** @type {OverrideSet} */ (await request(method, path, body));
    const { redriven, warning } = result;
    return present([
      redriven !== undefined && notice("good", t("Retrying {messages}.", { messages: messageCount(redriven) })),
      keptPause(result),
      missingNotice(result, "Applied, but not confirmed by {proxies}."),
      warning && notice("warning", proseWithCode(proxyText(warning))),
    ]).map((it) => html("div", {}, it));
  } finally {
    notifyChanged();
  }
}

/** @param {string} label @param {string} action @param {string} title @param {string} text @param {string} method @param {string} path */
const confirmButton = (label, action, title, text, method, path) =>
  changeButton(label, action, () =>
    openDialog({ title, content: [dim(text)], submitLabel: label, submit: () => apply(method, path) }),
  );

/** @param {{until: string, by: string, reason: string}} pause */
function describeTopicPause({ until, by, reason }) {
  const text = t("until {time}, by {who}", { time: formatTime(until), who: formatPrincipal(by) });
  return reason ? labeled(text, reason) : text;
}

/** Each returns one line about a topic, which is undefined if it has neither messages nor overrides. @satisfies {Record<string, (topic?: Topic) => string>} */
const FACTS = {
  pause: (it) =>
    it?.paused ? t("Current pause: {pause}", { pause: describeTopicPause(it.paused) }) : t("It is not paused."),
  backlog: (it) => t("Overdue: {messages}", { messages: messageCount(it?.overdue ?? 0) }),
  limit: (it) =>
    it?.limit ? t("Current limit: {limit} per second and proxy", { limit: it.limit }) : t("It has no rate limit."),
  quota(it) {
    const limit = it?.maxPending ?? it?.quota?.limit;
    if (!it || !limit) return t("No quota is set for it besides --max-pending.");
    return t("Current quota: {limit} per proxy. Pending: {messages}", { limit, messages: messageCount(it.pending) });
  },
};

/**
 * What the dialog is about to replace. The form does not wait for it.
 * @param {HTMLInputElement} name @param {((topic?: Topic) => string)[]} facts
 */
function currentState(name, facts) {
  const panel = new Panel({
    id: "topic-state",
    partialText: "Without the messages that are known only to {proxies}.",
    load: () => get("topics"),
    render({ topics }) {
      const topic = topics.find((it) => it.topic === name.value.trim());
      return name.value.trim() ? facts.map((fact) => html("p", {}, fact(topic))) : [];
    },
  });
  name.addEventListener("input", () => panel.redraw());
  panel.refresh();
  return panel.element;
}

/**
 * @typedef {object} TopicForm
 * @property {string} title
 * @property {string} note
 * @property {((topic?: Topic) => string)[]} facts
 * @property {Node[]} fields
 * @property {string} submitLabel
 * @property {(topic: string) => Promise<Node[]>} submit
 */

/** A given topic is in the title, so that the first field is the one to type in. @param {string} topic @param {TopicForm} form */
function openTopicDialog(topic, { title, note, facts, fields, submitLabel, submit }) {
  const name = input("topic", topic, { required: true, pattern: ".*\\S.*" });
  return openDialog({
    title: topic ? labeled(title, topic) : title,
    content: [dim(note), !topic && topicField(name), ...fields, currentState(name, facts)],
    submitLabel,
    submit: () => submit(name.value.trim()),
  });
}

/** @param {string} topic Empty lets the operator name one. */
export function pauseButton(topic) {
  return changeButton(topic ? t("Pause") : t("Pause a topic"), "pause", () => {
    const [until, reason] = [input("until", "1h", { required: true }), input("reason", "")];
    const shorten = input("shorten", "true", { type: "checkbox" });
    const body = () => ({ for: parseTime(until.value).forApi, reason: reason.value, shorten: shorten.checked });
    return openTopicDialog(topic, {
      title: t("Pause delivery"),
      note: t("New messages are still accepted. Delivery resumes by itself at the end of the pause."),
      facts: [FACTS.pause],
      fields: [
        timeField(t("Duration or end time"), until, "future"),
        field(t("Reason"), reason),
        html("label", { class: "check" }, shorten, t("Replace a pause that ends later")),
      ],
      submitLabel: t("Pause"),
      submit: (topic) => apply("PUT", `pauses${queryString({ topic })}`, body()),
    });
  });
}

/** @param {string} topic */
export function resumeButton(topic) {
  return changeButton(t("Resume"), "resume", () => {
    const rate = input("rate", "", { type: "number", min: 1, max: MAX_RATE });
    const perSecond = () => rate.value && String(rate.valueAsNumber);
    return openTopicDialog(topic, {
      title: t("Resume delivery"),
      note: t("Without a limit, the overdue messages are delivered at full speed. A limit stays until you remove it."),
      facts: [FACTS.backlog, FACTS.limit, FACTS.pause],
      fields: [field(t("New limit in messages per second (optional)"), rate)],
      submitLabel: t("Resume"),
      submit: () => apply("DELETE", `pauses${queryString({ topic, perSecond: perSecond() })}`),
    });
  });
}

/** @param {string} topic Empty lets the operator name one. @param {number | null} limit */
export function limitButton(topic, limit) {
  return changeButton(limit ? t("Change limit") : topic ? t("Limit") : t("Limit a topic"), "limit", () => {
    const rate = input("rate", String(limit ?? 100), { type: "number", min: 1, max: MAX_RATE, required: true });
    return openTopicDialog(topic, {
      title: t("Limit the delivery rate"),
      note: t("The limit applies to each proxy until you remove it. Messages beyond it are late."),
      facts: [FACTS.limit, FACTS.backlog],
      fields: [field(t("Messages per second"), rate)],
      submitLabel: t("Limit"),
      submit: (topic) => apply("PUT", `rates${queryString({ topic })}`, { perSecond: rate.valueAsNumber }),
    });
  });
}

/** @param {string} topic */
export function removeLimitButton(topic) {
  return changeButton(t("Remove limit"), "remove-limit", () =>
    openTopicDialog(topic, {
      title: t("Remove limit"),
      note: t("Its overdue messages are delivered at full speed."),
      facts: [FACTS.backlog, FACTS.limit],
      fields: [],
      submitLabel: t("Remove limit"),
      submit: () => apply("DELETE", `rates${queryString({ topic })}`),
    }),
  );
}

/** @param {string} topic Empty lets the operator name one. @param {number} [current] */
export function quotaButton(topic, current, label = t("Change quota")) {
  return changeButton(label, "quota", () => {
    const quota = input("quota", String(current ?? ""), { type: "number", min: 1, max: MAX_QUOTA, required: true });
    return openTopicDialog(topic, {
      title: t("Change quota"),
      note: t("The quota applies to each proxy until you reset it. Delayed sends beyond it are rejected."),
      facts: [FACTS.quota],
      fields: [field(t("Pending messages"), quota)],
      submitLabel: t("Change quota"),
      submit: (topic) => apply("PUT", `quotas${queryString({ topic })}`, { maxPending: quota.valueAsNumber }),
    });
  });
}

/** @param {string} topic */
export function resetQuotaButton(topic) {
  if (access?.team) return null;
  const text = t("The proxy's --max-pending applies again.");
  const title = t("Reset the quota of {topic}?", { topic });
  return confirmButton(t("Reset quota"), "reset-quota", title, text, "DELETE", `quotas${queryString({ topic })}`);
}

/** @param {SeriesPause} pause */
export function pauseText({ until, skip }) {
  if (!until) return t("Paused");
  if (skip) return t("Skips the occurrence at {time}", { time: formatTime(until) });
  // The response has the last millisecond of the pause.
  return t("Paused until {time}", { time: formatTime(Date.parse(until) + 1) });
}

/** With its author and reason. @param {SeriesPause} pause */
export function describePause(pause) {
  const period = pause.until ? pauseText(pause) : t("Paused until it is resumed");
  const text = t("{period}, by {who}", { period, who: formatPrincipal(pause.by) });
  return pause.reason ? labeled(text, pause.reason) : text;
}

/** @param {string} topic @param {string} name */
export function resumeSeriesButton(topic, name) {
  const title = t("Resume {topic}?", { topic: name });
  const text = t("Skipped occurrences are not delivered later.");
  const path = `series/pauses${queryString({ topic, name })}`;
  return confirmButton(t("Resume"), "resume-series", title, text, "DELETE", path);
}

/** @param {string} topic Empty for all topics. */
export function redriveButton(topic, label = t("Retry parked")) {
  const text = t("Those that the broker still rejects stay parked.");
  const title = topic
    ? t("Retry the parked messages of {topic} now?", { topic })
    : t("Retry the parked messages of all topics now?");
  return confirmButton(label, "redrive", title, text, "POST", `parked/redrive${queryString({ topic })}`);
}

/** @param {string} from */
async function openRedirect(from) {
  const title = t("Redirect the messages of {broker}", { broker: from });
  const loaded = await Promise.all([get("brokers"), get("journal")]).catch(errorText);
  if (typeof loaded === "string") return openDialog({ title, content: [notice("bad", loaded)] });
  const [{ brokers }, { journals }] = loaded;
  const others = brokers.filter((it) => it.broker !== from && it.address);
  if (others.length === 0) return openDialog({ title, content: [dim(t("No other broker has a master."))] });
  const to = select("to", Object.fromEntries(others.map((it) => [it.broker, it.broker])), "");
  const lacksLease = journals.some((it) => it.broker === from && it.role === "waiting");
  const force = input("force", "true", { type: "checkbox" });
  const forceText = t("Deliver without a journal lease. That can duplicate messages and deliver cancelled ones.");
  return openDialog({
    title,
    content: [
      dim(t("The redirect stays until you remove it, even after the broker has recovered.")),
      field(t("Deliver to"), to),
      lacksLease && notice("warning", t("Its journal grants no lease, so a redirect needs the option below.")),
      journals.length > 0 && html("label", { class: "check" }, force, forceText),
    ],
    submitLabel: t("Redirect"),
    submit: () => apply("PUT", `redirects${queryString({ from, to: to.value, force: force.checked ? "true" : "" })}`),
  });
}

/** @param {string} from */
export const redirectButton = (from) => operatorButton(t("Redirect"), "redirect", () => openRedirect(from));

/** @param {string} from */
export function removeRedirectButton(from) {
  const [label, text] = [t("Remove redirect"), t("Messages that are still held go to their own broker again.")];
  const title = t("Remove the redirect of {broker}?", { broker: from });
  return confirmButton(label, "remove-redirect", title, text, "DELETE", `redirects${queryString({ from })}`);
}

/** @typedef {{kind: string, name: string, series?: string, text: string, missingAt?: string[], actions: Child[]}} Override */

/** @param {Topic} topic @returns {Override[]} */
function topicOverrides({ topic, paused, limit, notPausedAt, notLimitedAt }) {
  const all = [];
  if (paused) {
    const actions = [resumeButton(topic)];
    all.push({ kind: t("Paused"), name: topic, text: describeTopicPause(paused), missingAt: notPausedAt, actions });
  }
  if (limit) {
    const text = t("{limit} per second and proxy", { limit });
    const actions = [limitButton(topic, limit), removeLimitButton(topic)];
    all.push({ kind: t("Rate limited"), name: topic, text, missingAt: notLimitedAt, actions });
  }
  return all;
}

/** @param {Broker} broker @returns {Override[]} */
function brokerOverrides({ broker, redirectedTo, forced, why }) {
  if (!redirectedTo) return [];
  const target = t(forced ? "to {broker}, without a lease" : "to {broker}", { broker: redirectedTo });
  const text = why && !forced ? `${target} (${broker}: ${proxyText(why)})` : target;
  const actions = access?.team ? [] : [redirectButton(broker), removeRedirectButton(broker)];
  return [{ kind: t("Redirected"), name: broker, text, actions }];
}

/** The kinds that the topics and brokers do not have. @param {ActiveOverride} override @returns {Override[]} */
function statusOverrides({ kind, subject, name, pause, limit, missingAt }) {
  if (kind === "series-pause" && name && pause) {
    const actions = [resumeSeriesButton(subject, name)];
    return [{ kind: t("Series paused"), name: subject, series: name, text: describePause(pause), missingAt, actions }];
  }
  if (kind === "quota" && limit) {
    const text = limit === 1 ? t("1 pending message per proxy") : t("{limit} pending messages per proxy", { limit });
    const actions = [quotaButton(subject, limit), resetQuotaButton(subject)];
    return [{ kind: t("Quota"), name: subject, text, missingAt, actions }];
  }
  return [];
}

/** @param {Override} override */
function describe({ text, missingAt }) {
  const missing =
    missingAt?.length && t("Not in effect at {proxies}", { proxies: missingAt.map(formatProxy).join(", ") });
  return html("span", {}, prose(text), " ", missing ? badge("bad", missing) : null);
}

export function overridesPanel() {
  return new Panel({
    id: "overrides",
    heading: [
      html("h2", {}, t("Overrides")),
      toolbar(pauseButton(""), limitButton("", null), quotaButton("", undefined, t("Set a quota"))),
    ],
    async load() {
      const [topics, brokers, status] = await Promise.all([get("topics"), get("brokers"), getStatus()]);
      const overrides = status.overrides;
      return { ...combineMissing(topics, brokers, status), topics: topics.topics, brokers: brokers.brokers, overrides };
    },
    render({ topics, brokers, overrides }) {
      const all = [
        ...brokers.flatMap(brokerOverrides),
        ...topics.flatMap(topicOverrides),
        ...overrides.flatMap(statusOverrides),
      ];
      if (all.length === 0) return [dim(t("No pause, rate limit, quota or redirect is in effect."))];
      /** @type {import("./dom.js").Column<Override>[]} */
      const columns = [
        { label: t("Override"), cell: (it) => badge("warning", it.kind) },
        { label: t("Topic or broker"), cell: (it) => it.name },
        { label: t("Series"), isOptional: true, cell: (it) => it.series },
        { label: t("Details"), kind: "text", cell: describe },
        { label: "", kind: "actions", cell: (it) => toolbar(...it.actions) },
      ];
      return [table(columns, all, (it) => [it.kind, it.name, it.series].join(" ").trim())];
    },
  });
}
