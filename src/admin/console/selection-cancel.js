// Cancels all messages of a selection: the preview, the steps of the cancel, and the report.

/** @import {CancelStep, ChangeResult, Merged, Outcome, SearchStep} from "./types.js" */
/** @import {Query} from "./api.js" */
/** @import {Child, Column} from "./dom.js" */
/** @import {Filter} from "./message-search.js" */
/** @import {Task} from "./progress.js" */

import { ageLabel } from "./age.js";
import { queryString, request } from "./api.js";
import { errorText, notifyChanged, openDialog } from "./dialog.js";
import { badge, button, dim, html, input, notice, present, proseWithCode, table } from "./dom.js";
import { messageCount, t } from "./i18n.js";
import { MAX_ROWS, ORDER, OUTCOMES, failure, previewColumns, seriesEndNotice } from "./message-actions.js";
import { lossNotices, missingNotice, missingProxies } from "./panel.js";
import { Progress } from "./progress.js";
import { proxyText } from "./proxy-text.js";
import { selectionSummary } from "./selection-summary.js";
import { addMissing, runStep, search, selectionOf } from "./selection.js";
import { undoLine } from "./undo.js";

const SAMPLES = 10;

/** The sum of the steps. It keeps few results, because there may be millions. */
class Tally {
  /** @type {Map<string, number>} */
  counts = new Map();
  /** The first messages that were not cancelled. @type {ChangeResult[]} */
  others = [];
  /** @type {Set<string>} */
  files = new Set();
  /** The id of the backup at all proxies. @type {string | undefined} */
  undo;
  /** @type {Merged} */
  missing = {};
  results = 0;
  endedSeries = 0;
  /** Every step so far has decided all its messages at all proxies. */
  isComplete = true;
  isFinished = false;
  /** Why the last step failed. @type {unknown} */
  error = null;
  /** A request has no result, so it may have cancelled messages that are not counted. */
  isUncertain = false;
  /** Of the next step. @type {string | null} */
  cursor = null;

  /** @param {CancelStep} step */
  add(step) {
    for (const result of step.messages) {
      /** @type {Outcome} */
      const outcome = ORDER.includes(result.outcome) ? result.outcome : "undecided";
      this.counts.set(outcome, (this.counts.get(outcome) ?? 0) + 1);
      if (outcome !== "never" && this.others.length < MAX_ROWS) this.others.push({ ...result, outcome });
      if (result.seriesEnded) this.endedSeries++;
    }
    step.saved?.split(", ").forEach((it) => this.files.add(it));
    this.undo ??= step.undo;
    this.results += step.messages.length;
    this.missing = addMissing(this.missing, step);
    this.isComplete &&= step.complete;
    this.isFinished = !step.cursor;
    this.isUncertain = false;
    this.cursor = step.cursor;
  }
}

/** `query` has the token, and `undo` is the id of the backup. @typedef {{query: Query, expected: number, undo?: string}} Confirmed */

/** A repeated step reports what the first attempt has cancelled. @param {Query} query @param {Tally} tally */
async function requestStep(query, tally) {
  try {
    const path = `selection${queryString({ ...query, cursor: tally.cursor })}`;
    return /** @type {CancelStep} */ (await request("DELETE", path));
  } catch (error) {
    tally.isUncertain ||= failure(error).outcome === "undecided";
    throw error;
  }
}

/** Runs the steps that the tally lacks. @param {Confirmed} confirmed @param {Tally} tally @param {Task} task */
async function cancelAll({ query, expected }, tally, task) {
  const warn = (/** @type {Event} */ event) => event.preventDefault();
  addEventListener("beforeunload", warn);
  tally.error = null;
  try {
    do {
      const text = t("{done} of {total}. Keep this page open.", { done: tally.results, total: expected });
      task.report(text, tally.results, expected);
      tally.add(await runStep(task, () => requestStep(query, tally)));
    } while (tally.cursor && !task.isStopped());
  } catch (error) {
    tally.error = error;
  }
  removeEventListener("beforeunload", warn);
}

