// The latest changes that operators have made.

/** @import {AuditEntry, View} from "./types.js" */
/** @import {Column} from "./dom.js" */

import { get } from "./api.js";
import { badge, dim, html, table } from "./dom.js";
import { formatPrincipal, formatTime } from "./format.js";
import { t } from "./i18n.js";
import { Panel } from "./panel.js";

/** Newest first, without the copies that proxies forward to each other. @param {number} limit */
export async function loadAuditLog(limit) {
  const log = await get("changes", { limit: String(limit) });
  return { ...log, changes: log.changes.filter((it) => !it.forwarded).sort((a, b) => b.at.localeCompare(a.at)) };
}

/** @returns {Column<AuditEntry>[]} */
const columns = () => [
  { label: t("Time"), kind: "time", cell: (it) => formatTime(it.at) },
  { label: t("By"), cell: (it) => formatPrincipal(it.who) },
  { label: t("Request"), cell: (it) => html("code", {}, `${it.request} ${it.body ?? ""}`) },
  { label: t("Response"), cell: (it) => badge(it.status < 300 ? "neutral" : "bad", `HTTP ${it.status}`) },
];

/** @returns {View} */
export function auditView() {
  const panel = new Panel({
    id: "audit",
    heading: [html("h2", {}, t("Audit log"))],
    load: () => loadAuditLog(200),
    render: ({ changes }) => [changes.length ? table(columns(), changes) : dim(t("No changes yet."))],
  });
  return { nodes: [panel.element], refresh: (isPeriodic) => panel.refresh(isPeriodic) };
}
