// The URL's fragment names the view and its parameters: #/messages?topic=Orders.

/** @import {Query} from "./api.js" */

import { queryString } from "./api.js";
import { html, shortName } from "./dom.js";

export function currentRoute() {
  const [, view = "", query = ""] = /^#\/([a-z]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { view, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** @param {string} view @param {Query} [query] */
export const href = (view, query = {}) => `#/${view}${queryString(query)}`;

/** @param {string} text @param {Query} filter */
export const messagesLink = (text, filter) => html("a", { href: href("messages", filter) }, shortName(text));

/** Shows a view, even if it is the current one. @param {string} target @param {unknown} [state] */
export function navigate(target, state = null) {
  history[target === location.hash ? "replaceState" : "pushState"](state, "", target);
  dispatchEvent(new HashChangeEvent("hashchange"));
}
