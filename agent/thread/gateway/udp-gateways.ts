// One data thread's listeners for the UDP ports that this agent serves as a gateway. A client stays
// on one thread, because the kernel distributes datagrams by source and destination.

import type { Log } from "#agent/base/log.ts";
import type { DirectDatagram, ReplyEnds, ReplySender } from "#agent/base/net/datagrams.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import { SOCKADDR_BYTES, writeSockaddr } from "#agent/os/loop/address.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { PktinfoSender } from "#agent/os/udp/pktinfo-sender.ts";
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

  /** Replies to the client at `from`. Undefined if the gateway does not listen at `to`. */
  replySender({ from, to }: ReplyEnds): ReplySender | undefined {
    const address = to.address.includes(":") ? "::" : "0.0.0.0";
    const listener = this.#listeners.at({ address, port: to.port });
    const [client, local] = [new Uint8Array(SOCKADDR_BYTES), new Uint8Array(SOCKADDR_BYTES)];
    writeSockaddr(client, 0, from.address, from.port);
    writeSockaddr(local, 0, to.address, to.port);
    return listener && new PktinfoSender(this.#deps.loop, listener, client, local);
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
