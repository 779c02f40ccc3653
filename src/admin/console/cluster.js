// The brokers, the proxies and their journals.

/** @import {Broker, Journal, Peer, View} from "./types.js" */
/** @import {Column, Tone} from "./dom.js" */
/** @import {Text} from "./i18n.js" */

import { get } from "./api.js";
import { badge, dim, html, notice, table } from "./dom.js";
import { formatDuration, formatNumber, formatTime } from "./format.js";
import { t } from "./i18n.js";
import { redirectButton, removeRedirectButton } from "./overrides.js";
import { Panel } from "./panel.js";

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
  html("div", {}, badge(tone, text), details && html("div", { class: "dim" }, details));

/** @param {number | undefined} count */
const formatKnown = (count) => (count === undefined ? "–" : formatNumber(count));

/** @param {Broker} broker */
function brokerHealth({ address, why, failingSince, parked }) {
  if (failingSince) return health("bad", t("Failing since {time}", { time: formatTime(failingSince) }), why);
  if (!address) return health("bad", t("No master"), why);
  if (why) return health("bad", t("No lease"), why);
  return parked > 0 ? health("warning", t("Rejects messages")) : health("good", t("No errors"));
}

/** @returns {Column<Broker>[]} */
const brokerColumns = () => [
  { label: t("Broker"), cell: (it) => it.broker },
  { label: t("Master"), kind: "time", cell: (it) => it.address },
  { label: t("Health"), cell: brokerHealth },
  { label: t("Overdue"), kind: "number", cell: (it) => formatNumber(it.overdue) },
  { label: t("Parked"), kind: "number", cell: (it) => formatNumber(it.parked) },
  { label: t("Oldest due"), kind: "time", cell: (it) => formatTime(it.oldestMs) },
  { label: t("Redirected to"), cell: (it) => it.redirectedTo && badge("warning", it.redirectedTo) },
  { label: "", kind: "actions", cell: (it) => (it.redirectedTo ? removeRedirectButton : redirectButton)(it.broker) },
];

/** @param {Peer} proxy */
function proxyHealth({ reachable, health: state }) {
  if (!reachable) return health("bad", t("Unreachable"), t("Its messages are not listed or counted."));
  if (!state) return health("warning", t("No status"));
  if (state.refuses) return health("bad", t("Rejects messages"), state.refuses);
  return state.missing.length > 0
    ? health("bad", t("Not ready"), state.missing.join(", "))
    : health("good", t("Ready"));
}

/** @returns {Column<Peer>[]} */
const proxyColumns = () => [
  { label: t("Proxy"), cell: (it) => (it.health?.name ? `${it.health.name} · ${it.address}` : it.address) },
  { label: t("Health"), cell: proxyHealth },
  { label: t("Pending"), kind: "number", cell: (it) => formatKnown(it.health?.pending) },
  { label: t("Late"), kind: "number", cell: (it) => formatKnown(it.health?.late) },
  { label: t("Parked"), kind: "number", cell: (it) => formatKnown(it.health?.parked) },
];

/** @param {Journal} journal */
function replication({ replication }) {
  if (replication === "none") return badge("warning", t("Not replicated"));
  return replication && (replication === "sync" ? "SYNC_MASTER" : "DLedger");
}

/** @returns {Column<Journal>[]} */
const journalColumns = () => [
  { label: t("Journal"), cell: (it) => it.journal },
  { label: t("Broker"), cell: (it) => it.broker },
  { label: t("Proxy"), cell: (it) => it.name },
  { label: t("Role"), cell: (it) => badge(ROLES[it.role][0], t(ROLES[it.role][1])) },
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
  if (journals.length === 0) return [dim(t("No journal. Without --journal, each held message is on one disk only."))];
  const problems = journals.flatMap(({ name, journal, broker, problems }) =>
    problems.map((problem) =>
      t("{name}, journal {journal} on {broker}: {problem}", { name, journal, broker, problem }),
    ),
  );
  const hasStandby = (/** @type {Journal} */ own) =>
    journals.some((it) => it.journal === own.journal && it.broker === own.broker && it.role === "standby");
  const alone = [...new Set(journals.filter((it) => it.role === "owner" && !hasStandby(it)).map((it) => it.journal))];
  return [
    ...problems.map((it) => notice("bad", it)),
    alone.length > 0 &&
      notice("warning", t("No reachable standby follows these journals: {journals}", { journals: alone.join(", ") })),
    table(journalColumns(), journals),
  ];
}

/** @returns {View} */
export function clusterView() {
  const panels = [
    new Panel({
      id: "brokers",
      heading: [html("h2", {}, t("Brokers"))],
      load: () => get("brokers"),
      render: ({ brokers }) => [brokers.length ? table(brokerColumns(), brokers) : dim(t("No broker is known."))],
    }),
    new Panel({
      id: "proxies",
      heading: [html("h2", {}, t("Proxies"))],
      load: () => get("peers"),
      render: ({ local, peers }) => [
        table(proxyColumns(), [{ address: t("this proxy"), reachable: true, health: local }, ...peers]),
      ],
    }),
    new Panel({
      id: "journals",
      heading: [html("h2", {}, t("Journals"))],
      load: () => get("journal"),
      render: ({ journals }) => renderJournals(journals),
    }),
  ];
  return {
    nodes: panels.map((it) => it.element),
    refresh: (isPeriodic) => panels.forEach((it) => it.refresh(isPeriodic)),
  };
}
