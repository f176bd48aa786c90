// Limits a thread's concurrent outbound TLS handshakes per host, with a fair queue. The remote host
// sees one source address and serves it FIFO. The queue therefore forms here, where clients are
// known and served round-robin. A client that opens hundreds of connections delays another by only
// a few handshakes.
//
// The window grows while handshakes are fast, because a distant host needs many in parallel. It
// halves when they are slow, which means that the host is overloaded.
import { addTo } from "#agent/base/add-to.ts";
import type { Clock } from "#agent/base/clock.ts";

export const WINDOW_MIN = 4;
const WINDOW_MAX = 1_024;
const SLOW_MS = 250;

/** Starts a handshake. Returns false if the connection is no longer wanted. */
type Begin = (onDone: () => void) => boolean;

interface Host {
  window: number;
  inFlight: number;
  /** Queues by client. The first entry is served next. */
  readonly waiting: Map<string, Begin[]>;
}

export class DialQueue {
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #hosts = new Map<string, Host>();

  constructor(clock: Pick<Clock, "nowMs">) {
    this.#clock = clock;
  }

  /**
   * Calls `begin` when this client is next, possibly immediately. `address` is any key that
   * identifies the host. `onDone` must be called when the handshake has succeeded or failed.
   */
  request(address: string, caller: string, begin: Begin): void {
    const host = this.#hosts.get(address) ?? {
      window: WINDOW_MIN,
      inFlight: 0,
      waiting: new Map(),
    };
    this.#hosts.set(address, host);
    addTo(host.waiting, caller, begin);
    this.#drain(address, host);
  }

  #drain(address: string, host: Host): void {
    // A served client moves to the end of the map, so this same loop visits it again.
    for (const [caller, waiting] of host.waiting) {
      if (host.inFlight >= host.window) return;
      const begin = waiting.shift();
      host.waiting.delete(caller);
      if (waiting.length > 0) host.waiting.set(caller, waiting);
      if (begin !== undefined) this.#begin(address, host, begin);
    }
    if (host.inFlight === 0 && host.waiting.size === 0) this.#hosts.delete(address);
  }

  #begin(address: string, host: Host, begin: Begin): void {
    const startMs = this.#clock.nowMs();
    let isOver = false;
    const end = (): void => {
      if (isOver) return;
      isOver = true;
      host.inFlight--;
      const isSlow = this.#clock.nowMs() - startMs > SLOW_MS;
      host.window = isSlow
        ? Math.max(WINDOW_MIN, host.window >> 1)
        : Math.min(WINDOW_MAX, host.window + 1);
      this.#drain(address, host);
    };
    host.inFlight++;
    if (begin(end) || isOver) return;
    isOver = true;
    host.inFlight--;
  }
}
