// The attributes of a connection or request that authorization rules are matched against.

import type { PathReading } from "#agent/policy/match/path-readings.ts";
import type { CalledPort, GatewayLookup } from "#agent/policy/policy-scope.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";

/** The destination of a call: the app's port, and the local address that the client dialled. */
export interface ReachedPort extends CalledPort {
  readonly address: string;
  /**
   * Number of proxies in front of the app that are trusted to report the client's address.
   * Undefined: none.
   */
  readonly trustedProxies?: number | undefined;
  readonly isGateway?: true | undefined;
  readonly routes?: GatewayRoutes | undefined;
  /** Host of the service that the client's agent called. Undefined: no agent named it. */
  readonly service?: string | undefined;
  /** Several services lead to this port. */
  readonly isShared?: true | undefined;
  /** As in InboundPort. */
  readonly exports?: readonly { readonly partner: string }[] | undefined;
}

export interface GatewayRoutes extends GatewayLookup {
  /** Other paths that the routes rewrite to the same resource as the request's. */
  equivalentPaths(request: RequestView): readonly string[];
}

export interface AuthzInput {
  readonly caller: Caller;
  readonly destination: ReachedPort;
  /** Undefined: an opaque connection. */
  readonly request: RequestView | undefined;
  /** Replaces the request's path. See readings.ts. */
  readonly reading?: PathReading | undefined;
  /**
   * SNI of the ClientHello that the app will receive. Undefined: there is no ClientHello, or it has
   * no SNI.
   */
  readonly serverName?: string | undefined;
}
