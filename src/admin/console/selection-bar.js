// The line above the message table: the total, the progress of a search, and the actions on all matching messages.

/** @import {Merged, Page, SearchStep} from "./types.js" */
/** @import {Filter} from "./message-search.js" */

import { changeButton } from "./api.js";
import { errorText } from "./dialog.js";
import { button, html } from "./dom.js";
import { messageCount, t } from "./i18n.js";
import { findPage, loadPage } from "./message-search.js";
import { missingProxies } from "./panel.js";
import { Progress } from "./progress.js";
import { openCancelMatching } from "./selection-cancel.js";
import { openExport } from "./selection-export.js";
import { hasUnindexedField, isSelectable, needsScan, search, selectionOf } from "./selection.js";

const MAX_QUICK_COUNT_MS = 500;

/** @param {number} count @param {Merged & {more?: boolean, isStopped?: boolean}} response */
function totalText(count, response) {
  const isPartial = response.more || response.isStopped || missingProxies(response) || response.lost?.length;
  return t(isPartial ? "Total: at least {messages}" : "Total: {messages}", { messages: messageCount(count) });
}

/** @param {SearchStep} found */
function searchText(found) {
  if (!found.cursor) return totalText(found.matched, found);
  const percent = Math.floor((100 * found.scanned) / Math.max(1, found.total));
  return t("Stopped at {percent}%. Found so far: {messages}", { percent, messages: messageCount(found.matched) });
}

export class SelectionBar {
  #filter;
  #total = html("strong", { id: "total", "aria-live": "polite" });
  #progress = new Progress();
  /** Only the latest load shows its total. */
  #loads = 0;
  /** How long the latest count has taken. Infinite while it runs. */
  #countMs = 0;

  /** @param {Filter} filter */
  constructor(filter) {
    this.#filter = filter;
    const actions = [
      button(t("Export"), { "data-action": "export" }, () => openExport(filter)),
      changeButton(t("Cancel all matching"), "cancel-matching", () => openCancelMatching(filter)),
    ];
    const buttons = isSelectable(filter) && html("div", { class: "toolbar" }, ...actions);
    this.element = html("div", { id: "matching", class: "toolbar" }, this.#total, this.#progress.element, buttons);
  }

  /** Whether a load may read a large part of the messages. */
  isCostly() {
    return Boolean(this.#filter.key) || hasUnindexedField(this.#filter) || this.#countMs > MAX_QUICK_COUNT_MS;
  }

  /** Loads the filter's page. The total of an ordinary list may follow later. @param {boolean} isPeriodic @returns {Promise<Page>} */
  async load(isPeriodic) {
    const filter = this.#filter;
    const load = ++this.#loads;
    const show = (/** @type {string} */ text) => {
      if (load === this.#loads) this.#total.textContent = text;
    };
    if (!isPeriodic) show("");
    if (needsScan(filter)) return this.#scan(show);
    const page = await (filter.key ? this.#progress.run((task) => findPage(filter, task)) : loadPage(filter));
    if (page.matched !== undefined) show(totalText(page.matched, page));
    else if (!page.next && !filter.after) show(totalText(page.messages.length, page));
    else if (isSelectable(filter)) this.#count(show);
    else show(t("This state has no total."));
    return page;
  }

  /** @param {(text: string) => void} show @returns {Promise<Page>} */
  async #scan(show) {
    const filter = this.#filter;
    if (!isSelectable(filter)) {
      throw new Error(t("In this state, tag, client, time of the send and text apply only together with a key."));
    }
    const size = Number(filter.size);
    const found = await this.#progress.run((task) => {
      task.report(t("Searching…"));
      // One more shows whether there is a next page.
      return search({ ...selectionOf(filter), after: filter.after }, size + 1, task);
    });
    show(searchText(found));
    const isStopped = Boolean(found.cursor);
    const messages = found.messages.slice(0, size);
    // After a stop, a next page would skip the earlier messages that were not found.
    const hasNext = !isStopped && found.messages.length > size;
    return { ...found, messages, isStopped, next: hasNext ? messages.at(-1)?.place : null };
  }

  /** @param {(text: string) => void} show */
  async #count(show) {
    const startMs = performance.now();
    this.#countMs = Infinity;
    try {
      show(searchText(await this.#progress.run((task) => search(selectionOf(this.#filter), 0, task))));
    } catch (error) {
      show(t("The total is unknown: {cause}", { cause: errorText(error) }));
    }
    this.#countMs = performance.now() - startMs;
  }
}