/** Says why messages may be left. @param {Tally} tally @param {number} expected @returns {Child[]} */
function limitNotices({ missing, results, isComplete, isFinished, isUncertain, error }, expected) {
  const rest = Math.max(0, expected - results);
  const messages = messageCount(rest);
  if (isFinished && isComplete) {
    return [rest > 0 && notice("warning", t("No longer held or no longer matching · {messages}", { messages }))];
  }
  const isUnknown = isUncertain || missingProxies(missing) !== "";
  const restText = isUnknown ? "Unknown: may have been cancelled · {messages}" : "Not reached · {messages}";
  return [
    error !== null && notice("bad", errorText(error)),
    missingNotice(missing, "No result from {proxies}, which may hold copies."),
    ...lossNotices(missing),
    rest > 0 && notice("warning", t(restText, { messages })),
    !isUncertain && notice("bad", t("The cancel is not complete. Repeat it for the remaining messages.")),
    isUncertain && notice("bad", t("The cancel may not be complete. Repeat it to find out, and to finish it.")),
  ];
}

/** @param {Set<string>} files @returns {Child[]} */
function backupList(files) {
  if (files.size === 0) return [];
  const items = [...files].map((it) => html("li", {}, html("code", {}, it.replace("(here)", `(${t("this proxy")})`))));
  return [
    html("h3", {}, t("Backup files")),
    dim(t("They are in each proxy's data directory.")),
    html("ul", { id: "backups" }, ...items),
  ];
}

/** A peer may have saved its files under another id. @param {string | undefined} undo @param {Set<string>} files */
function undoLines(undo, files) {
  if (!undo) return [];
  const saved = [...files].flatMap((it) => /-([0-9a-f]{16})-\d+\.jsonl/.exec(it)?.[1] ?? []);
  const ids = [...new Set([undo, ...saved])];
  const warning = ids.length > 1 && notice("warning", t("The backup has several ids. Undo each of them."));
  return [warning, ...ids.map((id) => undoLine(id))];
}

/** @param {Tally} tally @param {Confirmed} confirmed @param {Child} repeatButton */
function report(tally, { expected, ...confirmed }, repeatButton) {
  const undo = tally.undo ?? (tally.isUncertain ? confirmed.undo : undefined);
  const summary = ORDER.map((outcome) => {
    const count = tally.counts.get(outcome) ?? 0;
    const [tone, text] = OUTCOMES[outcome];
    return count > 0 && notice(tone, `${t(text)} · ${messageCount(count)}`);
  });
  /** @type {Column<ChangeResult>[]} */
  const columns = [
    { label: t("Id"), cell: (it) => it.id },
    { label: t("Outcome"), cell: (it) => badge(OUTCOMES[it.outcome][0], t(OUTCOMES[it.outcome][1])) },
    { label: t("Reason"), kind: "text", cell: (it) => it.why && proseWithCode(proxyText(it.why)) },
  ];
  const [shown, total] = [tally.others.length, tally.results - (tally.counts.get("never") ?? 0)];
  return html(
    "div",
    { id: "outcomes" },
    ...summary,
    tally.endedSeries > 0 && notice("neutral", t("Series ended: {count}", { count: tally.endedSeries })),
    ...limitNotices(tally, expected),
    repeatButton,
    total > shown && dim(t("Showing {shown} of {total}.", { shown, total })),
    shown > 0 && table(columns, tally.others),
    ...undoLines(undo, tally.files),
    ...backupList(tally.files),
  );
}

/** @param {number} count @returns {Child[]} */
function replacingNotices(count) {
  if (count === 0) return [];
  return [
    notice(
      "warning",
      t("Matches that have replaced an earlier message: {count}. The cancel leaves their names without any message.", {
        count,
      }),
    ),
    dim(
      t(
        "To bring the earlier ones back, import an export that has them with --restore-replaced, within 55 minutes of the cancel.",
      ),
    ),
  ];
}

