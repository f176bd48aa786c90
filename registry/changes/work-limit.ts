// Bounds the work that one request of a reader or writer can cause before it is stored (ADR 102).
// An admin's request has no such limit. The units are those of WorkMeter.

import { kindOf } from "#agent/api/kinds.ts";
import type { ServiceEntrySpec } from "#agent/api/networking/service-entry.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { regexSizeIn } from "#agent/api/schema/regex.ts";
import type { Problem } from "#agent/base/result.ts";
import { WorkExceeded, WorkMeter } from "#agent/policy/compile/inputs/work-meter.ts";
import { expressionSizeOf } from "#registry/auth/telemetry-rules.ts";

/** The work that a change may add to the dry compile of the stored mesh. */
export const WORK_MAX = 200_000;
/** The same for one step that blocks the event loop: building the catalog, or one host's compile. */
const STEP_WORK_MAX = 30_000;
const WORK_PER_INSTRUCTION = 0.5;
/** Hashing a document, and giving a service its addresses and its units of configuration. */
const WORK_PER_DOCUMENT = 8;
const WORK_PER_SERVICE = 6;
/** A stored mesh with less than this part of both limits does not justify a second attempt. */
const STORED_PART_MIN = 0.1;

export const TOO_MUCH_WORK: Problem = {
  path: "",
  reason:
    "the change is too expensive to check, because it has too many resources, regexes or expressions, or its hosts, ports, endpoints and routes multiply: send fewer resources at once, or ask an admin",
  severity: "error",
};

/** The limit of one request. */
export class WorkLimit {
  /** The most that one step of the request has used, at most WORK_MAX. */
  spent = 0;
  #expressionUnits = 0;

  /**
   * Call it for each document before its schema runs, which is one step. False once their regexes
   * and CEL expressions exceed the limit. A character of an expression is one unit.
   */
  admitsExpressions(document: unknown): boolean {
    const celUnits = expressionSizeOf(document);
    this.#expressionUnits += regexSizeIn(document) * WORK_PER_INSTRUCTION + celUnits;
    this.record(this.#expressionUnits);
    return this.#expressionUnits <= WORK_MAX && celUnits <= STEP_WORK_MAX;
  }

  /** False if these changed documents, their services and their endpoints are too many for one step. */
  admits(documents: readonly ResourceDocument[]): boolean {
    const units = documents.reduce((sum, one) => sum + WORK_PER_DOCUMENT + catalogWorkOf(one), 0);
    this.record(units);
    return units <= STEP_WORK_MAX;
  }

  /**
   * Runs `compile` within the limits plus the work of `compileStored`, which is measured only if
   * needed. Returns undefined if it exceeds that.
   */
  async run<T>(
    compile: (meter: WorkMeter) => Promise<T>,
    compileStored: (meter: WorkMeter) => Promise<unknown>,
  ): Promise<T | undefined> {
    const first = await this.#attempt(compile, new WorkMeter(WORK_MAX, STEP_WORK_MAX));
    if (first !== undefined) return first;
    const stored = new WorkMeter(Number.POSITIVE_INFINITY, Number.POSITIVE_INFINITY);
    await compileStored(stored);
    const { spent, largestStep } = stored;
    if (Math.max(spent / WORK_MAX, largestStep / STEP_WORK_MAX) < STORED_PART_MIN) return undefined;
    return this.#attempt(compile, new WorkMeter(WORK_MAX + spent, STEP_WORK_MAX + largestStep));
  }

  async #attempt<T>(
    compile: (meter: WorkMeter) => Promise<T>,
    meter: WorkMeter,
  ): Promise<T | undefined> {
    // The previous step was building the catalog, or another compile.
    await new Promise((resolve) => setImmediate(resolve));
    try {
      return await compile(meter);
    } catch (error) {
      if (error instanceof WorkExceeded) return undefined;
      throw error;
    } finally {
      this.record(meter.spent);
    }
  }

  record(units: number): void {
    this.spent = Math.min(WORK_MAX, Math.max(this.spent, units));
  }
}

/** The catalog expands these products before the compiler and its meter run. */
function catalogWorkOf(document: ResourceDocument): number {
  if (kindOf(document) === "Workload") {
    const { hosts, services = [] } = readWorkload(document);
    const ports = services.reduce((sum, service) => sum + service.ports.length, 0);
    return services.length * WORK_PER_SERVICE + Math.max(1, hosts?.length ?? 0) * ports;
  }
  if (kindOf(document) !== "ServiceEntry") return 0;
  const { hosts, ports = [], endpoints = [] } = document.spec as ServiceEntrySpec;
  const perHost = Math.max(1, ports.length) * (1 + Math.max(1, endpoints.length));
  return hosts.length * (WORK_PER_SERVICE + perHost);
}
