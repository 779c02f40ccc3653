// The first lines of a search for a key: what the proxy concludes, and what the search has left out.

/** @import {FindResult, Message} from "./types.js" */
/** @import {Child} from "./dom.js" */

import { findingBadge } from "./consumption.js";
import { dim, html, shortName } from "./dom.js";
import { formatDuration, formatTime } from "./format.js";
import { language, messageCount, sentenceGap, t, translateParts } from "./i18n.js";
import { isCompleted, messageLabel, stateBadge } from "./message-search.js";
import { proxyText } from "./proxy-text.js";
import { messagesLink } from "./route.js";
import { shorten } from "./text.js";
import { parseOffset } from "./time-input.js";

const MAX_TEXT_LENGTH = 100;

/** @param {Message} message @returns {Child[]} */
function summary(message) {
  const { name, topic, state, ended, dueMs, finding } = message;
  /** @type {Record<string, Child>} */
  const parts = { message: shortName(name ?? messageLabel(message)), topic, state: stateBadge(message) };
  const time = isCompleted(state) ? formatTime(ended) : t("due at {time}", { time: formatTime(dueMs) });
  const sentence = translateParts(topic ? "{message} in {topic}: {state}" : "{message}: {state}", (it) => parts[it]);
  return [...sentence, ` ${time} `, findingBadge(finding)];
}

/** @param {string} text @param {FindResult} result @returns {Child[]} */
function absence(text, { conclusion: { searched, history } }) {
  if (searched === "incomplete") return [t("Not found at the proxies that responded.")];
  return [
    t("No message that is held or in the history (up to {history}) has “{text}” as its id, key or name.", {
      history: language() === "en" ? history : formatDuration(parseOffset(history)),
      text,
    }),
    searched === "parts" && sentenceGap() + t("No key or name contains it."),
  ];
}

/** @param {string} key @param {FindResult} result @returns {Child[]} */
export function conclusion(key, result) {
  const { messages, progress, consumption, consumptionError } = result;
  const { exact, worst = -1, otherTopics = [] } = result.conclusion;
  const [text, message] = [shorten(key, MAX_TEXT_LENGTH), messages[worst]];
  const remarks = [
    messages.length > 1 && t("The most urgent of {messages}.", { messages: messageCount(messages.length) }),
    message && !exact && t("No exact match. These keys or names contain “{text}”.", { text }),
    progress && t("The search was stopped, so further messages may match."),
    consumption?.more && t("The consumers of earlier messages were not looked up."),
    consumptionError && t("The consumers were not looked up: {cause}", { cause: proxyText(consumptionError) }),
  ].filter(Boolean);
  const links = otherTopics.flatMap((topic) => [" ", messagesLink(topic, { key, topic })]);
  const line = html("strong", {}, ...(message ? summary(message) : absence(text, result)));
  return [
    html("p", { id: "conclusion" }, line),
    remarks.length > 0 && dim(remarks.join(sentenceGap())),
    links.length > 0 && dim(t("Exact matches in other topics:"), ...links),
  ];
}
