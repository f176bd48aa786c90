// Heartbeats tell a member that its neighbours live, for a tenth of the cost of a ping. They need no answer and no key. They wait in the socket
// until the receiver wakes up to send its own, so one wake-up serves all neighbours. The prober pings a neighbour that misses one.
//
// A heartbeat is the 16 random bytes that its receiver asked for in a sealed letter. An attacker who reads the network can repeat them. That delays
// the finding of a dead member until its next ping in turn.
import type { Clock } from "../base/clock.ts";

export const TOKEN_BYTES = 16;
export const HEARTBEAT_MS = 300;
/** A neighbour that was silent for a whole period is given so much more. */
export const GRACE_MS = 64;
/** A timer that is later than this says that this member was away, not the others. */
const STALL_MS = 150;
const CLOCK_JUMP_MS = 1_000;

export interface HeartbeatPlan {
  /** Where heartbeats are wanted. */
  readonly sent: readonly {
    readonly address: string;
    readonly port: number;
    readonly token: Uint8Array;
  }[];
  /** What this member asked for. */
  readonly awaited: readonly { readonly name: string; readonly token: Uint8Array }[];
}

export interface HeartbeatNet {
  setPlan(plan: HeartbeatPlan): void;
  /** Sends them all, and returns which awaited ones came since the last call: a bit for each. */
  exchange(): number;
}

export interface HeartbeatsDeps {
  readonly clock: Clock;
  readonly net: HeartbeatNet;
  /** The first one of a neighbour, or the first after some were missed. */
  onReceived(name: string): void;
  /** The next was due SECOND_LOOK_MS ago at least. */
  onMissed(name: string): void;
  /** The wall clock of this machine was set. */
  onClockSet(): void;
}

interface Awaited {
  readonly name: string;
  readonly token: Uint8Array;
  state: "new" | "heard" | "late" | "missed";
}

export class Heartbeats {
  readonly #deps: HeartbeatsDeps;
  #awaited: readonly Awaited[] = [];
  /** Bits of all, while all are heard; -1: some are not. */
  #allArrivedMask = -1;
  /** The next turn comes before a whole period is over. */
  #isInGrace = false;
  /** When run() is to be called next, on the clock's time. */
  dueMs = Number.POSITIVE_INFINITY;
  #wallAheadMs: number;

  constructor(deps: HeartbeatsDeps) {
    this.#deps = deps;
    this.#wallAheadMs = deps.clock.wallMs() - deps.clock.nowMs();
  }

  update(plan: HeartbeatPlan): void {
    const { clock, net } = this.#deps;
    this.#awaited = plan.awaited.map(
      (one) =>
        this.#awaited.find(({ token }) => token === one.token || `${token}` === `${one.token}`) ?? {
          ...one,
          state: "new",
        },
    );
    this.#allArrivedMask = -1;
    net.setPlan(plan);
    if (plan.sent.length + plan.awaited.length === 0) this.dueMs = Number.POSITIVE_INFINITY;
    // Not sooner than it was due: a neighbour is late only after a whole period.
    else if (this.dueMs === Number.POSITIVE_INFINITY) this.dueMs = clock.nowMs();
  }

  /** Several times a second for days: on its usual way it touches little. */
  run(): void {
    const { clock, net } = this.#deps;
    const arrived = net.exchange();
    const nowMs = clock.nowMs();
    const wasStalled = nowMs - this.dueMs > STALL_MS;
    if (arrived !== this.#allArrivedMask) this.#evaluate(arrived, wasStalled);
    this.dueMs = nowMs + (this.#isInGrace ? GRACE_MS : HEARTBEAT_MS);
    const aheadMs = clock.wallMs() - nowMs;
    if (Math.abs(aheadMs - this.#wallAheadMs) < CLOCK_JUMP_MS) return;
    this.#wallAheadMs = aheadMs;
    this.#deps.onClockSet();
  }

  /** After a pause of its own a member cannot tell which heartbeats it missed, and waits for the next. */
  #evaluate(arrived: number, wasStalled: boolean): void {
    const wasPeriod = !this.#isInGrace && !wasStalled;
    this.#isInGrace = false;
    this.#awaited.forEach((one, i) => {
      if ((arrived & (1 << i)) !== 0) this.#received(one);
      else if (one.state === "late") this.#missed(one, wasStalled);
      else if (one.state === "heard" && wasPeriod) {
        one.state = "late";
        this.#isInGrace = true;
      }
    });
    const allArrive = this.#awaited.every(({ state }) => state === "heard");
    this.#allArrivedMask = allArrive ? (1 << this.#awaited.length) - 1 : -1;
  }

  #received(one: Awaited): void {
    const isNews = one.state === "new" || one.state === "missed";
    one.state = "heard";
    if (isNews) this.#deps.onReceived(one.name);
  }

  #missed(one: Awaited, wasStalled: boolean): void {
    one.state = wasStalled ? "heard" : "missed";
    if (!wasStalled) this.#deps.onMissed(one.name);
  }
}
