// Certificates of gateways that the config server keeps: as operators give them to it, and as it gives them to the hosts that need them.

/** In `speaks` of an agent's hello: it keeps credentials that the server sends. */
export const SPEAKS_CREDENTIALS = "credentials";
/** What a Gateway's `credentialName` may be; also the name of a directory. */
export const CREDENTIAL_NAME = /^[a-z0-9][a-z0-9.-]{0,252}$/;
export const CREDENTIALS_MAX = 1_000;
/** Of each of its parts. */
export const CREDENTIAL_PART_CHARS_MAX = 131_072;
/** Operators are warned this long before a certificate ends. */
export const EXPIRES_SOON_MS = 14 * 86_400_000;

/** What a host keeps under the name. PEM. */
export interface HostCredential {
  readonly name: string;
  /** Private key, then the chain, in one text: so they are replaced together. */
  readonly pair?: string | undefined;
  /** Authorities of clients. */
  readonly authorities?: string | undefined;
}

/** An authority asks for http://HOST/.well-known/acme-challenge/TOKEN before it gives a certificate (RFC 8555 8.3). */
export interface AcmeChallenge {
  readonly token: string;
  readonly answer: string;
}

/** POST /v1/credentials/:name/order: the server gets the certificate by ACME, and renews it. */
export interface OrderRequest {
  /** Absent: those of the Gateways that name the credential. */
  readonly hosts?: readonly string[] | undefined;
  /** URL of the authority's directory; default LETS_ENCRYPT. */
  readonly directory?: string | undefined;
  /** PEM roots of that URL, where browsers do not know them. */
  readonly roots?: string | undefined;
  readonly email?: string | undefined;
  readonly agreesToTerms: boolean;
}
export const LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory";

/** PUT /v1/credentials/:name. PEM. Replaces what is there. */
export interface CredentialRequest {
  /** The server's certificate, then those above it. */
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  readonly authorities?: string | undefined;
}
export interface CredentialResponse {
  readonly credential: CredentialView;
  readonly isNew: boolean;
  /** What clients may stumble over. */
  readonly warnings: readonly string[];
}

/** GET /v1/credentials. Nothing here is secret. */
export interface CredentialsResponse {
  readonly credentials: readonly CredentialView[];
}
export interface CredentialView {
  readonly name: string;
  /** Absent: it has authorities only. */
  readonly certificate?: CertificateView | undefined;
  readonly hasAuthorities: boolean;
  readonly changedAtMs: number;
  readonly changedBy: string;
  /** Absent: operators replace it. */
  readonly order?: {
    /** URL of the authority that gives it. */
    readonly directory: string;
    /** A certificate for other hosts, or a newer one, is on its way. */
    readonly isDue?: true;
    /** Why the last try failed, and when the next is. */
    readonly problem?: string;
    readonly nextMs?: number;
  };
  /** That have it, or get it when they connect: their agents serve a Gateway that names it. */
  readonly hosts: readonly string[];
}
export interface CertificateView {
  /** Host names and addresses that it is for. */
  readonly names: readonly string[];
  readonly issuer: string;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}
