// Each caller in turn, and of one caller first come, first served. In a turn of its loop the runtime takes five steps of handshakes; what else is readable it puts aside, and takes
// those first that came last. Where more come than it does, the first wait for seconds. So it is given no more than it does at once
// (decisions 39 and 44).
import type { Loop } from "../loop/loop.ts";
import { HANDSHAKE_STEPS } from "../sys/runtime.ts";

/** Who waited longer has given up, or will have before it is done: what there is goes to those who have not. */
const WAIT_MOST_MS = 2_000;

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
  readonly who: HandshakeWaiter;
}

export class HandshakeTurns {
  readonly #loop: Pick<Loop, "nowMs" | "yieldSoon">;
  readonly #stepsATurn: number;
  readonly #nextTurn: (call: () => void) => void;
  /** By caller, that one first whose turn is next. */
  readonly #waiting = new Map<string, Waiting[]>();
  #stepsLeft: number;
  #isTurnAwaited = false;

  constructor(
    loop: Pick<Loop, "nowMs" | "yieldSoon">,
    stepsATurn = HANDSHAKE_STEPS,
    nextTurn: (call: () => void) => void = setImmediate,
  ) {
    this.#loop = loop;
    this.#stepsATurn = stepsATurn;
    this.#stepsLeft = stepsATurn;
    this.#nextTurn = nextTurn;
  }

  /** True: it may begin at once, and is not called. */
  ask(who: HandshakeWaiter): boolean {
    const mayBegin = this.#waiting.size === 0 && who.handshakeSteps <= this.#stepsLeft;
    const waiting = this.#waiting.get(who.caller);
    const one = { since: this.#loop.nowMs(), who };
    if (mayBegin) this.#stepsLeft -= who.handshakeSteps;
    else if (waiting === undefined) this.#waiting.set(who.caller, [one]);
    else waiting.push(one);
    this.#awaitTurn();
    return mayBegin;
  }

  #awaitTurn(): void {
    if (this.#waiting.size > 0) this.#loop.yieldSoon();
    if (this.#isTurnAwaited) return;
    this.#isTurnAwaited = true;
    this.#nextTurn(this.#turn);
  }

  readonly #turn = (): void => {
    this.#isTurnAwaited = false;
    this.#stepsLeft = this.#stepsATurn;
    // A caller that is served goes to the end of the map, and comes up again in this very loop.
    for (const [caller, waiting] of this.#waiting) {
      const [next] = waiting;
      if (next !== undefined && next.who.handshakeSteps > this.#stepsLeft) break;
      waiting.shift();
      this.#waiting.delete(caller);
      if (waiting.length > 0) this.#waiting.set(caller, waiting);
      if (next !== undefined) this.#serve(next);
    }
    if (this.#waiting.size > 0) this.#awaitTurn();
  };

  #serve({ since, who }: Waiting): void {
    const isLate = this.#loop.nowMs() - since > WAIT_MOST_MS;
    if (isLate && who.refuseHandshake !== undefined) who.refuseHandshake();
    else if (who.beginHandshake()) this.#stepsLeft -= who.handshakeSteps;
  }
}

const ofLoops = new WeakMap<Loop, HandshakeTurns>();
/** All handshakes of a thread take turns with each other: the runtime does not know for whom they are. */
export function handshakeTurns(loop: Loop): HandshakeTurns {
  const turns = ofLoops.get(loop) ?? new HandshakeTurns(loop);
  ofLoops.set(loop, turns);
  return turns;
}
