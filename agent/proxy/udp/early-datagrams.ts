// Buffers the datagrams of a flow whose destination host name is not resolved yet.
import type { QueuedDatagram } from "#agent/base/net/datagrams.ts";
import type { UpstreamCluster, Waiter } from "#agent/proxy/upstream/upstream-cluster.ts";

/** Per flow. A thread may have 4,096 such flows per workload. */
export const EARLY_BYTES_MAX = 8_192;

export interface EarlyDeps {
  nowMs(): number;
  /** How long datagrams are buffered. */
  readonly keepMs: number;
  /** Called once the name is resolved or has failed to resolve. */
  send(datagram: QueuedDatagram): void;
  drop(datagrams: number): void;
}

export class EarlyDatagrams implements Waiter {
  readonly #cluster: UpstreamCluster;
  readonly #deps: EarlyDeps;
  #buffered: QueuedDatagram[] = [];
  #bytes = 0;
  #untilMs = 0;

  constructor(cluster: UpstreamCluster, deps: EarlyDeps) {
    this.#cluster = cluster;
    this.#deps = deps;
  }

  add(datagram: QueuedDatagram): void {
    const isFirst = this.#buffered.length === 0;
    const hasRoom = this.#bytes + datagram.bytes.length <= EARLY_BYTES_MAX;
    if (!hasRoom || (isFirst && !this.#cluster.wait(this))) {
      this.#deps.drop(1);
      return;
    }
    if (isFirst) this.#untilMs = this.#deps.nowMs() + this.#deps.keepMs;
    this.#buffered.push(datagram);
    this.#bytes += datagram.bytes.length;
  }

  onAvailable(): void {
    const mayWait = this.#cluster.isAwaitingNames && this.#deps.nowMs() < this.#untilMs;
    if (mayWait && this.#cluster.wait(this)) return;
    const buffered = this.#take();
    if (this.#cluster.isAwaitingNames) this.#deps.drop(buffered.length);
    else for (const datagram of buffered) this.#deps.send(datagram);
  }

  stop(): void {
    this.#cluster.leave(this);
    const { length } = this.#take();
    if (length > 0) this.#deps.drop(length);
  }

  #take(): QueuedDatagram[] {
    const buffered = this.#buffered;
    this.#buffered = [];
    this.#bytes = 0;
    return buffered;
  }
}
