// TLS options for authenticating the config server: TLS 1.3, the trust domain's roots, and the
// server's SPIFFE ID instead of its host name. A reassigned address therefore cannot impersonate
// the server. The check runs inside the handshake, so a rejected server receives neither our data
// nor our certificate.

import { serverIdentity } from "#agent/api/schema/spiffe.ts";
import { isEndorsed } from "#agent/io/trust-anchor.ts";
import { uriIn } from "#agent/pki/pem.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";

/** In PEM. Without a certificate, a host can only join. */
export interface OwnCertificate {
  /** Leaf first. */
  readonly certificates: readonly string[];
  readonly keyPem: string;
}

export interface ServerTlsOptions {
  readonly ca: string[];
  readonly cert?: string;
  readonly key?: string;
  readonly minVersion: "TLSv1.3";
  readonly rejectUnauthorized: true;
  checkServerIdentity(
    host: string,
    certificate: { subjectaltname?: string; valid_to?: string; raw: Uint8Array },
  ): Error | undefined;
}

export function serverTls(trust: TrustRoots, own: OwnCertificate | undefined): ServerTlsOptions {
  const expected = serverIdentity(trust.trustDomain);
  return {
    ca: [...trust.roots],
    ...(own === undefined ? {} : { cert: own.certificates.join(""), key: own.keyPem }),
    minVersion: "TLSv1.3",
    rejectUnauthorized: true,
    checkServerIdentity: (host, certificate) => {
      const presented = uriIn(certificate.subjectaltname ?? "");
      if (presented === expected)
        return isEndorsed(certificate.raw, trust.roots)
          ? undefined
          : new Error(
              `${host} is not the config server: another CA under the mesh's root issued its certificate`,
            );
      return new Error(
        `${host} is not the config server: its certificate is for ${presented ?? "no SPIFFE ID"}, not ${expected}`,
      );
    },
  };
}
