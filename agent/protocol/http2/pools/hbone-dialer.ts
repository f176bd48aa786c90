// HBONE client for peers that are not agents, such as Istio's ztunnel
// (docs/design/mesh-protocol.md). It is a Network whose dials are tunnels over a few mTLS
// connections per pair of identities.
import type {
  DialTarget,
  MeshTarget,
  Network,
  Scratch,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { TUNNEL_WINDOWS } from "#agent/protocol/http2/flow-control/window-sizes.ts";
import { SETTING } from "#agent/protocol/http2/frames/frame.ts";
import type { Http2Deps } from "#agent/protocol/http2/thread-state.ts";
import { ClientPool } from "./client-pool.ts";
import { DialledTunnel } from "./hbone-client.ts";

const POOL = {
  vconnsPerConnection: 100,
  connectionsMax: 8,
  idleMs: 60_000,
  /** Half of what Envoy allows before it closes a connection with all its tunnels. */
  resetsMax: 500,
  windows: TUNNEL_WINDOWS,
  settings: [
    [SETTING.enablePush, 0],
    [SETTING.initialWindowSize, TUNNEL_WINDOWS.stream],
    [SETTING.maxHeaderListSize, 16_384],
  ],
} as const;

export class HboneDialer implements Network {
  readonly scratch: Scratch;
  readonly #network: Network;
  readonly #pool: ClientPool;

  constructor(network: Network, deps: Http2Deps) {
    this.#network = network;
    this.#pool = new ClientPool(POOL, deps);
    this.scratch = network.scratch;
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is !== "mesh" || target.tunnelTo === undefined)
      return this.#network.dial(target, handler);
    const connection = this.#pool.connectionFor(keyOf(target), (one) =>
      this.#network.dial(target, one),
    );
    const tunnel = new DialledTunnel(connection, handler, target.tunnelTo);
    connection.adopt(tunnel);
    // A GOAWAY later in this loop iteration would fail a CONNECT that is not sent yet.
    if (connection.canSend && connection.mayOpen) tunnel.opened();
    return tunnel;
  }

  /**
   * Called with identities that have new certificates. Later tunnels use new connections made with
   * them.
   */
  renewed(identities: ReadonlySet<string>): void {
    this.#pool.renew((key) => identities.has(key.slice(0, key.indexOf(" "))));
  }
}

/**
 * Our identity comes first, up to the first space. A SPIFFE ID contains none. All tunnels of a
 * connection have its source address, and the privilege of its source port.
 */
const keyOf = (target: MeshTarget): string => {
  const { as, source, isPrivileged = false, address, port, serverName, peers } = target;
  return `${as} ${source} ${isPrivileged} ${address} ${port} ${serverName} ${peers.join(" ")}`;
};
