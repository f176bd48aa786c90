// Ports on which an agent takes clients of its own (Istio's Gateway), as the data path reads them.
import type { TlsSettings } from "../base/net/tls-settings.ts";
import type { GatewaySettings, InboundPort, LocalWorkload } from "./local-workload.ts";
import { wildcardMatches } from "./match/hosts.ts";
import type { HttpRoute, TcpRoute } from "./routing.ts";

export interface GatewayPort {
  /** Index into Snapshot.workloads. The agent serves the port as this workload: its policies, tokens and limits hold, and it is the caller. */
  readonly workload: number;
  /** Absent: every address of the host. */
  readonly address?: string | undefined;
  /** As policies ask for it. */
  readonly at: InboundPort;
  /** Clients come by a load balancer that says so first (protocol/proxy-header.ts). */
  readonly hasProxyHeader?: true | undefined;
  readonly serves: GatewayHttp | GatewayTcp | GatewayTls;
  /** What callers within the mesh find there, who come by its own mTLS. Absent: the same. */
  readonly members?: GatewayHttp | GatewayTcp | undefined;
}

/** A UDP port of that kind, on every address of the host. */
export interface GatewayDatagrams {
  /** As GatewayPort has them. */
  readonly workload: number;
  readonly at: InboundPort;
  /** The first holds. None: datagrams are dropped. */
  readonly routes: readonly TcpRoute[];
}

/** What policies see of a port that the agent serves itself. PeerAuthentications do not hold there: clients are no members of the mesh. */
export const gatewayPort = (appPort: number, { trustedProxies }: GatewaySettings): InboundPort => ({
  appAddress: "",
  appPort,
  protocol: "auto",
  mtls: "disable",
  services: [],
  ...(trustedProxies === undefined ? {} : { trustedProxies }),
});

/** Any may be a gateway's: its Gateways say which are. */
export const portOf = (
  { ports, selector }: Pick<LocalWorkload, "ports" | "selector">,
  port: number,
): InboundPort | undefined =>
  ports.find(({ appPort }) => appPort === port) ??
  (selector.is === "agent" ? gatewayPort(port, selector) : undefined);

/** Clients speak TLS, and the name that they ask for chooses the server. */
export interface GatewayTls {
  readonly is: "tls";
  readonly servers: readonly GatewayTlsServer[];
}

export interface GatewayTlsServer {
  /** Lower case: names, `*.x` for all below x, `*-x` for all that end so, `*` for all and for clients that ask for none. */
  readonly serverNames: readonly string[];
  /** Absent: what clients say passes as it comes. */
  readonly terms?: TlsSettings | undefined;
  readonly serves: GatewayHttp | GatewayTcp;
  /** A connection to another server is not for its hosts, as the Gateway API wants it. */
  readonly isApart?: true | undefined;
}

export interface GatewayHttp {
  readonly is: "http";
  /** As InboundPort's. */
  readonly takesGrpcWeb?: true | undefined;
  readonly hosts: readonly VirtualHost[];
}

export interface GatewayTcp {
  readonly is: "tcp";
  /** First match wins; what none matches is refused. */
  readonly routes: readonly TcpRoute[];
}

export interface VirtualHost {
  /** Lower case: names, `*.x` for all below x, `*-x` for all that end so, `*` for all. */
  readonly names: readonly string[];
  /** First match wins. None: 404. */
  readonly routes: readonly HttpRoute[];
  /** Requests that did not come by TLS are sent to the same URL with https. */
  readonly wantsHttps?: true | undefined;
}

/** By the name in a ClientHello; undefined: it has none. */
export function tlsServerFor(
  { servers }: GatewayTls,
  name: string | undefined,
): GatewayTlsServer | undefined {
  let found: GatewayTlsServer | undefined;
  let length = 0;
  for (const server of servers)
    for (const host of server.serverNames) {
      if (host === name) return server;
      if (host.length <= length || !wildcardMatches(host, name ?? "")) continue;
      found = server;
      length = host.length;
    }
  return found;
}
