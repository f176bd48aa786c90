// Puts the certificates of a file into the order of a TLS handshake (RFC 8446 4.4.2). It compares
// only names, and verifies no signature.

/** The part of node:crypto's X509Certificate that decides the order. */
interface Certificate {
  readonly subject: string | undefined;
  readonly issuer: string | undefined;
  readonly ca: boolean;
  readonly fingerprint256: string;
}

/**
 * Returns each certificate once: the leaf, then its issuers, then any others. A chain that is in
 * order stays as it is.
 */
export function inChainOrder<C extends Certificate>(given: readonly C[]): C[] {
  const rest = [...new Map(given.map((one) => [one.fingerprint256, one])).values()];
  const issuers = new Set(
    rest.flatMap(({ subject, issuer }) => (subject === issuer ? [] : (issuer ?? ""))),
  );
  const ends = rest.filter(({ subject }) => !issuers.has(subject ?? ""));
  const chain: C[] = [];
  let next = ends.find(({ ca }) => !ca) ?? ends[0];
  while (next !== undefined) {
    const { issuer } = next;
    chain.push(...rest.splice(rest.indexOf(next), 1));
    next = rest.find(({ subject }) => subject === issuer);
  }
  return [...chain, ...rest];
}
