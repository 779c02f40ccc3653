// Keeps a refresh from turning a click on one row into a click on another.

/** How long a person needs to notice that a row has moved. */
const REACTION_MS = 1_000;
const TREMOR_PX = 8;

let pointer = { x: -1, y: -1, atMs: -Infinity };
/** Where a row has last taken the place of another. */
let swap = pointer;

const rowAtPointer = () =>
  document.elementFromPoint(pointer.x, pointer.y)?.closest("[data-key]")?.getAttribute("data-key");

/** Whether the pointer is pressed, or on its way across the rows. */
export const isAiming = () =>
  document.body.matches(":active") || (performance.now() - pointer.atMs < REACTION_MS && Boolean(rowAtPointer()));

/** If `change` puts another row under the pointer, a click there is ignored for a moment. @param {() => void} change */
export function guardClicks(change) {
  const before = rowAtPointer();
  change();
  const after = rowAtPointer();
  if (before && after && before !== after) swap = { ...pointer, atMs: performance.now() };
}

addEventListener("pointermove", ({ clientX, clientY }) => {
  if (clientX !== pointer.x || clientY !== pointer.y) pointer = { x: clientX, y: clientY, atMs: performance.now() };
});

addEventListener(
  "click",
  (event) => {
    const isAtSwap = Math.hypot(event.clientX - swap.x, event.clientY - swap.y) < TREMOR_PX;
    if (!isAtSwap || performance.now() - swap.atMs > REACTION_MS) return;
    event.preventDefault();
    event.stopPropagation();
  },
  { capture: true },
);
