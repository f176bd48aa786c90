// Ends a thread's connections, when the thread stops or a successor process has taken over.

import type { ProxyContext } from "./context/proxy-context.ts";

/** While draining, the time that a new connection gets to send its first request. */
const FIRST_REQUEST_MS = 1_000;
/** Extra time for in-flight requests after the hand-over's time limit. */
const FINAL_GRACE_MS = 1_000;
/** After a hand-over, idle HTTP connections stay this long for one more request. */
const IDLE_GRACE_MS = 900_000;
/** Time allowed for the round trip between the two GOAWAY frames. */
const GOAWAY_MS = 10_000;

export class Drain {
  /** True once a successor process accepts the new connections. */
  isReplaced = false;
  readonly #plane: ProxyContext;

  constructor(plane: ProxyContext) {
    this.#plane = plane;
  }

  /**
   * Starts draining. Idle connections close now, and the others after their in-flight requests. Any
   * left after drainTimeoutMs are reset. With `sparesMovable`, relays that can move to a successor
   * are not reset.
   */
  start(sparesMovable = false): void {
    this.#plane.context.isDraining = true;
    this.#endIdle();
    this.#plane.deps.wheel.after(this.#plane.config.drainTimeoutMs, () =>
      this.cutAll(sparesMovable),
    );
  }

  /**
   * Starts draining after a successor process has taken over the listeners. A further request on an
   * open connection is served with `connection: close`, so no close races with a client's request.
   * After IDLE_GRACE_MS no new request starts. Streams continue until `limitMs`, which may be
   * Infinity.
   */
  handOver(limitMs: number): void {
    const { wheel } = this.#plane.deps;
    this.isReplaced = true;
    this.#plane.context.isDraining = true;
    this.#plane.clusters.closeIdle();
    this.#plane.apps.closeIdle();
    wheel.after(Math.min(limitMs, IDLE_GRACE_MS), () => {
      this.#endIdle();
      wheel.after(GOAWAY_MS, () => {
        for (const connection of this.#plane.context.open.all()) connection.refuseNewStreams?.();
      });
    });
    if (Number.isFinite(limitMs)) wheel.after(limitMs + FINAL_GRACE_MS, () => this.cutAll());
  }

  #endIdle(): void {
    this.#plane.context.endsIdle = true;
    this.#plane.clusters.closeIdle();
    this.#plane.apps.closeIdle();
    for (const connection of this.#plane.context.open.all()) connection.drain(false);
    this.#plane.deps.wheel.after(FIRST_REQUEST_MS, () => {
      for (const connection of this.#plane.context.open.all()) connection.drain(true);
    });
  }

  /** Resets all open connections. For `sparesMovable`, see start(). */
  cutAll(sparesMovable = false): void {
    const { open } = this.#plane.context;
    const before = open.size;
    for (const connection of open.all())
      if (!sparesMovable || connection.movable?.canMove !== true) connection.cut();
    if (!this.isReplaced || open.size === before) return;
    const lost = { reason: "old_process_ended" };
    this.#plane.deps.metrics
      .counter("ironmesh_connections_lost_total", lost)
      .add(before - open.size);
  }
}
