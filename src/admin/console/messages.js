// The message table: its filter, pages and selection. The URL has the filter, the page and the open message.

/** @import {Message, Messages, Page, View} from "./types.js" */
/** @import {Column} from "./dom.js" */
/** @import {Filter} from "./message-search.js" */

import { access } from "./api.js";
import { conclusion } from "./conclusion.js";
import { findingBadge } from "./consumption.js";
import { button, dim, field, html, input, notice, searchForm, select, shortName, table } from "./dom.js";
import { formatEditableTime, formatProxy, formatTime } from "./format.js";
import { messageCount, t } from "./i18n.js";
import { actionButtons } from "./message-actions.js";
import { endingNote, openDetail } from "./message-detail.js";
import {
  MAX_TEXT_BYTES,
  STATES,
  isCompleted,
  messageLabel,
  readFilter,
  ruleText,
  stateBadge,
} from "./message-search.js";
import { Panel, SLOW_REFRESH_MS, missingProxies } from "./panel.js";
import { parkedToolbar, waitingReason } from "./parked.js";
import { proxyText } from "./proxy-text.js";
import { currentRoute, href, navigate } from "./route.js";
import { SelectionBar } from "./selection-bar.js";
import { needsScan } from "./selection.js";
import { shorten } from "./text.js";
import { timeField } from "./time-field.js";
import { parseTime } from "./time-input.js";
import { topicField } from "./topic-field.js";

const DEFAULT_SIZE = "50";
const SIZES = [DEFAULT_SIZE, "200", "500"];
const UNLISTED_STATES = ["moved", "ended"];
/** RocketMQ's limit for all properties of a message. */
const MAX_KEY_LENGTH = 32_767;
const MAX_LABEL_LENGTH = 100;

/** @param {Filter} filter @param {string} [id] */
const hrefOf = (filter, id) =>
  href(currentRoute().view, { ...filter, size: filter.size === DEFAULT_SIZE ? "" : filter.size, id });

/** The URL has times in UTC, so that a link means the same in every zone. @param {string} name @param {string} value @param {string} placeholder */
const timeInput = (name, value, placeholder) =>
  input(name, (value.endsWith("Z") && formatEditableTime(value)) || value, { placeholder });

/** For the URL. @param {HTMLInputElement} element */
function readTime(element) {
  const text = element.value.trim();
  const time = text && parseTime(text);
  return time && !time.isRelative ? time.forApi : text;
}

/** @param {Filter} filter */
function filterForm(filter) {
  const key = input("key", filter.key, { type: "search", placeholder: "4711", maxlength: MAX_KEY_LENGTH });
  const topic = input("topic", filter.topic);
  const contains = input("contains", filter.contains, { placeholder: "promo-", maxlength: MAX_TEXT_BYTES });
  const tag = input("tag", filter.tag, { maxlength: MAX_TEXT_BYTES });
  const client = input("client", filter.client, { placeholder: "10.0.0.7" });
  const listed = Object.entries(STATES).filter(([name]) => !UNLISTED_STATES.includes(name));
  const states = Object.fromEntries(listed.map(([name, [, label]]) => [name, t(label)]));
  const state = select("state", { "": t("Any held"), ...states }, filter.state);
  const [from, to] = [timeInput("from", filter.from, "2027-01-05 10:00"), timeInput("to", filter.to, "2h")];
  const sentFrom = timeInput("sentFrom", filter.sentFrom, "-1h");
  const sentTo = timeInput("sentTo", filter.sentTo, "2027-01-05 10:00");
  const [fromLabel, toLabel] = [html("span"), html("span")];
  const updateLabels = () => {
    fromLabel.textContent = isCompleted(state.value) ? t("Completed from") : t("Due from");
    toLabel.textContent = isCompleted(state.value) ? t("Completed before") : t("Due before");
    state.options[0]?.replaceChildren(key.value.trim() ? t("Any") : t("Any held"));
  };
  const fields = [
    field(t("Id, key or name, or a part"), key),
    field(t("Name or key contains"), contains),
    topicField(topic),
    field(t("Tag"), tag),
    field(t("State"), state),
    field(t("Client"), client),
    timeField(fromLabel, from, "any"),
    timeField(toLabel, to, "any"),
    timeField(t("Sent from"), sentFrom, "past"),
    timeField(t("Sent before"), sentTo, "past"),
  ];
  const search = () => {
    const entered = {
      key: key.value.trim().split(" ")[0] ?? "",
      contains: contains.value.trim(),
      topic: topic.value.trim(),
      tag: tag.value.trim(),
      state: state.value,
      client: client.value.trim(),
      from: readTime(from),
      to: readTime(to),
      sentFrom: readTime(sentFrom),
      sentTo: readTime(sentTo),
    };
    navigate(hrefOf({ ...filter, ...entered, after: "" }));
  };
  const clear = button(t("Clear"), { "data-action": "clear" }, () => navigate(href("messages")));
  const form = searchForm(fields, search, clear);
  updateLabels();
  form.addEventListener("input", updateLabels);
  return form;
}

