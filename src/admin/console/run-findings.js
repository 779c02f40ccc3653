// What the consumers have done with the recent runs of each series, as far as the brokers have been asked.

/** @import {DeliveryReport, Message, Run} from "./types.js" */

import { get } from "./api.js";
import { MINUTE, SECOND } from "./format.js";

const LOOKUPS_PER_ROUND = 10;
const MIN_INTERVAL_MS = 10 * SECOND;
const MAX_INTERVAL_MS = MINUTE;

/** @param {Message} series Its id changes whenever it is registered again. */
export const seriesKey = ({ topic, name }) => `${topic} ${name}`;

/** @param {Message} series */
export const lastDelivery = ({ series }) => series?.runs?.find((it) => it.outcome === "delivered");

/** The report on this very run. @param {Run} run @param {DeliveryReport[]} reports */
export const reportOf = (run, reports) =>
  run.outcome === "delivered" ? reports.find((it) => it.runDueMs === run.dueMs) : undefined;

export class RunFindings {
  /** @type {Map<string, {atMs: number, reports: DeliveryReport[]}>} */
  #known = new Map();
  #isRunning = false;

  /** @param {Message} series */
  reports(series) {
    return this.#known.get(seriesKey(series))?.reports ?? [];
  }

  /**
   * Looks up the series that have waited longest, one at a time. Does nothing while another round runs.
   * @param {Message[]} all @param {() => void} onChange
   */
  async runRound(all, onChange) {
    if (this.#isRunning) return;
    this.#isRunning = true;
    const keys = new Set(all.map(seriesKey));
    this.#known = new Map([...this.#known].filter(([key]) => keys.has(key)));
    const due = all.filter((it) => this.#isDue(it)).sort((a, b) => this.#askedAt(a) - this.#askedAt(b));
    for (const series of due.slice(0, LOOKUPS_PER_ROUND)) {
      // Without a report, a run appears as not checked.
      const { deliveries } = await get("consumption", { id: series.id }).catch(() => ({ deliveries: [] }));
      this.#known.set(seriesKey(series), { atMs: Date.now(), reports: deliveries });
    }
    this.#isRunning = false;
    if (due.length > 0) onChange();
  }

  /** @param {Message} series */
  #askedAt(series) {
    return this.#known.get(seriesKey(series))?.atMs ?? 0;
  }

  /** The longer ago a run was, the less its findings change. @param {Message} series */
  #isDue(series) {
    const [run, askedAtMs] = [lastDelivery(series), this.#askedAt(series)];
    if (!run) return false;
    const intervalMs = Math.min(Math.max(askedAtMs - run.dueMs, MIN_INTERVAL_MS), MAX_INTERVAL_MS);
    return Date.now() - askedAtMs >= intervalMs;
  }
}
