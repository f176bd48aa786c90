// The features of CA certificates that Bun accepts and Deno's TLS library (rustls-webpki) rejects.
// test/differential/certificate-chains.test.ts compares this list with real handshakes.
import { AsnConvert } from "@peculiar/asn1-schema";
import { id_ce_certificatePolicies, NameConstraints } from "@peculiar/asn1-x509";
import { certificateOf } from "./certificate-cache.ts";
import { NAME_CONSTRAINTS_OID } from "./name-constraints.ts";

/**
 * Names the first such feature in the PEM certificates of a path, such as "URI name constraints".
 */
export function unsupportedByDeno(pems: readonly string[]): string | undefined {
  try {
    return pems.map(unsupportedIn).find(Boolean);
  } catch {
    return undefined; // Verification reports a malformed certificate.
  }
}

function unsupportedIn(pem: string): string | undefined {
  const certificate = certificateOf(pem);
  const isRoot = certificate.subject === certificate.issuer;
  if (!isRoot && certificate.getExtension(id_ce_certificatePolicies)?.critical)
    return "critical certificate policies";
  const extension = certificate.getExtension(NAME_CONSTRAINTS_OID);
  if (extension === null) return undefined;
  const { permittedSubtrees = [], excludedSubtrees = [] } = AsnConvert.parse(
    extension.value,
    NameConstraints,
  );
  const bases = [...permittedSubtrees, ...excludedSubtrees].map(({ base }) => base);
  if (bases.some((base) => base.uniformResourceIdentifier !== undefined))
    return "URI name constraints";
  return bases.some((base) => base.directoryName) ? "directory name constraints" : undefined;
}
