// The form field for a topic. It suggests the topics that the token can see.

import { get } from "./api.js";
import { field, html } from "./dom.js";
import { t } from "./i18n.js";

const MAX_SUGGESTIONS = 50;

/** Makes the id of each list unique. */
let fields = 0;

/** The names that contain the text, shortest first. @param {string[]} names @param {string} typed */
function bestMatches(names, typed) {
  const text = typed.trim().toLowerCase();
  const matches = names.filter((it) => it.toLowerCase().includes(text));
  return (text ? matches.sort((a, b) => a.length - b.length) : matches).slice(0, MAX_SUGGESTIONS);
}

/** @param {HTMLInputElement} name */
export function topicField(name) {
  const list = html("datalist", { id: `topic-names-${++fields}` });
  /** @type {Promise<string[]> | null} */
  let names = null;

  async function suggest() {
    names ??= get("topics").then(
      ({ topics }) => topics.map((it) => it.topic),
      () => [],
    );
    const matches = bestMatches(await names, name.value);
    list.replaceChildren(...matches.map((value) => html("option", { value })));
  }
  name.setAttribute("list", list.id);
  name.addEventListener("input", suggest);
  name.addEventListener("focus", suggest);
  // The next focus asks again, because there may be new topics, or the request may have failed.
  name.addEventListener("blur", () => (names = null));
  const element = field(t("Topic"), name);
  element.append(list);
  return element;
}
