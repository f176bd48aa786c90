// Fair queue for inbound TLS handshakes: round-robin across clients, FIFO within one client. The
// runtime runs five handshake steps per loop iteration and defers the rest in LIFO order. Under
// overload the earliest clients would wait for seconds. So the runtime gets only as many as it can
// handle at once (ADR 44).
import type { Loop } from "#agent/os/loop/loop.ts";
import { HANDSHAKE_STEPS } from "#agent/os/sys/runtime.ts";

/**
 * An agent that waited longer has given up, or will before the handshake ends. The capacity goes to
 * the other clients.
 */
const WAIT_MS_MAX = 2_000;

export interface HandshakeWaiter {
  /**
   * The client's key. Clients are served round-robin, so that one with many handshakes does not
   * delay the others.
   */
  readonly caller: string;
  /** Number of times the socket will become readable during the handshake. */
  readonly handshakeSteps: number;
  /**
   * Called when the handshake may start. Returns false if the connection is gone, so it uses no
   * steps.
   */
  beginHandshake(): boolean;
  /**
   * Called if it waited too long. Without this method, the waiter stays queued however long that
   * takes.
   */
  refuseHandshake?(): void;
}

interface Waiting {
  readonly since: number;
  readonly waiter: HandshakeWaiter;
}

export class HandshakeQueue {
  readonly #loop: Pick<Loop, "nowMs" | "yieldSoon">;
  readonly #stepsPerIteration: number;
  readonly #schedule: (call: () => void) => void;
  /** Queues by client. The first entry is served next. */
  readonly #waiting = new Map<string, Waiting[]>();
  #stepsLeft: number;
  #isScheduled = false;

  constructor(
    loop: Pick<Loop, "nowMs" | "yieldSoon">,
    stepsPerIteration = HANDSHAKE_STEPS,
    schedule: (call: () => void) => void = setImmediate,
  ) {
    this.#loop = loop;
    this.#stepsPerIteration = stepsPerIteration;
    this.#stepsLeft = stepsPerIteration;
    this.#schedule = schedule;
  }

  /**
   * Returns true if the handshake may start immediately; beginHandshake() is then not called.
   * Otherwise it is queued.
   */
  request(waiter: HandshakeWaiter): boolean {
    const mayBegin = this.#waiting.size === 0 && waiter.handshakeSteps <= this.#stepsLeft;
    const waiting = this.#waiting.get(waiter.caller);
    const one = { since: this.#loop.nowMs(), waiter };
    if (mayBegin) this.#stepsLeft -= waiter.handshakeSteps;
    else if (waiting === undefined) this.#waiting.set(waiter.caller, [one]);
    else waiting.push(one);
    this.#scheduleDrain();
    return mayBegin;
  }

  #scheduleDrain(): void {
    if (this.#waiting.size > 0) this.#loop.yieldSoon();
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#schedule(this.#drain);
  }

  readonly #drain = (): void => {
    this.#isScheduled = false;
    this.#stepsLeft = this.#stepsPerIteration;
    // A served client moves to the end of the map, so this same loop visits it again.
    for (const [caller, waiting] of this.#waiting) {
      if (!this.#serveTurn(waiting)) break;
      this.#waiting.delete(caller);
      if (waiting.length > 0) this.#waiting.set(caller, waiting);
    }
    if (this.#waiting.size > 0) this.#scheduleDrain();
  };

  /**
   * Starts a client's next handshake. Returns false if too few steps are left. Closed connections do
   * not end the turn, because they may hold a descriptor and count against no limit.
   */
  #serveTurn(waiting: Waiting[]): boolean {
    for (let next = waiting[0]; next !== undefined; next = waiting[0]) {
      if (next.waiter.handshakeSteps > this.#stepsLeft) return false;
      waiting.shift();
      if (this.#start(next)) break;
    }
    return true;
  }

  /** Returns false if the connection is refused or gone. */
  #start({ since, waiter }: Waiting): boolean {
    if (this.#loop.nowMs() - since > WAIT_MS_MAX && waiter.refuseHandshake !== undefined) {
      waiter.refuseHandshake();
      return false;
    }
    if (!waiter.beginHandshake()) return false;
    this.#stepsLeft -= waiter.handshakeSteps;
    return true;
  }
}

const ofLoops = new WeakMap<Loop, HandshakeQueue>();
/**
 * Returns the thread's queue. All of its handshakes share one, because the runtime's limit does not
 * distinguish them.
 */
export function handshakeQueueOf(loop: Loop): HandshakeQueue {
  const queue = ofLoops.get(loop) ?? new HandshakeQueue(loop);
  ofLoops.set(loop, queue);
  return queue;
}
