// A progress bar with a button that stops the work. It is hidden until the work reports.

import { button, html } from "./dom.js";
import { t } from "./i18n.js";

/**
 * @typedef {object} Task
 * @property {() => boolean} isStopped By the button, by a later task, or because the bar has left the page.
 * @property {(text: string, done?: number, total?: number) => void} report
 */

export class Progress {
  #bar = html("progress", { "aria-label": t("Progress") });
  #text = html("span");
  #stop = button(t("Stop"), { "data-action": "stop" }, () => (this.#stop.disabled = true));
  /** @type {Task | null} */
  #task = null;
  element = html("div", { class: "progress", hidden: true }, this.#bar, this.#text, this.#stop);

  /** @template Result @param {(task: Task) => Promise<Result>} work */
  async run(work) {
    /** @type {Task} */
    const task = {
      isStopped: () => this.#task !== task || this.#stop.disabled || !this.element.isConnected,
      report: (text, done = 0, total = 0) => {
        if (this.#task === task) this.#show(text, done, total);
      },
    };
    this.#task = task;
    this.#stop.disabled = false;
    try {
      return await work(task);
    } finally {
      if (this.#task === task) this.element.hidden = true;
    }
  }

  focus() {
    this.#stop.focus();
  }

  /** @param {string} text @param {number} done @param {number} total Zero if it is unknown. */
  #show(text, done, total) {
    this.element.hidden = false;
    this.#text.textContent = text;
    if (total > 0) this.#bar.value = done / total;
    else this.#bar.removeAttribute("value");
  }
}
