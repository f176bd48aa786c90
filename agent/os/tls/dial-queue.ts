// Handshakes that a thread has under way with each other host. That host sees one address, and serves it first come, first served. So the queue forms here,
// where callers are known and take turns: one that opens hundreds of connections delays another's by a few handshakes, not by all of its own.
//
// The window grows while handshakes are quick, since a far host needs many at a time. It halves when they take long: then the host is behind.
import type { Clock } from "../../base/clock.ts";

export const WINDOW_MIN = 4;
const WINDOW_MAX = 1_024;
const SLOW_MS = 250;

/** False: nothing wants it any more. */
type Begin = (onDone: () => void) => boolean;

interface Host {
  window: number;
  inFlight: number;
  /** By caller, that one first whose turn is next. */
  readonly waiting: Map<string, Begin[]>;
}

export class DialQueue {
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #hosts = new Map<string, Host>();

  constructor(clock: Pick<Clock, "nowMs">) {
    this.#clock = clock;
  }

  /** `address`: whatever tells the host from others. Calls `begin` once it is this caller's turn, which may be at once. `isOver` must be called when
   *  the handshake is done or has failed. */
  request(address: string, caller: string, begin: Begin): void {
    const host = this.#hosts.get(address) ?? {
      window: WINDOW_MIN,
      inFlight: 0,
      waiting: new Map(),
    };
    this.#hosts.set(address, host);
    const waiting = host.waiting.get(caller);
    if (waiting === undefined) host.waiting.set(caller, [begin]);
    else waiting.push(begin);
    this.#drain(address, host);
  }

  #drain(address: string, host: Host): void {
    // A caller that is served goes to the end of the map, and comes up again in this very loop.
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
