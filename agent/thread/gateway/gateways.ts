// Wires one data thread's TCP listeners and TLS termination for the ports that this agent serves as
// a gateway.

import type { Log } from "#agent/base/log.ts";
import type { CredentialState, TlsSettings } from "#agent/base/net/tls-settings.ts";
import type { UnboundPort } from "#agent/control/supervisor/thread-queries.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import type { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import { TcpListener } from "#agent/os/tcp/tcp-listener.ts";
import type { GatewayPort } from "#agent/policy/gateway-ports.ts";
import type { GatewayAddress } from "#agent/proxy/context/gateway-listener.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { serveGateway } from "#agent/proxy/gateway/gateway.ts";
import { GatewayListeners } from "./gateway-listeners.ts";
import type { TlsTermination } from "./termination.ts";

export class ThreadGateways {
  readonly #deps: GatewaysDeps;
  readonly #listeners: GatewayListeners<TcpListener>;

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
    const { plane, loop, log, termination } = deps;
    this.#listeners = new GatewayListeners({
      loop,
      log,
      listen: (listenAddress) => this.#listen(listenAddress),
    });
    plane.terminateTls = termination.onThisThread;
    plane.gateways = (stream, port, member) => {
      const { view } = plane;
      const client = { listenAddress: { address: undefined, port }, member };
      if (view !== undefined) serveGateway(plane, view, client, stream, termination.onThisThread);
    };
  }

  get unbound(): readonly UnboundPort[] {
    return this.#listeners.unbound;
  }

  inspect(all: readonly TlsSettings[], reply: (states: readonly CredentialState[]) => void): void {
    this.#deps.termination.tls.inspect(all, reply);
  }

  get sockets(): readonly NamedDescriptor[] {
    return this.#listeners.all.map(({ fd }) => this.#deps.store.describe(fd));
  }

  update(ports: readonly GatewayPort[]): void {
    this.#listeners.update(ports.map(({ address, at }) => ({ address, port: at.appPort })));
  }

  #listen(listenAddress: GatewayAddress): TcpListener {
    const { loop, store, plane, listensIpv6, termination } = this.#deps;
    const terminateTls = termination.onIssuingThread(listenAddress);
    const address = listenAddress.address ?? (listensIpv6 ? "::" : "0.0.0.0");
    const fd = store.open("gateway", address, listenAddress.port);
    return new TcpListener(loop, fd, {
      onAccept: (stream) =>
        plane.accept.gateway(stream, (view) =>
          serveGateway(plane, view, { listenAddress }, stream, terminateTls),
        ),
    });
  }

  end(how: "close" | "handOver"): void {
    for (const listener of this.#listeners.stop()) listener[how]();
  }
}

export interface GatewaysDeps {
  readonly loop: Loop;
  readonly store: ListenerStore;
  readonly plane: DataPlane;
  readonly log: Log;
  readonly listensIpv6: boolean;
  /** All listener sets of a thread share it, and with it their ticket keys. */
  readonly termination: TlsTermination;
}
