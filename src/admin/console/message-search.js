// Loads one page of the messages that match a filter.

/** @import {Merged, Message, MessageState, Messages} from "./types.js" */
/** @import {Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ApiError, get, request } from "./api.js";
import { badge } from "./dom.js";
import { t } from "./i18n.js";
import { combineMissing, missingProxies } from "./panel.js";
import { parseTime } from "./time-input.js";

/** @typedef {Record<"topic" | "state" | "from" | "to" | "key" | "size" | "after", string>} Filter */

/** @type {Record<MessageState, [Tone, Text]>} */
export const STATES = {
  pending: ["neutral", "Pending"],
  overdue: ["bad", "Overdue"],
  "in-flight": ["warning", "In flight"],
  parked: ["bad", "Parked"],
  "in-doubt": ["bad", "In doubt"],
  delivered: ["good", "Delivered"],
  cancelled: ["warning", "Cancelled"],
  moved: ["neutral", "Transferred"],
  ended: ["neutral", "Completed"],
};
/** A short id has 16 characters; full ids and recall handles have more. */
const ID = /^[\w+/=-]{16,}$/;

/** @param {Message} message */
export const stateBadge = ({ state }) => badge(STATES[state][0], t(STATES[state][1]));

/** @param {Message} message */
export const messageName = ({ keys, uniqueKey, id }) => (keys?.trim() ? keys : uniqueKey || id);

/** @param {string} state */
export const isCompleted = (state) => ["delivered", "cancelled", "moved", "ended"].includes(state);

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

/** The text may be a key or an id, so neither lookup's failure hides the other's result. @param {Filter} filter */
async function lookUp({ key, topic }) {
  const lookups = [orEmpty(get("timers", { key, topic }))];
  if (ID.test(key)) lookups.push(orEmpty(request("GET", messagePath(key))));
  const results = await Promise.allSettled(lookups);
  const responses = results.flatMap((it) => (it.status === "fulfilled" ? [it.value] : []));
  const found = responses.find((it) => it.messages.length > 0);
  const failure = results.find((it) => it.status === "rejected");
  if (!found && failure) throw failure.reason;
  return found ?? { ...combineMissing(...responses), messages: [] };
}

/** The API applies only the topic to a lookup. @param {Filter} filter @returns {(message: Message) => boolean} */
function matcher({ topic, state, from, to }) {
  const [fromMs, toMs] = [from ? parseTime(from).atMs : -Infinity, to ? parseTime(to).atMs : Infinity];
  const states = state === "overdue" ? ["overdue", "in-flight", "parked"] : [state];
  return (message) => {
    const atMs = isCompleted(state) ? Date.parse(message.ended ?? "") : (message.dueMs ?? NaN);
    const isInRange = (!from && !to) || (atMs >= fromMs && atMs < toMs);
    return isInRange && (!state || states.includes(message.state)) && (!topic || (message.topic ?? topic) === topic);
  };
}

/** `hidden`: matches of the key that the other fields exclude. @param {Filter} filter @returns {Promise<Messages & {hidden?: number}>} */
export async function loadPage(filter) {
  const { topic, state, size, after } = filter;
  if (!filter.key) {
    const [from, to] = [filter.from, filter.to].map((it) => it && parseTime(it).forApi);
    return get("timers", { topic, state, from, to, after, limit: size });
  }
  const found = await lookUp(filter);
  const matches = found.messages.filter(matcher(filter)).sort((a, b) => (a.dueMs ?? 0) - (b.dueMs ?? 0));
  const start = Math.max(0, Number.parseInt(after) || 0);
  const end = start + Number(size);
  return {
    ...combineMissing(/** @type {Merged} */ (found)),
    messages: matches.slice(start, end),
    next: end < matches.length ? String(end) : null,
    more: found.more,
    hidden: found.messages.length - matches.length,
  };
}
