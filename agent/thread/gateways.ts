// Listeners of the ports that this agent serves as a gateway, in one data thread.

import type { Log } from "../base/log.ts";
import type { Loop } from "../os/loop/loop.ts";
import type { KeptDescriptor } from "../os/process/sd-notify.ts";
import type { ListenerStore } from "../os/tcp/listener-store.ts";
import type { TcpStream } from "../os/tcp/tcp.ts";
import { TcpListener } from "../os/tcp/tcp-listener.ts";
import { EdgeTls } from "../os/tls/terminate.ts";
import type { GatewayPort } from "../policy/gateway-ports.ts";
import type { GatewayPlace } from "../proxy/context/gateway-listener.ts";
import type { EndTls } from "../proxy/context/proxy-context.ts";
import type { DataPlane } from "../proxy/data-plane.ts";
import { serveGateway } from "../proxy/gateway/gateway.ts";
import { EdgeListeners } from "./gateway-listeners.ts";

export class ThreadGateways {
  readonly #deps: GatewaysDeps;
  readonly #tls: EdgeTls;
  readonly #listeners: EdgeListeners<TcpListener>;

  constructor(deps: GatewaysDeps) {
    this.#deps = deps;
    this.#tls = new EdgeTls(deps.loop, deps.log, deps.credentialPlaces);
    const { plane, loop, log } = deps;
    this.#listeners = new EdgeListeners({ loop, log, listen: (place) => this.#listen(place) });
    plane.endTls = this.#endTls;
    plane.gateways = (stream, port, member) => {
      const { view } = plane;
      const came = { place: { address: undefined, port }, member };
      if (view !== undefined) serveGateway(plane, view, came, stream, this.#endTls);
    };
  }

  get sockets(): readonly KeptDescriptor[] {
    return this.#listeners.all.map(({ fd }) => this.#deps.store.describe(fd));
  }

  follow(ports: readonly GatewayPort[]): void {
    this.#listeners.follow(ports.map(({ address, at }) => ({ address, port: at.appPort })));
  }

  #listen(place: GatewayPlace): TcpListener {
    const { loop, store, plane, listensIpv6 } = this.#deps;
    const address = place.address ?? (listensIpv6 ? "::" : "0.0.0.0");
    const fd = store.open("gateway", address, place.port);
    return new TcpListener(loop, fd, {
      onAccept: (stream) =>
        plane.acceptGateway(stream, (view) =>
          serveGateway(plane, view, { place }, stream, this.#endTls),
        ),
    });
  }

  /** Only clients that came by TCP are given to it. */
  readonly #endTls: EndTls = (carrier, ...rest) => this.#tls.accept(carrier as TcpStream, ...rest);

  end(how: "close" | "giveAway"): void {
    for (const listener of this.#listeners.stop()) listener[how]();
  }
}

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
