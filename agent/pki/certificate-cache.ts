// Parses certificates with the X.509 library, which takes milliseconds for each. The same roots
// and intermediates are in almost every chain, so the most recently used results are kept.
import type { X509Certificate } from "@peculiar/x509";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import { CHAIN_LENGTH_MAX } from "./chain-length.ts";
import { readPem } from "./pem.ts";
import { x509 } from "./x509-package.ts";

const parsed = new BoundedMap<string, X509Certificate>(2 * CHAIN_LENGTH_MAX);

/** Verifies nothing. Throws unless `pem` is one certificate with well-formed extensions. */
export function certificateOf(pem: string): X509Certificate {
  const der = readPem(pem, "CERTIFICATE");
  if (der === undefined) throw new Error("the text is not one PEM certificate");
  const key = Buffer.from(der).toString("latin1");
  const certificate = parsed.get(key) ?? new x509.X509Certificate(der);
  // The library parses extensions at their first use. Only a fully parsed certificate is shared.
  certificate.getExtension(x509.BasicConstraintsExtension);
  parsed.set(key, certificate);
  return certificate;
}