/** @param {SearchStep} found @returns {Child[]} */
function previewContent(found) {
  if (found.cursor) return [notice("warning", t("The preview was stopped. Nothing has been cancelled."))];
  const { matched, messages, series = 0, seriesNames = [], replacing = 0 } = found;
  const limits = [
    found.warning && notice("warning", proxyText(found.warning)),
    missingNotice(found),
    ...lossNotices(found),
  ];
  if (matched === 0) return [...limits, dim(t("No message matches."))];
  return [
    html("h3", {}, t("Cancel {messages}?", { messages: messageCount(matched) })),
    dim(t("A cancelled message is never delivered. By default, each proxy first saves its messages to a backup file.")),
    ...limits,
    series > 0 && seriesEndNotice(series, seriesNames),
    ...replacingNotices(replacing),
    matched > messages.length && dim(t("Showing {shown} of {total}.", { shown: messages.length, total: matched })),
    html("div", { id: "preview" }, table(previewColumns(), messages)),
  ];
}

/** @param {Filter} filter */
export function openCancelMatching(filter) {
  const title = t("Cancel all matching");
  if (!filter.topic) {
    return openDialog({ title, content: [dim(t("A cancel covers one topic. Enter the topic, and search again."))] });
  }
  const progress = new Progress();
  const withSeries = input("series", "include", { type: "checkbox" });
  const withoutBackup = input("noBackup", "true", { type: "checkbox" });
  const preview = html("div", { "aria-live": "polite" });
  /** @type {Confirmed | null} */
  let confirmed = null;
  /** Only the latest preview can be confirmed. */
  let previews = 0;

  /** @param {HTMLButtonElement} confirm */
  async function showPreview(confirm) {
    const current = ++previews;
    confirmed = null;
    confirm.disabled = true;
    preview.replaceChildren();
    try {
      const selection = selectionOf(filter);
      if (selection.series && !withSeries.checked) {
        preview.replaceChildren(dim(t("Only series match. Tick the box to end them.")));
        return;
      }
      selection.series ??= withSeries.checked ? "include" : "exclude";
      const query = { ...selection, noBackup: withoutBackup.checked ? "true" : null };
      const found = await progress.run((task) => {
        task.report(t("Searching…"));
        return search({ ...query, preview: "true" }, SAMPLES, task);
      });
      if (current !== previews) return;
      preview.replaceChildren(ageLabel(Date.now()), ...present(previewContent(found)));
      if (!found.confirm) return;
      confirmed = { query: { ...query, confirm: found.confirm }, expected: found.matched, undo: found.undo };
      confirm.disabled = false;
    } catch (error) {
      if (current === previews) preview.replaceChildren(notice("bad", errorText(error)));
    }
  }

  const outcome = html("div");

  /** Also continues after an error or a stop, with the same token and backup. @param {Confirmed} cancel @param {Tally} tally */
  async function run(cancel, tally) {
    outcome.replaceChildren();
    const running = progress.run((task) => cancelAll(cancel, tally, task));
    progress.focus();
    await running;
    notifyChanged();
    const isShown = progress.element.isConnected;
    const isRefused = tally.error !== null && failure(tally.error).outcome === "failed";
    const repeat = button(t("Repeat"), { class: "danger", "data-action": "repeat" }, () => run(cancel, tally));
    outcome.replaceChildren(report(tally, cancel, isShown && !tally.isFinished && !isRefused && repeat));
    // Leaving the view has stopped the cancel, and the operator must still learn what it did.
    if (!isShown) openDialog({ title, content: [outcome] });
    return isShown;
  }

  const submit = async () => (confirmed && (await run(confirmed, new Tally())) ? [outcome] : undefined);

  return openDialog({
    title,
    progress: progress.element,
    content: [
      selectionSummary(filter),
      html("label", { class: "check" }, withSeries, t("Also end the series that match")),
      html("label", { class: "check" }, withoutBackup, t("Save no backup (--no-backup): this cannot be undone")),
      preview,
    ],
    submitLabel: title,
    isDestructive: true,
    submit,
    onOpen(confirm) {
      for (const box of [withSeries, withoutBackup]) box.addEventListener("change", () => showPreview(confirm));
      showPreview(confirm);
    },
  });
}
