// Snapshot types for the gateway ports that an agent serves (Istio's Gateway), and the selection of
// a server by SNI.
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import {
  dynamicPortOf,
  type GatewaySettings,
  type InboundPort,
  type LocalWorkload,
} from "./local-workload.ts";
import { wildcardMatches } from "./match/hosts.ts";
import type { HttpRoute, TcpRoute } from "./routing.ts";

export interface GatewayPort {
  /**
   * Index into Snapshot.workloads. The agent serves the port as this workload: its policies, JWT
   * rules and limits apply, and upstream calls use its identity.
   */
  readonly workload: number;
  /** Absent: every address of the host. */
  readonly address?: string | undefined;
  /** The port as policies see it. */
  readonly at: InboundPort;
  /**
   * Clients connect through a load balancer that sends a PROXY protocol header first
   * (protocol/proxy-header.ts).
   */
  readonly hasProxyHeader?: true | undefined;
  readonly serves: GatewayHttp | GatewayTcp | GatewayTls;
  /**
   * The configuration for clients in the mesh, which connect over mesh mTLS. Absent: the same as
   * `serves`.
   */
  readonly members?: GatewayHttp | GatewayTcp | undefined;
  readonly listeners: readonly DeclaredListener[];
}

/** A server of Istio's Gateway, or a listener of the Gateway API. Only diagnostics read it. */
export interface DeclaredListener {
  /** `KIND NAMESPACE/NAME`. */
  readonly resource: string;
  readonly protocol: string;
  readonly hostnames: readonly string[];
  /** The names of its routes. */
  readonly routes: readonly string[];
  /** Index into GatewayTls.servers. */
  readonly tlsServer?: number | undefined;
  /** `redirect`: to HTTPS. `east_west`: forwards mesh mTLS, without the gateway's identity. */
  readonly role?: "redirect" | "east_west" | undefined;
}

/** A UDP gateway port, on every address of the host. */
export interface GatewayDatagrams extends RouteOwners {
  /** As in GatewayPort. */
  readonly workload: number;
  readonly at: InboundPort;
  /** The first route applies. If there is none, datagrams are dropped. */
  readonly routes: readonly TcpRoute[];
  readonly listeners: readonly DeclaredListener[];
}

/**
 * Describes a gateway port for policy evaluation. PeerAuthentications do not apply, because its
 * clients are not members of the mesh.
 */
export const gatewayPort = (appPort: number, { trustedProxies }: GatewaySettings): InboundPort => ({
  appAddress: "",
  appPort,
  protocol: "auto",
  mtls: "disable",
  services: [],
  isGateway: true,
  ...(trustedProxies === undefined ? {} : { trustedProxies }),
});

/**
 * Finds a workload's inbound port. For a gateway workload any port qualifies, because its Gateways
 * define the ports.
 */
export const portOf = (workload: LocalWorkload, port: number): InboundPort | undefined =>
  workload.ports.find(({ appPort }) => appPort === port) ??
  (workload.selector.is === "agent"
    ? gatewayPort(port, workload.selector)
    : dynamicPortOf(workload, port));

/** A TLS port, on which the SNI selects the server. */
export interface GatewayTls {
  readonly is: "tls";
  readonly servers: readonly GatewayTlsServer[];
}

export interface GatewayTlsServer {
  /**
   * Lower case: exact names, `*.x` for all subdomains of x, `*-x` for that suffix, or `*` for all,
   * including clients without SNI.
   */
  readonly serverNames: readonly string[];
  /** Absent: TLS passthrough. */
  readonly terms?: TlsSettings | undefined;
  readonly serves: GatewayHttp | GatewayTcp;
  /**
   * This server's hosts must not be served on a connection to another server, as the Gateway API
   * requires.
   */
  readonly isApart?: true | undefined;
}

export interface GatewayHttp {
  readonly is: "http";
  /** As in InboundPort. */
  readonly takesGrpcWeb?: true | undefined;
  readonly hosts: readonly VirtualHost[];
}

export interface RouteOwners {
  /**
   * `NAMESPACE/NAME` of the Gateway API Gateways that supply the routes, and therefore the policies.
   * Absent: none.
   */
  readonly gateways?: readonly string[] | undefined;
}

export const routeOwners = (gateways: readonly string[]): RouteOwners =>
  gateways.length === 0 ? {} : { gateways: [...new Set(gateways)] };

export interface GatewayTcp extends RouteOwners {
  readonly is: "tcp";
  /** The first match wins, or in passthrough the most specific. A connection that matches no route is rejected. */
  readonly routes: readonly TcpRoute[];
}

export interface VirtualHost extends RouteOwners {
  /**
   * Lower case: exact names, `*.x` for all subdomains of x, `*-x` for that suffix, or `*` for all.
   */
  readonly names: readonly string[];
  /** The first match wins. Without a match, the response is 404. */
  readonly routes: readonly HttpRoute[];
  /** Plaintext requests are redirected to the same URL with https. */
  readonly wantsHttps?: true | undefined;
}

/**
 * Selects the server with the most specific match for an SNI. `name` is undefined if the
 * ClientHello has none.
 */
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
