// Each caller in turn, and of one caller first come, first served. In a turn of its loop the runtime takes five steps of handshakes; what else is readable it puts aside, and takes
// those first that came last. Where more come than it does, the first wait for seconds. So it is given no more than it does at once
// (decisions 39 and 44).
import type { Loop } from "../loop/loop.ts";
import { HANDSHAKE_STEPS } from "../sys/runtime.ts";

/** Who waited longer has given up, or will have before it is done: what there is goes to those who have not. */
const WAIT_MS_MAX = 2_000;

export interface HandshakeWaiter {
  /** Whose it is: callers that wait take turns, so that one with many does not delay the others. */
  readonly caller: string;
  /** Times it is going to be readable until it is done. */
  readonly handshakeSteps: number;
  /** Its turn has come. False: it is gone, and takes no steps. */
  beginHandshake(): boolean;
  /** It waited too long. Who has none waits until it is gone. */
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
  /** By caller, that one first whose turn is next. */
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

  /** True: it may begin at once, and is not called. */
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
    // A caller that is served goes to the end of the map, and comes up again in this very loop.
    for (const [caller, waiting] of this.#waiting) {
      const [next] = waiting;
      if (next !== undefined && next.waiter.handshakeSteps > this.#stepsLeft) break;
      waiting.shift();
      this.#waiting.delete(caller);
      if (waiting.length > 0) this.#waiting.set(caller, waiting);
      if (next !== undefined) this.#serve(next);
    }
    if (this.#waiting.size > 0) this.#scheduleDrain();
  };

  #serve({ since, waiter }: Waiting): void {
    const isLate = this.#loop.nowMs() - since > WAIT_MS_MAX;
    if (isLate && waiter.refuseHandshake !== undefined) waiter.refuseHandshake();
    else if (waiter.beginHandshake()) this.#stepsLeft -= waiter.handshakeSteps;
  }
}

const ofLoops = new WeakMap<Loop, HandshakeQueue>();
/** All handshakes of a thread take turns with each other: the runtime does not know for whom they are. */
export function handshakeQueueOf(loop: Loop): HandshakeQueue {
  const queue = ofLoops.get(loop) ?? new HandshakeQueue(loop);
  ofLoops.set(loop, queue);
  return queue;
}
