// Downloads the messages of a selection, in the format of the command `export`.

/** @import {Filter} from "./message-search.js" */
/** @import {Task} from "./progress.js" */

import { ApiError, exportPage } from "./api.js";
import { errorText, openDialog } from "./dialog.js";
import { dim, html, notice } from "./dom.js";
import { messageCount, t } from "./i18n.js";
import { Progress } from "./progress.js";
import { selectionSummary } from "./selection-summary.js";
import { runStep, selectionOf } from "./selection.js";

const PAGE_SIZE = "10000";
/** The browser keeps the file in memory. */
const MAX_MEBIBYTES = 256;
/** The restart of a proxy moves each of its queues twice. */
const MAX_RESTARTS = 10;

/** `loss` is empty if the file is complete. @typedef {{parts: Blob[], count: number, loss: string}} Pages */

/** @param {Filter} filter @param {Task} task @returns {Promise<Pages>} */
async function loadPages(filter, task, restarts = 0) {
  const query = { ...selectionOf(filter), limit: PAGE_SIZE, after: "" };
  /** @type {Pages} */
  const pages = { parts: [], count: 0, loss: "" };
  let bytes = 0;
  try {
    do {
      task.report(t("Found so far: {messages}", { messages: messageCount(pages.count) }));
      const page = await runStep(task, () => exportPage(query));
      if (task.isStopped()) throw new Error(t("The export was stopped. No file has been saved."));
      const part = new Blob([page.lines]);
      bytes += part.size;
      if (bytes > MAX_MEBIBYTES * 2 ** 20) {
        throw new Error(t("This is over {size} MiB. Select less, or use the command export.", { size: MAX_MEBIBYTES }));
      }
      pages.parts.push(part);
      pages.count += page.lines.split("\n").length - 1;
      if (page.isPartial) pages.loss = t("Some messages could not be read.");
      query.after = page.next;
    } while (query.after);
  } catch (error) {
    const hasChangedOwners = error instanceof ApiError && error.status === 410;
    if (hasChangedOwners && restarts < MAX_RESTARTS) return loadPages(filter, task, restarts + 1);
    // An export that has left out something ends with this status, which names the losses.
    const namesLosses = pages.loss && error instanceof ApiError && error.status === 500;
    if (!namesLosses) throw error;
    pages.loss = errorText(error);
  }
  return pages;
}

/** Resolves when the dialog has closed. @param {Filter} filter */
export async function openExport(filter) {
  const progress = new Progress();
  let url = "";
  async function submit() {
    const running = progress.run((task) => loadPages(filter, task));
    progress.focus();
    const { parts, count, loss } = await running;
    const trailer = `${JSON.stringify({ messages: count, complete: !loss })}\n`;
    url = URL.createObjectURL(new Blob([...parts, trailer], { type: "application/x-ndjson" }));
    const name = `timers-${new Date().toISOString().slice(0, 19).replaceAll(":", "")}Z.jsonl`;
    const link = html("a", { href: url, download: name }, name);
    link.click();
    const result = html(
      "div",
      { id: "outcomes" },
      notice(loss ? "warning" : "good", t("Exported · {messages}", { messages: messageCount(count) }), link),
      loss && notice("bad", t("Incomplete: {loss}", { loss })),
    );
    return [result];
  }
  await openDialog({
    title: t("Export"),
    progress: progress.element,
    content: [selectionSummary(filter), dim(t("The file has all matching messages, with their bodies."))],
    submitLabel: t("Export"),
    submit,
  });
  URL.revokeObjectURL(url);
}
