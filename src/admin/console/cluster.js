// The brokers, the proxies and their journals.

/** @import {Broker, Condition, Journal, Peer, Status, View} from "./types.js" */
/** @import {Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { get, getStatus } from "./api.js";
import { SEVERITIES, causesOf, concernsProxy } from "./conditions.js";
import { badge, dim, html, prose, table } from "./dom.js";
import { formatDuration, formatNumber, formatProxy, formatTime } from "./format.js";
import { conditionTexts, t } from "./i18n.js";
import { redirectButton, removeRedirectButton } from "./overrides.js";
import { Panel } from "./panel.js";
import { proxyText } from "./proxy-text.js";

/** @type {Record<Journal["role"], [Tone, Text]>} */
const ROLES = {
  owner: ["good", "Owner"],
  standby: ["neutral", "Standby"],
  loading: ["warning", "Taking over"],
  removing: ["warning", "Handing over"],
  waiting: ["bad", "Waiting"],
  forced: ["bad", "Forced"],
  retired: ["neutral", "Retired"],
};

/** @param {Tone} tone @param {string} text @param {string | null} [details] */
const health = (tone, text, details) =>
  html("div", {}, badge(tone, text), details && html("div", { class: "dim" }, prose(details)));

/** @param {number | undefined} count */
const formatKnown = (count) => (count === undefined ? "–" : formatNumber(count));

/** @param {Broker} broker @param {Condition[]} conditions */
function brokerHealth({ broker, address, why, failingSince }, conditions) {
  // A journal can also fail because of a proxy's disk.
  const own = conditions.filter((it) => it.params.broker === broker && !(it.params.journal && it.causedBy));
  const since = failingSince && t("Failing since {time}", { time: formatTime(failingSince) });
  if (own.some((it) => it.code === "broker-unreachable")) return health("bad", t("Unreachable"), since);
  if (!address) return health("bad", t("No master"), since);
  const worst = own.find((it) => it.severity === "page") ?? own.find((it) => it.severity === "ticket");
  if (since && worst?.severity !== "page") return health("bad", since, proxyText(why));
  if (!worst) return why ? health("warning", t("No lease"), proxyText(why)) : health("good", t("No errors"));
  const { tone, label } = SEVERITIES[worst.severity];
  return health(tone, t(label), conditionTexts(worst).title);
}

/** @param {Status} status @returns {Column<Broker>[]} */
const brokerColumns = ({ conditions }) => [
  { label: t("Broker"), cell: (it) => it.broker },
  { label: t("Master"), kind: "time", cell: (it) => it.address },
  { label: t("Health"), kind: "text", cell: (it) => brokerHealth(it, conditions) },
  { label: t("Overdue"), kind: "number", cell: (it) => formatNumber(it.overdue) },
  { label: t("Parked"), kind: "number", cell: (it) => formatNumber(it.parked) },
  { label: t("Oldest due"), kind: "time", cell: (it) => formatTime(it.oldestMs) },
  { label: t("Redirected to"), cell: (it) => it.redirectedTo && badge("warning", it.redirectedTo) },
  { label: "", kind: "actions", cell: (it) => (it.redirectedTo ? removeRedirectButton : redirectButton)(it.broker) },
];

/** What has become of an unreachable peer's messages. @param {string} address @param {Status} status */
function describeAbsence(address, { conditions, unanswered = [] }) {
  if (unanswered.some((it) => it.includes(address))) return t("Its messages are not listed or counted.");
  const cause = conditions.find((it) => it.params.peer === address);
  const isTakenOver = cause && conditions.some((it) => it.code === "journal-taken-over" && it.causedBy === cause.id);
  return isTakenOver ? t("A standby delivers its messages.") : null;
}

