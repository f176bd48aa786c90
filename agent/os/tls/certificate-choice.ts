// Selects the certificates that match a client's SNI. An RSA and an ECDSA certificate for the same
// name are both selected, and the handshake chooses between them.
import { unlessThrown } from "#agent/base/errors.ts";
import type { ServedCertificate } from "#agent/base/net/tls-settings.ts";
import { inChainOrder } from "#agent/contracts/certificates/chain-order.ts";
import { readCredentialFile, versionOf } from "./credential-files.ts";
import { namesIn } from "./mesh-certificate.ts";

/** Loaded on first use, to keep it out of startup. */
const crypto = () => process.getBuiltinModule("node:crypto");

interface Known {
  readonly readMs: number;
  /** Lower case. */
  readonly hosts: readonly string[];
}
/** Cache lifetime. Files are read again when the next client connects. */
const KNOWN_FOR_MS = 1_000;
const KNOWN_MAX = 1_024;

export class CertificateChoice<Credential> {
  readonly #known = new Map<string, Known>();
  readonly #fileOf: (credential: Credential) => string;

  constructor(fileOf: (credential: Credential) => string) {
    this.#fileOf = fileOf;
  }

  /**
   * Returns the certificates whose names match most exactly. Returns all of them if none matches or
   * the client sent no SNI.
   */
  among(
    all: readonly Credential[],
    serverName: string | undefined,
    nowMs: number,
  ): readonly Credential[] {
    if (all.length < 2 || serverName === undefined) return all;
    const ranks = all.map((one) =>
      Math.max(0, ...this.#hostsOf(one, nowMs).map((host) => exactness(host, serverName))),
    );
    const best = Math.max(...ranks);
    return all.filter((_, i) => ranks[i] === best);
  }

  /** The results of among() for the first name of each certificate. */
  selections(all: readonly Credential[], nowMs: number): (readonly Credential[])[] {
    const names = new Set(all.flatMap((credential) => this.#hostsOf(credential, nowMs)[0] ?? []));
    return [...names].map((name) => this.among(all, name, nowMs));
  }

  #hostsOf(credential: Credential, nowMs: number): readonly string[] {
    const key = JSON.stringify(credential);
    const known = this.#known.get(key);
    if (known !== undefined && nowMs - known.readMs < KNOWN_FOR_MS) return known.hosts;
    // A file that is being replaced is briefly unreadable, so its previous names are kept.
    const hosts = readHosts(this.#fileOf(credential)) ?? known?.hosts ?? [];
    if (this.#known.size >= KNOWN_MAX) this.#known.clear();
    this.#known.set(key, { readMs: nowMs, hosts });
    return hosts;
  }
}

/** The certificates of a PEM text, leaf first and each once. Throws if one is damaged. */
export function orderedChain(pem: string): string {
  const blocks = pem.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
  // A text that is still being written must not pass as a shorter chain.
  if (blocks.length === 0 || blocks.length !== pem.split("-----BEGIN CERT").length - 1) return pem;
  // The result has no private key, because Deno parses the first block as the certificate.
  return inChainOrder(blocks.map((block) => new (crypto().X509Certificate)(block))).join("");
}

/** Returns undefined if the file cannot be read. TlsFiles reports the reason. */
function readHosts(file: string): readonly string[] | undefined {
  if (versionOf(file) === "none") return undefined; // also has the main thread poll the file
  return unlessThrown(() => describeLeaf(orderedChain(readCredentialFile(file))).names);
}

/** Describes the first certificate of a chain. Throws if it is damaged. */
export function describeLeaf(chain: string): ServedCertificate {
  const leaf = new (crypto().X509Certificate)(chain);
  return {
    names: namesIn(leaf).flatMap(
      (name) => /^(?:DNS|IP Address):(.*)/.exec(name)?.[1]?.toLowerCase() ?? [],
    ),
    notBeforeMs: Date.parse(leaf.validFrom),
    notAfterMs: Date.parse(leaf.validTo),
  };
}

/** Ranks a match; 0 means no match. `*` matches one label (RFC 9525 6.3). */
function exactness(name: string, host: string): number {
  if (name === host) return Number.POSITIVE_INFINITY;
  const isBelow = name.startsWith("*.") && host.slice(host.indexOf(".")) === name.slice(1);
  return isBelow ? name.length : 0;
}
