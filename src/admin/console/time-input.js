// Reads the times that operators type, including every form that the page displays.

import { DAY, HOUR, MINUTE, SECOND, formatEditableTime, formatExactTime, isUtc } from "./format.js";
import { t } from "./i18n.js";

/** @type {[names: string, ms: number][]} */
const UNITS = [
  ["ms|毫秒", 1],
  ["s|sec|秒", SECOND],
  ["m|min|分|分钟", MINUTE],
  ["h|小时", HOUR],
  ["d|天", DAY],
  ["w|周", 7 * DAY],
];
const DATE = /^(\d{4}-\d\d-\d\d)(?:[T ]+(\d\d:\d\d)(:\d\d)?(?:\.(\d{1,3}))?)? *(Z|UTC|[+-]\d\d:?\d\d)?$/i;

/**
 * `forApi` is relative if the input was, so that the browser's clock does not matter.
 * @typedef {{atMs: number, isRelative: boolean, forApi: string}} Time
 */

/** NaN if it is not a duration. @param {string} text */
function parseDuration(text) {
  const parts = [...text.matchAll(/(\d+(?:\.\d+)?) *([^\d ]+) */gy)];
  if (parts.length === 0 || parts.map(([all]) => all).join("") !== text) return NaN;
  const unit = (name = "") => UNITS.find(([names]) => names.split("|").includes(name))?.[1] ?? NaN;
  return Math.round(parts.reduce((sum, [, count, name]) => sum + Number(count) * unit(name), 0));
}

/** A duration with an optional sign, or `now`. @param {string} text */
export const parseOffset = (text) =>
  text === "now" ? 0 : parseDuration(text.replace(/^[+-]/, "")) * (text.startsWith("-") ? -1 : 1);

/** NaN if it is not a date, or does not exist in its zone. @param {string} text */
function parseDate(text) {
  const [, day, minute = "00:00", second = ":00", fraction = "", zone] = DATE.exec(text) ?? [];
  const local = `${day}T${minute}${second}.${fraction.padEnd(3, "0")}`;
  // Browsers move February 30 to March, and a time that daylight saving skips to the next hour.
  if (new Date(`${local}Z`).toJSON() !== `${local}Z`) return NaN;
  if (zone) return Date.parse(local + (/^[ZU]/i.test(zone) ? "Z" : `${zone.slice(0, 3)}:${zone.slice(-2)}`));
  const atMs = Date.parse(isUtc() ? `${local}Z` : local);
  if (formatExactTime(atMs) !== local.replace("T", " ")) return NaN;
  const repeatedMs = [HOUR / 2, HOUR]
    .map((ms) => atMs + ms)
    .find((it) => formatExactTime(it) === formatExactTime(atMs));
  if (repeatedMs === undefined) return atMs;
  const [first, last] = [formatEditableTime(atMs), formatEditableTime(repeatedMs)];
  throw new Error(t("Daylight saving repeats this time. Write {first} or {last}.", { first, last }));
}

/** Throws an error that lists the accepted forms. @param {string} typed @returns {Time} */
export function parseTime(typed) {
  const text = typed.normalize("NFKC").trim();
  const offsetMs = parseOffset(text);
  if (Number.isSafeInteger(offsetMs)) return { atMs: Date.now() + offsetMs, isRelative: true, forApi: `${offsetMs}ms` };
  const atMs = /^\d{13}$/.test(text) ? Number(text) : parseDate(text);
  if (Number.isFinite(atMs)) return { atMs, isRelative: false, forApi: new Date(atMs).toISOString() };
  throw new Error(t('"{text}" is not a time. Write 2027-01-05 10:00:00, or a duration such as 30m or 2h.', { text }));
}
