// The latest changes that operators or applications have asked for.

/** @import {AuditEntry, View} from "./types.js" */
/** @import {Column} from "./dom.js" */

import { get } from "./api.js";
import { auditSentence, parseRequest } from "./audit-sentences.js";
import { badge, dim, field, html, input, select, table, toolbar } from "./dom.js";
import { formatProxy, formatTime } from "./format.js";
import { t } from "./i18n.js";
import { Panel } from "./panel.js";
import { href, navigate } from "./route.js";
import { shorten } from "./text.js";
import { savedCancelsButton } from "./undo.js";

const ENTRIES = 200;
const MAX_REQUEST_LENGTH = 2_000;

/** A forwarded request is also in its first proxy's log, unless it is a client's recall. @param {AuditEntry} entry */
const isCopy = (entry) => entry.forwarded && parseRequest(entry).route !== "POST recall";

/** Newest first. @param {"operators" | "applications"} kind @param {number} limit */
export async function loadAuditLog(kind, limit) {
  const log = await get("changes", { limit: String(limit), applications: kind === "applications" ? "true" : "" });
  return { ...log, changes: log.changes.filter((it) => !isCopy(it)).sort((a, b) => b.at.localeCompare(a.at)) };
}

/** @param {AuditEntry} entry */
function result(entry) {
  const { route, values } = parseRequest(entry);
  const hasPreview = route === "DELETE expired" || (route === "DELETE timers" && !values.key && !values.name);
  const isPreview = hasPreview && !values.confirm && entry.status === 409;
  if (entry.status < 300 || isPreview) return badge("neutral", t("Handled"));
  if (entry.status === 404) return badge("warning", t("Not found"));
  return badge("bad", entry.status < 500 ? t("Rejected") : t("Not confirmed"));
}

/** @param {AuditEntry} entry */
function rawRequest({ request, body = "", status }) {
  const text = shorten(`${request} ${body}`, MAX_REQUEST_LENGTH);
  return html("div", { class: "dim" }, html("code", {}, `${text} → ${status}`));
}

/** @param {boolean} showsRequests @returns {Column<AuditEntry>[]} */
const columns = (showsRequests) => [
  { label: t("Time"), kind: "time", cell: (it) => formatTime(it.at) },
  {
    label: t("Request"),
    kind: "text",
    cell: (it) => html("div", {}, auditSentence(it), showsRequests && rawRequest(it)),
  },
  { label: t("Response"), cell: result },
  // A forwarded request has the address of the peer.
  { label: t("Client"), isOptional: true, cell: (it) => !it.forwarded && it.client },
  { label: t("Proxy"), isOptional: true, cell: (it) => formatProxy(it.proxy) },
];

/** @param {Record<string, string>} query @returns {View} */
export function auditView(query) {
  const kind = query.by === "applications" ? "applications" : "operators";
  const by = select("by", { operators: t("Operators"), applications: t("Applications") }, kind);
  const raw = input("raw", "true", { type: "checkbox" });
  const controls = toolbar(
    html("label", { class: "check" }, raw, t("Show HTTP requests")),
    field(t("Changes by"), by),
    savedCancelsButton(),
  );
  const panel = new Panel({
    id: "audit",
    heading: [html("h2", {}, t("Audit log")), controls],
    partialText: "Without the changes that were made at {proxies}.",
    load: () => loadAuditLog(kind, ENTRIES),
    render: ({ changes }) => [
      changes.length ? table(columns(raw.checked), changes, (it) => it.at) : dim(t("No changes yet.")),
    ],
  });
  by.addEventListener("change", () => navigate(href("audit", { by: by.value })));
  raw.addEventListener("change", () => panel.redraw());
  return [panel];
}
