// Settings for terminating the TLS of external clients at a gateway, and details of the resulting
// session.

export interface TlsSettings {
  /** The first one that the client supports is presented. */
  readonly credentials: readonly Credential[];
  /** Absent: no client certificate is requested. */
  readonly clients?: ClientCertSettings | undefined;
  readonly minVersion: TlsVersion;
  readonly maxVersion: TlsVersion;
  /** OpenSSL names of ciphers for TLS 1.2 and older. Absent: ECDHE with AEAD. */
  readonly ciphers?: readonly string[] | undefined;
  readonly alpn: readonly string[];
}
export type TlsVersion = "TLSv1" | "TLSv1.1" | "TLSv1.2" | "TLSv1.3";

/**
 * A certificate chain with its key: file paths, or the name of a credential stored on the host
 * (agent/os/tls/tls-files.ts).
 */
export type Credential =
  | { readonly certificateFile: string; readonly keyFile: string }
  | { readonly name: string };

/** The credential in which Istio looks for client CAs if the credential itself has none. */
export const caCredentialOf = (credential: string): string => `${credential}-cacert`;

export interface ClientCertSettings {
  readonly isRequired: boolean;
  /** The trusted client CAs: a file, or the CAs stored with the named credentials. */
  readonly trustedCas:
    | { readonly file: string }
    | { readonly name: string; readonly others?: readonly string[] | undefined };
  readonly crlFile?: string | undefined;
  /** Subject alternative names. The certificate must have at least one of them. */
  readonly names?: readonly string[] | undefined;
  /**
   * SHA-256 pins of certificates (hex) and of public keys (base64). The client must match at least
   * one.
   */
  readonly hashes?: readonly string[] | undefined;
  readonly keys?: readonly string[] | undefined;
  readonly skipsVerification?: true | undefined;
}

/** The port and the ClientHello of a client. */
export interface TlsOffer {
  /** The same for all connections to one address and port. */
  readonly destinationKey: string;
  /** The SNI, which selects among several certificates. */
  readonly serverName: string | undefined;
  /** Set if the client offers a session ticket. */
  readonly ticketKeyName?: string | undefined;
}

/** The result of a TLS handshake, as reported by the runtime. */
export interface TlsParameters {
  /** Such as `TLSv1.3`. */
  readonly version: string;
  /** OpenSSL's name. */
  readonly cipher: string;
}

/** Details of a client's TLS session. */
export interface TlsFacts extends TlsParameters {
  /** The client's certificate, if it presented one. */
  readonly certificate?: CertificateFacts | undefined;
}

export interface CertificateFacts {
  /** RFC 2253. */
  readonly issuer: string;
  /** Lower-case hex, like `sha1`. */
  readonly serial: string;
  readonly sha1: string;
  /** Start of the validity period, in wall-clock time. */
  readonly fromMs: number;
  readonly untilMs: number;
}

/** A TLS connection as plug-ins see it. In its strings, one character is one byte. */
export type TlsDetails = {
  readonly version: string;
  readonly cipher: string;
  readonly local: CertificateDetails | undefined;
  readonly peer: CertificateDetails | undefined;
  /** The issuer of a validated `peer`. */
  readonly issuer: CertificateDetails | undefined;
  /** The peer's certificate and its intermediates, as PEM. */
  readonly chainPem: string;
};

export type CertificateDetails = Pick<
  CertificateFacts,
  "issuer" | "serial" | "fromMs" | "untilMs"
> & {
  readonly sha256: string;
  readonly pem: string;
  /** RFC 2253. */
  readonly subject: string;
  readonly commonNames: readonly string[];
  readonly organizations: readonly string[];
  readonly uris: readonly string[];
  readonly dnsNames: readonly string[];
  readonly extensionOids: readonly string[];
};

/** A certificate that a gateway presents. */
export interface ServedCertificate {
  /** DNS names in lower case, and IP addresses. */
  readonly names: readonly string[];
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
}

/** Whether a data thread can use the files of a TlsSettings. */
export type CredentialState =
  /** In the order of the credentials. */
  | { readonly is: "usable"; readonly certificates: readonly ServedCertificate[] }
  | (CredentialFault & {
      /** The other certificates, which clients still get by their SNI. */
      readonly certificates?: readonly ServedCertificate[];
    });

type CredentialFault =
  | { readonly is: "missing"; readonly file: string }
  | { readonly is: "unusable"; readonly reason: string };
