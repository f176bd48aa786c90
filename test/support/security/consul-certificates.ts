// Certificates for Consul and its clients, with the names and usages of `consul tls cert create`.
import { chmodSync } from "node:fs";
import { type OpensslCaOptions, opensslCa } from "./openssl-ca.ts";

/** Issues a certificate from `ca`, a result of opensslCa(). `caFile` has its root. */
export function consulCertificate(ca: string, options: OpensslCaOptions = {}) {
  const directory = opensslCa(ca, ca, {
    ...options,
    extensions: {
      basicConstraints: "critical,CA:FALSE",
      keyUsage: "critical,digitalSignature",
      extendedKeyUsage: "serverAuth,clientAuth",
      subjectAltName: "DNS:server.dc1.consul,DNS:localhost,IP:127.0.0.1",
      ...options.extensions,
    },
  });
  const keyFile = `${directory}/ca-key.pem`;
  chmodSync(keyFile, 0o600);
  return { caFile: `${directory}/root-cert.pem`, certFile: `${directory}/cert-chain.pem`, keyFile };
}
