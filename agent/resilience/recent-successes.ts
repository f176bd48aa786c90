// Decides whether an endpoint is to blame for a failure that the client can cause: its own
// deadline, or a gRPC method that does not exist. An ejection applies to all clients of an agent,
// so such a failure counts only if the same call succeeds at another endpoint.
import { BoundedMap } from "#agent/base/bounded-map.ts";

/** How long a success is evidence. */
const WINDOW_MS = 10_000;
/** The time that a client must have allowed: this multiple of the slowest success, plus the margin. */
const SLOWEST_FACTOR = 2;
const MARGIN_MS = 20;
/** A client chooses its methods, so the oldest is forgotten. */
const METHODS_MAX = 128;
const METHOD_CHARS_MAX = 256;

interface Successes {
  /** The id of the endpoint that succeeded last. */
  endpoint: string;
  lastMs: number;
  /** The longest time to a response head, and when it was measured. */
  slowestMs: number;
  slowestAtMs: number;
}

/** One client's recent successes at one cluster, in one thread. */
export class RecentSuccesses {
  readonly #byMethod = new BoundedMap<string, Successes>(METHODS_MAX);

  record(method: string, endpoint: string, tookMs: number, nowMs: number): void {
    const known = this.#byMethod.get(method);
    if (known === undefined) {
      if (method.length > METHOD_CHARS_MAX) return;
      this.#byMethod.set(method, {
        endpoint,
        lastMs: nowMs,
        slowestMs: tookMs,
        slowestAtMs: nowMs,
      });
      return;
    }
    known.endpoint = endpoint;
    known.lastMs = nowMs;
    if (tookMs < known.slowestMs && nowMs - known.slowestAtMs < WINDOW_MS) return;
    known.slowestMs = tookMs;
    known.slowestAtMs = nowMs;
  }

  /**
   * True if another endpoint would have served the failed attempt. It began at `startMs`, and the
   * client allowed it `allowedMs`, which may be infinite.
   */
  blames(method: string, endpoint: string, allowedMs: number, startMs: number): boolean {
    const known = this.#byMethod.get(method);
    return (
      known !== undefined &&
      known.endpoint !== endpoint &&
      startMs - known.lastMs < WINDOW_MS &&
      allowedMs >= SLOWEST_FACTOR * known.slowestMs + MARGIN_MS
    );
  }
}
