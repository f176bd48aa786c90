// gateways.ts of one data thread, loaded once a snapshot has a gateway's port: hosts that are not at the edge do not pay for it.
import type { Log } from "../base/log.ts";
import type { Loop } from "../os/loop/loop.ts";
import type { KeptDescriptor } from "../os/process/sd-notify.ts";
import type { ListenerStore } from "../os/tcp/listener-store.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { DataPlane } from "../proxy/data-plane.ts";
import type { ThreadGateways } from "./gateways.ts";

export interface GatewaysDeps {
  readonly loop: Loop;
  readonly store: ListenerStore;
  readonly plane: DataPlane;
  readonly log: Log;
  readonly listensIpv6: boolean;
  /** Directories in which credentials lie by their names. */
  readonly credentialPlaces: readonly string[];
  fail(error: unknown): void;
}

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
