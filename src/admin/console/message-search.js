// Loads one page of the messages that match a filter.

/** @import {FindResult, Message, Messages, Page, ShownState} from "./types.js" */
/** @import {Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */
/** @import {Task} from "./progress.js" */

import { ApiError, get } from "./api.js";
import { badge } from "./dom.js";
import { messageCount, t } from "./i18n.js";
import { combineMissing, missingProxies } from "./panel.js";
import { criteriaOf, runStep } from "./selection.js";
import { parseTime } from "./time-input.js";

/** @typedef {"topic" | "tag" | "from" | "to" | "sentFrom" | "sentTo" | "client" | "contains"} Criterion */
/** @typedef {Record<Criterion | "key" | "state" | "size" | "after", string>} Filter */

/** @type {Record<ShownState, [Tone, Text]>} */
export const STATES = {
  pending: ["neutral", "Pending"],
  overdue: ["bad", "Overdue"],
  "in-flight": ["warning", "In flight"],
  parked: ["bad", "Parked"],
  "in-doubt": ["bad", "In doubt"],
  delivered: ["good", "Delivered"],
  cancelled: ["warning", "Cancelled"],
  replaced: ["neutral", "Replaced"],
  expired: ["bad", "Expired"],
  series: ["neutral", "Series"],
  moved: ["neutral", "Transferred"],
  ended: ["neutral", "Completed"],
};
/** Of a tag, and of the text that a name or key contains. */
export const MAX_TEXT_BYTES = 255;
const COMPLETED_STATES = ["delivered", "cancelled", "replaced", "expired", "moved", "ended"];

/** @param {Record<string, string>} query @returns {Filter} */
export function readFilter(query) {
  const { key = "", contains = "", topic = "", tag = "", state = "", client = "" } = query;
  const { from = "", to = "", sentFrom = "", sentTo = "", size = "", after = "" } = query;
  return { key, contains, topic, tag, state, client, from, to, sentFrom, sentTo, size, after };
}

/** Whether a pause or a skip drops the pending occurrence of a series. @param {Message} message */
export const isSkipped = ({ state, dueMs, series }) =>
  state === "pending" && Boolean(series?.paused) && Date.parse(series?.nextDelivery ?? "") !== dueMs;

/** @param {Message} message @returns {[Tone, Text]} */
function appearance(message) {
  const { state, endedAs, series } = message;
  if (state === "pending" && series?.paused && !series.paused.skip) return ["warning", "Paused"];
  if (isSkipped(message)) return ["warning", "To be skipped"];
  return STATES[endedAs ?? state];
}

/** @param {Message} message */
export const stateText = (message) => t(appearance(message)[1]);

/** @param {Message} message */
export const stateBadge = (message) => badge(appearance(message)[0], stateText(message));

/** @param {Message} message */
export const messageLabel = ({ keys, uniqueKey, id }) => (keys?.trim() ? keys : uniqueKey || id);

/** @param {string} state */
export const isCompleted = (state) => COMPLETED_STATES.includes(state);

/** @param {Message} message */
export const ruleText = ({ series }) => series && series.repeat + (series.zone ? ` (${series.zone})` : "");

/** @param {string} id */
export const messagePath = (id) => `timers/${encodeURIComponent(id)}`;

/** Turns "not found" into an empty result, which is partial if a proxy is missing. @param {Promise<Messages>} lookup */
export async function orEmpty(lookup) {
  try {
    return await lookup;
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    const isUndecided = error.status === 503 && missingProxies(error.missing) !== "";
    if (error.status !== 404 && !isUndecided) throw error;
    return /** @type {Messages} */ ({ ...combineMissing(error.missing), messages: [] });
  }
}

/**
 * The proxy decides the steps, and each has the whole result. It has `progress` if the task was stopped.
 * @param {Filter} filter @param {Task} task @returns {Promise<FindResult>}
 */
async function find({ key, topic }, task) {
  let result = await get("search", { text: key, topic });
  while (result.progress && !task.isStopped()) {
    const { inHistory, percent, cursor } = result.progress;
    const text = inHistory
      ? "No exact match. Searching the history. Found so far: {messages}"
      : "No exact match. Searching the held messages. Found so far: {messages}";
    task.report(t(text, { messages: messageCount(result.messages.length) }), percent, 100);
    result = await runStep(task, () => get("search", { text: key, topic, cursor }));
  }
  return result;
}

/** An unknown time is only in the unlimited range. @param {string} from @param {string} to @returns {(atMs: number) => boolean} */
function rangeMatcher(from, to) {
  const [fromMs, toMs] = [from ? parseTime(from).atMs : -Infinity, to ? parseTime(to).atMs : Infinity];
  return (atMs) => (!from && !to) || (atMs >= fromMs && atMs < toMs);
}

/** @param {Filter} filter @param {Message} message */
function matchesTexts({ topic, tag, client, contains }, message) {
  const address = message.client ?? "";
  const host = address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  return (
    (!topic || (message.topic ?? topic) === topic) &&
    (!tag || message.tag === tag) &&
    (!client || client === address || client === host) &&
    (!contains || [message.name, message.keys].some((it) => it?.includes(contains)))
  );
}

/** The API applies only the topic to a lookup. @param {Filter} filter @returns {(message: Message) => boolean} */
function matcher(filter) {
  const { state } = filter;
  const isInRange = rangeMatcher(filter.from, filter.to);
  const isSentInRange = rangeMatcher(filter.sentFrom, filter.sentTo);
  const states = state === "overdue" ? ["overdue", "in-flight", "parked"] : [state];
  return (message) => {
    const atMs = isCompleted(state) ? Date.parse(message.ended ?? "") : (message.dueMs ?? NaN);
    // As in a list, `cancelled` includes replaced and expired messages.
    const isListedSeries = state === "series" && !!message.series && !isCompleted(message.state);
    const hasState = !state || states.includes(message.state) || state === message.endedAs || isListedSeries;
    const hasTimes = isInRange(atMs) && isSentInRange(Date.parse(message.accepted ?? ""));
    return hasTimes && hasState && matchesTexts(filter, message);
  };
}

/** For a filter that has no key, and needs no scan. @param {Filter} filter @returns {Promise<Page>} */
export const loadPage = (filter) =>
  get("timers", { ...criteriaOf(filter), state: filter.state, after: filter.after, limit: filter.size });

/** For a filter with a key. @param {Filter} filter @param {Task} task @returns {Promise<Page>} */
export async function findPage(filter, task) {
  const { size, after } = filter;
  const found = await find(filter, task);
  const matches = found.messages.filter(matcher(filter)).sort((a, b) => (a.dueMs ?? 0) - (b.dueMs ?? 0));
  const start = Math.max(0, Number.parseInt(after) || 0);
  const end = start + Number(size);
  return {
    ...found,
    search: found,
    isStopped: Boolean(found.progress),
    messages: matches.slice(start, end),
    next: end < matches.length ? String(end) : null,
    matched: matches.length,
    hidden: found.messages.length - matches.length,
  };
}
