// Requests to the admin API, and their token. URLs are relative, because a reverse proxy may add a path.

/** @import {Access, Merged, ProxyText, Responses} from "./types.js" */

import { openDialog } from "./dialog.js";
import { button, dim, field, input, notice } from "./dom.js";
import { t } from "./i18n.js";
import { proxyText } from "./proxy-text.js";

const TOKEN = "token";
/** A proxy waits up to 35 s for a peer. */
const TIMEOUT_MS = 45_000;
/** With these, a reverse proxy says that it got no response. */
const GATEWAY_ERRORS = [502, 504];

/** @typedef {Record<string, string | null | undefined>} Query */

/** Status 0 means that there was no response. */
export class ApiError extends Error {
  /** @param {number} status @param {string} message @param {Merged} [missing] */
  constructor(status, message, missing = {}) {
    super(message);
    this.status = status;
    this.missing = missing;
  }
}

/** Unknown until the proxy has responded. @type {Access | null} */
export let access = null;

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;

export function signOut() {
  sessionStorage.removeItem(TOKEN);
  location.reload();
}

export async function loadAccess() {
  access = await get("access");
}

/** A button that a read-only token cannot use. @param {string} label @param {string} action @param {() => unknown} onClick */
export function changeButton(label, action, onClick) {
  const isAllowed = access?.readOnly === false;
  const title = isAllowed ? undefined : t("This token is read-only.");
  return button(label, { "data-action": action, disabled: !isAllowed, title }, onClick);
}

/** A button that a team cannot use either. @param {string} label @param {string} action @param {() => unknown} onClick */
export function operatorButton(label, action, onClick) {
  if (!access?.team) return changeButton(label, action, onClick);
  return button(label, { "data-action": action, disabled: true, title: t("Ask the operator of the proxy.") }, onClick);
}

/** Leaves out empty values. @param {Query} query */
export function queryString(query) {
  const text = String(new URLSearchParams(Object.entries(query).flatMap(([name, it]) => (it ? [[name, it]] : []))));
  return text && `?${text}`;
}

/** @template {keyof Responses} Path @param {Path} path @param {Query} [query] @returns {Promise<Responses[Path]>} */
export const get = (path, query = {}) => request("GET", path + queryString(query));

/** @type {Promise<Responses["status"]> | null} */
let sharedStatus = null;

/** The sections that refresh together share one request, so they agree. */
export function getStatus() {
  queueMicrotask(() => (sharedStatus = null));
  sharedStatus ??= get("status");
  return sharedStatus;
}

/** @param {string} method @returns {() => never} */
const failWithoutResponse = (method) => () => {
  const text =
    method === "GET" ? "The proxy did not respond." : "The proxy did not respond. The change may have taken effect.";
  throw new ApiError(0, t(text));
};

/** @template T @param {string} method @param {string} path @param {unknown} [body] @returns {Promise<T>} */
export async function request(method, path, body) {
  const response = await send(method, path, JSON.stringify(body));
  return response.json().catch(failWithoutResponse(method));
}

/** Returns the result of each id, and the proxies that gave none. @param {string[]} ids */
export async function bulkCancel(ids) {
  const response = await send("POST", "timers/cancel?format=lines", ids.join("\n"));
  const text = await response.text().catch(failWithoutResponse("POST"));
  const lines = [...text.matchAll(/^(\S+) (.+)$/gm)];
  return {
    results: new Map(lines.map(([, result, id]) => [id, result])),
    missing: response.headers.get("x-timer-proxy-excludes") ?? "",
  };
}

/** One page of the group's messages. `next` is empty on the last one. @param {Query} query */
export async function exportPage(query) {
  const response = await send("GET", `export/group${queryString(query)}`);
  return {
    lines: await response.text().catch(failWithoutResponse("GET")),
    next: response.headers.get("x-timer-proxy-next") ?? "",
    isPartial: response.headers.has("x-timer-proxy-partial"),
  };
}

/** Only a reverse proxy responds without a detail. @param {number} status @param {ProxyText} [detail] */
function problemText(status, detail) {
  if (!detail) return t("The proxy did not respond (HTTP {status}).", { status });
  const lead =
    status < 500 ? "The proxy has rejected the request: {text}" : "The proxy could not complete the request: {text}";
  return proxyText(detail, lead);
}

/** Prompts for a token until the proxy accepts one. @param {string} method @param {string} path @param {string} [body] */
async function send(method, path, body) {
  for (;;) {
    const token = sessionStorage.getItem(TOKEN);
    const response = await fetch(`api/v1/${path}`, {
      method,
      headers: { "x-timer-proxy-console": "1", ...(token && { authorization: `Bearer ${token}` }) },
      body,
      // With the cache, a request waits for an earlier one of the same URL, which may hang.
      cache: "no-store",
      signal: AbortSignal.timeout(TIMEOUT_MS),
    }).catch(failWithoutResponse(method));
    if (response.ok) return response;
    const json = await response.json().catch(() => null);
    if (!json?.detail && GATEWAY_ERRORS.includes(response.status)) failWithoutResponse(method)();
    if (response.status !== 401) {
      throw new ApiError(response.status, problemText(response.status, json?.detail), json ?? {});
    }
    if (token === sessionStorage.getItem(TOKEN)) await signIn(token !== null);
  }
}

/** All requests share one prompt. @type {Promise<void> | null} */
let prompt = null;

/** @param {boolean} wasRejected */
function signIn(wasRejected) {
  const token = input("token", "", { type: "password", required: true, pattern: " *[!-~]+ *" });
  prompt ??= openDialog({
    title: t("Sign in"),
    content: [
      wasRejected && notice("bad", t("The proxy does not accept this token.")),
      dim(t("Enter a token from the proxy's --admin-token-file, or else from admin-token in its data directory.")),
      field(t("Token"), token),
    ],
    submitLabel: t("Sign in"),
    isRequired: true,
    async submit() {
      sessionStorage.setItem(TOKEN, token.value.trim());
      // The new token may have another permission.
      if (access) location.reload();
    },
  }).finally(() => (prompt = null));
  return prompt;
}
