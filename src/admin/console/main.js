// @ts-check
// The console: how things are first, then what holds messages up, and what can be done about it.

import { ask, confirmed, find, make } from "./ask.js";
import { forecast } from "./forecast.js";
import { search } from "./messages.js";
import { age, count, localized, setZone, time, zone } from "./words.js";

const EVERY = 5_000;

/** The API reports a request without a token as `loopback`. @param {string} name */
const principal = (name) => (name === "loopback" ? "a local operator" : name);

/** @param {string} selector @param {string} text */
function say(selector, text) {
  const element = find(selector);
  element.textContent = text;
  element.hidden = text === "";
}

/** Does something after a question, then looks again. @param {string} title @param {string} text @param {() => Promise<unknown>} what */
async function change(title, text, what) {
  if ((await confirmed(title, text)) === null) return;
  try {
    await what();
  } catch (error) {
    await confirmed("The request failed", String(/** @type {Error} */ (error).message));
  }
  await look();
}

/** @param {any} cause */
function causeLine(cause) {
  const where = [cause.topic && `topic ${cause.topic}`, cause.broker].filter(Boolean).join(" on ");
  const text = `${count(cause.messages)} ${cause.messages === 1 ? "message" : "messages"}`;
  const words = make("span", [make("strong", [where]), ` · ${text} · ${localized(cause.why)}`]);
  const { remedy } = cause;
  const button =
    remedy &&
    make("button", [remedy.label], {
      className: "main",
      onclick: () => change(`${remedy.label}?`, `${where}: ${text}`, () => ask(remedy.method, remedy.path)),
    });
  return make("li", [words, button]);
}

/** @param {any} topic */
function topicRow(topic) {
  const path = (/** @type {string} */ page) => `/api/v1/${page}?${new URLSearchParams({ topic: topic.topic })}`;
  const pause = async () => {
    const input = { label: "Duration", value: "1h" };
    const lasts = await confirmed(
      `Pause ${topic.topic}?`,
      "Delivery stops for this duration. New messages are still accepted.",
      input,
    );
    if (lasts === null) return;
    await ask("PUT", path("pauses"), { for: lasts, reason: "from the console" });
    await look();
  };
  const resume = () =>
    change(`Resume ${topic.topic}?`, "Overdue messages are delivered now.", () => ask("DELETE", path("pauses")));
  const late = topic.oldestMs ? `${age(Date.now() - topic.oldestMs)}` : "";
  const cells = [
    [topic.topic],
    [count(topic.pending), "number"],
    [count(topic.overdue), `number${topic.overdue ? " late-text" : ""}`],
    [count(topic.parked), "number"],
    [late],
    [time(topic.nextDue)],
    [topic.limit ? `${topic.perSecond} of ${count(topic.limit)}` : String(topic.perSecond), "number"],
  ];
  const button = topic.paused
    ? make("button", ["Resume"], {
        onclick: resume,
        title: `paused until ${time(topic.paused.until)} by ${principal(topic.paused.by)}: ${topic.paused.reason}`,
      })
    : make("button", ["Pause"], { onclick: pause });
  const data = cells.map(([text, className]) => make("td", [text], { className: className ?? "" }));
  return make("tr", [...data, make("td", [button])]);
}

/** @param {any} entry */
function changeLine(entry) {
  const what = `${entry.request}${entry.body ? ` ${entry.body}` : ""}`;
  const failed = entry.status >= 300 ? ` (failed: HTTP ${entry.status})` : "";
  return make("li", [make("span", [`${time(entry.at)} · ${principal(entry.who)} · `], { className: "dim" }), what + failed]);
}

/** @param {any} status */
function showStatus(status) {
  say("#says", status.says[0].toUpperCase() + status.says.slice(1) + ".");
  say("#refuses", status.refuses ? `New delayed messages are rejected: ${status.refuses}` : "");
  say("#unanswered", status.unanswered ? `Incomplete: no response from ${status.unanswered.join(", ")}.` : "");
  const is_bad = status.refuses || status.closed.length || status.missing.length || status.unanswered || status.oldestMs || status.parked > 0 || status.inDoubt > 0;
  find("#status").className = is_bad ? "late" : "well";
  const journals = status.journals ?? [];
  const fields = ["journal", "broker", "name", "role", "owner", "replication", "lagMs", "unprotected", "problems"];
  const row = (/** @type {any} */ it) => make("tr", fields.map((field) => make("td", [String(it[field] ?? "")])));
  find("#journals").hidden = journals.length === 0;
  find("#journals tbody").replaceChildren(...journals.map(row));
  find("#causes").hidden = status.causes.length === 0;
  find("#causes ul").replaceChildren(...status.causes.map(causeLine));
}

async function look() {
  try {
    const status = await ask("GET", "/api/v1/status");
    showStatus(status);
    const [topics, changes] = await Promise.all([ask("GET", "/api/v1/topics"), ask("GET", "/api/v1/changes?limit=10")]);
    find("#topics tbody").replaceChildren(...topics.topics.slice(0, 50).map(topicRow));
    const lines = changes.changes.map(changeLine);
    find("#changes").replaceChildren(...(lines.length ? lines : [make("li", ["No changes yet."], { className: "dim" })]));
    await forecast(status, look);
    document.body.dataset.ready = "true";
  } catch (error) {
    say("#says", `Cannot load the proxy's status: ${/** @type {Error} */ (error).message}`);
    find("#status").className = "late";
  }
}

/** Whoever reads or types is not disturbed. */
const is_busy = () => document.querySelector("dialog[open]") !== null || document.hidden;

const choice = find("#zone");
choice.value = zone();
choice.addEventListener("change", () => {
  setZone(choice.value);
  look();
});
search(look);
await look();
setInterval(() => {
  if (!is_busy()) look();
}, EVERY);
