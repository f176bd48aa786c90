// The API that `meshctl port-forward` uses (docs/design/port-forward.md). Every role may call it.
import type { GatewayAddress } from "#agent/base/net/net.ts";

/** POST /v1/port-forward/certificates */
export interface UserCertificate {
  /** `user:NAME` */
  readonly identity: string;
  readonly certificatePem: string;
  /** From now. Agents then end the certificate's connections. */
  readonly lifetimeMs: number;
  /** False if the login ends with it, so that a later certificate would last no longer. */
  readonly isRenewable: boolean;
}

/** GET /v1/port-forward/endpoints?service=NAME&namespace=NAME&port=NUMBER */
export interface ForwardedService {
  /** The canonical host. */
  readonly service: string;
  /** The port is declared as TLS or HTTPS. */
  readonly isTls: boolean;
  /** Trust anchors. */
  readonly trustBundle: readonly string[];
  /** Never empty. Ready endpoints come first. */
  readonly endpoints: readonly ForwardedEndpoint[];
}

export interface ForwardedEndpoint {
  readonly host: string;
  /** The SNI by which a gateway forwards to it. */
  readonly serverName: string;
  /** The SPIFFE ID that it must prove. */
  readonly identity: string;
  /** The start of its certificate's serial number, which no revoked certificate has. */
  readonly grantId: string;
  /** Never empty. Drained gateways come last. */
  readonly gateways: readonly GatewayAddress[];
}
