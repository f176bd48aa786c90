// A federated trust domain, as the TLS layer and the data path know it (docs/design/federation.md).

export interface Partner {
  /** Replaces `trustDomain` in the identities that policies and telemetry see. */
  readonly name: string;
  /** The trust domain in its certificates, which may be the mesh's own. */
  readonly trustDomain: string;
  /** PEM. They never enter a TLS context. */
  readonly roots: readonly string[];
  /**
   * This host's label in the partner's server names on the mesh port. Absent: the partner has no
   * agents, and sends mTLS to the app's port.
   */
  readonly label?: string | undefined;
}

/** The SNI names the port, so this authority of a partner's CONNECT carries only a version. */
export const PARTNER_TUNNEL = "partner:1";

/**
 * In an agent's error response, it tells a partner's agent that no app has received the request. Its
 * value is the tunnel's SNI, so a response that an app has relayed from elsewhere does not count.
 */
export const UNPROCESSED_FIELD = "x-ironmesh-unprocessed";
