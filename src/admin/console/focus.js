// Keeps the keyboard focus in its place when the focused control is replaced, disabled or removed.

const CONTROLS = "a, button, input, select, summary, pre";

/**
 * @typedef {object} Place
 * @property {string} sectionId
 * @property {string | undefined} row The `data-key` of the row or banner.
 * @property {string} control
 * @property {number} position Among the controls of the row.
 */

/** A section has the focus until it has loaded the control. @type {{section: Element, place: Place} | null} */
let deferred = null;

/** @param {Element} control */
const rowOf = (control) => control.closest("[data-key]")?.getAttribute("data-key") ?? undefined;

/** @param {Element} control */
const identify = (control) =>
  ["data-action", "name", "href"].map((it) => control.getAttribute(it)).find(Boolean) ?? control.tagName;

/** @param {Element} section @param {string | undefined} row */
const controlsOf = (section, row) => [...section.querySelectorAll(CONTROLS)].filter((it) => rowOf(it) === row);

/** @returns {Place | null} */
export function focusedPlace() {
  const focused = document.activeElement;
  if (deferred?.section === focused) return deferred.place;
  const section = focused?.closest("section, header");
  if (!focused || !section) return null;
  const row = rowOf(focused);
  return {
    sectionId: section.id,
    row,
    control: identify(focused),
    position: controlsOf(section, row).indexOf(focused),
  };
}

/** Never a control of another row, which would act on something else. @param {Element} section @param {Place} place */
function findControl(section, { row, control, position }) {
  const controls = controlsOf(section, row);
  const same = controls.filter((it) => identify(it) === control);
  const neighbors = row === undefined ? [] : [controls[position], ...controls];
  return [...same, ...neighbors].find((it) => it && !it.matches(":disabled"));
}

/** Does nothing if the focus is on a usable control. @param {Place | null} place */
export function restoreFocus(place) {
  const focused = document.activeElement;
  const isLost = !focused || focused.matches("body, dialog, :disabled") || focused === deferred?.section;
  if (!place || !isLost) return;
  const section = document.getElementById(place.sectionId);
  const control = section && findControl(section, place);
  deferred = !control && section?.dataset.state === "loading" ? { section, place } : null;
  const target = control ?? section ?? document.getElementById("main");
  if (target instanceof HTMLElement || target instanceof SVGElement) target.focus({ preventScroll: true });
}
