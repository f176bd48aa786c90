// The trust bundle: the trust anchors of a trust domain. It is replaced as a whole, and
// identified by a hash so that holders can check whether theirs is current.
import { err, ok, type Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { claimedAnchors, rootOf, sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { PEM_BYTES_MAX, readPem } from "./pem.ts";

export const ROOTS_MAX = 16;

/** The plain data, as it is stored and passed to TLS. */
export interface TrustRoots {
  readonly trustDomain: string;
  /** Trust anchors: the PEM of a root and of its endorsement key (agent/io/trust-anchor.ts). */
  readonly roots: readonly string[];
}

export class TrustBundle implements TrustRoots {
  readonly trustDomain: string;
  /** By sha256OfAnchor(). */
  #roots: ReadonlyMap<string, string> = new Map();
  #hash: string | undefined;

  constructor(trustDomain: string) {
    this.trustDomain = trustDomain;
  }

  get roots(): readonly string[] {
    return [...this.#roots.values()];
  }

  /** Hex SHA-256 over the sorted hashes of the roots, so equal sets have equal hashes. */
  get hash(): string {
    this.#hash ??= hashOfRoots([...this.#roots.keys()]);
    return this.#hash;
  }

  /**
   * Replaces all roots or none. Returns true if the set changed. An empty set is rejected, because
   * it would cut the host off permanently.
   */
  replace(roots: readonly string[]): Result<boolean, string> {
    if (roots.length === 0) return err("the trust bundle has no roots");
    if (roots.length > ROOTS_MAX) return err(`a trust bundle has at most ${ROOTS_MAX} roots`);
    const parsed = new Map<string, string>();
    for (const root of roots) {
      const hash = readPem(rootOf(root), "CERTIFICATE") && sha256OfAnchor(root);
      if (hash === undefined)
        return err(`a root is not a PEM certificate of at most ${PEM_BYTES_MAX} bytes`);
      parsed.set(hash, root);
    }
    const before = this.#roots;
    if (parsed.size === before.size && [...parsed.keys()].every((hash) => before.has(hash)))
      return ok(false);
    this.#roots = parsed;
    this.#hash = undefined;
    return ok(true);
  }
}

/**
 * Whether the anchor's root signed the last certificate of a PEM chain, and the leaf names no other
 * endorsement key. It validates nothing else.
 */
export function endsAtRoot(certificates: readonly string[], anchor: string): boolean {
  const [, claimed] = claimedAnchors([certificates[0] ?? "", rootOf(anchor)]);
  if (claimed !== anchor && claimed !== rootOf(anchor)) return false;
  const { X509Certificate } = process.getBuiltinModule("node:crypto");
  try {
    const [last, root] = [
      new X509Certificate(certificates.at(-1) ?? ""),
      new X509Certificate(rootOf(anchor)),
    ];
    return last.issuer === root.subject && last.verify(root.publicKey);
  } catch {
    return false; // a damaged certificate
  }
}

const hashOfRoots = (hashes: readonly string[]): string => sha256Hex([...hashes].sort().join("\n"));
