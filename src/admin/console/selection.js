// The selection that a filter stands for, and the search for its messages, which runs in steps.

/** @import {Merged, Message, SearchStep} from "./types.js" */
/** @import {Query} from "./api.js" */
/** @import {Filter} from "./message-search.js" */
/** @import {Task} from "./progress.js" */

import { ApiError, get } from "./api.js";
import { SECOND } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { combineMissing } from "./panel.js";
import { parseTime } from "./time-input.js";

const SELECTABLE_STATES = ["", "pending", "overdue", "series"];
const RECORD_LISTS = ["series", "delivered", "cancelled", "replaced", "expired"];
const ATTEMPTS_BY_STATUS = new Map([
  [0, 2],
  [503, 10],
]);
const NOW = "0s";

/** Whether a selection has exactly the messages that the filter lists. @param {Filter} filter */
export const isSelectable = ({ key, state }) => !key && SELECTABLE_STATES.includes(state);

/** @param {Filter} filter */
export const hasUnindexedField = ({ tag, sentFrom, sentTo, client, contains }) =>
  [tag, sentFrom, sentTo, client, contains].some(Boolean);

/** A list of series or completed messages applies the unindexed fields itself. @param {Filter} filter */
export const needsScan = (filter) => !filter.key && !RECORD_LISTS.includes(filter.state) && hasUnindexedField(filter);

/** The fields that lists and selections share. @param {Filter} filter @returns {Query} */
export function criteriaOf(filter) {
  const { topic, tag, client, contains } = filter;
  const times = [filter.from, filter.to, filter.sentFrom, filter.sentTo];
  const [from, to, sentFrom, sentTo] = times.map((it) => it && parseTime(it).forApi);
  return { topic, tag, from, to, sentFrom, sentTo, client, contains };
}

/** A selection has no state, so the state narrows the due time. @param {Filter} filter @returns {Query} */
export function selectionOf(filter) {
  const { state, from, to } = filter;
  const selection = criteriaOf(filter);
  if (state === "series") selection.series = "only";
  if (state === "pending" && (!from || parseTime(from).atMs < Date.now())) selection.from = NOW;
  if (state === "overdue" && (!to || parseTime(to).atMs > Date.now())) selection.to = NOW;
  return selection;
}

/** Repeats a step while the proxy is busy, or its response is lost. @template Step @param {Task} task @param {() => Promise<Step>} request */
export async function runStep(task, request) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await request();
    } catch (error) {
      const attempts = (error instanceof ApiError && ATTEMPTS_BY_STATUS.get(error.status)) || 1;
      if (attempt >= attempts) throw error;
      await new Promise((resolve) => setTimeout(resolve, SECOND));
      if (task.isStopped()) throw error;
    }
  }
}

/** What one step lacks, the whole result lacks. @param {Merged} earlier @param {Merged} step @returns {Merged} */
export const addMissing = (earlier, step) => ({
  ...combineMissing(earlier, step),
  lost: [...new Set([...(earlier.lost ?? []), ...(step.lost ?? [])])],
});

/** A position is too large for a number. @param {Message} first @param {Message} second */
function comparePlaces(first, second) {
  const position = (/** @type {Message} */ { place = "" }) => BigInt(place.split(".")[1] ?? 0);
  return (first.dueMs ?? 0) - (second.dueMs ?? 0) || Number(position(first) - position(second));
}

/** @param {Message[]} messages @param {number} limit */
const earliest = (messages, limit) =>
  [...new Map(messages.map((it) => [it.id, it])).values()].sort(comparePlaces).slice(0, limit);

/**
 * Merges the steps, which are not in order of due time. The result has a cursor if the task was stopped.
 * @param {Query} query @param {number} limit @param {Task} task @returns {Promise<SearchStep>}
 */
export async function search(query, limit, task) {
  /** @type {SearchStep} */
  let found = { messages: [], matched: 0, scanned: 0, total: 0, cursor: null };
  do {
    /** @type {Query} */
    const parameters = { ...query, limit: String(limit), cursor: found.cursor };
    /** @type {SearchStep} */
    const step = await runStep(task, () => get("selection", parameters));
    found = {
      ...step,
      ...addMissing(found, step),
      messages: earliest([...found.messages, ...step.messages], limit),
      seriesNames: [...new Set([...(found.seriesNames ?? []), ...(step.seriesNames ?? [])])].slice(0, limit),
      warning: step.warning ?? found.warning,
    };
    if (step.cursor) {
      task.report(t("Found so far: {messages}", { messages: messageCount(step.matched) }), step.scanned, step.total);
    }
  } while (found.cursor && !task.isStopped());
  return found;
}
