// Drains a data thread for a stop or an upgrade: closes its listeners, lets open connections finish,
// and reports to the main thread when none is left.

import { threadResources } from "#agent/os/sys/ffi.ts";
import { OUTAGE_WAIT_MS } from "#agent/protocol/mesh/mux/pool.ts";
import type { ListeningThread } from "./listeners.ts";

export class Drain {
  readonly #deps: ListeningThread;
  #state: "serving" | "draining" | "drained" = "serving";

  constructor(deps: ListeningThread) {
    this.#deps = deps;
  }

  /** Closes the listeners. With `sparesMovable`, relays that can move to another process stay. */
  begin(sparesMovable = false): void {
    const { streams, plane, sets, datagrams, mover, send } = this.#deps;
    this.#enterDraining("close");
    streams.drain(); // first, so that peers asked to close their streams do so themselves
    plane.drain.start(sparesMovable);
    sets.close();
    datagrams.end("close");
    mover.onStop();
    if (!sparesMovable) return;
    streams.onRestart();
    mover.whenOnlyMovable(() => send({ type: "only_movable" }));
  }

  /** Leaves the listeners to the successor. Connections may stay for `limitMs`. */
  handOver(limitMs: number): void {
    const { streams, plane, sets, datagrams, names } = this.#deps;
    this.#enterDraining("handOver");
    plane.drain.handOver(limitMs);
    streams.drain(Math.min(limitMs, OUTAGE_WAIT_MS));
    sets.handOver();
    datagrams.end("handOver");
    names?.handOver();
  }

  /** After handOver(): resets all connections, and waits for no peer to open more. */
  cut(): void {
    this.#deps.streams.drain(0);
    this.#deps.plane.drain.cutAll();
  }

  /**
   * Reports once that the last connection has ended. Call it after the loop iteration's audit
   * records are sent.
   */
  poll(): void {
    if (this.#state !== "draining") return;
    const { telemetry, plane, loop, streams, mover, meshTls, send } = this.#deps;
    // The poll ends the plug-ins' streams, for which telemetry would wait.
    plane.pollDrained();
    if (!telemetry.finish() || plane.openConnections > 0) return;
    if (loop.lingeringStreams > 0 || !mover.isDrained || !streams.pollDrained()) return;
    if (this.#deps.connectCheck.value?.queue.isClosed === false) return;
    if (meshTls.handshakes > 0 && !streams.hasWaited) return;
    this.#state = "drained";
    send({ type: "drained", resources: threadResources(), calls: plane.calls.take() });
  }

  #enterDraining(how: "close" | "handOver"): void {
    const { connectCheck, demoPorts, bug } = this.#deps;
    this.#state = "draining";
    connectCheck.started?.then((check) => check.end(how)).catch(bug);
    demoPorts?.close();
  }
}
