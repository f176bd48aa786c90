// Of several certificates those for the server name that a client asks for. One of RSA and one of ECDSA for the same name stay together: the handshake
// chooses between them.
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { namesIn } from "./mesh-certificate.ts";

interface Known {
  readonly readMs: number;
  /** Lower case. */
  readonly hosts: readonly string[];
}
/** Files are read again after this, when a client comes. */
const KNOWN_FOR_MS = 1_000;
const KNOWN_MAX = 1_024;

export class CertificateChoice<Credential> {
  readonly #known = new Map<string, Known>();
  readonly #fileOf: (credential: Credential) => string;

  constructor(fileOf: (credential: Credential) => string) {
    this.#fileOf = fileOf;
  }

  /** Those whose names match most exactly; where none does, or the client names no server, all. */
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

  #hostsOf(credential: Credential, nowMs: number): readonly string[] {
    const key = JSON.stringify(credential);
    const known = this.#known.get(key);
    if (known !== undefined && nowMs - known.readMs < KNOWN_FOR_MS) return known.hosts;
    // A file that is being replaced cannot be read for a moment: its earlier names hold.
    const hosts = readHosts(this.#fileOf(credential)) ?? known?.hosts ?? [];
    if (this.#known.size >= KNOWN_MAX) this.#known.clear();
    this.#known.set(key, { readMs: nowMs, hosts });
    return hosts;
  }
}

/** Undefined: it cannot be read. TlsFiles tells why. */
function readHosts(file: string): readonly string[] | undefined {
  try {
    const names = namesIn(new X509Certificate(readFileSync(file)));
    return names.flatMap((name) => (name.startsWith("DNS:") ? name.slice(4).toLowerCase() : []));
  } catch {
    return undefined;
  }
}

/** RFC 9525 6.3: `*` stands for one label. 0: the name is not for that host. */
function exactness(name: string, host: string): number {
  if (name === host) return Number.POSITIVE_INFINITY;
  const isBelow = name.startsWith("*.") && host.slice(host.indexOf(".")) === name.slice(1);
  return isBelow ? name.length : 0;
}
