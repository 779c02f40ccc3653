// A section that shows one request's data, or that it is loading, partial, outdated or failed.

/** @import {Merged} from "./types.js" */
/** @import {Child} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ApiError } from "./api.js";
import { errorText } from "./dialog.js";
import { button, dim, html, notice, present } from "./dom.js";
import { focusedPlace, restoreFocus } from "./focus.js";
import { formatTime } from "./format.js";
import { t } from "./i18n.js";

/** The proxies that a response lacks, with their errors. @param {Merged} response */
export const missingProxies = ({ unanswered = [], problems = [], lost = [] }) =>
  [...unanswered, ...problems.filter((it) => !lost.includes(it))].join(", ");

/** @param {Merged[]} responses @returns {Merged} */
export const combineMissing = (...responses) => ({
  unanswered: [...new Set(responses.flatMap((it) => it.unanswered ?? []))],
  problems: [...new Set(responses.flatMap((it) => it.problems ?? []))],
});

/** Not a banner, because the status has one for the cause. @param {Merged} response @param {Text} text */
function partialNote(response, text = "Without the data of {proxies}.") {
  const proxies = missingProxies(response);
  return proxies && html("p", { class: "partial" }, t(text, { proxies }));
}

/** @param {Merged} response */
const lossNotices = ({ lost = [] }) => lost.map((loss) => notice("bad", t("Incomplete: {loss}", { loss })));

/** @template {Merged} Data */
export class Panel {
  #options;
  #notices = html("div", { class: "notices", "aria-live": "polite" });
  #body = html("div", { class: "body" });
  /** @type {{data: Data, atMs: number} | null} */
  #shown = null;
  /** Only the response to the latest request is used. */
  #requests = 0;
  #isLoading = false;

  /**
   * @param {object} options
   * @param {string} options.id
   * @param {Child[]} [options.heading]
   * @param {Text} [options.partialText]
   * @param {boolean} [options.isStatic] It ignores the periodic refresh.
   * @param {() => Promise<Data>} options.load
   * @param {(data: Data) => Child[]} options.render
   */
  constructor({ id, heading = [], ...options }) {
    this.#options = options;
    const head = heading.length > 0 && html("div", { class: "heading" }, ...heading);
    this.element = html("section", { id, tabindex: -1 }, head, this.#notices, this.#body);
  }

  /** Discards the data, because the request has changed. */
  reset() {
    this.#shown = null;
    return this.refresh();
  }

  /** @param {boolean} [isPeriodic] Skips the request while another is in flight. */
  async refresh(isPeriodic = false) {
    if (isPeriodic && (this.#isLoading || this.#options.isStatic)) return;
    const request = ++this.#requests;
    this.#isLoading = true;
    if (!this.#shown && !isPeriodic) this.#show("loading", [], [dim(t("Loading…"))]);
    try {
      const data = await this.#options.load();
      if (request !== this.#requests) return;
      this.#shown = { data, atMs: Date.now() };
      const notices = [partialNote(data, this.#options.partialText), ...lossNotices(data)];
      this.#show(notices.some(Boolean) ? "partial" : "ready", notices, this.#options.render(data));
    } catch (error) {
      if (request === this.#requests) this.#showError(error);
    } finally {
      if (request === this.#requests) this.#isLoading = false;
    }
  }

  /** Renders the same data again. */
  redraw() {
    if (this.#shown) replaceContent(this.#body, this.#options.render(this.#shown.data));
  }

  /** @param {unknown} error */
  #showError(error) {
    const age = this.#shown && t("The data below is from {time}.", { time: formatTime(this.#shown.atMs) });
    const retry = button(t("Retry"), { "data-action": "retry" }, () => this.refresh());
    const failure = notice("bad", html("span", {}, errorText(error)), age && html("span", {}, age), retry);
    const notices = [failure, error instanceof ApiError && partialNote(error.missing, this.#options.partialText)];
    this.#show(this.#shown ? "outdated" : "failed", notices, this.#shown ? null : []);
  }

  /** @param {string} state @param {Child[]} notices @param {Child[] | null} body */
  #show(state, notices, body) {
    this.element.dataset.state = state;
    this.element.setAttribute("aria-busy", String(state === "loading"));
    if (body) replaceContent(this.#body, body);
    if (html("div", {}, ...notices).textContent !== this.#notices.textContent) replaceContent(this.#notices, notices);
  }
}

/** Keeps the keyboard focus, and the position in a wide table. @param {HTMLElement} parent @param {Child[]} children */
function replaceContent(parent, children) {
  const place = focusedPlace();
  const left = parent.querySelector(".table")?.scrollLeft;
  parent.replaceChildren(...present(children));
  if (left) parent.querySelector(".table")?.scrollTo({ left });
  restoreFocus(place);
}
