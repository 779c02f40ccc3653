// A section that shows one request's data, or that it is loading, partial, outdated or failed.
// It refreshes itself while it is in the page, and shows the age of data that is not current.

/** @import {Merged} from "./types.js" */
/** @import {Child} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { ageLabel, setAge, updateAges } from "./age.js";
import { ApiError } from "./api.js";
import { errorText } from "./dialog.js";
import { button, dim, html, notice, present } from "./dom.js";
import { focusedPlace, restoreFocus } from "./focus.js";
import { SECOND } from "./format.js";
import { t } from "./i18n.js";
import { guardClicks, isAiming } from "./pointer.js";
import { proxyText } from "./proxy-text.js";
import { keepSelection } from "./text-selection.js";

const REFRESH_MS = 5 * SECOND;
/** For requests that read messages, or ask the brokers. */
export const SLOW_REFRESH_MS = 2 * REFRESH_MS;
const IN_USE_POLL_MS = 250;
/** Ticked rows, an open list and a button at work. */
const IN_USE = ":is(tbody :checked, select:open, button[aria-busy])";
const SCROLLABLE = ".table, pre, dd";

/** @type {WeakMap<Element, {refresh: (isPeriodic: boolean) => unknown}>} */
const panels = new WeakMap();

/** The proxies that a response lacks, with their errors. @param {Merged} response */
export const missingProxies = ({ unanswered = [], problems = [], lost = [] }) =>
  [...unanswered, ...problems.filter((it) => !lost.includes(it)).map((it) => proxyText(it))].join(", ");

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

/** For a preview or the result of a change. @param {Merged} response @param {Text} text */
export function missingNotice(response, text = "Without the messages that are known only to {proxies}.") {
  const proxies = missingProxies(response);
  return proxies && notice("warning", t(text, { proxies }));
}

/** @param {Merged} response */
export const lossNotices = ({ lost = [] }) =>
  lost.map((loss) => notice("bad", t("Incomplete: {loss}", { loss: proxyText(loss) })));

/** @template {Merged} Data */
export class Panel {
  #options;
  #age = ageLabel(
    undefined,
    button(t("Refresh"), { "data-action": "refresh" }, () => this.refresh()),
  );
  #notices = html("div", { class: "notices", "aria-live": "polite" });
  #body = html("div", { class: "body" });
  /** @type {{data: Data, atMs: number} | null} */
  #shown = null;
  /** Only the response to the latest request is used. */
  #requests = 0;
  #requestedAtMs = 0;
  #isLoading = false;

  /**
   * @param {object} options
   * @param {string} options.id
   * @param {Child[]} [options.heading]
   * @param {Text} [options.partialText]
   * @param {number} [options.periodMs]
   * @param {() => boolean} [options.isManual] Its request costs too much for a periodic refresh.
   * @param {(isPeriodic: boolean) => Promise<Data>} options.load
   * @param {(data: Data) => Child[]} options.render
   */
  constructor({ id, heading = [], ...options }) {
    this.#options = options;
    const head = heading.length > 0 && html("div", { class: "heading" }, ...heading);
    this.element = html("section", { id, tabindex: -1 }, this.#age, head, this.#notices, this.#body);
    panels.set(this.element, this);
  }

  /** Discards the data, because the request has changed. */
  reset() {
    this.#shown = null;
    return this.refresh();
  }

  /** @param {boolean} [isPeriodic] The operator has asked for nothing, so it must not get in the way. */
  async refresh(isPeriodic = false) {
    if (isPeriodic && !this.#isDue()) return;
    const [request, atMs] = [++this.#requests, Date.now()];
    [this.#isLoading, this.#requestedAtMs] = [true, atMs];
    if (!this.#shown && !isPeriodic) this.#show("loading", [], [dim(t("Loading…"))]);
    this.element.classList.add("waiting");
    const [response] = await Promise.allSettled([this.#options.load(isPeriodic)]);
    if (request === this.#requests) this.element.classList.remove("waiting");
    if (isPeriodic) await this.#untilUnused();
    if (request !== this.#requests) return;
    this.#isLoading = false;
    try {
      if (response.status === "rejected") throw response.reason;
      this.#showData(response.value, atMs);
    } catch (error) {
      this.#showError(error);
    }
  }

  /** Renders the same data again. @param {boolean} [isPeriodic] */
  async redraw(isPeriodic = false) {
    if (isPeriodic) await this.#untilUnused();
    if (this.#shown) replaceContent(this.#body, this.#options.render(this.#shown.data));
  }

  #isDue() {
    const { periodMs = REFRESH_MS, isManual } = this.#options;
    // Rounds to the nearest tick. The clock may have been set back.
    const hasRested = Math.abs(Date.now() - this.#requestedAtMs) >= periodMs - REFRESH_MS / 2;
    return hasRested && !this.#isLoading && !isManual?.();
  }

  async #untilUnused() {
    while (this.element.isConnected && (isAiming() || this.#body.querySelector(IN_USE))) {
      await new Promise((resolve) => setTimeout(resolve, IN_USE_POLL_MS));
    }
  }

  /** @param {Data} data @param {number} atMs */
  #showData(data, atMs) {
    const notices = [partialNote(data, this.#options.partialText), ...lossNotices(data)];
    const body = this.#options.render(data);
    this.#shown = { data, atMs };
    this.#show(notices.some(Boolean) ? "partial" : "ready", notices, body);
  }

  /** @param {unknown} error */
  #showError(error) {
    const retry = button(t("Retry"), { "data-action": "retry" }, () => this.refresh());
    const failure = notice("bad", html("span", {}, errorText(error)), retry);
    const notices = [failure, error instanceof ApiError && partialNote(error.missing, this.#options.partialText)];
    this.#show(this.#shown ? "outdated" : "failed", notices, this.#shown ? null : []);
  }

  /** @param {string} state @param {Child[]} notices @param {Child[] | null} body */
  #show(state, notices, body) {
    this.element.dataset.state = state;
    this.element.setAttribute("aria-busy", String(state === "loading"));
    setAge(this.#age, this.#shown?.atMs);
    if (this.#age.hidden && this.#age.contains(document.activeElement)) this.element.focus({ preventScroll: true });
    if (body) replaceContent(this.#body, body);
    if (html("div", {}, ...notices).textContent !== this.#notices.textContent) replaceContent(this.#notices, notices);
  }
}

/** Keeps the keyboard focus, the selected text and the scroll positions. @param {HTMLElement} parent @param {Child[]} children */
function replaceContent(parent, children) {
  const place = focusedPlace();
  const positions = [...parent.querySelectorAll(SCROLLABLE)].map((it) => ({ left: it.scrollLeft, top: it.scrollTop }));
  guardClicks(() => keepSelection(parent, () => parent.replaceChildren(...present(children))));
  parent.querySelectorAll(SCROLLABLE).forEach((it, index) => it.scrollTo(positions[index]));
  restoreFocus(place);
}

/** Those of the view and of its dialogs. @param {boolean} isPeriodic */
const refreshPanels = (isPeriodic) =>
  document.querySelectorAll("section").forEach((it) => panels.get(it)?.refresh(isPeriodic));

/** Refreshes periodically while the tab is visible, when it returns, and after each change. */
export function startRefreshing() {
  const tick = () => {
    updateAges();
    if (!document.hidden) refreshPanels(true);
  };
  setInterval(tick, REFRESH_MS);
  setInterval(updateAges, SECOND);
  document.addEventListener("visibilitychange", tick);
  document.addEventListener("proxy-changed", () => refreshPanels(false));
}
