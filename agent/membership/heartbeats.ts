// Heartbeats show a member that its neighbours are alive, at a tenth of the cost of a ping. They
// need no reply and no key. They wait in the socket until the receiver wakes up to send its own, so
// one wake-up serves all neighbours. The prober pings a neighbour that misses one.
//
// A heartbeat is the 16 random bytes that its receiver requested in an encrypted packet. An
// attacker on the network can replay them. That delays the detection of a dead member until its
// next round-robin ping.
import type { Clock } from "#agent/base/clock.ts";

export const TOKEN_BYTES = 16;
export const HEARTBEAT_MS = 300;
/** Grace period for a neighbour that was silent for a whole period. */
export const GRACE_MS = 64;
/** A timer later than this means that this member was stalled, not the others. */
const STALL_MS = 150;
const CLOCK_JUMP_MS = 1_000;

export interface HeartbeatPlan {
  /** The heartbeats to send. */
  readonly sent: readonly {
    readonly address: string;
    readonly port: number;
    readonly token: Uint8Array;
  }[];
  /** The heartbeats that this member requested. */
  readonly awaited: readonly { readonly name: string; readonly token: Uint8Array }[];
}

export interface HeartbeatNet {
  setPlan(plan: HeartbeatPlan): void;
  /**
   * Sends all heartbeats, and returns a bit mask of the awaited ones that arrived since the last
   * call.
   */
  exchange(): number;
}

export interface HeartbeatsDeps {
  readonly clock: Clock;
  readonly net: HeartbeatNet;
  /** Called for a neighbour's first heartbeat, and for the first after missed ones. */
  onReceived(name: string): void;
  /** A heartbeat is at least GRACE_MS overdue. */
  onMissed(name: string): void;
  /** This machine's wall clock jumped. */
  onClockSet(): void;
}

interface Awaited {
  readonly name: string;
  readonly token: Uint8Array;
  state: "new" | "received" | "late" | "missed";
}

export class Heartbeats {
  readonly #deps: HeartbeatsDeps;
  #awaited: readonly Awaited[] = [];
  /** The mask of all awaited heartbeats while all are arriving, otherwise -1. */
  #allArrivedMask = -1;
  /** The next run comes after the grace period instead of a whole period. */
  #isInGrace = false;
  /** When run() must be called next, on the monotonic clock. */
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
    // Never move a scheduled run earlier, because a neighbour is late only after a whole period.
    else if (this.dueMs === Number.POSITIVE_INFINITY) this.dueMs = clock.nowMs();
  }

  /** Runs several times a second for days, so its usual path touches little memory. */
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

  /**
   * After its own stall, a member cannot know which heartbeats it missed, so it waits for the next
   * ones.
   */
  #evaluate(arrived: number, wasStalled: boolean): void {
    const wasPeriod = !this.#isInGrace && !wasStalled;
    this.#isInGrace = false;
    this.#awaited.forEach((one, i) => {
      if ((arrived & (1 << i)) !== 0) this.#received(one);
      else if (one.state === "late") this.#missed(one, wasStalled);
      else if (one.state === "received" && wasPeriod) {
        one.state = "late";
        this.#isInGrace = true;
      }
    });
    const allArrive = this.#awaited.every(({ state }) => state === "received");
    this.#allArrivedMask = allArrive ? (1 << this.#awaited.length) - 1 : -1;
  }

  #received(one: Awaited): void {
    const isNews = one.state === "new" || one.state === "missed";
    one.state = "received";
    if (isNews) this.#deps.onReceived(one.name);
  }

  #missed(one: Awaited, wasStalled: boolean): void {
    one.state = wasStalled ? "received" : "missed";
    if (!wasStalled) this.#deps.onMissed(one.name);
  }
}
