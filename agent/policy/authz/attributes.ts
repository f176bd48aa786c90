// The attributes of a connection or request that authorization rules are matched against.
import type { Caller, RequestView } from "../request-view.ts";

/** What the caller reached: the app's port, and the address of this host that he dialled. */
export interface ReachedPort {
  readonly port: number;
  readonly address: string;
  /** How many proxies before the app may say where a request began. Undefined: none. */
  readonly trustedProxies?: number | undefined;
  readonly isUdp?: true | undefined;
  /** Host of the service that the caller's agent called. Undefined: no agent told. */
  readonly service?: string | undefined;
}

export interface AuthzInput {
  readonly caller: Caller;
  readonly destination: ReachedPort;
  /** Undefined: an opaque connection. */
  readonly request: RequestView | undefined;
  /** Of the ClientHello that the app is to answer; undefined: it names none, or there is none. */
  readonly serverName?: string | undefined;
}
