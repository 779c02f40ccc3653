// Reads the times that operators type: the forms of src/config/times.rs, and dates without a zone.

import { DAY, HOUR, MINUTE, SECOND, formatExactTime, formatZonedTime, isUtc, twinTime } from "./format.js";
import { t } from "./i18n.js";

/** @type {[names: string, ms: number][]} */
const UNITS = [
  ["ms|毫秒", 1],
  ["s|sec|secs|second|seconds|秒|秒钟", SECOND],
  ["m|min|mins|minute|minutes|分|分钟", MINUTE],
  ["h|hr|hrs|hour|hours|小时|个小时", HOUR],
  ["d|day|days|天", DAY],
  ["w|week|weeks|周", 7 * DAY],
];

/** The first and last hour. 上午12点 is left out, because it means noon to people and midnight to programs. @type {Record<string, [number, number]>} */
const PERIODS = { 凌晨: [0, 6], 早上: [0, 11], 上午: [0, 11], 中午: [11, 13], 下午: [12, 23], 晚上: [17, 23] };
const DATE = /^(\d{4}) *[-/.年] *(\d\d?) *[-/.月] *(\d\d?)(?!\d) *[日号]?[T ]*(.*?) *(Z|UTC|[+-]\d\d(?::?\d\d)?)?$/i;
const CLOCK = /^(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?$/;
const CHINESE_CLOCK = /^(\d\d?) *[点时] *(?:整|(半|\d\d?) *(?:分 *(?:(\d\d?) *秒?)?)?)?$/;

/**
 * `forApi` is relative if the input was, so that the browser's clock does not matter.
 * @typedef {{atMs: number, isRelative: boolean, forApi: string}} Time
 */

/** NaN if it is not a duration. @param {string} text */
function parseDuration(text) {
  if (text === "0") return 0;
  const parts = [...text.matchAll(/(\d+(?:\.\d+)?) *([^\d ]+) */gy)];
  if (parts.length === 0 || parts.map(([all]) => all).join("") !== text) return NaN;
  const unit = (name = "") => UNITS.find(([names]) => names.split("|").includes(name))?.[1] ?? NaN;
  return Math.round(parts.reduce((sum, [, count, name]) => sum + Number(count) * unit(name), 0));
}

/** A duration with an optional sign, or `now`. @param {string} text */
export function parseOffset(text) {
  if (/^(now|现在)$/i.test(text)) return 0;
  const signed = text.replace(/^(.*)前$/, "-$1").replace(/^(.*)后$/, "+$1");
  return parseDuration(signed.replace(/^[+-]/, "")) * (signed.startsWith("-") ? -1 : 1);
}

/** @param {string | number} number */
const twoDigits = (number) => String(number).padStart(2, "0");

/** As `09:30:00.000`, or null if it is not a time of day. @param {string} text */
function parseClock(text) {
  const period = Object.entries(PERIODS).find(([word]) => text.startsWith(word));
  const clock = text.slice(period?.[0].length).trim();
  const [, typedHour, minute = "", second = "", fraction = ""] = CLOCK.exec(clock) ?? CHINESE_CLOCK.exec(clock) ?? [];
  const [first, last] = period?.[1] ?? [0, 23];
  const hour = [Number(typedHour), Number(typedHour) + 12].find((it) => it >= first && it <= last);
  if (hour === undefined) return null;
  return `${[hour, minute.replace("半", "30"), second].map(twoDigits).join(":")}.${fraction.padEnd(3, "0").slice(0, 3)}`;
}

/** Throws unless the chosen zone has this time exactly once. @param {string} local */
function parseInChosenZone(local) {
  const atMs = Date.parse(isUtc() ? `${local}Z` : local);
  if (formatExactTime(atMs) !== local.replace("T", " ")) {
    throw new Error(t("Daylight saving skips this time. Write an earlier or a later one."));
  }
  const twinMs = twinTime(atMs);
  if (twinMs === undefined) return atMs;
  const [first, last] = [formatZonedTime(atMs), formatZonedTime(twinMs)];
  throw new Error(t("Daylight saving repeats this time. Write {first} or {last}.", { first, last }));
}

/** NaN if it is not a date. @param {string} text */
function parseDate(text) {
  const [, year, month = "", day = "", clock, zone] = DATE.exec(text) ?? [];
  const local = `${year}-${twoDigits(month)}-${twoDigits(day)}T${parseClock(clock || "0:00")}`;
  // Browsers move February 30 to March.
  if (new Date(`${local}Z`).toJSON() !== `${local}Z`) return NaN;
  if (!zone) return parseInChosenZone(local);
  return Date.parse(local + (/^[ZU]/i.test(zone) ? "Z" : `${zone.slice(0, 3)}:${twoDigits(zone.slice(3).slice(-2))}`));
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
