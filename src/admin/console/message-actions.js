// Cancels, reschedules or delivers messages, after a preview, and reports each outcome.

/** @import {Changed, Message, Outcome} from "./types.js" */
/** @import {Child, Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ApiError, bulkCancel, changeButton, queryString, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import { badge, definitions, dim, html, input, notice, prose, table } from "./dom.js";
import { formatEditableTime, formatTime } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { messageLabel, messagePath, ruleText } from "./message-search.js";
import { missingProxies } from "./panel.js";
import { proxyText } from "./proxy-text.js";
import { shorten } from "./text.js";
import { timeField } from "./time-field.js";
import { parseTime } from "./time-input.js";

const CONCURRENT_REQUESTS = 4;
const IDS_PER_BULK_CANCEL = 1_000;
export const MAX_ROWS = 500;
const MAX_NAMES_LENGTH = 300;

/** From the best to the worst. @type {Record<Outcome | "failed", [Tone, Text]>} */
export const OUTCOMES = {
  never: ["good", "Cancelled: will not be delivered"],
  moved: ["good", "Rescheduled"],
  delivered: ["warning", "Too late: already delivered"],
  maybe: ["warning", "May already have been delivered"],
  undecided: ["bad", "Undecided: try again"],
  failed: ["bad", "Not changed"],
};
export const ORDER = /** @type {(keyof typeof OUTCOMES)[]} */ (Object.keys(OUTCOMES));

/** @typedef {{message: Message, outcome: keyof typeof OUTCOMES, why?: string, missing?: string}} Result */
/** @typedef {{method: string, path?: string, body?: {due: string}, success: Outcome, successText?: Text, isBulk?: boolean}} Change */

/** @param {Message} message @param {Change} change @returns {Promise<Result>} */
async function changeOne(message, { method, path = messagePath(message.id), body }) {
  try {
    const changed = /** @type {Changed} */ (await request(method, path, body));
    // A name also matches the earlier runs of its series.
    const ended = changed.messages.filter((it) => it.seriesEnded);
    const results = ended.length > 0 ? ended : changed.messages;
    const [worst] = results.sort((a, b) => ORDER.indexOf(b.outcome) - ORDER.indexOf(a.outcome));
    const outcome = worst?.outcome ?? "undecided";
    // A proxy that gave no result may hold a copy, which would still be delivered.
    const isUnconfirmed = !changed.complete && OUTCOMES[outcome][0] === "good";
    const missing = missingProxies(changed);
    return { message, outcome: isUnconfirmed ? "undecided" : outcome, why: proxyText(worst?.why), missing };
  } catch (error) {
    return { message, ...failure(error) };
  }
}

/** @param {unknown} error @returns {Omit<Result, "message">} */
export function failure(error) {
  const isRejected = error instanceof ApiError && error.status >= 400 && error.status < 500;
  return { outcome: isRejected ? "failed" : "undecided", why: errorText(error) };
}

/** @param {Message[]} messages @returns {Promise<Result[]>} */
async function cancelMany(messages) {
  try {
    const { results, missing } = await bulkCancel(messages.map((it) => it.id));
    return messages.map((message) => {
      const result = results.get(message.id);
      if (result === "unknown") return { message, outcome: "failed", why: t("Not found") };
      return { message, outcome: ORDER.find((it) => it === result) ?? "undecided", missing };
    });
  } catch (error) {
    return messages.map((message) => ({ message, ...failure(error) }));
  }
}

/** @param {Message[]} messages @param {Change} change @param {HTMLProgressElement} progress */
async function changeAll(messages, change, progress) {
  /** @type {Result[]} */
  const results = [];
  if (change.isBulk) {
    for (let start = 0; start < messages.length; start += IDS_PER_BULK_CANCEL) {
      progress.value = results.push(...(await cancelMany(messages.slice(start, start + IDS_PER_BULK_CANCEL))));
    }
    return results;
  }
  const remaining = messages.values();
  const work = async () => {
    for (const message of remaining) progress.value = results.push(await changeOne(message, change));
  };
  await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
  return results;
}

/** @template Row @param {Column<Row>[]} columns @param {Row[]} rows */
const firstRows = (columns, rows) => [
  rows.length > MAX_ROWS && dim(t("Showing {shown} of {total}.", { shown: MAX_ROWS, total: rows.length })),
  rows.length > 0 && table(columns, rows.slice(0, MAX_ROWS)),
];

/** @returns {Column<Message>[]} */
export const previewColumns = () => [
  { label: t("Topic"), cell: (it) => it.topic },
  { label: t("Keys"), cell: messageLabel },
  { label: t("Due"), kind: "time", cell: (it) => formatTime(it.dueMs) },
];

/** @param {Result[]} results @param {Change} change */
function report(results, { success, successText }) {
  const summary = ORDER.flatMap((outcome) => {
    const count = results.filter((it) => it.outcome === outcome).length;
    const [tone, text] = OUTCOMES[outcome];
    const shown = tone === "good" && outcome !== success ? "warning" : tone;
    return count > 0
      ? [notice(shown, `${t((outcome === success && successText) || text)} · ${messageCount(count)}`)]
      : [];
  });
  const proxies = [...new Set(results.map((it) => it.missing).filter(Boolean))].join(", ");
  const others = results.filter((it) => it.outcome !== success);
  /** @type {Column<Result>[]} */
  const columns = [
    { label: t("Keys"), cell: (it) => messageLabel(it.message) },
    { label: t("Outcome"), cell: (it) => badge(OUTCOMES[it.outcome][0], t(OUTCOMES[it.outcome][1])) },
    { label: t("Reason"), kind: "text", isOptional: true, cell: (it) => it.why && prose(it.why) },
  ];
  const partial = proxies && notice("warning", t("No result from {proxies}, which may hold copies.", { proxies }));
  return [html("div", { id: "outcomes" }, ...summary, partial, ...firstRows(columns, others))];
}

