// Stores keys and certificates under STATE/identities. Each identity is one file (mode 0600), so
// key and certificate always match. A corrupt file is logged and skipped, and its certificate is
// requested again.
import { join } from "node:path";
import { parseSpiffeId } from "../../api/schema/spiffe.ts";
import type { Log } from "../../base/log.ts";
import {
  namesIn,
  readIfExists,
  removeDrafts,
  removeDurably,
  writeDurably,
} from "../../io/atomic-file.ts";

export interface IssuedIdentity {
  readonly identity: string;
  /** PEM, leaf first. */
  readonly certificates: readonly string[];
  /** PKCS#8 in PEM. Generated on this host, and never leaves it. */
  readonly keyPem: string;
  /** When the certificate was received, by this host's wall clock. */
  readonly issuedAtMs: number;
  readonly notAfterMs: number;
}

export interface IdentityFiles {
  load(): Promise<readonly IssuedIdentity[]>;
  write(issued: IssuedIdentity): Promise<void>;
  remove(identity: string): Promise<void>;
}

const FILE_BYTES_MAX = 131_072;

export class DiskIdentityFiles implements IdentityFiles {
  readonly #directory: string;
  readonly #log: Log;

  constructor(config: { stateDir: string }, deps: { log: Log }) {
    this.#directory = join(config.stateDir, "identities");
    this.#log = deps.log;
  }

  async load(): Promise<readonly IssuedIdentity[]> {
    await removeDrafts(this.#directory);
    const found: IssuedIdentity[] = [];
    for (const name of await namesIn(this.#directory)) {
      if (!name.endsWith(".json")) continue;
      const issued = await this.#read(join(this.#directory, name));
      if (issued !== undefined && fileOf(issued.identity) === name) found.push(issued);
      else
        this.#log.error("stored identity is corrupt; requesting a new certificate", { file: name });
    }
    return found;
  }

  write(issued: IssuedIdentity): Promise<void> {
    return writeDurably(
      join(this.#directory, fileOf(issued.identity)),
      `${JSON.stringify(issued)}\n`,
    );
  }

  remove(identity: string): Promise<void> {
    return removeDurably(join(this.#directory, fileOf(identity)));
  }

  async #read(path: string): Promise<IssuedIdentity | undefined> {
    const text = (await readIfExists(path, FILE_BYTES_MAX)) ?? "";
    try {
      return checked(JSON.parse(text));
    } catch {
      return undefined; // torn write; load() logs it
    }
  }
}

/**
 * The name is unambiguous and safe, because neither part can contain a slash or `@` (see
 * parseSpiffeId).
 */
function fileOf(identity: string): string {
  const id = parseSpiffeId(identity);
  if (!id.ok) throw new Error(`not an identity: ${id.error}`);
  return `${id.value.namespace}@${id.value.serviceAccount}.json`;
}

function checked(value: unknown): IssuedIdentity | undefined {
  const { identity, certificates, keyPem, issuedAtMs, notAfterMs } = (value ?? {}) as {
    [name: string]: unknown;
  };
  if (typeof identity !== "string" || !parseSpiffeId(identity).ok || typeof keyPem !== "string")
    return undefined;
  if (!Array.isArray(certificates) || !certificates.every((pem) => typeof pem === "string"))
    return undefined;
  if (typeof issuedAtMs !== "number" || typeof notAfterMs !== "number") return undefined;
  return { identity, certificates, keyPem, issuedAtMs, notAfterMs };
}
