// Reconciles the listeners of this agent's gateway ports. A port that cannot be bound is logged and
// retried, without blocking the rest of the mesh.
import type { Timer } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { GatewayAddress } from "#agent/proxy/context/gateway-listener.ts";

/** Retry interval. The other program may release the port. */
const TRY_AGAIN_MS = 2_000;

const keyOf = ({ address = "*", port }: GatewayAddress): string => `${address} ${port}`;

interface Deps<L> {
  readonly loop: Loop;
  readonly log: Log;
  /** Throws CannotListen. */
  listen(listenAddress: GatewayAddress): L;
}

export class GatewayListeners<L extends { retire(): void }> {
  readonly #deps: Deps<L>;
  readonly #listeners = new Map<string, L>();
  /** Ports that could not be bound and were already logged. */
  readonly #missing = new Map<string, UnboundPort>();
  #wanted: readonly GatewayAddress[] = [];
  #retry: Timer | undefined;

  constructor(deps: Deps<L>) {
    this.#deps = deps;
  }

  get all(): readonly L[] {
    return [...this.#listeners.values()];
  }

  at(listenAddress: GatewayAddress): L | undefined {
    return this.#listeners.get(keyOf(listenAddress));
  }

  get unbound(): readonly UnboundPort[] {
    return [...this.#missing.values()];
  }

  /** Opens new listeners and closes removed ones. */
  update(listenAddresses: readonly GatewayAddress[]): void {
    this.#wanted = listenAddresses;
    const keys = new Set(listenAddresses.map(keyOf));
    for (const [key, listener] of this.#listeners) {
      if (keys.has(key)) continue;
      listener.retire();
      this.#listeners.delete(key);
    }
    for (const key of this.#missing.keys()) if (!keys.has(key)) this.#missing.delete(key);
    this.#open();
  }

  #open(): void {
    this.#retry?.cancel();
    this.#retry = undefined;
    for (const listenAddress of this.#wanted) {
      const key = keyOf(listenAddress);
      if (this.#listeners.has(key)) continue;
      try {
        this.#listeners.set(key, this.#deps.listen(listenAddress));
        if (this.#missing.delete(key))
          this.#deps.log.info("the gateway's port is free now", { ...listenAddress });
      } catch (error) {
        if (!(error instanceof CannotListen)) throw error;
        if (!this.#missing.has(key))
          this.#deps.log.error(`gateway: ${error.message}`, { ...listenAddress });
        this.#missing.set(key, { ...listenAddress, code: error.code });
      }
    }
    if (this.#missing.size > 0)
      this.#retry = this.#deps.loop.wheel.after(TRY_AGAIN_MS, () => this.#open());
  }

  /** Stops retrying and returns the open listeners, which the caller must close. */
  stop(): readonly L[] {
    this.#retry?.cancel();
    this.#wanted = [];
    const { all } = this;
    this.#listeners.clear();
    return all;
  }
}
