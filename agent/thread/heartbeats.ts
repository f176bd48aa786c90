// Sends heartbeats to gossip neighbours from the first data thread, without a full loop iteration.
// Pool membership itself is on the main thread (agent/control/gossip/gossip-pool.ts).
import type { HeartbeatEvent } from "#agent/control/supervisor/thread-messages.ts";
import { type HeartbeatPlan, Heartbeats } from "#agent/membership/heartbeats.ts";
import type { Loop, Upkeep } from "#agent/os/loop/loop.ts";
import { HeartbeatSockets } from "#agent/os/udp/heartbeat-sockets.ts";

export class HeartbeatSender implements Upkeep {
  readonly #loop: Loop;
  readonly #emit: (event: HeartbeatEvent) => void;
  readonly #beat: () => void;
  readonly #address: string | undefined;
  #sockets: HeartbeatSockets | undefined;
  #heartbeats: Heartbeats | undefined;

  /** `beat` signals liveness to the main thread (agent/control/supervisor/stall-detector.ts). */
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

  /** An undefined plan means that this process has left the pool. */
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
      onReceived: (name) => emit({ is: "received", name }),
      onMissed: (name) => emit({ is: "missed", name }),
      onClockSet: () => emit({ is: "clock_set" }),
    });
  }
}
