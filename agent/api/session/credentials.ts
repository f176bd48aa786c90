// Types for the gateway certificates that the config server stores: the operator API, and the
// messages to the hosts that need them.

/** Valid values of a Gateway's `credentialName`, which is also used as a directory name. */
export const CREDENTIAL_NAME = /^[a-z0-9][a-z0-9.-]{0,252}$/;
export const CREDENTIALS_MAX = 1_000;
/** Maximum length of each part of a credential. */
export const CREDENTIAL_PART_CHARS_MAX = 131_072;
/** Operators are warned at most this long before a certificate expires. */
export const EXPIRES_SOON_MS = 14 * 86_400_000;

/** A credential as a host stores it, in PEM. */
export interface HostCredential {
  readonly name: string;
  /** The private key followed by the chain, in one string so that both are replaced atomically. */
  readonly pair?: string | undefined;
  /** CA certificates for verifying clients. */
  readonly authorities?: string | undefined;
  /** An OidcCredential as JSON. */
  readonly oidc?: string | undefined;
  /** The server obtains and renews it by ACME. `pair` is absent until the first order succeeds. */
  readonly isOrdered?: true;
}

/**
 * An HTTP-01 challenge. The ACME server fetches http://HOST/.well-known/acme-challenge/TOKEN before
 * it issues a certificate (RFC 8555 8.3).
 */
export interface AcmeChallenge {
  readonly token: string;
  readonly keyAuthorization: string;
}

export const LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory";

/** PUT /v1/secrets/:name, with PEM values. Replaces an existing credential. */
export interface CredentialRequest {
  /** The server's certificate, followed by its chain. */
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  /** For an OIDCAuthentication, instead of a certificate. `authorities` then verify its provider. */
  readonly clientSecret?: string | undefined;
  readonly authorities?: string | undefined;
}
export interface CredentialResponse {
  readonly credential: CredentialView;
  readonly isNew: boolean;
  /** The same client secret and CA certificates were stored already. */
  readonly isUnchanged?: true;
  /** Problems that may make clients reject the certificate. */
  readonly warnings: readonly string[];
}

/** GET /v1/secrets. Nothing here is secret. */
export interface CredentialsResponse {
  readonly credentials: readonly CredentialView[];
}
export interface CredentialView {
  readonly name: string;
  /** Absent: the credential has only CA certificates or a client secret. */
  readonly certificate?: CertificateView | undefined;
  readonly hasAuthorities: boolean;
  readonly hasClientSecret?: true;
  readonly changedAtMs: number;
  readonly changedBy: string;
  /** The ACME order. Absent: operators replace the credential manually. */
  readonly order?: {
    /** URL of the ACME directory. */
    readonly directory: string;
    /** A renewal, or a certificate for changed hosts, is pending. */
    readonly isDue?: true;
    /** Why the last attempt failed, and when the next one starts. */
    readonly problem?: string;
    readonly nextMs?: number;
  };
  /**
   * Hosts that have the credential or receive it when they connect, because they serve a Gateway
   * that references it.
   */
  readonly hosts: readonly string[];
}
export interface CertificateView {
  /** Host names and addresses that the certificate is valid for. */
  readonly names: readonly string[];
  readonly issuer: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}
