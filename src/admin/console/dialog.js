// A modal form. It stays open while its request runs, and shows the error or the result in place.

/** @import {Child} from "./dom.js" */

import { addDialogEntry } from "./dialog-history.js";
import { button, html, notice, present } from "./dom.js";
import { focusedPlace, restoreFocus } from "./focus.js";
import { t } from "./i18n.js";

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {Child[]} content
 * @property {string} [id]
 * @property {string} [submitLabel]
 * @property {boolean} [isDestructive]
 * @property {boolean} [isRequired] It has no button that closes it.
 * @property {Node} [progress] It stays usable while the request runs.
 * @property {(confirm: HTMLButtonElement) => void} [onOpen] Gets the submit button, which it may disable.
 * @property {() => Promise<Node[] | void>} [submit] Returns a result to show, or nothing to close the dialog.
 */

/** @param {unknown} error */
export const errorText = (error) => (error instanceof Error ? error.message : String(error));

/** So that typing replaces its value. @param {Element} content */
function focusFirstField(content) {
  const fields = content.querySelectorAll(":is(input, select, textarea):enabled:not([readonly])");
  const first = [...fields].find((it) => it.getClientRects().length > 0);
  if (first instanceof HTMLElement) first.focus();
  if (first instanceof HTMLInputElement) first.select();
}

/** Resolves when the dialog has closed. @param {DialogOptions} options @returns {Promise<void>} */
export function openDialog({ title, content, id, submitLabel, isDestructive, isRequired, progress, onOpen, submit }) {
  const opener = focusedPlace();
  const body = html("div", { class: "content" }, ...content);
  const failure = html("div");
  const close = button(submit ? t("Back") : t("Close"), { "data-action": "close" }, () => dialog.close());
  const confirm = html("button", { class: isDestructive ? "danger" : "primary", "data-action": "submit" }, submitLabel);
  const controls = html("fieldset", {}, body, failure, html("menu", {}, !isRequired && close, submit && confirm));
  const heading = html("h2", {}, title);
  const form = html("form", {}, heading, progress, controls);
  const dialog = html("dialog", { id, class: isRequired ? "required" : undefined, "aria-label": title }, form);

  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (controls.disabled || !confirm.isConnected) return;
    const focused = document.activeElement;
    controls.disabled = true;
    failure.replaceChildren();
    try {
      const result = await submit?.();
      controls.disabled = false;
      if (!result?.length) return dialog.close();
      body.replaceChildren(...present(result));
      if (submitLabel) heading.textContent = submitLabel;
      confirm.remove();
      close.textContent = t("Close");
      close.focus();
    } catch (error) {
      controls.disabled = false;
      failure.replaceChildren(notice("bad", errorText(error)));
      if (focused instanceof HTMLElement) focused.focus();
    }
  });
  form.addEventListener("keydown", (event) => {
    // The Enter that has opened the dialog must not confirm it, if it is held or pressed twice.
    const isOnCheckbox = event.target instanceof Element && event.target.matches("[type=checkbox]");
    if (event.key === "Enter" && (event.repeat || (isDestructive && isOnCheckbox))) event.preventDefault();
  });
  dialog.addEventListener("cancel", (event) => {
    if (controls.disabled || isRequired) event.preventDefault();
  });
  document.body.append(dialog);
  dialog.showModal();
  addDialogEntry();
  focusFirstField(body);
  onOpen?.(confirm);
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      restoreFocus(opener);
      resolve();
    });
  });
}

/** Makes the page and its dialogs load their data again. */
export const notifyChanged = () => document.dispatchEvent(new Event("proxy-changed"));
