// Loads one page of the messages that match a filter.

/** @import {Merged, Message, Messages, Page, ShownState} from "./types.js" */
/** @import {Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ApiError, get, request } from "./api.js";
import { badge } from "./dom.js";
import { t } from "./i18n.js";
import { combineMissing, missingProxies } from "./panel.js";
import { criteriaOf } from "./selection.js";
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
/** A short id has 16 characters; full ids and recall handles have more. */
const ID = /^[\w+/=-]{16,}$/;
const NAME = /^[^\p{White_Space}\p{Cc}]+$/u;
const MAX_NAME_BYTES = 128;
/** Of a tag, and of the text that a name or key contains. */
export const MAX_TEXT_BYTES = 255;
const COMPLETED_STATES = ["delivered", "cancelled", "replaced", "expired", "moved", "ended"];

/** @param {Record<string, string>} query @returns {Filter} */
export function readFilter(query) {
  const { key = "", contains = "", topic = "", tag = "", state = "", client = "" } = query;
  const { from = "", to = "", sentFrom = "", sentTo = "", size = "", after = "" } = query;
  return { key, contains, topic, tag, state, client, from, to, sentFrom, sentTo, size, after };
}

/** @param {string} text */
const isName = (text) => NAME.test(text) && new TextEncoder().encode(text).length <= MAX_NAME_BYTES;

/** @param {Message} message @returns {[Tone, Text]} */
function appearance({ state, endedAs, series }) {
  if (state === "pending" && series?.paused && !series.paused.skip) return ["warning", "Paused"];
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

/** Lists a message once, even if both lookups have found it. @param {Messages} first @param {Messages} second @returns {Messages} */
function union(first, second) {
  const identity = (/** @type {Message} */ { id, accepted }) => `${id} ${accepted}`;
  const known = new Set(first.messages.map(identity));
  return {
    ...combineMissing(first, second),
    messages: [...first.messages, ...second.messages.filter((it) => !known.has(identity(it)))],
    more: first.more || second.more,
  };
}

/**
 * The text may be a key, an id or a name, so no lookup's failure hides another's result.
 * An empty result is complete only if every lookup is.
 * @param {Filter} filter @returns {Promise<Messages>}
 */
async function lookUp({ key, topic }) {
  /** @type {Messages} */
  const nothing = { messages: [] };
  const results = await Promise.allSettled([
    orEmpty(get("timers", { key, topic })),
    ID.test(key) ? orEmpty(request("GET", messagePath(key))) : nothing,
    isName(key) ? orEmpty(get("timers", { name: key, topic })) : nothing,
  ]);
  const responses = results.map((it) => (it.status === "fulfilled" ? it.value : nothing));
  const [byKey = nothing, byId = nothing, byName = nothing] = responses;
  const found = [byKey, byId].find((it) => it.messages.length > 0);
  if (byName.messages.length > 0) return union(found ?? byKey, byName);
  if (found) return found;
  const failure = results.find((it) => it.status === "rejected");
  if (failure) throw failure.reason;
  return { ...combineMissing(...responses), messages: [] };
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

/** For a filter that needs no scan. @param {Filter} filter @returns {Promise<Page>} */
export async function loadPage(filter) {
  const { state, size, after } = filter;
  if (!filter.key) return get("timers", { ...criteriaOf(filter), state, after, limit: size });
  const found = await lookUp(filter);
  const matches = found.messages.filter(matcher(filter)).sort((a, b) => (a.dueMs ?? 0) - (b.dueMs ?? 0));
  const start = Math.max(0, Number.parseInt(after) || 0);
  const end = start + Number(size);
  return {
    ...combineMissing(/** @type {Merged} */ (found)),
    messages: matches.slice(start, end),
    next: end < matches.length ? String(end) : null,
    more: found.more,
    matched: matches.length,
    hidden: found.messages.length - matches.length,
  };
}
