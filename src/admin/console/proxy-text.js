// Shows the proxy's English sentences in the page's language and time zone, clause by clause.

/** @import {ProxyText} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { formatProxy, formatTime } from "./format.js";
import { language, t } from "./i18n.js";
import { zhComposed, zhProxy } from "./zh-proxy.js";

/** @type {Record<string, string>} */
const PUNCTUATION = { "; ": "；", ": ": "：", ". ": "。", ".": "。" };
/** Also the space before a remark in parentheses. */
const CLAUSE_END = /[;:.] |\.?$| (?=\((?:[^\s()]+ ){3})/;
const REMARK = /^\((.+)\)$/s;
const PROSE = /[a-z] [a-z]/i;
/** Such as the broker or proxy that the rest is about. */
const LEADING_NAME = /^(\S+): (.+)$/s;

/** These placeholders stand for a word or a list of words, so that they do not take in the English around a name. */
const NAMES = ["address", "broker", "client", "from", "journal", "other", "owner", "to", "topic", "who"];
/** These start with a digit. */
const AMOUNTS = ["count", "size"];

/** Only `{rest}` can span further clauses. @param {string} name */
function valuePattern(name) {
  if (name === "rest") return ".+";
  const start = AMOUNTS.includes(name) ? "(?=\\d)" : "";
  const character = NAMES.includes(name) ? "(?:\\S|(?<=,) )" : ".";
  return `${start}(?:(?![;:.] )${character})+?`;
}

/** Matches a clause at the start of a text. @param {string} template */
function clausePattern(template) {
  const parts = template.split(/\{(\w+)\}/).map((part, index) => {
    if (index % 2 === 0) return part.replaceAll(/[^\w ]/g, "\\$&");
    return `(?<${part}>${valuePattern(part)})`;
  });
  return new RegExp(`^${parts.join("")}(?<punctuation>${CLAUSE_END.source})`, "s");
}

/** The longest first, because one may begin with another. */
const CLAUSES = Object.entries({ ...zhProxy, ...zhComposed })
  .sort(([a], [b]) => b.length - a.length)
  .map(([english, chinese]) => ({ pattern: clausePattern(english), chinese }));

/** @param {string} text @param {Text | null} lead */
const introduce = (text, lead) => (lead ? t(lead, { text }) : text);

/** @param {string} text @param {Text | null} [lead] @returns {string} */
function translate(text, lead = "In the proxy's words: {text}") {
  const remark = REMARK.exec(text)?.[1];
  if (remark) return `（${translate(remark, lead)}）`;
  for (const { pattern, chinese } of CLAUSES) {
    const match = pattern.exec(text);
    if (!match?.groups) continue;
    const values = match.groups;
    const clause = chinese.replaceAll(/\{(\w+)\}/g, (_, name) => values[name] ?? "");
    const rest = translate(text.slice(match[0].length));
    const needsSeparator = rest !== "" && !rest.startsWith("（");
    return clause + (PUNCTUATION[values.punctuation ?? ""] ?? (needsSeparator ? "；" : "")) + rest;
  }
  const [, name, rest = ""] = LEADING_NAME.exec(text) ?? [];
  const translatedRest = name && translate(rest, lead);
  if (translatedRest && translatedRest !== introduce(rest, lead)) return `${formatProxy(name)}：${translatedRest}`;
  return PROSE.test(text) ? introduce(text, lead) : text;
}

/** For code that takes a text apart, not for display. @param {ProxyText} text */
export const english = (text) => String(text);

/** @param {string} text */
export const asProxyText = (text) => /** @type {ProxyText} */ (/** @type {unknown} */ (text));

/**
 * A clause without a translation stays English, after a label. `lead` replaces the label at the start of the text.
 * @param {ProxyText | null | undefined} text @param {Text | null} [lead]
 */
export function proxyText(text, lead) {
  if (!text) return "";
  const shown = language() === "en" ? english(text) : translate(english(text), lead);
  return shown.replaceAll(/\d{4}-\d\d-\d\dT[\d:.]+Z/g, (at) => formatTime(at) || at);
}
