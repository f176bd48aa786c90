// On what terms the agent ends the TLS of clients from outside.

/** How the agent ends its clients' TLS. */
export interface TlsSettings {
  /** The first that a client can check is shown. */
  readonly credentials: readonly Credential[];
  /** Absent: clients are asked for no certificate. */
  readonly clients?: ClientCertSettings | undefined;
  readonly minVersion: TlsVersion;
  readonly maxVersion: TlsVersion;
  /** Of TLS 1.2 and older, as OpenSSL names them. Absent: the runtime's. */
  readonly ciphers?: readonly string[] | undefined;
  readonly alpn: readonly string[];
}
export type TlsVersion = "TLSv1" | "TLSv1.1" | "TLSv1.2" | "TLSv1.3";

/** A certificate chain with its key: files by their paths, or what the host keeps under a name (agent/os/tls/tls-files.ts). */
export type Credential =
  | { readonly certificateFile: string; readonly keyFile: string }
  | { readonly name: string };

/** Where Istio looks for authorities of clients that a credential itself does not have. */
export const caCredentialOf = (credential: string): string => `${credential}-cacert`;

export interface ClientCertSettings {
  readonly isRequired: boolean;
  /** Whose certificates are believed: a file, or what lies beside the credentials of these names. */
  readonly trustedCas:
    | { readonly file: string }
    | { readonly name: string; readonly others?: readonly string[] | undefined };
  readonly crlFile?: string | undefined;
  /** Alternative names; some must be the certificate's. */
  readonly names?: readonly string[] | undefined;
  /** SHA-256 of certificates, in hexadecimal digits, and of their public keys, in base64. Some must be the client's. */
  readonly hashes?: readonly string[] | undefined;
  readonly keys?: readonly string[] | undefined;
  readonly skipsVerification?: true | undefined;
}

/** What a client's TLS came to, as the runtime knows it. */
export interface TlsFacts {
  /** Such as `TLSv1.3`. */
  readonly version: string;
  /** OpenSSL's name. */
  readonly cipher: string;
  /** Its client's. Absent: it showed none. */
  readonly certificate?: CertificateFacts | undefined;
}

export interface CertificateFacts {
  /** RFC 2253. */
  readonly issuer: string;
  /** Hexadecimal digits in lower case, as the next one. */
  readonly serial: string;
  readonly sha1: string;
  /** Of the wall clock. */
  readonly fromMs: number;
  readonly untilMs: number;
}
