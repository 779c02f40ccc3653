// Why a message is parked, and the actions on all parked messages.

/** @import {Messages, ProxyText} from "./types.js" */
/** @import {Text} from "./i18n.js" */

import { changeButton, get } from "./api.js";
import { errorText, openDialog } from "./dialog.js";
import { dim, html, notice, proseWithCode } from "./dom.js";
import { t } from "./i18n.js";
import { confirmBulkCancel } from "./message-actions.js";
import { redriveButton } from "./overrides.js";
import { combineMissing, missingNotice } from "./panel.js";
import { asProxyText, english, proxyText } from "./proxy-text.js";
import { shorten } from "./text.js";

const PAGE_SIZE = 5_000;
const MAX_CANCELS = 100_000;
const MAX_REMARK_LENGTH = 400;
/** The API puts this between a message's own reason and the broker's latest remark. */
const SEPARATOR = "; latest status of this topic and broker: ";

/** @type {{pattern: RegExp, text: Text}[]} */
const REASONS = [
  { pattern: /^the broker rejects this message with code 13$/, text: "The broker rejects it as invalid (code 13)" },
  { pattern: /^the broker rejects this message with code 16$/, text: "The broker denies permission (code 16)" },
  { pattern: /^the broker rejects this message with code 17$/, text: "The topic does not exist (code 17)" },
  {
    pattern: /^the broker rejects this message with code (?<code>-?\d+)$/,
    text: "The broker rejects it (code {code})",
  },
  { pattern: /^the broker closes the connection when/, text: "The broker closes the connection when it receives it" },
  { pattern: /^the message cannot be read from disk$/, text: "It cannot be read from disk" },
];

/** @param {ProxyText} why */
export function waitingReason(why, showsRemark = true) {
  const own = english(why).split(SEPARATOR, 1).join();
  const known = REASONS.find((it) => it.pattern.test(own));
  const quote = (/** @type {string} */ text) => proseWithCode(shorten(proxyText(asProxyText(text)), MAX_REMARK_LENGTH));
  if (!known) return quote(english(why));
  const remark = showsRemark && english(why).slice(own.length + SEPARATOR.length);
  const reason = t(known.text, known.pattern.exec(own)?.groups);
  return html("div", {}, reason, remark && html("div", { class: "observation dim" }, quote(remark)));
}

/** @param {string} topic @returns {Promise<Messages>} */
async function loadParked(topic) {
  /** @type {Messages[]} */
  const pages = [];
  do {
    pages.push(await get("timers", { topic, state: "parked", limit: String(PAGE_SIZE), after: pages.at(-1)?.next }));
  } while (pages.at(-1)?.next && pages.length * PAGE_SIZE < MAX_CANCELS);
  return {
    ...combineMissing(...pages),
    lost: pages.flatMap((it) => it.lost ?? []),
    messages: pages.flatMap((it) => it.messages),
    next: pages.at(-1)?.next,
  };
}

/** Cancels by id, so a message that is parked after the preview is left alone. @param {Messages | string} parked Or an error. */
function openCancelAll(parked) {
  const title = t("Cancel all");
  if (typeof parked === "string") return openDialog({ title, content: [notice("bad", parked)] });
  const limits = [
    missingNotice(parked),
    Boolean(parked.lost?.length) && notice("warning", t("Messages that cannot be read stay parked.")),
    parked.next &&
      notice("warning", t("This covers the first {count}. Repeat it for the rest.", { count: MAX_CANCELS })),
  ];
  if (parked.messages.length === 0) return openDialog({ title, content: [...limits, dim(t("No message matches."))] });
  return confirmBulkCancel(parked.messages, limits);
}

/** @param {string} topic Empty for all topics. */
export function parkedToolbar(topic) {
  const cancel = changeButton(t("Cancel all"), "cancel-all", async () => {
    if (cancel.hasAttribute("aria-busy")) return;
    cancel.setAttribute("aria-busy", "true");
    const parked = await loadParked(topic).catch(errorText);
    cancel.removeAttribute("aria-busy");
    if (cancel.isConnected) openCancelAll(parked);
  });
  const text = dim(t("Parked messages are retried every hour."));
  return html("div", { id: "parked", class: "toolbar" }, text, redriveButton(topic, t("Retry all")), cancel);
}