/** @param {string[]} names */
const nameList = (names) => shorten(names.join(", "), MAX_NAMES_LENGTH);

/** @param {number} count @param {string[]} names Those that are known. */
export function seriesEndNotice(count, names) {
  const shown = nameList(count > names.length ? [...names, "…"] : names);
  return notice("bad", t("This ends {count} series for good: {names}", { count, names: shown }));
}

/** @param {Message[]} messages */
function seriesNotice(messages, isCancel = false) {
  const names = messages.filter((it) => it.series).map((it) => it.name ?? "");
  if (names.length === 0) return null;
  if (isCancel) return seriesEndNotice(names.length, names);
  const text = t("These series continue by their rules from the new time: {names}", { names: nameList(names) });
  return notice("neutral", text);
}

/** @typedef {{title: Text, label: Text, content: Child[], isDestructive?: boolean, change: () => Change}} Action */

/**
 * @param {Message[]} messages
 * @param {(failed: Message[]) => void} onDone Gets the messages that are worth another attempt.
 * @param {Action} action
 */
function confirmChange(messages, onDone, { title, label, content, isDestructive, change }) {
  const progress = html("progress", { max: messages.length, value: 0, hidden: true, "aria-label": t("Progress") });
  return openDialog({
    title: t(title, { messages: messageCount(messages.length) }),
    content: [
      ...content,
      seriesNotice(messages, isDestructive),
      html("div", { id: "preview" }, ...firstRows(previewColumns(), messages)),
      progress,
    ],
    submitLabel: t(label),
    isDestructive,
    async submit() {
      const wanted = change();
      progress.hidden = false;
      const results = await changeAll(messages, wanted, progress);
      progress.hidden = true;
      // For example a due time that is too far ahead: the operator can correct it in the form.
      if (results.every((it) => it.outcome === "failed")) throw new Error(results[0]?.why);
      onDone(results.filter((it) => OUTCOMES[it.outcome][0] === "bad").map((it) => it.message));
      notifyChanged();
      return report(results, wanted);
    },
  });
}

/** @param {Message[]} messages @param {(failed: Message[]) => void} onDone */
function reschedule(messages, onDone) {
  const due = input("due", (messages.length === 1 && formatEditableTime(messages[0]?.dueMs)) || "30m", {
    required: true,
  });
  return confirmChange(messages, onDone, {
    title: "Reschedule {messages}?",
    label: "Reschedule",
    content: [timeField(t("Time, or duration from now"), due, "future")],
    change: () => ({ method: "PATCH", body: { due: parseTime(due.value).forApi }, success: "moved" }),
  });
}

/** @param {boolean} isBulk @param {Child[]} notices @returns {Action} */
const cancelAction = (isBulk, notices) => ({
  title: "Cancel {messages}?",
  label: "Cancel delivery",
  content: [dim(t("This cannot be undone. A cancelled message is never delivered.")), ...notices],
  isDestructive: true,
  change: () => ({ method: "DELETE", success: "never", isBulk }),
});

/** For more than a page. Its outcomes have no reasons. @param {Message[]} messages @param {Child[]} notices */
export const confirmBulkCancel = (messages, notices) => confirmChange(messages, () => {}, cancelAction(true, notices));

/** @param {Message} series */
export const runNowButton = (series) =>
  changeButton(t("Run now"), "run", () =>
    confirmChange([series], () => {}, {
      title: "Run now",
      label: "Run now",
      content: [
        dim(
          t(
            "This works while the series is paused, but a paused topic delays it. A postponement of the next occurrence ends.",
          ),
        ),
      ],
      change: () => ({ method: "PATCH", body: { due: "0s" }, success: "moved", successText: "Due now" }),
    }),
  );

/** Cancels by name, because the id changes whenever the series is registered again. @param {Message} series */
export const cancelSeriesButton = (series) =>
  changeButton(t("Cancel series"), "cancel-series", () =>
    confirmChange([series], () => {}, {
      title: "Cancel this series?",
      label: "Cancel series",
      content: [
        dim(t("Its next occurrence and all later ones are not delivered. A new registration starts it again.")),
        definitions([[t("Repeats"), ruleText(series)]]),
      ],
      isDestructive: true,
      change: () => ({
        method: "DELETE",
        path: `timers${queryString({ topic: series.topic, name: series.name })}`,
        success: "never",
      }),
    }),
  );

/** The three buttons. @param {() => Message[]} selection @param {(failed: Message[]) => void} [onDone] */
export function actionButtons(selection, onDone = () => {}) {
  const deliver = () =>
    confirmChange(selection(), onDone, {
      title: "Deliver {messages} now?",
      label: "Deliver now",
      content: [dim(t("This cannot be undone. A topic's pause and rate limit still apply."))],
      change: () => ({
        method: "PATCH",
        body: { due: "0s" },
        success: "moved",
        successText: "Due now, unless paused or rate limited",
      }),
    });
  const cancel = () => confirmChange(selection(), onDone, cancelAction(false, []));
  return [
    changeButton(t("Deliver now"), "deliver", deliver),
    changeButton(t("Reschedule"), "reschedule", () => reschedule(selection(), onDone)),
    changeButton(t("Cancel delivery"), "cancel", cancel),
  ];
}
