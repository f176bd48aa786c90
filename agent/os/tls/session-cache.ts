// TLS session cache for dialled mesh connections. The next connection to the same target then needs
// no signature or certificate at either end (docs/design/mesh-protocol.md). A server sees the
// identity that created the session. A session is therefore reused only with the same certificate,
// target and peers. Any change of our certificates or trust bundle clears the cache.

/** About 2 KB each. The least recently stored session is evicted first. */
export const SESSIONS_MAX = 256;

/** DER of the OIDs of name constraints, RSA-PSS and P-521. */
const NEED_FULL_HANDSHAKE = ["0603551d1e", "06092a864886f70d01010a", "06052b81040023"];
const SUBJECT_KEY_IDENTIFIER = "0603551d0e";

/**
 * Whether every peer can verify a resumed session under this CA (PEM). Deno resumes sessions even
 * after its roots have changed, and must then reset a client whose chain it cannot verify again
 * (tls-verdict.ts). test/deno/resumed-chains.test.ts compares both.
 */
export function allowsResumption(caPem: string): boolean {
  const der = Buffer.from(caPem.split("-----")[2] ?? "", "base64");
  const has = (oid: string): boolean => der.includes(oid, 0, "hex");
  return has(SUBJECT_KEY_IDENTIFIER) && !NEED_FULL_HANDSHAKE.some(has);
}
