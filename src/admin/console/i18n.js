// The language of the page. English texts are the keys, so the type checker finds a missing translation.

/** @import {Condition} from "./types.js" */

import { fillCommand } from "./shell.js";
import { zhConditions } from "./zh-conditions.js";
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

/** @template Value @param {string} template @param {(name: string) => Value} valueOf */
const fill = (template, valueOf) =>
  template.split(/\{(\w+)\}/).map((part, index) => (index % 2 ? valueOf(part) : part));

/** Like `t`, for values that are elements. @template Value @param {Text} text @param {(name: string) => Value} valueOf */
export const translateParts = (text, valueOf) => fill(language() === "en" ? text : zh[text], valueOf);

/** Translates a text and fills in its {placeholders}. @param {Text} text @param {Record<string, string | number>} [values] */
export function t(text, values = {}) {
  const parts = translateParts(text, (name) => values[name] ?? "");
  return parts.map((it) => (typeof it === "number" ? it.toLocaleString("en") : it)).join("");
}

/** @param {string} label @param {string} value */
export const labeled = (label, value) => t("{label}: {value}", { label, value });

/** Chinese has no space between sentences. */
export const sentenceGap = () => (language() === "en" ? " " : "");

/** Chinese has a space between its own characters and Latin ones. @param {string[]} names */
export const formatList = (names) =>
  new Intl.ListFormat(language()).format(names).replaceAll(/(?<=\p{sc=Han})(?=[!-~])|(?<=[!-~])(?=\p{sc=Han})/gu, " ");

/** An unknown code keeps the proxy's English texts. @param {Condition} condition */
export function conditionTexts({ id, code, params, title, remedy }) {
  // A code of a later release arrives as `other`, with its own id and texts.
  const isKnown = Object.hasOwn(zhConditions, code) && id.split("?")[0] === code;
  const texts = language() !== "en" && isKnown && zhConditions[code];
  if (!texts) return { title, remedy };
  const valueOf = (/** @type {string} */ name) => params[name] ?? "?";
  const parts = texts.remedy
    .split("`")
    .map((part, index) => (index % 2 ? fillCommand(part, valueOf) : fill(part, valueOf).join("")));
  return { title: fill(texts.title, valueOf).join(""), remedy: parts.join("`") };
}

/** @param {number} count */
export const messageCount = (count) => (count === 1 ? t("1 message") : t("{count} messages", { count }));
