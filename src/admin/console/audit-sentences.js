// Describes a logged request in a sentence. The log has no outcomes, so a sentence says what was asked for.

/** @import {AuditEntry} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { html, shortName } from "./dom.js";
import { formatPrincipal, formatTime } from "./format.js";
import { t, translateParts } from "./i18n.js";
import { messagesLink } from "./route.js";
import { shorten } from "./text.js";
import { parseOffset } from "./time-input.js";

/** @typedef {Record<string, string | undefined>} Values The parameters of a request, and the fields of its body. */

const MAX_REASON_LENGTH = 200;
const EPOCH_MS = /^\d{12,}$/;
const DATE = /^\d{4}-/;

/** By method and path. @type {Record<string, Text | ((values: Values) => Text)>} */
const ACTIONS = {
  "DELETE timers/{id}": "cancel message {id}",
  "PATCH timers/{id}": ({ due = "" }) =>
    parseOffset(due) === 0 ? "deliver message {id} now" : "reschedule message {id} to {due}",
  "DELETE timers": ({ key, name, confirm }) => {
    if (key !== undefined) return "cancel the messages with key {key} in topic {topic}";
    if (name !== undefined) return "cancel the message named {messageName} in topic {topic}";
    return confirm ? "cancel the messages of topic {topic}" : "preview a cancel of the messages of topic {topic}";
  },
  "DELETE selection": ({ cursor }) =>
    cursor ? "continue to cancel the messages of topic {topic}" : "cancel the messages of topic {topic}",
  "PATCH selection": ({ cursor }) =>
    cursor ? "continue to move the messages of topic {topic} by {by}" : "move the messages of topic {topic} by {by}",
  "PATCH copies": "change the copies from retried sends",
  "PATCH timers": ({ key, name }) =>
    key === undefined && name !== undefined
      ? "reschedule the message named {messageName} in topic {topic} to {due}"
      : "reschedule the messages with key {key} in topic {topic} to {due}",
  "POST timers/cancel": "cancel a list of messages that starts with {first}",
  "POST recall": "recall message {key} of topic {topic}",
  "POST cancels": "run another proxy's round of cancels",
  "POST copies": "change the copies from retried sends",
  "PUT pauses": ({ until }) => (until ? "pause topic {topic} until {until}" : "pause topic {topic}"),
  "DELETE pauses": ({ perSecond }) =>
    perSecond ? "resume topic {topic} at {perSecond} per second" : "resume topic {topic}",
  "PUT series/pauses": ({ until }) =>
    until === "next"
      ? "skip an occurrence of series {messageName} in topic {topic}"
      : "pause series {messageName} in topic {topic}",
  "DELETE series/pauses": "resume series {messageName} in topic {topic}",
  "PUT rates": "limit topic {topic} to {perSecond} per second",
  "DELETE rates": "remove the rate limit of topic {topic}",
  "PUT quotas": "set the quota of topic {topic} to {maxPending}",
  "DELETE quotas": "reset the quota of topic {topic}",
  "PUT redirects": ({ force }) =>
    force === "true" ? "force a redirect of broker {from} to {to}" : "redirect broker {from} to {to}",
  "DELETE redirects": "remove the redirect of broker {from}",
  "POST parked/redrive": ({ topic }) =>
    topic ? "retry the parked messages of topic {topic}" : "retry all parked messages",
  "POST expired/deliver": ({ topic }) =>
    topic ? "deliver the expired messages of topic {topic}" : "deliver all expired messages",
  "DELETE expired": ({ topic, confirm }) => {
    if (!confirm) return "preview a discard of expired messages";
    return topic ? "discard the expired messages of topic {topic}" : "discard all expired messages";
  },
  "PUT overrides": "merge another proxy's overrides",
  "POST import": "import messages",
  "POST import/rows": ({ dryRun }) => (dryRun === "true" ? "validate the rows of a dump" : "import the rows of a dump"),
  "POST import/check": "check an import",
  "POST import/endings": "check how messages have ended",
  "POST undo": ({ step = "0" }) => (step === "0" ? "undo the cancel {backup}" : "continue to undo the cancel {backup}"),
  "POST import/cancels": "import the cancels of an evacuation",
  "POST import/file": "take a stopping peer's file of saved messages",
  "POST evacuate": "transfer messages to proxy {to}",
  "POST migration/reserve": "reserve messages for a migration",
  "POST migration/complete": "record which messages have migrated",
  "POST handoff/resolve": ({ owner }) =>
    owner === "target" ? "leave the messages in doubt to the target proxy" : "keep the messages in doubt",
  "DELETE peers": "remove peer {address}",
  "POST journal/retire": "retire journal {name}",
  "POST journal/drop": "give up journal {name} on broker {broker}",
  "POST journal/acknowledge": "acknowledge the loss in journal {name}",
  "POST journal/compact": "compact journal {name}",
  "POST journal/takeover": "force a takeover of journal {name}",
};