/** The history entry has the cursors of the earlier pages. @param {Filter} filter @param {Messages} page */
export function pager(filter, { next }) {
  /** @type {string[]} */
  const earlier = history.state?.earlier ?? [];
  const go = (/** @type {string} */ after, /** @type {string[]} */ before) =>
    navigate(hrefOf({ ...filter, after }), { earlier: before });
  const size = select("size", Object.fromEntries(SIZES.map((it) => [it, it])), filter.size);
  size.addEventListener("change", () => navigate(hrefOf({ ...filter, size: size.value, after: "" })));
  const back = filter.after && earlier.length === 0 ? t("First page") : t("Previous");
  return html(
    "nav",
    { class: "toolbar pager", "data-key": "pager", "aria-label": t("Pages") },
    field(t("Per page"), size),
    button(back, { "data-action": "previous", disabled: !filter.after }, () =>
      go(earlier.at(-1) ?? "", earlier.slice(0, -1)),
    ),
    button(t("Next"), { "data-action": "next", disabled: !next }, () => go(next ?? "", [...earlier, filter.after])),
  );
}

/** @param {Filter} filter @param {string} id */
async function showDetail(filter, id) {
  // Only the dialog's history entry has the id.
  history.replaceState(history.state, "", hrefOf(filter));
  const closed = openDetail(id);
  history.replaceState(history.state, "", hrefOf(filter, id));
  await closed;
  if (currentRoute().query.id === id) history.replaceState(history.state, "", hrefOf(filter));
}

