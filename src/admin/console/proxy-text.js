// Shows the proxy's English sentences in the page's language and time zone, clause by clause.

/** @import {ProxyText} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { formatProxy, formatTime } from "./format.js";
import { language, t } from "./i18n.js";
import { zhComposed, zhProxy } from "./zh-proxy.js";

/** @type {Record<string, string>} */
const PUNCTUATION = { "; ": "；", ": ": "：", ". ": "。", ".": "。" };
/** Also the space before a remark in parentheses. */
const CLAUSE_END = /[;:.] |\.?$| (?=\((?:\w+ ){3})/;
const PROSE = /[a-z] [a-z]/i;
/** Such as the broker or proxy that the rest is about. */
const LEADING_NAME = /^(\S+): (.+)$/s;

/** Matches a clause at the start of a text. Only `{rest}` can span further clauses. @param {string} template */
function clausePattern(template) {
  const parts = template.split(/\{(\w+)\}/).map((part, index) => {
    if (index % 2 === 0) return part.replaceAll(/[^\w ]/g, "\\$&");
    return part === "rest" ? "(?<rest>.+)" : `(?<${part}>(?:(?![;:] ).)+?)`;
  });
  return new RegExp(`^${parts.join("")}(?<punctuation>${CLAUSE_END.source})`, "s");
}

/** The longest first, because one may begin with another. */
const CLAUSES = Object.entries({ ...zhProxy, ...zhComposed })
  .sort(([a], [b]) => b.length - a.length)
  .map(([english, chinese]) => ({ pattern: clausePattern(english), chinese }));

/** @param {string} text @param {Text} [lead] @returns {string} */
function translate(text, lead = "In the proxy's words: {text}") {
  for (const { pattern, chinese } of CLAUSES) {
    const match = pattern.exec(text);
    if (!match?.groups) continue;
    const values = match.groups;
    const clause = chinese.replaceAll(/\{(\w+)\}/g, (_, name) => values[name] ?? "");
    return clause + (PUNCTUATION[values.punctuation ?? ""] ?? "") + translate(text.slice(match[0].length));
  }
  const [, name, rest = ""] = LEADING_NAME.exec(text) ?? [];
  const translatedRest = name && translate(rest, lead);
  if (translatedRest && translatedRest !== t(lead, { text: rest })) return `${formatProxy(name)}：${translatedRest}`;
  return PROSE.test(text) ? t(lead, { text }) : text;
}

/** For code that takes a text apart, not for display. @param {ProxyText} text */
export const english = (text) => String(text);

/** @param {string} text */
export const asProxyText = (text) => /** @type {ProxyText} */ (/** @type {unknown} */ (text));

/** A clause without a translation stays English, after `lead`. @param {ProxyText | null | undefined} text @param {Text} [lead] */
export function proxyText(text, lead) {
  if (!text) return "";
  const shown = language() === "en" ? english(text) : translate(english(text), lead);
  return shown.replaceAll(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) => formatTime(at) || at);
}
