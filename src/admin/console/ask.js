// @ts-check
// Requests to the proxy, and questions to whoever sits before the page.

/** What a page element is to be: found, or the page is broken. @param {string} selector @returns {any} */
export function find(selector) {
  const element = document.querySelector(selector);
  if (!element) throw new Error(`no ${selector}`);
  return element;
}

/** Text stays text. @param {string} tag @param {any[]} children @param {Record<string, any>} [props] @returns {any} */
export function make(tag, children, props = {}) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(props)) {
    if (name.includes("-")) element.setAttribute(name, value);
    else Reflect.set(element, name, value);
  }
  element.append(...children.filter((child) => child !== null && child !== undefined && child !== ""));
  return element;
}

/** A refusal, in the proxy's words. */
export class Refused extends Error {
  /** @param {number} status @param {any} problem */
  constructor(status, problem) {
    super(problem?.detail ?? `the proxy returned HTTP ${status}`);
    this.status = status;
  }
}

const TOKEN = "token";

/** @param {string} method @param {string} path @param {unknown} [body] @returns {Promise<any>} */
export async function ask(method, path, body) {
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    const response = await fetch(path, {
      method,
      headers: token ? { authorization: `Bearer ${token}` } : {},
      body: body === undefined ? undefined : JSON.stringify(body),
    });
    const answer = await response.json().catch(() => null);
    if (response.ok) return answer;
    if (response.status !== 401) throw new Refused(response.status, answer);
    await login(answer?.detail ?? "");
  }
}

/** @type {Promise<void> | null} */
let asking = null;

/** Asks for a token, once for all that wait for it. @param {string} why */
function login(why) {
  asking ??= new Promise((done) => {
    const dialog = find("#login");
    find("#login-text").textContent = why;
    dialog.addEventListener(
      "close",
      () => {
        sessionStorage.setItem(TOKEN, dialog.querySelector("input").value.trim());
        asking = null;
        done();
      },
      { once: true },
    );
    dialog.showModal();
  });
  return asking;
}

/**
 * Asks whether something is to be done, with a value if one is needed. `null`: it is not.
 * @param {string} title @param {string} text @param {{label: string, value: string}} [input]
 * @returns {Promise<string | null>}
 */
export function confirmed(title, text, input) {
  const dialog = find("#ask");
  find("#ask-title").textContent = title;
  find("#ask-text").textContent = text;
  const label = find("#ask-value");
  const field = label.querySelector("input");
  label.hidden = !input;
  label.querySelector("span").textContent = input?.label ?? "";
  field.value = input?.value ?? "";
  dialog.returnValue = "";
  dialog.showModal();
  if (input) field.select();
  return new Promise((done) => {
    const end = () => done(dialog.returnValue === "yes" ? field.value : null);
    dialog.addEventListener("close", end, { once: true });
  });
}
