// Undoes a bulk cancel from its backups.

/** @import {Merged, SavedCancel, Undone} from "./types.js" */
/** @import {Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */
/** @import {Task} from "./progress.js" */

import { changeButton, get, queryString, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import { dim, html, notice, proseWithCode, table } from "./dom.js";
import { formatTime } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { Panel, combineMissing, missingProxies } from "./panel.js";
import { Progress } from "./progress.js";
import { asProxyText, proxyText } from "./proxy-text.js";
import { runStep } from "./selection.js";

/** @type {["restored" | "held" | "skipped" | "rejected" | "undecided", Tone, Text][]} */
const OUTCOMES = [
  ["restored", "good", "Restored"],
  ["held", "neutral", "Already held"],
  ["skipped", "warning", "Skipped"],
  ["rejected", "bad", "Rejected"],
  ["undecided", "bad", "Undecided: try again"],
];

/** `failure` is why the last step has no result. @typedef {{steps: Undone[], failure?: string}} Steps */

/** @param {string} id @param {Task} task @returns {Promise<Steps>} */
async function runSteps(id, task) {
  /** @type {Undone[]} */
  const steps = [];
  try {
    do {
      const restored = steps.reduce((sum, it) => sum + it.restored, 0);
      task.report(t("Restored so far: {messages}. Keep this page open.", { messages: messageCount(restored) }));
      const path = `undo${queryString({ id, step: String(steps.length) })}`;
      steps.push(await runStep(task, () => request("POST", path)));
    } while (steps.at(-1)?.more && !task.isStopped());
    return { steps };
  } catch (error) {
    return { steps, failure: errorText(error) };
  }
}

/** @param {Undone[]} steps */
function reasonTable(steps) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const [reason, count] of steps.flatMap((it) => Object.entries(it.reasons))) {
    counts.set(reason, (counts.get(reason) ?? 0) + count);
  }
  /** @type {Column<[string, number]>[]} */
  const columns = [
    { label: t("Messages"), kind: "number", cell: ([, count]) => messageCount(count) },
    { label: t("Reason"), kind: "text", cell: ([reason]) => proseWithCode(proxyText(asProxyText(reason))) },
  ];
  return counts.size > 0 && table(columns, [...counts]);
}

/** @param {Steps} result */
function report({ steps, failure }) {
  const total = (/** @type {(typeof OUTCOMES)[number][0] | "files"} */ name) =>
    steps.reduce((sum, it) => sum + it[name], 0);
  const proxies = missingProxies(combineMissing(...steps));
  const isComplete = !failure && !proxies && !steps.at(-1)?.more && total("undecided") === 0;
  const summary = OUTCOMES.map(
    ([name, tone, text]) => total(name) > 0 && notice(tone, `${t(text)} · ${messageCount(total(name))}`),
  );
  return html(
    "div",
    { id: "undone" },
    ...summary,
    isComplete && total("files") === 0 && notice("bad", t("No proxy has the backup of this cancel.")),
    failure && notice("bad", failure),
    proxies && notice("warning", t("Without the backups of {proxies}.", { proxies })),
    !isComplete && notice("bad", t("The undo is not complete. Repeat it, which creates no duplicates.")),
    reasonTable(steps),
  );
}

/** @param {string} id */
function openUndo(id) {
  const progress = new Progress();
  const title = t("Undo this cancel?");
  return openDialog({
    title,
    progress: progress.element,
    content: [
      dim(t("Its messages are held again with their due times. Those that are overdue are delivered at once.")),
      dim(t("A message is skipped if its application has cancelled or replaced it since.")),
    ],
    submitLabel: t("Undo"),
    async submit() {
      const running = progress.run((task) => runSteps(id, task));
      progress.focus();
      const result = report(await running);
      notifyChanged();
      if (progress.element.isConnected) return [result];
      // Leaving the view has stopped the undo, and the operator must still learn what it did.
      openDialog({ title: t("Undo"), content: [result] });
      return undefined;
    },
  });
}

/** @param {string} id Of the cancel's backup. */
const undoButton = (id) => changeButton(t("Undo"), "undo", () => openUndo(id));

/** For the report of a cancel. @param {string} id */
export function undoLine(id) {
  const command = html("code", {}, `rocketmq-timer-proxy undo ${id}`);
  return html("p", { id: "undo" }, t("Undo with:"), " ", command, " ", undoButton(id));
}

function openSavedCancels() {
  /** @type {Column<SavedCancel>[]} */
  const columns = [
    { label: t("Time"), kind: "time", cell: (it) => formatTime(it.at) },
    { label: t("Topic"), cell: (it) => it.topic },
    { label: t("Id"), cell: (it) => it.id },
    { label: "", kind: "actions", cell: (it) => undoButton(it.id) },
  ];
  /** @type {Panel<Merged & {cancels: SavedCancel[]}>} */
  const panel = new Panel({
    id: "saved-cancels",
    isManual: () => true,
    partialText: "Without the backups of {proxies}.",
    load: () => get("undo"),
    render: ({ cancels }) => [
      cancels.length > 0 ? table(columns, cancels, (it) => it.id) : dim(t("No cancel has a backup.")),
    ],
  });
  panel.refresh();
  return openDialog({ title: t("Undo a cancel"), content: [panel.element] });
}

export const savedCancelsButton = () => changeButton(t("Undo a cancel"), "saved-cancels", openSavedCancels);
