// Explicit listeners for the demo's rootless mode. Each port supplies the original destination and the workload that the redirect would.

import type { Stream } from "#agent/base/net/net.ts";
import type { DemoHostConfig, DemoPort } from "#agent/contracts/hosts/demo-address.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { listenOn, type TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";

export class DemoPorts {
  readonly #config: DemoHostConfig;
  readonly #loop: Loop;
  readonly #plane: DataPlane;
  #listeners: readonly TcpListener[] | undefined;

  constructor(config: DemoHostConfig, loop: Loop, plane: DataPlane) {
    this.#config = config;
    this.#loop = loop;
    this.#plane = plane;
  }

  /** Opens the listeners on the first call. Throws CannotListen. */
  open(): void {
    const { address, ports } = this.#config;
    this.#listeners ??= ports.map((port) =>
      listenOn(this.#loop, address, port.port, { onAccept: (one) => this.#accept(one, port) }),
    );
  }

  /** Closes the listeners permanently. */
  close(): void {
    for (const listener of this.#listeners ?? []) listener.close();
    this.#listeners = [];
  }

  #accept(stream: Stream, to: DemoPort): void {
    const port = to.targetPort;
    if (to.is === "inbound") {
      this.#plane.accept.inbound(stream, { address: this.#config.address, port });
      return;
    }
    const { view } = this.#plane;
    const service = view?.tables.resolveName(`${to.service}.default.mesh`);
    const address = typeof service === "object" ? service.vip4 : undefined;
    const workload =
      to.workload === undefined
        ? undefined
        : view?.snapshot.workloads.findIndex(
            ({ namespace, name }) => namespace === "default" && name === to.workload,
          );
    // The port of a deleted workload must not fall back to the host's identity.
    if (address === undefined || workload === -1) stream.reset();
    else this.#plane.accept.outbound(stream, { address, port }, workload);
  }
}
