// The first data thread sends heartbeats to neighbours of the gossip pool, without a turn of its loop. The main thread has the host's seat in the pool
// (agent/control/gossip/gossip-pool.ts).
import type { HeartbeatNews } from "../control/supervisor/thread-messages.ts";
import { type HeartbeatPlan, Heartbeats } from "../membership/heartbeats.ts";
import type { Loop, Upkeep } from "../os/loop/loop.ts";
import { HeartbeatSockets } from "../os/udp/heartbeat-sockets.ts";

export class ThreadUpkeep implements Upkeep {
  readonly #loop: Loop;
  readonly #tell: (news: HeartbeatNews) => void;
  readonly #beat: () => void;
  readonly #address: string | undefined;
  #sockets: HeartbeatSockets | undefined;
  #heartbeats: Heartbeats | undefined;

  /** `beat`: tells the main thread that this one is well (agent/control/supervisor/stall-detector.ts). */
  constructor(loop: Loop, beat: () => void, tell: (news: HeartbeatNews) => void, address?: string) {
    this.#address = address;
    this.#loop = loop;
    this.#beat = beat;
    this.#tell = tell;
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
    this.#heartbeats.follow(plan);
  }

  #start(): Heartbeats {
    const tell = this.#tell;
    const sockets = new HeartbeatSockets(this.#loop, this.#address);
    this.#sockets = sockets;
    tell({ is: "opened", ports: sockets.ports });
    return new Heartbeats({
      clock: this.#loop,
      net: sockets,
      onHeard: (name) => tell({ is: "heard", name }),
      onMissed: (name) => tell({ is: "missed", name }),
      onClockSet: () => tell({ is: "clock_set" }),
    });
  }
}
