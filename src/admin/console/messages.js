// @ts-check
// Messages: looked for, shown, cancelled and moved.

import { Refused, ask, confirmed, find, make } from "./ask.js";
import { time } from "./words.js";

const TIMERS = "/api/v1/timers";

/** What is told of a message, in this order: name, field, and how it is shown. @type {[string, string, (value: any) => string][]} */
const FACTS = [
  ["Due", "due", time],
  ["Accepted", "accepted", time],
  ["Ended", "ended", time],
  [
    "Delivered to",
    "delivered",
    (to) => `${to.broker}, queue ${to.queue}` + (to.offset === undefined ? "" : `, offset ${to.offset}`),
  ],
  ["Why", "why", String],
  ["Refusals", "refusals", String],
  ["Topic", "topic", String],
  ["Tag", "tag", String],
  ["Keys", "keys", String],
  ["Unique key", "uniqueKey", String],
  ["For broker", "broker", String],
  ["From", "client", String],
  ["Id", "id", String],
  ["Held by", "proxy", String],
];

const OUTCOMES = new Map([
  ["never", "cancelled: it will never come"],
  ["moved", "moved"],
  ["delivered", "too late: it was delivered"],
  ["maybe", "a broker may have it"],
  ["undecided", "not decided yet: try again"],
]);

/** @param {any} message @param {() => void} again */
function card(message, again) {
  const facts = FACTS.filter(([, field]) => message[field] !== undefined && message[field] !== "");
  const list = make(
    "dl",
    facts.flatMap(([name, field, show]) => [make("dt", [name]), make("dd", [show(message[field])])]),
  );
  const title = make("strong", [message.state ?? ""], { className: message.state === "overdue" ? "late-text" : "" });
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
        make("button", ["Move"], {
          onclick: async () => {
            const input = { label: "New time", value: "30m" };
            const due = await confirmed(
              "Another time for this message?",
              "A date with its zone, or 30m from now; 0s is at once.",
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
    ? [make("p", [`Not asked: ${answer.unanswered.join(", ")} did not answer.`], { className: "late-text" })]
    : [];
  place.replaceChildren(...silent, ...(cards.length ? cards : [make("p", ["None."], { className: "dim" })]));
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
