// Formats numbers, times and durations. One setting chooses the time zone.

import { t } from "./i18n.js";

const SETTING = "zone";
export const SECOND = 1_000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;
export const UNITS = /** @type {const} */ ([
  { text: "{n} s", size: SECOND },
  { text: "{n} min", size: MINUTE },
  { text: "{n} h", size: HOUR },
  { text: "{n} d", size: DAY },
]);

export const isUtc = () => localStorage.getItem(SETTING) === "UTC";

/** @param {string} zone */
export const setZone = (zone) => localStorage.setItem(SETTING, zone);

/** @param {number} value */
export const formatNumber = (value) => value.toLocaleString("en", { maximumFractionDigits: 1 });

/** For an axis. @param {number} value */
export const formatCompact = (value) => value.toLocaleString("en", { notation: "compact", maximumFractionDigits: 2 });

/** `2027-01-05 10:00:00.000` in the chosen zone. @param {number | string | null | undefined} at */
export function formatExactTime(at) {
  const date = new Date(at ?? NaN);
  const shifted = new Date(date.getTime() - (isUtc() ? 0 : date.getTimezoneOffset() * MINUTE));
  return Number.isNaN(shifted.getTime()) ? "" : shifted.toISOString().slice(0, -1).replace("T", " ");
}

/** With the offset from UTC. @param {number | string | null | undefined} at */
export function formatZonedTime(at) {
  const minutes = isUtc() ? 0 : -new Date(at ?? NaN).getTimezoneOffset();
  if (!formatExactTime(at)) return "";
  const offset = new Date(Math.abs(minutes) * MINUTE).toISOString().slice(11, 16);
  return `${formatExactTime(at).replace(/\.000$/, "")} ${minutes < 0 ? "-" : "+"}${offset}`;
}

/** The other instant that looks the same, in an hour that daylight saving repeats. @param {number} atMs */
export const twinTime = (atMs) =>
  [HOUR / 2, HOUR, -HOUR / 2, -HOUR].map((ms) => atMs + ms).find((it) => formatExactTime(it) === formatExactTime(atMs));

/** Has an offset only if it needs one, because another date may have another. @param {number | string | null | undefined} at */
export function formatEditableTime(at) {
  const isRepeated = twinTime(new Date(at ?? NaN).getTime()) !== undefined;
  return isRepeated ? formatZonedTime(at) : formatExactTime(at).replace(/\.000$/, "");
}

/** Without the milliseconds. @param {number | string | null | undefined} at */
export const formatTime = (at) => formatExactTime(at).slice(0, -4);

/** The two largest units. @param {number} ms */
export function formatDuration(ms) {
  if (ms < SECOND) return t("{n} ms", { n: formatNumber(ms) });
  if (ms < MINUTE) return t("{n} s", { n: formatNumber(ms < 10 * SECOND ? ms / SECOND : Math.floor(ms / SECOND)) });
  const [large = UNITS[1], small = UNITS[0]] = UNITS.filter((it) => it.size <= ms).reverse();
  const whole = t(large.text, { n: Math.floor(ms / large.size) });
  const rest = Math.floor((ms % large.size) / small.size);
  return rest > 0 ? `${whole} ${t(small.text, { n: rest })}` : whole;
}

/** @param {number} atMs */
export function formatRelative(atMs, nowMs = Date.now()) {
  const duration = formatDuration(Math.abs(atMs - nowMs));
  return atMs >= nowMs ? t("in {duration}", { duration }) : t("{duration} ago", { duration });
}

/** The API calls the responding proxy `here`. @param {string | undefined} proxy */
export const formatProxy = (proxy) => (proxy === "here" ? t("this proxy") : proxy);

/** The API calls a request without a token `loopback`. @param {string} who */
export const formatPrincipal = (who) => (who === "loopback" ? t("a local operator") : who);
