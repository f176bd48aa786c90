// Follows the calls of one edge that a policy of the mesh refuses. They are facts, so they need no
// baseline: a client that never succeeded is listed too. Pure.

import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import { DEFAULT_CRITERIA } from "#agent/contracts/health/compare-samples.ts";
import { DENIED_RATIO } from "#agent/contracts/health/health.ts";
import { callsOf } from "#registry/traffic/edge-figures.ts";
import { FIELD, type ReportedFault } from "#registry/traffic/edge-record.ts";
import { countFaults } from "#registry/traffic/fault-texts.ts";

/** The other refusals depend on an end user's credentials, which a client may only pass on. */
const OF_CLIENT = [
  "authorization",
  "peer_authentication",
  "registry_only",
  "route_not_found",
  "no_identity",
];
const LIMITS = ["rate_limit", "rls_limited", "concurrency"];
const HISTORY_SLOTS = 12;
/** One report fills two slots, so more of them mean that the client keeps calling. */
const SUSTAINED_SLOTS = 4;
/** The refusals have ended after this many slots, or else after twice their longest gap. */
const IDLE_SLOTS = 3;

interface Slot {
  readonly faults: readonly ReportedFault[];
  readonly calls: number;
}

export interface Refusal {
  readonly faults: readonly ReportedFault[];
  readonly calls: number;
  readonly slots: number;
  readonly isSustained: boolean;
  readonly severity: MeshProblem["severity"];
}

export class Refusals {
  /** Oldest first, from a slot with refusals on. */
  #slots: Slot[] = [];

  add(all: readonly ReportedFault[], sum: Float64Array): void {
    const faults = all.filter(
      ({ reason }) => OF_CLIENT.includes(reason) || LIMITS.includes(reason),
    );
    const calls = Math.max(callsOf(sum), sum[FIELD.responses] ?? 0);
    // A success after the last refusal is a recovery.
    if (faults.length === 0 && calls > 0) this.#slots = [];
    const slots = [...this.#slots, { faults, calls }].slice(-HISTORY_SLOTS);
    const first = slots.findIndex((slot) => slot.faults.length > 0);
    this.#slots = first < 0 ? [] : slots.slice(first);
  }

  get current(): Refusal | undefined {
    const gaps = this.#slots
      .map((slot) => Math.sign(slot.faults.length))
      .join("")
      .split("1");
    const idle = gaps.pop()?.length ?? 0;
    if (idle > Math.max(IDLE_SLOTS, ...gaps.map((gap) => 2 * gap.length))) return undefined;
    const faults = this.#slots.flatMap((slot) => slot.faults);
    const refused = countFaults(faults);
    const calls = Math.max(
      refused,
      this.#slots.reduce((sum, slot) => sum + slot.calls, 0),
    );
    if (Math.round(refused) < DEFAULT_CRITERIA.badMin || refused < DENIED_RATIO * calls)
      return undefined;
    const isSustained = gaps.length >= SUSTAINED_SLOTS;
    const isBlocked =
      countFaults(faults.filter(({ reason }) => !LIMITS.includes(reason))) > calls / 2;
    const severity = isSustained && isBlocked ? "error" : "warning";
    return { faults, calls, slots: this.#slots.length, isSustained, severity };
  }
}
