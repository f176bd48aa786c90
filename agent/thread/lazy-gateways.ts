import type { NamedDescriptor } from "../os/process/sd-notify.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { GatewaysDeps, ThreadGateways } from "./gateways.ts";

export class LazyGateways {
  readonly #deps: GatewaysDeps;
  #loading: Promise<void> | undefined;
  #loaded: ThreadGateways | undefined;
  #isClosed = false;

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
  }

  /** Calls `onApplied` once this snapshot's ports are bound or have failed, in snapshot order. */
  update({ gateways = [], workloads }: Snapshot, onApplied: () => void): void {
    const update = (): void => {
      if (!this.#isClosed) this.#loaded?.update(gateways);
      this.#deps.store.retireRest("gateways");
      onApplied();
    };
    const endsTls = workloads.some(({ ports }) => ports.some((port) => port.endsTls !== undefined));
    if (gateways.length > 0 || endsTls) this.#loading ??= this.#deps.loop.waitFor(this.#load());
    if (this.#loading === undefined || this.#loaded !== undefined) update();
    else this.#loading = this.#loading.then(update).catch(this.#deps.fail);
  }

  async #load(): Promise<void> {
    const { ThreadGateways } = await import("./gateways.ts");
    this.#loaded = new ThreadGateways(this.#deps);
  }

  sockets(): readonly NamedDescriptor[] {
    return this.#loaded?.sockets ?? [];
  }
  handOver(): void {
    this.#isClosed = true;
    this.#loaded?.end("handOver");
  }
  close(): void {
    this.#isClosed = true;
    this.#loaded?.end("close");
  }
}
