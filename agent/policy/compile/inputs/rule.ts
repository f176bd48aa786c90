// A resource as the compiler sees it, and the list that collects compile errors.

import type { RejectionReason } from "#agent/api/gateway-api/status.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { FailClosedResource } from "#agent/api/session/session.ts";
import type { Problem } from "#agent/base/result.ts";
import type { WorkMeter } from "./work-meter.ts";

export interface Rule<Spec> {
  readonly name: string;
  readonly namespace: string;
  readonly labels: { readonly [name: string]: string };
  readonly annotations?: { readonly [name: string]: string } | undefined;
  /** `Kind namespace/name`. */
  readonly title: string;
  readonly spec: Spec;
  readonly status?: ResourceDocument["status"] | undefined;
  /** The spec is the fail-closed form of a resource that this build supports only in part. */
  readonly isFailClosed?: true;
}

/** Marks a warning that the status of a Gateway API resource reports too. */
export interface Rejection {
  /** The object within the spec that has no effect, such as a listener or a reference. */
  readonly part: object;
  readonly reason: RejectionReason;
}

/**
 * Collects problems without duplicates, because the same rule is read again for every port and
 * namespace that it touches.
 */
export class ProblemList {
  /** Set only in the server's dry compile. It is here because every step of a compile has the list. */
  readonly work: WorkMeter | undefined;
  readonly #problems = new Map<string, Problem>();
  readonly #closed: FailClosedResource[] = [];
  #warnings = 0;

  constructor(work?: WorkMeter) {
    this.work = work;
  }

  error(document: string, path: string, reason: string): void {
    if (this.#problems.size - this.#warnings < PROBLEMS_MAX)
      this.#problems.set(`${document} ${path} ${reason}`, {
        document,
        path,
        reason,
        severity: "error",
      });
  }

  /** Only the server's subclass uses `_rejection` (registry/diagnose/gateway-api/conditions.ts). */
  warn(document: string, path: string, reason: string, _rejection?: Rejection): void {
    const key = `${document} ${path} ${reason}`;
    if (this.#warnings >= PROBLEMS_MAX || this.#problems.has(key)) return;
    this.#warnings++;
    this.#problems.set(key, { document, path, reason, severity: "warning" });
  }

  /**
   * Records that this build supports the document only in part and enforces its fail-closed form.
   */
  closed(document: string, unknown: readonly string[]): void {
    if (this.#closed.length < FAIL_CLOSED_MAX) this.#closed.push({ document, unknown });
    for (const path of unknown) this.warn(document, path, UNKNOWN_PART);
  }

  get closedParts(): readonly FailClosedResource[] {
    return this.#closed;
  }

  get all(): readonly Problem[] {
    return [...this.#problems.values()];
  }
}

/**
 * Maximum problems per severity, so that a mistake in every resource cannot flood the log or a
 * reply.
 */
export const PROBLEMS_MAX = 1000;

/** Maximum number of fail-closed documents that a snapshot lists. */
const FAIL_CLOSED_MAX = 100;

const UNKNOWN_PART =
  "is unknown to this version, which fails closed and denies more than the resource specifies: upgrade the agent";
