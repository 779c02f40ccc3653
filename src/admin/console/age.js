// A label that says how old some data is. It appears when the data is no longer current.

import { html } from "./dom.js";
import { SECOND, formatRelative, formatTime } from "./format.js";
import { t } from "./i18n.js";

const CURRENT_MS = 15 * SECOND;

/** @param {HTMLElement} label */
function update(label) {
  const atMs = Number(label.dataset.at);
  label.hidden = !(Date.now() - atMs > CURRENT_MS);
  if (label.hidden) return;
  label.firstChild?.replaceWith(t("As of {time} ({ago})", { time: formatTime(atMs), ago: formatRelative(atMs) }));
}

/** @param {HTMLElement} label @param {number | undefined} atMs When the data was requested, if there is any. */
export function setAge(label, atMs) {
  label.dataset.at = String(atMs);
  update(label);
}

/** @param {number} [atMs] @param {Node} [refreshButton] */
export function ageLabel(atMs, refreshButton) {
  const label = html("p", { class: "age" }, " ", refreshButton);
  setAge(label, atMs);
  return label;
}

export function updateAges() {
  for (const label of document.querySelectorAll(".age")) if (label instanceof HTMLElement) update(label);
}
