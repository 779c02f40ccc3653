// Who has changed a message, and by which means.

/** @import {Actor, AuditEntry, Message} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { t } from "./i18n.js";
import { escapeName } from "./text.js";

/** @type {Record<string, Text>} */
const MEANS = {
  "cancelling-send": "by a cancelling send",
  "named-send": "by a named send",
  commit: "by the commit of a named transaction",
  recall: "by a recall",
  api: "through the API",
  cli: "from the command line",
  console: "in the console",
  peer: "through a peer that did not identify the caller",
  import: "by an import",
  takeover: "by a request during a takeover",
};

/** @type {Record<string, Text>} */
const SELECTIONS = {
  id: "selected by id",
  key: "selected by key",
  name: "selected by name",
  list: "selected by a list",
  filter: "selected by a filter",
};

/** A value of a later release is shown as it is. @param {Record<string, Text>} texts @param {string} value */
function translate(texts, value) {
  const text = Object.hasOwn(texts, value) ? texts[value] : undefined;
  return text ? t(text) : escapeName(value);
}

/** @param {Actor | undefined} actor */
export function actorText(actor) {
  if (!actor) return undefined;
  const { means, selectedBy, address, account, token } = actor;
  const parts = [
    translate(MEANS, means),
    selectedBy && translate(SELECTIONS, selectedBy),
    token && t("token {tokenName}", { tokenName: escapeName(token) }),
    account && t("account {accountName}", { accountName: escapeName(account) }),
    address && t("from {ipAddress}", { ipAddress: escapeName(address) }),
  ];
  return parts.filter(Boolean).join(" · ");
}

/** Whether the message itself names the actor of this request. @param {AuditEntry} entry @param {Message} message */
export function isShownByActor({ request, at }, { endedBy, rescheduled }) {
  if (request.startsWith("DELETE")) return endedBy !== undefined;
  // A request is logged after its change.
  return rescheduled !== undefined && Date.parse(at) >= Date.parse(rescheduled);
}
