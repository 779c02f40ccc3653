// A section that shows one request's data, or that it is loading, partial, outdated or failed.

/** @import {Merged} from "./types.js" */
/** @import {Child} from "./dom.js" */

import { ApiError } from "./api.js";
import { errorText } from "./dialog.js";
import { button, dim, html, notice, present } from "./dom.js";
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

/** @param {Merged} response */
function partialNotice(response) {
  const proxies = missingProxies(response);
  return proxies && notice("warning", t("Incomplete: no data from {proxies}.", { proxies }));
}

/** @param {Merged} response */
const lossNotices = ({ lost = [] }) => lost.map((loss) => notice("bad", t("Incomplete: {loss}", { loss })));

/** @template {Merged} Data */
export class Panel {
  #load;
  #render;
  #notices = html("div", { class: "notices", "aria-live": "polite" });
  #body = html("div", { class: "body" });
  /** @type {{data: Data, atMs: number} | null} */
  #shown = null;
  /** Only the response to the latest request is used. */
  #requests = 0;
  #isLoading = false;

  /** @param {{id: string, heading?: Child[], load: () => Promise<Data>, render: (data: Data) => Child[]}} options */
  constructor({ id, heading = [], load, render }) {
    this.#load = load;
    this.#render = render;
    const head = heading.length > 0 && html("div", { class: "heading" }, ...heading);
    this.element = html("section", { id }, head, this.#notices, this.#body);
  }

  /** Discards the data, because the request has changed. */
  reset() {
    this.#shown = null;
    return this.refresh();
  }

  /** @param {boolean} [isPeriodic] Skips the request while another is in flight. */
  async refresh(isPeriodic = false) {
    if (isPeriodic && this.#isLoading) return;
    const request = ++this.#requests;
    this.#isLoading = true;
    if (!this.#shown && !isPeriodic) this.#show("loading", [], [dim(t("Loading…"))]);
    try {
      const data = await this.#load();
      if (request !== this.#requests) return;
      this.#shown = { data, atMs: Date.now() };
      const notices = [partialNotice(data), ...lossNotices(data)];
      this.#show(notices.some(Boolean) ? "partial" : "ready", notices, this.#render(data));
    } catch (error) {
      if (request === this.#requests) this.#showError(error);
    } finally {
      if (request === this.#requests) this.#isLoading = false;
    }
  }

  /** Renders the same data again. */
  redraw() {
    if (this.#shown) replaceContent(this.#body, this.#render(this.#shown.data));
  }

  /** @param {unknown} error */
  #showError(error) {
    const age = this.#shown && t("The data below is from {time}.", { time: formatTime(this.#shown.atMs) });
    const retry = button(t("Retry"), { "data-action": "retry" }, () => this.refresh());
    const failure = notice("bad", html("span", {}, errorText(error)), age && html("span", {}, age), retry);
    const notices = [failure, error instanceof ApiError && partialNotice(error.missing)];
    this.#show(this.#shown ? "outdated" : "failed", notices, this.#shown ? null : []);
  }

  /** @param {string} state @param {Child[]} notices @param {Child[] | null} body */
  #show(state, notices, body) {
    this.element.dataset.state = state;
    this.element.setAttribute("aria-busy", String(state === "loading"));
    if (html("div", {}, ...notices).textContent !== this.#notices.textContent) replaceContent(this.#notices, notices);
    if (body) replaceContent(this.#body, body);
  }
}

/** Keeps the keyboard focus on the same control. @param {HTMLElement} parent @param {Child[]} children */
function replaceContent(parent, children) {
  const controls = () => [...parent.querySelectorAll("a, button, input")];
  const identity = (/** @type {Element | undefined} */ it) =>
    [it?.getAttribute("data-action"), it?.getAttribute("aria-label"), it?.getAttribute("href")].join();
  const position = controls().findIndex((it) => it === document.activeElement);
  const before = identity(controls()[position]);
  parent.replaceChildren(...present(children));
  const focused = controls()[position];
  if ((focused instanceof HTMLElement || focused instanceof SVGElement) && identity(focused) === before) {
    focused.focus({ preventScroll: true });
  }
}
