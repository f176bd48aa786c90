// The first data thread sends heartbeats to neighbours of the gossip pool, without a turn of its loop. The main thread has the host's seat in the pool
// (agent/control/gossip/gossip-pool.ts).
import type { HeartbeatEvent } from "../control/supervisor/thread-messages.ts";
import { type HeartbeatPlan, Heartbeats } from "../membership/heartbeats.ts";
import type { Loop, Upkeep } from "../os/loop/loop.ts";
import { HeartbeatSockets } from "../os/udp/heartbeat-sockets.ts";

export class HeartbeatSender implements Upkeep {
  readonly #loop: Loop;
  readonly #emit: (event: HeartbeatEvent) => void;
  readonly #beat: () => void;
  readonly #address: string | undefined;
  #sockets: HeartbeatSockets | undefined;
  #heartbeats: Heartbeats | undefined;

  /** `beat`: tells the main thread that this one is well (agent/control/supervisor/stall-detector.ts). */
  constructor(
    loop: Loop,
    beat: () => void,
    emit: (event: HeartbeatEvent) => void,
    address?: string,
  ) {
    this.#address = address;
    this.#loop = loop;
    this.#beat = beat;
    this.#emit = emit;
    loop.upkeep = this;
  }

  get dueMs(): number {
    return this.#heartbeats?.dueMs ?? Number.POSITIVE_INFINITY;
  }

  run(): void {
    this.#beat();
    this.#heartbeats?.run();
  }

  /** Undefined: this process has no seat any more. */
  sendHeartbeats(plan: HeartbeatPlan | undefined): void {
    if (plan === undefined) {
      this.#sockets?.close();
      this.#sockets = undefined;
      this.#heartbeats = undefined;
      return;
    }
    this.#heartbeats ??= this.#start();
    this.#heartbeats.update(plan);
  }

  #start(): Heartbeats {
    const emit = this.#emit;
    const sockets = new HeartbeatSockets(this.#loop, this.#address);
    this.#sockets = sockets;
    emit({ is: "opened", ports: sockets.ports });
    return new Heartbeats({
      clock: this.#loop,
      net: sockets,
      onReceived: (name) => emit({ is: "heard", name }),
      onMissed: (name) => emit({ is: "missed", name }),
      onClockSet: () => emit({ is: "clock_set" }),
    });
  }
}
