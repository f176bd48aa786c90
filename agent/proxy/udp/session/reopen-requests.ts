// Asks the acceptor of a session to reopen flows on their recorded source ports. Each request is
// repeated, because it may be lost, or an old session may still have the port.
import type { Deadline } from "#agent/base/timer-wheel.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { FLOW_ID_BYTES, REOPENED_FLOWS_MAX } from "./session-messages.ts";

const PAUSES_MS = [250, 750, 2_000, 5_000];

export class ReopenRequests {
  readonly #udp: UdpContext;
  readonly #send: (payload: Uint8Array) => void;
  readonly #flows = new Set<number>();
  readonly #next: Deadline;
  #round = 0;
  #isStarted = false;

  constructor(udp: UdpContext, send: (payload: Uint8Array) => void) {
    this.#udp = udp;
    this.#send = send;
    this.#next = udp.proxy.context.deadline(() => this.#sendAll());
  }

  add(flow: number): void {
    this.#flows.add(flow);
    this.#round = 0;
    if (this.#isStarted) this.#next.set(this.#udp.proxy.context.nowMs());
  }

  delete(flow: number): void {
    this.#flows.delete(flow);
  }

  start(): void {
    this.#isStarted = true;
    if (this.#flows.size > 0) this.#sendAll();
  }

  stop(): void {
    this.#isStarted = false;
    this.#next.cancel();
  }

  #sendAll(): void {
    const flows = [...this.#flows];
    const pauseMs = PAUSES_MS[this.#round++];
    if (pauseMs === undefined) this.#flows.clear();
    else this.#next.set(this.#udp.proxy.context.nowMs() + pauseMs);
    while (flows.length > 0) {
      const some = flows.splice(0, REOPENED_FLOWS_MAX);
      const payload = new DataView(new ArrayBuffer(some.length * FLOW_ID_BYTES));
      for (const [i, flow] of some.entries()) payload.setUint32(i * FLOW_ID_BYTES, flow);
      this.#send(new Uint8Array(payload.buffer));
    }
  }
}
