import type { KeptDescriptor } from "../os/process/sd-notify.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { GatewaysDeps, ThreadGateways } from "./gateways.ts";

export class GatewaysWhenDeclared {
  readonly #deps: GatewaysDeps;
  #loading: Promise<void> | undefined;
  #loaded: ThreadGateways | undefined;
  #isClosed = false;

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
  }

  /** `isFollowed` is called in the order of the snapshots, when the agent listens on this one's ports, or cannot. */
  follow({ gateways = [], workloads }: Snapshot, isFollowed: () => void): void {
    const follow = (): void => {
      if (!this.#isClosed) this.#loaded?.follow(gateways);
      this.#deps.store.retireRest("gateways");
      isFollowed();
    };
    const endsTls = workloads.some(({ ports }) => ports.some((port) => port.endsTls !== undefined));
    if (gateways.length > 0 || endsTls) this.#loading ??= this.#deps.loop.waitFor(this.#load());
    if (this.#loading === undefined || this.#loaded !== undefined) follow();
    else this.#loading = this.#loading.then(follow).catch(this.#deps.fail);
  }

  async #load(): Promise<void> {
    const { ThreadGateways } = await import("./gateways.ts");
    this.#loaded = new ThreadGateways(this.#deps);
  }

  sockets(): readonly KeptDescriptor[] {
    return this.#loaded?.sockets ?? [];
  }
  giveAway(): void {
    this.#isClosed = true;
    this.#loaded?.end("giveAway");
  }
  close(): void {
    this.#isClosed = true;
    this.#loaded?.end("close");
  }
}
