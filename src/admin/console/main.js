// Starts the console: the header and the current view.

/** @import {View} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { access, hasToken, loadAccess, signOut } from "./api.js";
import { auditView } from "./audit-log.js";
import { clusterView } from "./cluster.js";
import { onViewChange } from "./dialog-history.js";
import { errorText } from "./dialog.js";
import { badge, button, dim, html, notice, select, toolbar } from "./dom.js";
import { focusedPlace, restoreFocus } from "./focus.js";
import { isUtc, setZone } from "./format.js";
import { language, setLanguage, t } from "./i18n.js";
import { messagesView } from "./messages.js";
import { overviewView } from "./overview.js";
import { startRefreshing } from "./panel.js";
import { currentRoute, href } from "./route.js";
import { seriesView } from "./series.js";
import { statusPanel } from "./status.js";
import { topicsView } from "./topics.js";

/** @typedef {{name: string, label: Text, create: (query: Record<string, string>) => View}} Page */
/** @type {Page} */
const OVERVIEW = { name: "", label: "Overview", create: overviewView };
/** @type {Page[]} */
const PAGES = [
  OVERVIEW,
  { name: "messages", label: "Messages", create: messagesView },
  { name: "series", label: "Series", create: seriesView },
  { name: "topics", label: "Topics", create: topicsView },
  { name: "cluster", label: "Cluster", create: clusterView },
  { name: "audit", label: "Audit log", create: auditView },
];

/** Brokers, peers and journals are not a team's. */
const pages = () => PAGES.filter((it) => !access?.team || it.name !== "cluster");

const header = document.getElementById("header");
const main = document.getElementById("main");

/** @param {string} name @param {string} label @param {Record<string, string>} options @param {string} value @param {(value: string) => void} save */
function setting(name, label, options, value, save) {
  const element = select(name, options, value);
  element.setAttribute("aria-label", label);
  element.addEventListener("change", () => {
    save(element.value);
    show();
  });
  return element;
}

/** @param {Page} current */
function renderHeader(current) {
  const link = (/** @type {Page} */ page) =>
    html("a", { href: href(page.name), "aria-current": page === current ? "page" : undefined }, t(page.label));
  document.documentElement.lang = language();
  document.title = `${t(current.label)} · ${t("Timer proxy")}`;
  header?.replaceChildren(
    html("h1", {}, t("Timer proxy")),
    html("nav", {}, ...pages().map(link)),
    toolbar(
      access?.readOnly && badge("warning", t("Read-only")),
      access?.team &&
        html("span", { id: "team", title: access.topics?.join(", ") }, t("Team {who}", { who: access.who })),
      setting("zone", t("Time zone"), { "": t("Local time"), UTC: "UTC" }, isUtc() ? "UTC" : "", setZone),
      setting("language", "Language / 语言", { en: "English", "zh-CN": "简体中文" }, language(), setLanguage),
      hasToken() && button(t("Sign out"), { "data-action": "sign-out", title: access?.who }, signOut),
    ),
  );
}

/** Which buttons work depends on the token, so no view appears before that is known. */
async function start() {
  main?.replaceChildren(dim(t("Loading…")));
  try {
    await loadAccess();
    show();
  } catch (error) {
    main?.replaceChildren(notice("bad", errorText(error), button(t("Retry"), { "data-action": "retry" }, start)));
  }
}

function show() {
  const { view: name, query } = currentRoute();
  const page = pages().find((it) => it.name === name) ?? OVERVIEW;
  const place = focusedPlace();
  renderHeader(page);
  if (!access) return;
  if (access.topics && !access.team) {
    const text = t("The token {who} is for an application. Sign out, and use a team, read or full token.", {
      who: access.who,
    });
    main?.replaceChildren(notice("bad", text));
    return;
  }
  // A dialog belongs to the view that opened it.
  document.querySelectorAll("dialog").forEach((it) => it.close());
  const panels = [statusPanel(page !== OVERVIEW), ...page.create(query)];
  main?.replaceChildren(...panels.map((it) => it.element));
  panels.forEach((it) => it.refresh());
  restoreFocus(place);
}

onViewChange(show);
startRefreshing();
show();
start();
