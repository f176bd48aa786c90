// Drains a data thread for a stop or an upgrade: closes its listeners, lets open connections finish,
// and reports to the main thread when none is left.
import type { Lazy } from "#agent/base/lazy.ts";
import type { FromThread } from "#agent/control/supervisor/thread-messages.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { threadResources } from "#agent/os/sys/ffi.ts";
import type { MeshTls } from "#agent/os/tls/mesh-tls.ts";
import type { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import type { RelayMover } from "#agent/proxy/handover/relay-mover.ts";
import type { ThreadConnectCheck } from "./connect-check.ts";
import type { DemoPorts } from "./demo-ports.ts";
import type { ThreadDns } from "./dns.ts";
import type { LazyDatagrams } from "./lazy-datagrams.ts";
import type { LazyTelemetry } from "./lazy-telemetry.ts";
import type { ListenerSets } from "./listener-sets.ts";

export interface DrainDeps {
  readonly loop: Loop;
  readonly plane: DataPlane;
  readonly streams: MuxPool;
  readonly meshTls: MeshTls;
  readonly mover: RelayMover;
  readonly sets: ListenerSets;
  readonly names: ThreadDns | undefined;
  readonly datagrams: LazyDatagrams;
  readonly telemetry: LazyTelemetry;
  readonly demoPorts: DemoPorts | undefined;
  readonly connectCheck: Lazy<ThreadConnectCheck>;
  send(message: FromThread): void;
  bug(error: unknown): void;
}

export class Drain {
  readonly #deps: DrainDeps;
  #state: "serving" | "draining" | "drained" = "serving";

  constructor(deps: DrainDeps) {
    this.#deps = deps;
  }

  /** Closes the listeners. With `sparesMovable`, relays that can move to another process stay. */
  begin(sparesMovable = false): void {
    const { streams, plane, sets, datagrams, mover, send } = this.#deps;
    this.#enterDraining();
    streams.drain(); // first, so that peers asked to close their streams do so themselves
    plane.drain(sparesMovable);
    sets.close();
    datagrams.close();
    if (sparesMovable) mover.whenOnlyMovable(() => send({ type: "only_movable" }));
  }

  /** Leaves the listeners to the successor. Connections may stay for `limitMs`. */
  handOver(limitMs: number): void {
    const { streams, plane, sets, datagrams, names } = this.#deps;
    this.#enterDraining();
    plane.handOver(limitMs);
    streams.drain();
    sets.handOver();
    datagrams.handOver();
    names?.handOver();
  }

  /**
   * Reports once that the last connection has ended. Call it after the loop iteration's log lines
   * are sent.
   */
  poll(): void {
    if (this.#state !== "draining") return;
    const { telemetry, plane, loop, streams, mover, meshTls, send } = this.#deps;
    if (!telemetry.finish() || plane.openConnections > 0) return;
    if (loop.lingeringStreams > 0 || !mover.isDrained || !streams.pollDrained()) return;
    if (meshTls.handshakes > 0 && !streams.hasWaited) return;
    this.#state = "drained";
    send({ type: "calls", record: plane.calls.read(), isLast: true });
    send({ type: "drained", resources: threadResources() });
  }

  #enterDraining(): void {
    const { connectCheck, demoPorts, bug } = this.#deps;
    this.#state = "draining";
    connectCheck.started?.then((check) => check.close()).catch(bug);
    demoPorts?.close();
  }
}
