// The attributes of a connection or request that authorization rules are matched against.
import type { Caller, RequestView } from "#agent/policy/request-view.ts";

/** The destination of a call: the app's port, and the local address that the client dialled. */
export interface ReachedPort {
  readonly port: number;
  readonly address: string;
  /**
   * Number of proxies in front of the app that are trusted to report the client's address.
   * Undefined: none.
   */
  readonly trustedProxies?: number | undefined;
  readonly isGateway?: true | undefined;
  readonly isUdp?: true | undefined;
  /** Host of the service that the client's agent called. Undefined: no agent named it. */
  readonly service?: string | undefined;
}

export interface AuthzInput {
  readonly caller: Caller;
  readonly destination: ReachedPort;
  /** Undefined: an opaque connection. */
  readonly request: RequestView | undefined;
  /**
   * SNI of the ClientHello that the app will receive. Undefined: there is no ClientHello, or it has
   * no SNI.
   */
  readonly serverName?: string | undefined;
}
