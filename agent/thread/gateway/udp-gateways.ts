// One data thread's listeners for the UDP ports that this agent serves as a gateway. A client stays
// on one thread, because the kernel distributes datagrams by source and destination.

import type { Log } from "#agent/base/log.ts";
import type { DirectDatagram } from "#agent/base/net/datagrams.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { openUdp, UdpListener } from "#agent/os/udp/udp-listener.ts";
import type { GatewayDatagrams } from "#agent/policy/gateway-ports.ts";
import { GatewayListeners } from "./gateway-listeners.ts";

export interface UdpGatewaysDeps {
  readonly loop: Loop;
  readonly store: ListenerStore;
  readonly log: Log;
  readonly listensIpv6: boolean;
  take(datagram: DirectDatagram): void;
  /** Reports an internal error. The datagram is lost, and the listener continues. */
  bug(error: unknown): void;
}

export class UdpGateways {
  readonly #deps: UdpGatewaysDeps;
  readonly #listeners: GatewayListeners<UdpListener>;

  constructor(deps: UdpGatewaysDeps) {
    const { loop, store, log } = deps;
    this.#deps = deps;
    const onDatagram = (datagram: DirectDatagram): void => {
      try {
        deps.take(datagram);
      } catch (error) {
        deps.bug(error);
      }
    };
    this.#listeners = new GatewayListeners({
      loop,
      log,
      listen: ({ address = "0.0.0.0", port }) => {
        const fd = store.open({ datagramsOf: `gateway ${port}` }, address, port, openUdp);
        return new UdpListener(loop, fd, address.includes(":"), { onDatagram });
      },
    });
  }

  update(ports: readonly GatewayDatagrams[]): void {
    const addresses = this.#deps.listensIpv6 ? ["0.0.0.0", "::"] : ["0.0.0.0"];
    this.#listeners.update(
      ports.flatMap(({ at }) => addresses.map((address) => ({ address, port: at.appPort }))),
    );
  }

  get unbound(): readonly UnboundPort[] {
    return this.#listeners.unbound;
  }

  get sockets(): readonly NamedDescriptor[] {
    return this.#listeners.all.map(({ fd }) => this.#deps.store.describe(fd));
  }

  /** Stops reading, because a successor does. Replies in flight are still sent from here. */
  handOver(): void {
    for (const listener of this.#listeners.stop()) listener.stopReading();
  }
  close(): void {
    for (const listener of this.#listeners.stop()) listener.close();
  }
}
