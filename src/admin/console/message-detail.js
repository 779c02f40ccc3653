// One message: its identifiers, timeline, properties and body.

/** @import {AuditEntry, EndedAs, Message, Responses} from "./types.js" */
/** @import {Child} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { actorText, isShownByActor } from "./actors.js";
import { get, request } from "./api.js";
import { loadAuditLog } from "./audit-log.js";
import { consumptionSection, worstFinding } from "./consumption.js";
import { openDialog } from "./dialog.js";
import { definitions, dim, html, toolbar } from "./dom.js";
import { expiredButton } from "./expired.js";
import { formatExactTime, formatPrincipal, formatProxy, formatRelative } from "./format.js";
import { t, translateParts } from "./i18n.js";
import { actionButtons } from "./message-actions.js";
import { isCompleted, isSkipped, messagePath, orEmpty, ruleText, stateBadge, stateText } from "./message-search.js";
import { describePause } from "./overrides.js";
import { Panel, SLOW_REFRESH_MS, missingProxies } from "./panel.js";
import { waitingReason } from "./parked.js";
import { asProxyText, english } from "./proxy-text.js";
import { escapeName } from "./text.js";

/** A few compressed kilobytes can be gigabytes of text. */
const MAX_BODY_LENGTH = 64 * 1024;
const AUDIT_ENTRIES = 1_000;

/** @type {Record<EndedAs, Text>} */
const ENDINGS = {
  replaced: "A replaced message was withdrawn by a later message with the same name.",
  expired:
    "An expired message was later than its expiry allows. It was saved, to be delivered as a new message or discarded. {action}",
};

/** Null if it could not be read. @typedef {{log: AuditEntry[] | null, saved: Responses["expired"] | null}} Context */
/** @typedef {{text: string, isBase64?: boolean, isCut: boolean}} Body */

/** Decompresses a little more than is shown. @param {string} base64 @returns {Promise<Body>} */
async function inflate(base64) {
  const bytes = Uint8Array.from(atob(base64), (it) => it.charCodeAt(0));
  const reader = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("deflate")).getReader();
  const decoder = new TextDecoder("utf-8", { fatal: true });
  let text = "";
  while (text.length <= MAX_BODY_LENGTH) {
    const { value, done } = await reader.read();
    if (done) break;
    text += decoder.decode(value, { stream: true });
  }
  await reader.cancel();
  return cut(text);
}

/** @param {string} text */
const cut = (text) => ({ text: text.slice(0, MAX_BODY_LENGTH), isCut: text.length > MAX_BODY_LENGTH });

/** @param {Message} message @returns {Promise<Body | null>} */
async function readBody({ body, bodyBase64, compressed }) {
  if (bodyBase64 === undefined) return body === undefined ? null : cut(body);
  const raw = { ...cut(bodyBase64), isBase64: true };
  // Only zlib with UTF-8 inside can be shown as text.
  return compressed ? inflate(bodyBase64).catch(() => raw) : raw;
}

/** @param {EndedAs} endedAs */
export const endingNote = (endedAs) => dim(...translateParts(ENDINGS[endedAs], expiredButton));

/** Saved messages are handled by topic, so their range of due times tells. @param {Message} message @param {Responses["expired"] | null} saved */
function explainEnding({ endedAs, topic, dueMs = 0 }, saved) {
  const mayBeSaved = saved?.topics.some((it) => it.topic === topic && it.firstDueMs <= dueMs && dueMs <= it.lastDueMs);
  if (endedAs !== "expired" || !saved || missingProxies(saved) || mayBeSaved) return endedAs && endingNote(endedAs);
  return dim(t("It has expired, and is no longer saved. If it was delivered since, a search for its key finds that."));
}

/** The first clause of `why` repeats `endedAs`. The rest may warn of a possible delivery. @param {Message} message */
function furtherReason({ endedAs, why }) {
  return endedAs && why ? asProxyText(english(why).split("; ").slice(1).join("; ")) : why;
}

