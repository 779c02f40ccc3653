// Shows what an action on a selection covers, because the form may have been edited since the search.

/** @import {Filter} from "./message-search.js" */

import { definitions, html } from "./dom.js";
import { formatRelative, formatZonedTime } from "./format.js";
import { t } from "./i18n.js";
import { STATES } from "./message-search.js";
import { escapeName } from "./text.js";
import { parseTime } from "./time-input.js";

/** An invalid time stays as written, and the request reports it. @param {string} text */
function timeText(text) {
  try {
    const { atMs, isRelative } = parseTime(text);
    return isRelative ? formatRelative(atMs) : formatZonedTime(atMs);
  } catch {
    return text;
  }
}

/** @param {Filter} filter */
export function selectionSummary(filter) {
  const state = Object.entries(STATES).find(([name]) => name === filter.state)?.[1][1];
  const list = definitions([
    [t("Topic"), escapeName(filter.topic)],
    [t("Name or key contains"), escapeName(filter.contains)],
    [t("Tag"), escapeName(filter.tag)],
    [t("State"), state && t(state)],
    [t("Client"), escapeName(filter.client)],
    [t("Due from"), timeText(filter.from)],
    [t("Due before"), timeText(filter.to)],
    [t("Sent from"), timeText(filter.sentFrom)],
    [t("Sent before"), timeText(filter.sentTo)],
  ]);
  return html("div", { id: "criteria" }, list);
}
