// The saved expired messages by topic, and the dialogs that deliver or discard them.

/** @import {ExpiredHandled, ExpiredTopic, Merged, Responses} from "./types.js" */
/** @import {Column} from "./dom.js" */

import { ageLabel } from "./age.js";
import { ApiError, changeButton, get, queryString, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import { button, dim, html, notice, present, table, toolbar } from "./dom.js";
import { formatNumber, formatTime } from "./format.js";
import { messageCount, sentenceGap, t } from "./i18n.js";
import { Panel, missingNotice } from "./panel.js";
import { proxyText } from "./proxy-text.js";
import { messagesLink, navigate } from "./route.js";

/** @param {ExpiredHandled} result */
function resultNotices(result) {
  const { queued, skipped, discarded, remaining, reasons = [] } = result;
  return present([
    queued > 0 && notice("good", t("Queued for delivery: {messages}.", { messages: messageCount(queued) })),
    skipped > 0 &&
      dim(t("Skipped, because queued before or replaced: {messages}.", { messages: messageCount(skipped) })),
    discarded > 0 && notice("good", t("Discarded: {messages}.", { messages: messageCount(discarded) })),
    remaining > 0 && notice("warning", t("Still saved: {messages}.", { messages: messageCount(remaining) })),
    ...reasons.map((it) => notice("bad", proxyText(it))),
    missingNotice(result),
    queued + skipped + discarded + remaining === 0 && dim(t("No message matches.")),
  ]).map((it) => html("div", {}, it));
}

/** A request has a time limit, so this repeats it as long as fewer messages remain. @param {string} topic */
async function deliver(topic) {
  const total = { queued: 0, skipped: 0 };
  let remainingBefore = Infinity;
  try {
    for (;;) {
      const result = /** @type {ExpiredHandled} */ (await request("POST", `expired/deliver${queryString({ topic })}`));
      total.queued += result.queued;
      total.skipped += result.skipped;
      if (!result.more || result.remaining >= remainingBefore) return resultNotices({ ...result, ...total });
      remainingBefore = result.remaining;
    }
  } catch (error) {
    if (total.queued === 0) throw error;
    // The dialog stays open for another attempt, which does not count these again.
    const queued = t("Queued for delivery: {messages}.", { messages: messageCount(total.queued) });
    throw new Error(queued + sentenceGap() + errorText(error), { cause: error });
  } finally {
    notifyChanged();
  }
}

/** @param {string} topic Empty for all topics. */
function deliverButton(topic) {
  const label = topic ? t("Deliver now") : t("Deliver all");
  const title = topic
    ? t("Deliver the expired messages of {topic} now?", { topic })
    : t("Deliver all expired messages now?");
  const content = () => [
    dim(t("They are delivered even if their names were replaced or cancelled since.")),
    dim(t("This cannot be undone. A topic's pause and rate limit still apply.")),
  ];
  return changeButton(label, "deliver-expired", () =>
    openDialog({ title, content: content(), submitLabel: label, submit: () => deliver(topic) }),
  );
}

/** Without a valid token, the proxy responds with a preview. @param {string} topic @param {string} [confirm] */
async function discard(topic, confirm) {
  return resultNotices(await request("DELETE", `expired${queryString({ topic, confirm })}`));
}

/** @param {string} topic @param {string} title @param {Merged & {count?: number, confirm?: string}} preview */
function confirmDiscard(topic, title, preview) {
  return openDialog({
    title,
    content: [
      ageLabel(Date.now()),
      notice("warning", t("This deletes {messages} for good.", { messages: messageCount(preview.count ?? 0) })),
      missingNotice(preview),
    ],
    submitLabel: t("Discard"),
    isDestructive: true,
    submit: () => discard(topic, preview.confirm).finally(notifyChanged),
  });
}

/** @param {string} topic Empty for all topics. */
function discardButton(topic) {
  const title = topic ? t("Discard the expired messages of {topic}?", { topic }) : t("Discard all expired messages?");
  return changeButton(topic ? t("Discard") : t("Discard all"), "discard-expired", () =>
    discard(topic).then(
      (content) => openDialog({ title, content }),
      (error) => {
        if (error instanceof ApiError && error.status === 409) return confirmDiscard(topic, title, error.missing);
        return openDialog({ title, content: [notice("bad", errorText(error))] });
      },
    ),
  );
}

/** @param {string} topic */
function listLink(topic) {
  const link = messagesLink(topic, { topic, state: "expired" });
  // The list may be the view behind the dialog, and the browser would then do nothing.
  link.addEventListener("click", (event) => {
    if (link.hash !== location.hash) return;
    event.preventDefault();
    navigate(link.hash);
  });
  return link;
}

/** @param {Responses["expired"]} expired */
function render({ topics, unreadable }) {
  if (topics.length === 0 && unreadable === 0) return [dim(t("No expired message is saved."))];
  /** @type {Column<ExpiredTopic>[]} */
  const columns = [
    { label: t("Topic"), cell: (it) => listLink(it.topic) },
    { label: t("Messages"), kind: "number", cell: (it) => formatNumber(it.messages) },
    { label: t("First due"), kind: "time", cell: (it) => formatTime(it.firstDueMs) },
    { label: t("Last due"), kind: "time", cell: (it) => formatTime(it.lastDueMs) },
    { label: "", kind: "actions", cell: (it) => toolbar(deliverButton(it.topic), discardButton(it.topic)) },
  ];
  return [
    topics.length > 0 && table(columns, topics, (it) => it.topic),
    unreadable > 0 && notice("warning", t("Lines that cannot be read: {count}.", { count: unreadable })),
    html("div", { id: "all-expired", class: "toolbar" }, deliverButton(""), discardButton("")),
  ];
}

function openExpired() {
  const panel = new Panel({ id: "expired", load: () => get("expired"), render });
  panel.refresh();
  return openDialog({ id: "expired-dialog", title: t("Expired messages"), content: [panel.element] });
}

export const expiredButton = () => button(t("Deliver or discard"), { "data-action": "expired" }, openExpired);
