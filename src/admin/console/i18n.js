// The language of the page. English texts are the keys, so the type checker finds a missing translation.

import { zh } from "./zh.js";

/** @typedef {keyof typeof zh} Text */

const SETTING = "language";

/** @returns {"en" | "zh-CN"} */
export function language() {
  const wanted = [localStorage.getItem(SETTING) ?? "", ...navigator.languages].find((it) => /^(en|zh)\b/i.test(it));
  return wanted?.toLowerCase().startsWith("zh") ? "zh-CN" : "en";
}

/** @param {string} code */
export const setLanguage = (code) => localStorage.setItem(SETTING, code);

/** Translates a text and fills in its {placeholders}. @param {Text} text @param {Record<string, string | number>} [values] */
export function t(text, values = {}) {
  return (language() === "en" ? text : zh[text]).replaceAll(/\{(\w+)\}/g, (_, name) => {
    const value = values[name] ?? "";
    return typeof value === "number" ? value.toLocaleString("en") : value;
  });
}

/** @param {number} count */
export const messageCount = (count) => (count === 1 ? t("1 message") : t("{count} messages", { count }));
