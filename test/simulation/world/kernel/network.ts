// The IPv4 network between the machines, and its faults.
import type { Machine } from "./machine.ts";
import type { Scheduler } from "./scheduler.ts";

export interface Observer {
  /** Sees the payload of each packet that leaves a machine. */
  onPayload(from: Machine, to: Machine, bytes: Buffer): void;
  /** The running thread threw, or left a rejection unhandled. */
  onUncaught(error: unknown): void;
}

/** Returns the probability that a packet is lost. */
export type PacketLoss = (from: Machine, to: Machine) => number;

export class Network {
  readonly scheduler: Scheduler;
  readonly observer: Observer;
  /** By address. */
  readonly machines = new Map<string, Machine>();
  readonly losses = new Set<PacketLoss>();
  /** The shortest one-way delay. A packet takes up to twice as long. */
  delayMs = 0.2;
  /** Each packet between machines arrives twice. */
  isDuplicating = false;

  constructor(scheduler: Scheduler, observer: Observer) {
    this.scheduler = scheduler;
    this.observer = observer;
  }

  /** Calls `receive` if the packet arrives. Loopback delivers at once, as in Linux. */
  send(from: Machine, to: Machine, payload: Buffer | undefined, receive: () => void): void {
    if (from === to) {
      receive();
      return;
    }
    if (!from.isReachable) return;
    if (payload !== undefined) this.observer.onPayload(from, to, payload);
    const { scheduler } = this;
    for (const loss of this.losses) if (scheduler.random.unit() < loss(from, to)) return;
    // Packets do not overtake each other.
    to.lastArrivalMs = Math.max(
      to.lastArrivalMs + 0.001,
      scheduler.nowMs + this.delayMs * scheduler.between(1, 2),
    );
    scheduler.after(to.lastArrivalMs - scheduler.nowMs, () => {
      if (to.isReachable) receive();
      if (to.isReachable && this.isDuplicating) receive();
    });
  }
}