/** @param {Filter} filter @param {Message[]} messages @returns {Column<Message>[]} */
function columns(filter, messages) {
  const detailLink = (/** @type {Message} */ message) => {
    const { id } = message;
    const link = html("a", { href: hrefOf(filter, id), "data-action": "detail" }, shortName(messageLabel(message)));
    link.addEventListener("click", (event) => {
      if (event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      showDetail(filter, id);
    });
    return link;
  };
  const reason = (/** @type {Message} */ message) => {
    if (message.state !== "parked" || !message.why) return null;
    const isFirst = messages.find((it) => it.why === message.why) === message;
    return waitingReason(message.why, isFirst);
  };
  return [
    { label: t("Key or id"), cell: detailLink },
    { label: t("Name"), isOptional: true, cell: (it) => it.name },
    { label: t("Topic"), cell: (it) => it.topic },
    { label: t("State"), cell: stateBadge },
    { label: t("Finding"), kind: "text", isOptional: true, cell: (it) => findingBadge(it.finding) },
    { label: t("Due"), kind: "time", cell: (it) => formatTime(it.dueMs) },
    { label: t("Completed"), kind: "time", isOptional: true, cell: (it) => formatTime(it.ended) },
    { label: t("Reason"), kind: "text", isOptional: true, cell: reason },
    { label: t("Repeats"), isOptional: true, cell: ruleText },
    { label: t("Tag"), isOptional: true, cell: (it) => it.tag },
    { label: t("Broker"), isOptional: true, cell: (it) => it.broker },
    { label: t("Proxy"), isOptional: true, cell: (it) => formatProxy(it.proxy) },
  ];
}

/** @param {Filter} filter @param {Message[]} messages @param {Set<string>} selected The ids. */
function selectableTable(filter, messages, selected) {
  const held = messages.filter((it) => !isCompleted(it.state));
  if (held.length === 0) return [table(columns(filter, messages), messages, (it) => it.id)];
  const selection = () => held.filter((it) => selected.has(it.id));
  const checkbox = (/** @type {string} */ label, /** @type {Message[]} */ targets) => {
    const box = html("input", { type: "checkbox", "aria-label": label });
    box.addEventListener("change", () => {
      targets.forEach((it) => selected[box.checked ? "add" : "delete"](it.id));
      update();
    });
    return box;
  };
  const all = checkbox(t("Select all on this page"), held);
  const boxes = new Map(
    held.map((it) => [it, checkbox(t("Select {name}", { name: shorten(messageLabel(it), MAX_LABEL_LENGTH) }), [it])]),
  );
  const count = html("span", { id: "selected", "aria-live": "polite" });
  const buttons = actionButtons(selection, (failed) => {
    selected.clear();
    failed.forEach((it) => selected.add(it.id));
    update();
  });
  function update() {
    const size = selection().length;
    boxes.forEach((box, message) => (box.checked = selected.has(message.id)));
    [all.checked, all.indeterminate] = [size === held.length, size > 0 && size < held.length];
    count.textContent = size > 0 ? t("{messages} selected", { messages: messageCount(size) }) : t("Select all");
    buttons.forEach((it) => (it.disabled = size === 0 || access?.readOnly !== false));
  }
  update();
  /** @type {Column<Message>} */
  const first = { label: "", kind: "select", cell: (it) => boxes.get(it) };
  return [
    html(
      "div",
      { id: "selection", "data-key": "selection", class: "toolbar" },
      html("label", { class: "check" }, all, count),
      ...buttons,
    ),
    table([first, ...columns(filter, messages)], messages, (it) => it.id),
  ];
}

/** @param {Filter} filter @param {Page} page */
function emptyText(filter, page) {
  if (page.isStopped) return t("Nothing was found before the search was stopped.");
  if (missingProxies(page)) return t("Not found at the proxies that responded.");
  if (page.lost?.length) return t("No readable message matches.");
  return filter.after ? t("No more messages.") : t("No message matches.");
}

/** A scan covers only held messages. @param {Filter} filter */
function completedButtons(filter) {
  // The range of a completed state is not one of due times.
  const open = (/** @type {string} */ state) => navigate(hrefOf({ ...filter, state, from: "", to: "", after: "" }));
  return html(
    "div",
    { class: "toolbar" },
    button(t("Search delivered messages"), { "data-action": "search-delivered" }, () => open("delivered")),
    button(t("Search cancelled messages"), { "data-action": "search-cancelled" }, () => open("cancelled")),
  );
}

/** @param {Filter} filter @param {Page} page */
const emptyPage = (filter, page) => [
  !page.search && dim(emptyText(filter, page)),
  needsScan(filter) && completedButtons(filter),
];

/** Explains the replaced and expired messages of a page. @param {string} state @param {Message[]} messages */
function endingNotes(state, messages) {
  const endings = [...new Set(messages.flatMap((it) => it.endedAs ?? []))].sort();
  return [
    state === "cancelled" && endings.length > 0 && dim(t("This filter includes replaced and expired messages.")),
    ...endings.map(endingNote),
  ];
}

/** @param {Record<string, string>} query @returns {View} */
export function messagesView(query) {
  const { size = "", id } = query;
  const filter = readFilter({ ...query, size: SIZES.includes(size) ? size : DEFAULT_SIZE });
  const { topic, state, from, to, key, after } = filter;
  const bar = new SelectionBar(filter);
  const selected = new Set();
  // With a further filter, "all" would be more than the list shows.
  const listsAllParked = state === "parked" && !key && !from && !to;
  const panel = new Panel({
    id: "messages",
    heading: [filterForm(filter), bar.element],
    partialText: "Without the messages that are known only to {proxies}.",
    periodMs: SLOW_REFRESH_MS,
    isManual: () => bar.isCostly(),
    load: (isPeriodic) => bar.load(isPeriodic),
    render: (page) => [
      ...(page.search ? conclusion(key, page.search) : []),
      page.warning && notice("warning", proxyText(page.warning)),
      listsAllParked && (page.messages.length > 0 || Boolean(page.lost)) && parkedToolbar(topic),
      ...(page.messages.length > 0 ? selectableTable(filter, page.messages, selected) : emptyPage(filter, page)),
      ...endingNotes(state, page.messages),
      page.hidden
        ? dim(t("The other filters hide {messages} with this key or name.", { messages: messageCount(page.hidden) }))
        : null,
      page.more ? dim(t("More messages have this key or name than can be shown.")) : null,
      (page.messages.length > 0 || after) && pager(filter, page),
    ],
  });
  if (id) showDetail(filter, id);
  return [panel];
}
