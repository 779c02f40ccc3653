// Gives each dialog an entry in the browser's history, so that Back closes it.
// A dialog that closes in another way leaves its entry for the next one, and Back passes over that.

/** `view` is the same in a view's own entry and in those of its dialogs. @typedef {{view?: number, dialogs?: number}} Entry */

/** @type {Entry} */
let entry = history.state ?? {};
let isWithinView = false;

const openDialogs = () => [...document.querySelectorAll("dialog")].filter((it) => it.matches("[open]:not(.required)"));

/** Call it when a dialog has opened. */
export function addDialogEntry() {
  const dialogs = openDialogs().length;
  const current = { view: Math.random(), ...history.state };
  if (dialogs <= (current.dialogs ?? 0)) return;
  history.replaceState(current, "");
  entry = { ...current, dialogs };
  history.pushState(entry, "");
}

/** Like the Escape key, which a running request blocks. @param {HTMLDialogElement} dialog */
function requestClose(dialog) {
  if (dialog.dispatchEvent(new Event("cancel", { cancelable: true }))) dialog.close();
  return !dialog.open;
}

addEventListener("popstate", () => {
  const left = entry;
  entry = history.state ?? {};
  const [dialogs, remaining] = [openDialogs(), entry.dialogs ?? 0];
  const isBack = remaining < (left.dialogs ?? 0);
  isWithinView = entry.view !== undefined && entry.view === left.view && (isBack || dialogs.length > 0);
  if (!isWithinView || !isBack) return;
  const closing = dialogs.slice(remaining).reverse();
  if (closing.length === 0) history.back();
  else if (!closing.every(requestClose)) history.forward();
});

/** Calls `show` when the URL has changed, unless that is only about a dialog. @param {() => void} show */
export function onViewChange(show) {
  addEventListener("hashchange", (event) => {
    entry = history.state ?? {};
    if (!event.isTrusted || !isWithinView) show();
  });
}