/** @param {Message} message @param {AuditEntry[]} log */
function timeline(message, log) {
  const { delivered, refusals } = message;
  const why = furtherReason(message);
  const names = [message.id, message.uniqueKey].flatMap((it) => (it ? [` /api/v1/${messagePath(it)}`] : []));
  const requests = log
    .filter((it) => it.status === 200 && names.some((name) => it.request.endsWith(name)))
    .filter((it) => !isShownByActor(it, message));
  const place =
    delivered &&
    t("{broker}, queue {queue}, offset {offset}", { ...delivered, offset: String(delivered.offset ?? "–") });
  const { paused, next = [], nextDelivery } = message.series ?? {};
  const afterPause = isSkipped(message) && nextDelivery ? [nextDelivery] : [];
  const later = paused ? afterPause : next;
  /** @type {[at: string | number | undefined, title: string, details?: string][]} */
  const events = [
    [message.accepted, t("Accepted"), message.client],
    [message.rescheduled, t("Rescheduled"), actorText(message.rescheduledBy)],
    [message.dueMs, isSkipped(message) ? t("To be skipped") : t("Due")],
    [message.expires, t("Expires")],
    ...later.map((at) => /** @type {[string, string]} */ ([at, t("Due again")])),
    [message.series?.until, t("End of the series")],
    [message.ended, stateText(message), place ?? actorText(message.endedBy)],
    ...requests.map((it) => {
      const title = it.request.startsWith("DELETE") ? t("Cancel request handled") : t("Reschedule request handled");
      return /** @type {(typeof events)[number]} */ ([it.at, title, formatPrincipal(it.who)]);
    }),
  ];
  const items = events
    .flatMap(([at, title, details]) => (at ? [{ atMs: new Date(at).getTime(), title, details }] : []))
    .sort((a, b) => a.atMs - b.atMs)
    .map(({ atMs, title, details }) =>
      html(
        "li",
        { class: atMs > Date.now() ? "future" : undefined },
        html("div", {}, html("strong", {}, title), details && ` · ${details}`),
        html("div", { class: "dim" }, `${formatExactTime(atMs)} (${formatRelative(atMs)})`),
      ),
    );
  const rejections = refusals ? html("div", {}, t("Rejections: {count}", { count: refusals })) : null;
  const waiting = (rejections || why) && html("li", {}, rejections, why && waitingReason(why));
  return html("ol", { id: "timeline" }, ...items, waiting);
}

/** @param {Message} message @param {Body | null} body @returns {Child[]} */
function contents({ properties }, body) {
  if (!body) return [dim(t("The properties and the body are no longer on disk."))];
  return [
    html("h3", {}, t("Properties")),
    html("div", { id: "properties" }, definitions(Object.entries(properties ?? {}))),
    html("h3", {}, body.isBase64 ? t("Body (Base64)") : t("Body")),
    body.text ? html("pre", { id: "body", tabindex: 0 }, body.text) : dim(t("The body is empty.")),
    body.isCut && dim(t("Only the start of the body is shown.")),
  ];
}

/** @typedef {{finding: Node, section: Node | null}} Consumers */

/** They refresh themselves, so they outlast the renderings of their message. @param {Message} message @param {Map<string, Consumers>} shown */
function consumersOf(message, shown) {
  const known = shown.get(message.id);
  if (known?.section) return known;
  const finding = html("span");
  const section = consumptionSection(message, (all) => finding.replaceChildren(worstFinding(...all) ?? ""));
  shown.set(message.id, { finding, section });
  return { finding, section };
}

/** @param {Message} message @param {Body | null} body @param {Consumers} consumers @param {Context} context */
function render(message, body, { finding, section }, { log, saved }) {
  return [
    toolbar(stateBadge(message), finding, ...(isCompleted(message.state) ? [] : actionButtons(() => [message]))),
    explainEnding(message, saved),
    definitions([
      [t("Topic"), message.topic],
      [t("Name"), escapeName(message.name ?? "")],
      [t("Repeats"), ruleText(message)],
      [t("Pause"), message.series?.paused && describePause(message.series.paused)],
      [t("Retry number"), String(message.retry ?? "")],
      [t("Tag"), escapeName(message.tag ?? "")],
      [t("Keys"), escapeName(message.keys ?? "")],
      [t("Unique key"), escapeName(message.uniqueKey ?? "")],
      [t("Id"), message.id],
      [t("Broker"), message.broker],
      [t("Queue"), message.queue?.toString()],
      [t("Proxy"), formatProxy(message.proxy)],
    ]),
    message.keysTruncated && dim(t("The history has left out some keys or the tag, because of their length.")),
    html("h3", {}, t("Timeline")),
    timeline(message, log ?? []),
    !log && dim(t("The audit log could not be read, so cancel and reschedule requests are missing.")),
    section,
    ...contents(message, body),
  ];
}

async function loadRequests() {
  const logs = await Promise.all([
    loadAuditLog("operators", AUDIT_ENTRIES),
    loadAuditLog("applications", AUDIT_ENTRIES),
  ]);
  return logs.flatMap((it) => it.changes);
}

/** Resolves when the dialog has closed. @param {string} id */
export function openDetail(id) {
  /** @type {Map<string, Consumers>} */
  const consumers = new Map();
  const panel = new Panel({
    id: "message",
    periodMs: SLOW_REFRESH_MS,
    async load() {
      const [found, log] = await Promise.all([
        orEmpty(request("GET", `${messagePath(id)}?body=true`)),
        loadRequests().catch(() => null),
      ]);
      const hasExpired = found.messages.some((it) => it.endedAs === "expired");
      const saved = hasExpired ? await get("expired").catch(() => null) : null;
      return { ...found, bodies: await Promise.all(found.messages.map(readBody)), context: { log, saved } };
    },
    render({ messages, bodies, context, ...response }) {
      if (messages.length > 0) {
        return messages.flatMap((it, index) => render(it, bodies[index] ?? null, consumersOf(it, consumers), context));
      }
      return [dim(missingProxies(response) ? t("Not found at the proxies that responded.") : t("No message matches."))];
    },
  });
  panel.refresh();
  return openDialog({ id: "detail", title: t("Message"), content: [panel.element] });
}
