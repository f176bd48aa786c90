// Stores keys and certificates under STATE/identities. Each identity is one file (mode 0600), so
// key and certificate always match. A corrupt file is logged and skipped, and its certificate is
// requested again.
import { join } from "node:path";
import { parseSpiffeId } from "#agent/api/schema/spiffe.ts";
import type { Log } from "#agent/base/log.ts";
import { readIfExists, removeDrafts, writeDurably } from "#agent/io/atomic-file.ts";
import type { StateFiles } from "#agent/io/state-files.ts";

export interface IssuedIdentity {
  readonly identity: string;
  /** PEM, leaf first. */
  readonly certificates: readonly string[];
  /** PKCS#8 in PEM. Generated on this host, and never leaves it. */
  readonly keyPem: string;
  /** When the certificate was received, by this host's wall clock. */
  readonly issuedAtMs: number;
  readonly notBeforeMs: number;
  readonly notAfterMs: number;
  /** Outlasts the entry in the revocation list, because local connections check no expiry. */
  readonly isRevoked?: true;
}

export interface StoredIdentity extends IssuedIdentity {
  /** The certificate that was in use before, for the case that a wrong clock dated this one. */
  readonly previous?: IssuedIdentity | undefined;
}

export interface IdentityFiles {
  load(): Promise<readonly StoredIdentity[]>;
  /** Does not wait for the disk. See StateFiles. */
  write(issued: StoredIdentity): void;
  remove(identity: string): void;
}

export const IDENTITIES_DIRECTORY = "identities";
/** The key of the host's first certificate. The server recorded its public key at the join. */
export const JOIN_KEY_FILE = `${IDENTITIES_DIRECTORY}/join-key.pem`;
const FILE_BYTES_MAX = 131_072;

export class DiskIdentityFiles implements IdentityFiles {
  readonly #files: StateFiles;
  readonly #log: Log;

  constructor(deps: { files: StateFiles; log: Log }) {
    this.#files = deps.files;
    this.#log = deps.log;
  }

  async load(): Promise<readonly StoredIdentity[]> {
    // A read-only file system must not prevent the start.
    await removeDrafts(join(this.#files.directory, IDENTITIES_DIRECTORY)).catch(() => undefined);
    const found: StoredIdentity[] = [];
    for (const name of await this.#files.names(IDENTITIES_DIRECTORY)) {
      const path = `${IDENTITIES_DIRECTORY}/${name}`;
      if (!name.endsWith(".json") || !this.#files.has(path)) continue;
      const issued = parseIdentity(await this.#files.read(path, FILE_BYTES_MAX));
      if (issued !== undefined && identityPath(issued.identity) === path) found.push(issued);
      else
        this.#log.error("stored identity is corrupt; requesting a new certificate", { file: name });
    }
    return found;
  }

  write(issued: StoredIdentity): void {
    void this.#files.store(identityPath(issued.identity), textOf(issued));
  }

  remove(identity: string): void {
    void this.#files.store(identityPath(identity), undefined);
  }
}

/** For a join, which must fail if it cannot write. */
export const writeIdentity = (stateDir: string, issued: IssuedIdentity): Promise<void> =>
  writeDurably(join(stateDir, identityPath(issued.identity)), textOf(issued));

/** The expiry of the certificate on the disk. Undefined if there is no readable one. */
export async function readStoredExpiry(
  stateDir: string,
  identity: string,
): Promise<number | undefined> {
  const path = join(stateDir, identityPath(identity));
  return parseIdentity(await readIfExists(path, FILE_BYTES_MAX).catch(() => undefined))?.notAfterMs;
}

const textOf = (issued: IssuedIdentity): string => `${JSON.stringify(issued)}\n`;

function parseIdentity(text: string | undefined): StoredIdentity | undefined {
  try {
    const value = JSON.parse(text ?? "") as { readonly previous?: unknown };
    const [current, previous] = [checked(value), checked(value.previous)];
    return current && previous?.identity === current.identity ? { ...current, previous } : current;
  } catch {
    return undefined;
  }
}

/**
 * The path within the state directory. It is unambiguous and safe, because neither part of the name
 * can contain a slash or `@` (see parseSpiffeId).
 */
export function identityPath(identity: string): string {
  const id = parseSpiffeId(identity);
  if (!id.ok) throw new Error(`not an identity: ${id.error}`);
  return `${IDENTITIES_DIRECTORY}/${id.value.namespace}@${id.value.serviceAccount}.json`;
}

function checked(value: unknown): IssuedIdentity | undefined {
  const { identity, certificates, keyPem, issuedAtMs, notBeforeMs, notAfterMs, isRevoked } =
    (value ?? {}) as {
      [name: string]: unknown;
    };
  if (typeof identity !== "string" || !parseSpiffeId(identity).ok || typeof keyPem !== "string")
    return undefined;
  if (!Array.isArray(certificates) || !certificates.every((pem) => typeof pem === "string"))
    return undefined;
  if (typeof issuedAtMs !== "number" || typeof notAfterMs !== "number") return undefined;
  if (typeof notBeforeMs !== "number") return undefined;
  const issued = { identity, certificates, keyPem, issuedAtMs, notBeforeMs, notAfterMs };
  return isRevoked === true ? { ...issued, isRevoked } : issued;
}
