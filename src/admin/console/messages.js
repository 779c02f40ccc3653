// @ts-check
// Messages: looked for, shown, cancelled and moved.

import { Refused, ask, confirmed, find, make } from "./ask.js";
import { time } from "./words.js";

const TIMERS = "/api/v1/timers";

/** What is told of a message, in this order: name, field, and how it is shown. @type {[string, string, (value: any) => string][]} */
const FACTS = [
  ["Due", "due", time],
  ["Accepted", "accepted", time],
  ["Completed", "ended", time],
  [
    "Delivered to",
    "delivered",
    (to) => `${to.broker}, queue ${to.queue}` + (to.offset === undefined ? "" : `, offset ${to.offset}`),
  ],
  ["Reason", "why", String],
  ["Rejections", "refusals", String],
  ["Topic", "topic", String],
  ["Tag", "tag", String],
  ["Keys", "keys", String],
  ["Unique key", "uniqueKey", String],
  ["Broker", "broker", String],
  ["Producer", "client", String],
  ["Id", "id", String],
  ["Held by", "proxy", String],
];

const STATES = new Map([
  ["moved", "transferred"],
  ["ended", "completed"],
]);

const OUTCOMES = new Map([
  ["never", "cancelled: it will not be delivered"],
  ["moved", "rescheduled"],
  ["delivered", "too late: it was delivered"],
  ["maybe", "it may already have been delivered"],
  ["undecided", "undecided: retry the request"],
]);

/** @param {any} message @param {() => void} again */
function card(message, again) {
  const facts = FACTS.filter(([, field]) => message[field] !== undefined && message[field] !== "");
  const list = make(
    "dl",
    facts.flatMap(([name, field, show]) => [make("dt", [name]), make("dd", [show(message[field])])]),
  );
  const state = STATES.get(message.state) ?? message.state ?? "";
  const title = make("strong", [state], { className: message.state === "overdue" ? "late-text" : "" });
  const path = `${TIMERS}/${encodeURIComponent(message.id)}`;
  const is_held = !message.ended && message.state !== "ended";
  const change = async (/** @type {string} */ method, /** @type {unknown} */ body) => {
    const answer = await ask(method, path, body);
    const [outcome] = answer.messages;
    title.textContent = OUTCOMES.get(outcome.outcome) ?? outcome.outcome;
    again();
  };
  const buttons = !is_held
    ? []
    : [
        make("button", ["Cancel"], {
          onclick: async () => {
            const text = `${message.topic}, due ${time(message.due)}: it will never be delivered.`;
            if ((await confirmed("Cancel this message?", text)) !== null)
              await shown(() => change("DELETE", undefined));
          },
        }),
        make("button", ["Reschedule"], {
          onclick: async () => {
            const input = { label: "New due time", value: "30m" };
            const due = await confirmed(
              "Reschedule this message?",
              "Enter a date with time zone, or a delay such as 30m. 0s delivers it now.",
              input,
            );
            if (due !== null) await shown(() => change("PATCH", { due }));
          },
        }),
        make("button", ["Contents"], {
          onclick: () =>
            shown(async () => {
              const [whole] = (await ask("GET", `${path}?body=true`)).messages;
              const text = whole.body ?? `${whole.bodyBase64} (base64${whole.compressed ? ", compressed" : ""})`;
              list.after(make("pre", [`${JSON.stringify(whole.properties, null, 1)}\n\n${text}`]));
            }),
        }),
      ];
  return make("article", [title, list, ...buttons.flatMap((button) => [button, " "])]);
}

/** Does something and says in the result's place if it cannot be done. @param {() => Promise<void>} what */
async function shown(what) {
  try {
    await what();
  } catch (error) {
    document.querySelector("#found > .late-text")?.remove();
    find("#found").prepend(make("p", [String(/** @type {Error} */ (error).message)], { className: "late-text" }));
  }
}

/** @param {HTMLElement} place @param {any} answer @param {() => void} again */
export function list(place, answer, again) {
  const cards = answer.messages.map((/** @type {any} */ message) => card(message, again));
  const silent = answer.unanswered
    ? [make("p", [`Incomplete: no response from ${answer.unanswered.join(", ")}.`], { className: "late-text" })]
    : [];
  place.replaceChildren(...silent, ...(cards.length ? cards : [make("p", ["No messages found."], { className: "dim" })]));
}

/** @param {() => void} again */
export function search(again) {
  find("#search").addEventListener("submit", async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
    const name = String(form.get("name")).trim();
    const topic = String(form.get("topic")).trim();
    const by_key = `${TIMERS}?${new URLSearchParams(topic ? { topic, key: name } : { key: name })}`;
    await shown(async () => {
      try {
        list(find("#found"), await ask("GET", topic ? by_key : `${TIMERS}/${encodeURIComponent(name)}`), again);
      } catch (error) {
        if (!(error instanceof Refused) || error.status !== 404 || topic) throw error;
        list(find("#found"), await ask("GET", by_key), again);
      }
    });
  });
}
