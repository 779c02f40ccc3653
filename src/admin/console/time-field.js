// The form field for a time: a text input, a date picker, and the instant that the text stands for.

/** @import {Child} from "./dom.js" */

import { errorText } from "./dialog.js";
import { button, field, html, prose, svg } from "./dom.js";
import { SECOND, formatExactTime, formatRelative, formatZonedTime } from "./format.js";
import { t } from "./i18n.js";
import { parseTime } from "./time-input.js";

/** `past` applies only to durations, whose sign is easy to forget. @typedef {"future" | "past" | "any"} Direction */

/** Throws if the text is not acceptable. @param {string} text @param {Direction} direction */
function parseInstant(text, direction) {
  const nowMs = Date.now();
  const { atMs, isRelative } = parseTime(text);
  if (direction === "future" && atMs < nowMs - SECOND) throw new Error(t("This time is in the past."));
  if (direction === "past" && isRelative && atMs > Date.now()) {
    throw new Error(t("This time is in the future. For an hour ago, write -1h."));
  }
  return { atMs: isRelative ? atMs - (atMs % SECOND) : atMs, relative: formatRelative(atMs, nowMs) };
}

const calendarIcon = () =>
  svg("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: "M2 3h12v11H2zM2 7h12M5 1v3M11 1v3" }));

/**
 * The form cannot be submitted while the text is invalid. Read it with `parseTime`.
 * @param {Child} label @param {HTMLInputElement} text @param {Direction} direction
 */
export function timeField(label, text, direction) {
  const instant = html("output");
  const picker = html("input", { type: "datetime-local", tabindex: -1, "aria-hidden": "true" });
  const attributes = { "data-action": "pick-time", title: t("Pick a date and time") };
  const open = button(calendarIcon(), attributes, () => picker.showPicker());

  function update() {
    text.setCustomValidity("");
    instant.replaceChildren();
    if (!text.value.trim()) return;
    try {
      const { atMs, relative } = parseInstant(text.value, direction);
      instant.textContent = `${formatZonedTime(atMs)} (${relative})`;
      picker.value = formatExactTime(atMs).slice(0, "2027-01-05 10:00".length);
    } catch (error) {
      text.setCustomValidity(errorText(error));
      instant.replaceChildren(prose(errorText(error)));
    }
  }
  text.addEventListener("input", update);
  text.addEventListener("focus", update);
  picker.addEventListener("input", () => {
    text.value = picker.value.replace("T", " ");
    update();
  });
  update();
  return html("div", { class: "time-field" }, field(label, text), open, picker, instant);
}