/** The log has only the start of a body, which may also be invalid. @param {string} body @returns {Values} */
function bodyFields(body) {
  for (const end of ["", '…"}']) {
    try {
      const fields = Object.entries(JSON.parse(body + end)).filter(([, value]) => typeof value !== "object");
      return Object.fromEntries(fields.map(([name, value]) => [name, String(value)]));
    } catch {
      continue;
    }
  }
  return {};
}

/** Only what the proxy reads from the body, so that a body cannot falsify the sentence. @param {string} route @param {string} body @returns {Values} */
function bodyValues(route, body) {
  const fields = bodyFields(body);
  if (route.startsWith("PATCH ")) return { due: fields.due };
  if (["PUT pauses", "PUT series/pauses"].includes(route))
    return { until: fields.for, reason: fields.reason, shorten: fields.shorten };
  if (route === "PUT rates") return { perSecond: fields.perSecond };
  if (route === "PUT quotas") return { maxPending: fields.maxPending };
  if (route === "POST recall") return { topic: fields.topic, key: fields.key };
  return route === "POST timers/cancel" ? { first: body.trim().split(/[\r\n]/)[0] } : {};
}

/** @param {string} segment */
function decodeSegment(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** @param {AuditEntry} entry @returns {{route: string, values: Values}} */
export function parseRequest({ request, body = "" }) {
  const match = /^(?<method>\S+) \S*?\/api\/v1\/(?<path>[^?]*)(?<query>.*)$/s.exec(request);
  const { method = "", path = "", query = "" } = match?.groups ?? {};
  const id = method === "POST" ? undefined : /^timers\/([^/]+)$/.exec(path)?.[1];
  const route = `${method} ${id ? "timers/{id}" : path}`;
  const parameters = Object.fromEntries(new URLSearchParams(query));
  return {
    route,
    values: { ...parameters, ...bodyValues(route, body), backup: parameters.id, id: id && decodeSegment(id) },
  };
}

/** A duration counts from the request. An invalid time stays as written. @param {string} time @param {string} requestedAt */
function describeTime(time, requestedAt = "") {
  if (EPOCH_MS.test(time)) return formatTime(Number(time)) || time;
  if (DATE.test(time)) return formatTime(time) || time;
  return formatTime(Date.parse(requestedAt) + parseOffset(time)) || time;
}

/** @param {string} name @param {Values} values */
function valueNode(name, values) {
  const value = values[name];
  if (!value) return "?";
  if (name === "id") return messagesLink(value, { key: value, id: value });
  if (["key", "messageName", "first"].includes(name)) return messagesLink(value, { key: value, topic: values.topic });
  if (name === "reason") return html("bdi", {}, shorten(value, MAX_REASON_LENGTH));
  const isTime = ["due", "until", "dueFrom", "dueBefore", "sentFrom", "sentTo"].includes(name);
  return html("strong", {}, shortName(isTime ? describeTime(value, values.at) : value));
}

/** The criteria that only a selection has. @param {Values} values */
function selectionClauses({ sentFrom, sentTo, client, contains, series }) {
  /** @type {Text[]} */
  const clauses = [];
  if (sentFrom) clauses.push(", sent from {sentFrom}");
  if (sentTo) clauses.push(", sent before {sentTo}");
  if (client) clauses.push(", from client {client}");
  if (contains) clauses.push(", with {contains} in the name or a key");
  if (series === "include") clauses.push(", including series");
  if (series === "only") clauses.push(", only series");
  return clauses;
}

/** @param {AuditEntry} entry */
export function auditSentence(entry) {
  const { route, values } = parseRequest(entry);
  const isSelection = route === "DELETE selection" || route === "PATCH selection";
  const range = isSelection || route === "DELETE timers" ? { dueFrom: values.from, dueBefore: values.to } : {};
  // A peer forwards a recall with its own token.
  const who = route === "POST recall" && entry.forwarded ? t("a client") : formatPrincipal(entry.who);
  const all = { ...values, ...range, who, messageName: values.name, at: entry.at, request: entry.request };
  const fill = (/** @type {Text} */ text) => translateParts(text, (name) => valueNode(name, all));
  const action = ACTIONS[route];
  if (!action) return html("span", {}, ...fill("{who} sent the unknown request {request}."));
  const phrase = html(
    "span",
    {},
    ...fill(typeof action === "string" ? action : action(values)),
    ...(values.tag ? fill(", with tag {tag}") : []),
    ...(range.dueFrom ? fill(", due from {dueFrom}") : []),
    ...(range.dueBefore ? fill(", due before {dueBefore}") : []),
    ...(isSelection ? selectionClauses(values).flatMap(fill) : []),
    ...(values.shorten === "true" ? fill(", replacing any longer pause") : []),
    ...(values.reason ? fill(", with the reason “{reason}”") : []),
  );
  const parts = translateParts("{who} asked to {action}.", (name) =>
    name === "action" ? phrase : valueNode(name, all),
  );
  return html("span", {}, ...parts);
}
