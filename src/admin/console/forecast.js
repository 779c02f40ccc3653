// @ts-check
// What falls due when, from minutes to months, and whether brokers will keep up.

import { ask, find, make } from "./ask.js";
import { list } from "./messages.js";
import { count, short, time } from "./words.js";

/** Heights tell a thousand from a million. @param {number} value @param {number} most */
const height = (value, most) => (value <= 0 ? 0 : Math.max(2, (100 * Math.log1p(value)) / Math.log1p(most)));

/** Longest step, and what is said of those bars. @type {[number, string][]} */
const GROUPS = [
  [5 * 60_000, "by 5 minutes"],
  [3_600_000, "by hour"],
  [86_400_000, "by day"],
  [Infinity, "by month"],
];
/** Bars from one time that is written to the next. */
const TICKS = 6;

/**
 * One bar, of which a part may be held up, with a mark for what brokers took of late in as long a time.
 * @param {{taller: number, held?: number, taken?: number, group?: string, tick: string}} shown
 * @param {string} name @param {() => void} onclick
 */
function column({ taller, held = 0, taken = 0, group = "", tick }, name, onclick) {
  const plot = make(
    "span",
    [
      make("span", [], { className: "held", style: `height:${held}%` }),
      make("span", [], { className: "bar", style: `height:${taller}%` }),
      taken > 0 && taken < 100 ? make("span", [], { className: "taken", style: `bottom:${taken}%` }) : null,
    ],
    { className: "plot" },
  );
  const parts = [make("span", [group], { className: "group" }), plot, make("span", [tick], { className: "tick" })];
  return make("button", parts, { className: group ? "first" : "", title: name, "aria-label": name, onclick });
}

/** @typedef {{fromMs: number, toMs: number, due: number, paused: number}} Bar */

/** When the brokers will be done with it, as fast as they were at best. @param {Bar[]} bars @param {number} fastest @param {number} late */
function outlook(bars, fastest, late) {
  const all = bars.reduce((sum, bar) => sum + bar.due, 0);
  const peak = bars.slice(0, 36).reduce((most, bar) => (bar.due > most.due ? bar : most), bars[0]);
  const start = late > 0 ? `Overdue: ${count(late)}. ` : "";
  if (!peak || peak.due === 0) return `${start}Scheduled: ${count(all)}, none due in the next 24 hours.`;
  const seconds = fastest > 0 ? peak.due / fastest : 0;
  const done =
    fastest > 0 && seconds * 1000 > peak.toMs - peak.fromMs
      ? `, delivered by ${time(peak.fromMs + seconds * 1000)} at ${count(Math.round(fastest))} per second`
      : "";
  return `${start}Peak in the next 24 hours: ${count(peak.due)} due from ${time(peak.fromMs)}${done}.`;
}

/** @param {any} status @param {() => void} again */
export async function forecast(status, again) {
  const answer = await ask("GET", "/api/v1/forecast");
  const fastest = answer.fastestPerSecond;
  /** @type {Bar[]} */
  const bars = answer.bars;
  const late = status.overdue ?? 0;
  const most = Math.max(10, late, ...bars.map((bar) => bar.due));
  find("#outlook").textContent = outlook(bars, fastest, late);
  const now = column({ taller: height(late, most), tick: "now" }, `overdue: ${count(late)}`, () =>
    detail("overdue", null, again),
  );
  now.classList.add("late");
  let [group, place] = [-1, 0];
  const columns = bars.map((bar) => {
    const step = bar.toMs - bar.fromMs;
    const own = GROUPS.findIndex(([longest]) => step <= longest);
    // The first of each may be cut short.
    const is_first = own > group;
    place = is_first ? 0 : place + 1;
    group = Math.max(group, own);
    const [all, held] = [height(bar.due, most), height(bar.paused, most)];
    const name =
      `${time(bar.fromMs)} to ${time(bar.toMs)}: ${count(bar.due)} due` +
      (bar.paused ? `, ${count(bar.paused)} paused` : "");
    const shown = {
      taller: Math.max(0, all - held),
      held: Math.min(held, all),
      taken: fastest > 0 ? height((fastest * step) / 1000, most) : 0,
      group: is_first ? GROUPS[group][1] : "",
      tick: place % TICKS === 0 && (place > 0 || group > 0) ? short(bar.fromMs, step) : "",
    };
    return column(shown, name, () => detail("pending", bar, again));
  });
  find("#bars").replaceChildren(now, ...columns);
}

/** The first messages of a time. @param {string} state @param {Bar | null} bar @param {() => void} again */
async function detail(state, bar, again) {
  const query = new URLSearchParams({ state, limit: "5" });
  if (bar) {
    query.set("from", String(bar.fromMs));
    query.set("to", String(bar.toMs));
  }
  const place = find("#bar-detail");
  try {
    list(place, await ask("GET", `/api/v1/timers?${query}`), again);
    const title = bar ? `First messages due from ${time(bar.fromMs)} to ${time(bar.toMs)}` : "Oldest overdue messages";
    place.prepend(make("h2", [title]));
  } catch (error) {
    place.textContent = String(/** @type {Error} */ (error).message);
  }
}
