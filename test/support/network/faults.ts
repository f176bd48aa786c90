// Fault injection at the socket layer: the faults of a stream, short timeouts, and a step counter
// that makes one step of a run fail.
import type { MemoryFabric } from "./memory-network.ts";
import type { Fault, MemoryStream, Step } from "./memory-stream.ts";

export const FAULTS: readonly Fault[] = [
  { is: "takes", bytes: 1 },
  { is: "takes", bytes: 0 },
  { is: "peer_resets" },
  { is: "peer_ends" },
  { is: "peer_falls_silent" },
];

/** Short timeouts, so that a run soon passes all of them. */
export const QUICK = {
  headerTimeoutMs: 1_000,
  bodyTimeoutMs: 1_000,
  streamIdleTimeoutMs: 2_000,
  tcpIdleTimeoutMs: 2_000,
};

/** Shorter than every timeout, and longer than a retry backoff. */
export const AT_ONCE_MS = 600;

/**
 * Whether the kernel reports the fault, so that the agent must react without waiting for a timeout.
 */
export const isReported = (fault: Fault): boolean =>
  fault.is === "peer_resets" || fault.is === "peer_ends";

/** Whether the fault can occur at this kind of step. */
export const fits = (fault: Fault, step: string): boolean =>
  fault.is !== "takes" || step === "write";

/** Counts the steps of a run, and makes the step with index `at` fail. With -1 no step fails. */
export class Steps<Point extends string = Step> {
  readonly points: Point[] = [];
  readonly #streams = new Set<MemoryStream>();
  readonly #at: number;
  readonly #fault: Fault | undefined;

  constructor(at: number, fault: Fault | undefined) {
    this.#at = at;
    this.#fault = fault;
  }

  /** Intercepts the steps of all agents' streams on this fabric. */
  watch(fabric: MemoryFabric, reach: (step: Step) => Fault | undefined): void {
    fabric.faultAt = (stream, step) => {
      this.#streams.add(stream);
      return reach(step);
    };
  }

  reach(point: Point): Fault | undefined {
    return this.points.push(point) - 1 === this.#at ? this.#fault : undefined;
  }

  /** The streams in the order of their first step. */
  get streams(): readonly MemoryStream[] {
    return [...this.#streams];
  }
  get open(): number {
    return this.streams.filter((stream) => stream.isOpen).length;
  }
}