/** @param {Peer} proxy @param {Status} status */
function proxyHealth({ address, reachable, health: state }, status) {
  if (!reachable) return health("bad", t("Unreachable"), describeAbsence(address, status));
  if (!state) return health("warning", t("No status"));
  const own = causesOf(status.conditions).filter((it) => it.proxies?.includes(address) ?? true);
  const cause = own.find(concernsProxy);
  const title = cause && conditionTexts(cause).title;
  if (state.refuses) return health("bad", t("Rejects messages"), title);
  const checks = state.missing.join(", ");
  if (checks) return health("bad", t("Not ready"), title ?? t("Failed checks of /ready: {checks}", { checks }));
  if (cause?.severity === "page") return health("bad", t("Urgent"), title);
  return health(cause?.severity === "ticket" ? "warning" : "good", t("Ready"), title);
}

/** @param {Status} status @returns {Column<Peer>[]} */
const proxyColumns = (status) => [
  { label: t("Proxy"), cell: (it) => [it.health?.name, formatProxy(it.address)].filter(Boolean).join(" · ") },
  { label: t("Health"), kind: "text", cell: (it) => proxyHealth(it, status) },
  { label: t("Pending"), kind: "number", cell: (it) => formatKnown(it.health?.pending) },
  { label: t("Late"), kind: "number", cell: (it) => formatKnown(it.health?.late) },
  { label: t("Parked"), kind: "number", cell: (it) => formatKnown(it.health?.parked) },
];

/** @param {Journal} journal */
function replication({ replication }) {
  if (replication === "none") return badge("warning", t("Not replicated"));
  return replication && (replication === "sync" ? "SYNC_MASTER" : "DLedger");
}

/** @param {Journal} own @param {Journal[]} journals */
function role(own, journals) {
  const hasStandby = journals.some(
    (it) => it.journal === own.journal && it.broker === own.broker && it.role === "standby",
  );
  const label = badge(ROLES[own.role][0], t(ROLES[own.role][1]));
  return own.role === "owner" && !hasStandby ? html("span", {}, label, " ", badge("warning", t("No standby"))) : label;
}

/** @param {Journal[]} journals @returns {Column<Journal>[]} */
const journalColumns = (journals) => [
  { label: t("Journal"), cell: (it) => it.journal },
  { label: t("Broker"), cell: (it) => it.broker },
  { label: t("Proxy"), cell: (it) => it.name },
  { label: t("Role"), cell: (it) => role(it, journals) },
  { label: t("Owner"), cell: (it) => it.owner },
  { label: t("Broker replication"), cell: replication },
  { label: t("Lag"), kind: "number", cell: (it) => (it.lagMs === null ? "–" : formatDuration(it.lagMs)) },
  { label: t("Messages"), kind: "number", cell: (it) => formatNumber(it.messages) },
  {
    label: t("Unprotected"),
    kind: "number",
    cell: (it) => (it.unprotected > 0 ? badge("bad", formatNumber(it.unprotected)) : "0"),
  },
  { label: t("Copies"), kind: "number", cell: (it) => formatNumber(it.copies) },
];

/** @param {Journal[]} journals */
function renderJournals(journals) {
  if (journals.length === 0)
    return [dim(t("No journal. It is turned off, or no cluster has had a delayed message yet."))];
  return [table(journalColumns(journals), journals)];
}

/** @template Data @param {Promise<Data>} request */
const withStatus = (request) => Promise.all([request, getStatus()]).then(([data, status]) => ({ ...data, status }));

/** @returns {View} */
export function clusterView() {
  return [
    new Panel({
      id: "brokers",
      heading: [html("h2", {}, t("Brokers"))],
      load: () => withStatus(get("brokers")),
      render: ({ brokers, status }) => [
        brokers.length ? table(brokerColumns(status), brokers, (it) => it.broker) : dim(t("No broker is known.")),
      ],
    }),
    new Panel({
      id: "proxies",
      heading: [html("h2", {}, t("Proxies"))],
      load: () => withStatus(get("peers")),
      render: ({ local, peers, status }) => [
        table(proxyColumns(status), [{ address: "here", reachable: true, health: local }, ...peers]),
      ],
    }),
    new Panel({
      id: "journals",
      heading: [html("h2", {}, t("Journals"))],
      partialText: "Without the rows of {proxies}.",
      load: () => get("journal"),
      render: ({ journals }) => renderJournals(journals),
    }),
  ];
}
