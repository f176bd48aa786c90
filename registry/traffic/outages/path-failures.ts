// Follows an edge's failures on paths that always fail, which the agents count
// (agent/observe/metrics/failing-paths.ts). Pure.
import { FIELD, MINUTE_MS, SLOT_MS } from "#registry/traffic/edge-record.ts";
import type { Outcomes } from "./outage-history.ts";

/** A single burst can fill two slots. */
const BUSY_SLOTS_MIN = 3;
const FAILURES_MIN = 3;
/** By chance, a few of many random failures follow each other on one path. */
const SHARE_OF_FAILURES_MIN = 0.5;
const IDLE_SLOTS_MAX = MINUTE_MS / SLOT_MS;
/** A path has recovered, or lost its clients, when this many failures are missing. */
const MISSING_FAILURES_MAX = 5;

const DECAY = 0.7;
const NONE = { onPath: 0, failed: 0, requests: 0 };

export class PathFailures {
  /** Since the first one. 0: there are none. The counts cover these slots. */
  slots = 0;
  failures = 0;
  requests = 0;
  /** Sums that cover about the last three slots. */
  #recent = NONE;
  #busySlots = 0;
  #idleSlots = 0;

  /** True if they recur, and explain the failures of an edge on which most requests succeed. */
  get isProven(): boolean {
    const { onPath, failed, requests } = this.#recent;
    return (
      this.#busySlots >= BUSY_SLOTS_MIN &&
      this.failures >= FAILURES_MIN &&
      onPath >= SHARE_OF_FAILURES_MIN * failed &&
      failed <= requests / 2
    );
  }

  add(sum: Float64Array, { failed }: Outcomes): void {
    // A destination also counts the attempts that a retry has hidden from the client.
    const failures = Math.min(failed, sum[FIELD.pathFailures] ?? 0);
    if (failures === 0 && this.slots === 0) return;
    this.slots++;
    this.failures += failures;
    const requests = sum[FIELD.requests] ?? 0;
    this.requests += requests;
    this.#recent = {
      onPath: failures + DECAY * this.#recent.onPath,
      failed: failed + DECAY * this.#recent.failed,
      requests: requests + DECAY * this.#recent.requests,
    };
    this.#busySlots += Number(failures > 0);
    this.#idleSlots = failures > 0 ? 0 : this.#idleSlots + 1;
    const missing = (this.#idleSlots * this.failures) / (this.slots - this.#idleSlots);
    if (this.#idleSlots <= IDLE_SLOTS_MAX && missing <= MISSING_FAILURES_MAX) return;
    this.slots = this.failures = this.requests = this.#busySlots = 0;
    this.#recent = NONE;
  }
}
