// Builds elements. Strings always become text nodes or attribute values, never markup.

import { t } from "./i18n.js";
import { escapeInvisible, shorten } from "./text.js";

/** Enough for a UUID with a short prefix. */
const MAX_NAME_LENGTH = 44;
const MAX_UNWRAPPED_LENGTH = 16;
const MAX_TOOLTIP_LENGTH = 500;
const DISPLAYED_ATTRIBUTES = ["title", "aria-label"];

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

/** @param {Child[]} children */
export const present = (children) =>
  children.flatMap((child) => (child ? [typeof child === "string" ? escapeInvisible(child) : child] : []));

/** @template {Element} E @param {E} element @param {Attributes} attributes @param {Child[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === false) continue;
    const text = value === true ? "" : String(value);
    element.setAttribute(name, DISPLAYED_ATTRIBUTES.includes(name) ? escapeInvisible(text) : text);
  }
  element.append(...present(children));
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag @param {Attributes} [attributes] @param {Child[]} children
 */
export const html = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @param {keyof SVGElementTagNameMap} tag @param {Attributes} attributes @param {Child[]} children */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {Child} label @param {Attributes} attributes @param {() => unknown} onClick */
export function button(label, attributes, onClick) {
  const element = html("button", { type: "button", ...attributes }, label);
  element.addEventListener("click", onClick);
  return element;
}

/** @param {string} name @param {Record<string, string>} labels By value. @param {string} value */
export function select(name, labels, value) {
  const options = Object.keys(labels).map((it) => html("option", { value: it, selected: it === value }, labels[it]));
  return html("select", { name }, ...options);
}

/** @param {string} name @param {string} value @param {Attributes} [attributes] */
export const input = (name, value, attributes = {}) =>
  html("input", { name, value, autocomplete: "off", spellcheck: "false", maxlength: 1000, ...attributes });

/** @param {Child} label @param {HTMLElement} control */
export const field = (label, control) => html("label", { class: "field" }, html("span", {}, label), control);

/** @typedef {"good" | "warning" | "bad" | "neutral"} Tone */

/** @param {Tone} tone @param {string} text */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** @param {Tone} tone @param {Child[]} children */
export const notice = (tone, ...children) =>
  html("p", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : undefined }, ...children);

/** @param {Child[]} children */
export const dim = (...children) => html("p", { class: "dim" }, ...children);

/** @param {Child[]} children */
export const toolbar = (...children) => html("div", { class: "toolbar" }, ...children);

/** @param {Child[]} fields @param {() => void} onSearch @param {Child} [otherButton] */
export function searchForm(fields, onSearch, otherButton) {
  const search = html("button", { class: "primary", "data-action": "search" }, t("Search"));
  const form = html("form", { id: "filter", role: "search" }, ...fields, toolbar(search, otherButton));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    onSearch();
  });
  return form;
}

/** A key, topic or other name. Its tooltip has more of a long one. @param {string} name */
export function shortName(name) {
  const title = name.length > MAX_NAME_LENGTH / 2 && shorten(name, MAX_TOOLTIP_LENGTH);
  const isLong = shorten(name, MAX_UNWRAPPED_LENGTH).includes("…");
  return html("bdi", { class: isLong ? "name long" : "name", dir: "ltr", title }, shorten(name, MAX_NAME_LENGTH));
}

/** Text that does not wrap at the hyphens of `broker-a` or `--min-free`. @param {string} text */
export function prose(text) {
  const isHyphenated = (/** @type {string} */ word) => word.includes("-");
  const words = text.split(/([!-~]+)/).map((it) => (isHyphenated(it) ? html("span", { class: "word" }, it) : it));
  const element = fill(document.createElement("span"), {}, words);
  element.normalize();
  return element;
}

/** Prose in which backquotes mark code. @param {string} text */
export function proseWithCode(text) {
  const parts = text.split(/`([^`]+)`/).map((it, index) => (index % 2 ? html("code", {}, it) : prose(it)));
  return html("span", {}, ...parts);
}

/**
 * A cell of the kind `text` wraps. A string in a cell without a kind is a name.
 * An optional column is left out if all its cells are empty.
 * @template Row
 * @typedef {{label: string, isOptional?: boolean, kind?: "text" | "number" | "time" | "select" | "actions", cell: (row: Row) => Child}} Column
 */

/** @template Row @param {Column<Row>} column @param {Row} row */
function tableCell({ kind, label, cell }, row) {
  const content = cell(row);
  const isName = !kind && typeof content === "string" && content !== "";
  return html("td", { class: kind, "data-label": label }, isName ? shortName(content) : content);
}

/**
 * A table that becomes a list of cards on a narrow screen.
 * @template Row @param {Column<Row>[]} allColumns @param {Row[]} rows
 * @param {(row: Row) => string} [keyOf] Lets the focus stay in a row.
 */
export function table(allColumns, rows, keyOf) {
  const columns = allColumns.filter((it) => !it.isOptional || rows.some(it.cell));
  const headings = columns.map((it) => html("th", { class: it.kind, scope: "col" }, it.label));
  const cells = (/** @type {Row} */ row) => columns.map((it) => tableCell(it, row));
  const body = html("tbody", {}, ...rows.map((row) => html("tr", { "data-key": keyOf?.(row) }, ...cells(row))));
  return html("div", { class: "table" }, html("table", {}, html("thead", {}, html("tr", {}, ...headings)), body));
}

/** Leaves out the names without a value. @param {[name: string, value: Child][]} pairs */
export const definitions = (pairs) =>
  html("dl", {}, ...pairs.flatMap(([name, value]) => (value ? [html("dt", {}, name), html("dd", {}, value)] : [])));
