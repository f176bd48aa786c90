// Rebalances a data thread's work to newly started threads, or to the first thread when scaling
// down. Listeners (listener-sets.ts) and idle connections of local programs are moved, and mesh
// peers are made to reconnect. Requests in flight stay on their thread.
import type {
  MovedConnection,
  RebalanceFromThread,
  RebalanceToThread,
  ThreadTarget,
} from "#agent/control/supervisor/rebalance-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { endsOf, originalDestination } from "#agent/os/loop/socket.ts";
import type { ThreadCalls } from "#agent/os/thread-listeners.ts";
import { type MuxPool, OUTAGE_WAIT_MS } from "#agent/protocol/mesh/mux/pool.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { ListenerSets } from "./listener-sets.ts";

/**
 * A busy connection is idle only briefly between requests, so it is polled at this interval, for
 * SHARES_FOR_MS.
 */
const POLL_INTERVAL_MS = 5;
const SHARES_FOR_MS = 2_000;
/** The poll interval of an exiting thread, which has little traffic. */
const LEAVES_EVERY_MS = 100;
/** Number of connections that a poll scans in a millisecond or less. */
const CONNECTIONS_PER_MS = 100;

export interface RebalancerDeps {
  readonly loop: Loop;
  readonly plane: DataPlane;
  readonly streams: MuxPool;
  readonly sets: ListenerSets;
  readonly calls: ThreadCalls;
  send(message: RebalanceFromThread): void;
  /** Called when the thread is exiting and nothing is open any more. */
  end(): void;
  /** Whether anything is open besides the data plane's connections. */
  hasOthers(): boolean;
}

export class Rebalancer {
  readonly #deps: RebalancerDeps;
  #state: "serving" | "sharing" | "leaving" | "ending" = "serving";
  #to: readonly ThreadTarget[] = [];
  /** Connections still to be moved. */
  #left = 0;
  #nextMs = 0;
  #untilMs = 0;
  #nextTarget = 0;

  constructor(deps: RebalancerDeps) {
    this.#deps = deps;
  }

  handle(message: RebalanceToThread): void {
    const { sets, streams, plane, loop, send } = this.#deps;
    switch (message.type) {
      case "release_listeners": {
        const { set, to } = message;
        send({ type: "listeners_released", set, sockets: sets.give(set, to.epoll) });
        return;
      }
      case "accept_listeners":
        sets.take(message.set, message.sockets);
        return;
      case "accept_connections":
        for (const { fd, workload } of message.connections)
          sets.adopt(fd, workload, (stream) => plane.context.resumed.add(stream));
        return;
      case "share":
        if (this.#state !== "serving" && this.#state !== "sharing") return;
        this.#begin("sharing", message.to, Math.floor(plane.openConnections * message.part));
        this.#untilMs = loop.nowMs() + SHARES_FOR_MS;
        streams.spread(message.part);
        return;
      case "leave":
        if (this.#state === "ending") return;
        this.#begin("leaving", [message.to], Number.POSITIVE_INFINITY);
        streams.drain(OUTAGE_WAIT_MS);
        return;
      case "cancel_leave":
        if (this.#state === "ending") return;
        this.#state = "serving";
        streams.resume();
        send({ type: "leave_cancelled" });
        return;
    }
  }

  /**
   * Stops moving connections while the sockets are listed for a successor, until the next `leave`
   * or `share`.
   */
  pause(): void {
    if (this.#state !== "ending") this.#state = "serving";
  }

  #begin(state: "sharing" | "leaving", to: readonly ThreadTarget[], connections: number): void {
    this.#state = state;
    this.#to = to;
    this.#left = connections;
    this.#nextMs = 0;
  }

  /** Call at the end of each loop iteration, after its queued writes were sent. */
  poll(): void {
    if (this.#state === "serving" || this.#state === "ending") return;
    const { loop, plane } = this.#deps;
    const nowMs = loop.nowMs();
    if (nowMs < this.#nextMs) return;
    const everyMs = this.#state === "leaving" ? LEAVES_EVERY_MS : POLL_INTERVAL_MS;
    this.#nextMs = nowMs + Math.max(everyMs, plane.openConnections / CONNECTIONS_PER_MS);
    this.#give();
    if (this.#state === "leaving") this.#endIfEmpty();
    else if (this.#left <= 0 || nowMs > this.#untilMs) this.#state = "serving";
  }

  #give(): void {
    const { plane, calls, send } = this.#deps;
    const given = new Map<number, MovedConnection[]>(this.#to.map(({ serial }) => [serial, []]));
    const released = plane.release(this.#left, (fd) => {
      const to = this.#to[this.#nextTarget++ % this.#to.length];
      if (to === undefined || !this.#canMove(fd, to)) return false;
      given.get(to.serial)?.push({ fd, workload: calls.redirected.workloadOf(fd) });
      return true;
    });
    this.#left -= released;
    for (const [to, connections] of given)
      if (connections.length > 0) send({ type: "connections_released", to, connections });
  }

  /** The target thread must be able to get the original destination from the kernel alone. */
  #canMove(fd: number, to: ThreadTarget): boolean {
    const { loop, plane } = this.#deps;
    const ends = endsOf(loop, fd);
    if (ends === undefined || !plane.isListener(ends.own.port)) return false;
    const original = originalDestination(loop, fd, ends.peer.address.includes(":"));
    return original !== undefined && loop.holdFor(to.epoll, fd);
  }

  #endIfEmpty(): void {
    const { plane, streams, hasOthers, end } = this.#deps;
    if (!plane.pollDrained() || hasOthers() || !streams.pollDrained()) return;
    this.#state = "ending";
    end();
  }
}
