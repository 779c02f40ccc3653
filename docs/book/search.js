// mdBook indexes only English words, so a Chinese query searches the text of each section instead.
"use strict";

/**
 * @typedef {{ id: string, title: string, body: string }} Section
 * @typedef {object} SearchIndex
 * @property {{ docs: Record<string, Section> }} documentStore
 * @property {(this: SearchIndex, query: string, options: unknown) => { ref: string, doc: Section }[]} search
 */

{
  /** @type {SearchIndex} */
  const prototype = Reflect.get(window, "elasticlunr").Index.prototype;
  const searchIndex = prototype.search;

  prototype.search = function (query, options) {
    if (!/\p{Script=Han}/u.test(query)) return searchIndex.call(this, query, options);
    const words = query.toLowerCase().split(/\s+/);
    /** @param {string} text */
    const matches = (text) => words.every((word) => text.toLowerCase().includes(word));
    return Object.values(this.documentStore.docs)
      .filter((section) => matches(`${section.title} ${section.body}`))
      .sort((a, b) => Number(matches(b.title)) - Number(matches(a.title)))
      .map((section) => ({ ref: section.id, doc: section }));
  };
}
