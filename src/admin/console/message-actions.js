// Cancels, reschedules or delivers messages, after a preview, and reports each outcome.

/** @import {Changed, Message, Outcome} from "./types.js" */
/** @import {Child, Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ApiError, changeButton, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import { badge, dim, field, html, input, notice, table } from "./dom.js";
import { formatExactTime, formatRelative, formatTime, localizeTimes } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { messagePath } from "./message-search.js";
import { missingProxies } from "./panel.js";
import { parseTime } from "./time-input.js";

const CONCURRENT_REQUESTS = 4;

/** From the best to the worst. @type {Record<Outcome | "failed", [Tone, Text]>} */
const OUTCOMES = {
  never: ["good", "Cancelled: will not be delivered"],
  moved: ["good", "Rescheduled"],
  delivered: ["warning", "Too late: already delivered"],
  maybe: ["warning", "May already have been delivered"],
  undecided: ["bad", "Undecided: try again"],
  failed: ["bad", "Not changed"],
};
const ORDER = /** @type {(keyof typeof OUTCOMES)[]} */ (Object.keys(OUTCOMES));

/** @typedef {{message: Message, outcome: keyof typeof OUTCOMES, why?: string, missing?: string}} Result */
/** @typedef {{method: string, body?: {due: string}, success: Outcome, successText?: Text}} Change */

/** @param {Message} message @param {Change} change @returns {Promise<Result>} */
async function changeOne(message, { method, body }) {
  try {
    const changed = /** @type {Changed} */ (await request(method, messagePath(message.id), body));
    const [worst] = changed.messages.sort((a, b) => ORDER.indexOf(b.outcome) - ORDER.indexOf(a.outcome));
    const outcome = worst?.outcome ?? "undecided";
    // A proxy that gave no result may hold a copy, which would still be delivered.
    const isUnconfirmed = !changed.complete && OUTCOMES[outcome][0] === "good";
    const missing = missingProxies(changed);
    return { message, outcome: isUnconfirmed ? "undecided" : outcome, why: worst?.why, missing };
  } catch (error) {
    const isRejected = error instanceof ApiError && error.status >= 400 && error.status < 500;
    return { message, outcome: isRejected ? "failed" : "undecided", why: errorText(error) };
  }
}

/** @returns {Column<Message>[]} */
const previewColumns = () => [
  { label: t("Topic"), cell: (it) => it.topic },
  { label: t("Keys"), cell: (it) => it.keys || it.uniqueKey || it.id },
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
    { label: t("Keys"), cell: ({ message }) => message.keys || message.uniqueKey || message.id },
    { label: t("Outcome"), cell: (it) => badge(OUTCOMES[it.outcome][0], t(OUTCOMES[it.outcome][1])) },
    { label: t("Reason"), cell: (it) => localizeTimes(it.why ?? "") },
  ];
  const partial = proxies && notice("warning", t("No result from {proxies}, which may hold copies.", { proxies }));
  return [html("div", { id: "outcomes" }, ...summary, partial, others.length > 0 && table(columns, others))];
}

/**
 * @param {Message[]} messages
 * @param {(failed: Message[]) => void} onDone Gets the messages that are worth another attempt.
 * @param {{title: Text, label: Text, content: Child[], isDestructive?: boolean, change: () => Change}} action
 */
function confirmChange(messages, onDone, { title, label, content, isDestructive, change }) {
  const progress = html("progress", { max: messages.length, value: 0, hidden: true, "aria-label": t("Progress") });
  return openDialog({
    title: t(title, { messages: messageCount(messages.length) }),
    content: [...content, html("div", { id: "preview" }, table(previewColumns(), messages)), progress],
    submitLabel: t(label),
    isDestructive,
    async submit() {
      const [wanted, remaining] = [change(), messages.values()];
      /** @type {Result[]} */
      const results = [];
      const work = async () => {
        for (const message of remaining) progress.value = results.push(await changeOne(message, wanted));
      };
      progress.hidden = false;
      await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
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
  const due = input("due", (messages.length === 1 && formatExactTime(messages[0]?.dueMs)) || "30m", { required: true });
  const parsed = html("p", { id: "new-due", "aria-live": "polite" });
  const update = () => {
    try {
      const { atMs } = parseTime(due.value);
      if (atMs < Date.now() - 1_000) throw new Error(t("This time is in the past."));
      parsed.textContent = `${t("New due time")}: ${formatTime(atMs)} (${formatRelative(atMs)})`;
    } catch (error) {
      parsed.textContent = errorText(error);
    }
  };
  due.addEventListener("input", update);
  update();
  return confirmChange(messages, onDone, {
    title: "Reschedule {messages}?",
    label: "Reschedule",
    content: [field(t("Time, or duration from now"), due), parsed],
    change: () => ({ method: "PATCH", body: { due: parseTime(due.value).forApi }, success: "moved" }),
  });
}

/** The three buttons. @param {() => Message[]} selection @param {(failed: Message[]) => void} [onDone] */
export function actionButtons(selection, onDone = () => {}) {
  const deliver = () =>
    confirmChange(selection(), onDone, {
      title: "Deliver {messages} now?",
      label: "Deliver now",
      content: [dim(t("This cannot be undone. Pauses and rate limits still apply."))],
      change: () => ({
        method: "PATCH",
        body: { due: "0s" },
        success: "moved",
        successText: "Due now, unless paused or rate limited",
      }),
    });
  const cancel = () =>
    confirmChange(selection(), onDone, {
      title: "Cancel {messages}?",
      label: "Cancel delivery",
      content: [dim(t("This cannot be undone. A cancelled message is never delivered."))],
      isDestructive: true,
      change: () => ({ method: "DELETE", success: "never" }),
    });
  return [
    changeButton(t("Deliver now"), "deliver", deliver),
    changeButton(t("Reschedule"), "reschedule", () => reschedule(selection(), onDone)),
    changeButton(t("Cancel delivery"), "cancel", cancel),
  ];
}
