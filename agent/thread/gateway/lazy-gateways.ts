// Lazy wrapper: loads a data thread's gateway listeners (gateways.ts) when a snapshot first has a
// gateway or terminates TLS.

import { Lazy } from "#agent/base/lazy.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { GatewaysDeps, ThreadGateways } from "./gateways.ts";

export class LazyGateways {
  readonly #deps: GatewaysDeps;
  readonly #gateways: Lazy<ThreadGateways>;
  #isClosed = false;

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
    this.#gateways = new Lazy(async () => {
      const { ThreadGateways } = await deps.loop.waitFor(import("./gateways.ts"));
      return new ThreadGateways(deps);
    });
  }

  /** Calls `onApplied` once this snapshot's ports are bound or have failed, in snapshot order. */
  update({ gateways = [], workloads }: Snapshot, onApplied: () => void): void {
    const update = (): void => {
      if (!this.#isClosed) this.#gateways.value?.update(gateways);
      this.#deps.store.retireRest("gateways");
      onApplied();
    };
    const endsTls = workloads.some(({ ports }) => ports.some((port) => port.endsTls !== undefined));
    if (gateways.length > 0 || endsTls) void this.#gateways.load();
    this.#gateways.afterLoad(update, this.#deps.fail);
  }

  sockets(): readonly NamedDescriptor[] {
    return this.#gateways.value?.sockets ?? [];
  }
  handOver(): void {
    this.#isClosed = true;
    this.#gateways.value?.end("handOver");
  }
  close(): void {
    this.#isClosed = true;
    this.#gateways.value?.end("close");
  }
}
