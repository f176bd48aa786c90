// The view of a request and its client that policies and routing evaluate.
import type { EndUser } from "./end-user.ts";

/** The request attributes that policies can read. The proxy decodes each one lazily. */
export interface RequestView {
  readonly method: string;
  /** Normalised path with query, as it will be forwarded. */
  readonly path: string;
  /** Host or :authority as sent. */
  readonly authority: string;
  readonly scheme: string;
  /**
   * The end user of the verified token. Undefined: the request has no token, or no
   * RequestAuthentication applies.
   */
  readonly user?: EndUser | undefined;
  /** Names of the headers that filters added. */
  readonly addedNames?: readonly string[] | undefined;
  /** Values of a repeated field joined with "," (RFC 9110 5.3); undefined when absent. */
  header(lowerCaseName: string): string | undefined;
}

/** The authenticated peer of the connection. */
export interface Caller {
  /** SPIFFE ID from mTLS; undefined for plaintext. */
  readonly identity: string | undefined;
  readonly address: string;
}
