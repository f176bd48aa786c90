// Stores the CA's certificates and keys in STATE/ca (mode 0700). Each file has mode 0600 and is
// written atomically.

import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { CA_HASH_FILE } from "../../agent/api/operator/operator-api.ts";
import { writeAtomicSync } from "../../agent/io/atomic-file.ts";
import type { StateFiles } from "../../agent/io/state-files.ts";
import type { CaKeyPair } from "../../agent/pki/x509.ts";

export type CaName = "root" | "intermediate";

export class CaFiles {
  readonly #directory: string;
  readonly #files: StateFiles | undefined;

  /** With `files`, a failed write of the intermediate is retried instead of thrown. */
  constructor(stateDir: string, files?: StateFiles) {
    this.#files = files;
    this.#directory = join(stateDir, "ca");
    mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
  }

  /**
   * Certificate and key share one file, so they always match. Undefined: the file does not exist.
   * Throws if it is damaged.
   */
  read(name: CaName): CaKeyPair | undefined {
    const path = this.#path(name);
    if (!existsSync(path)) return undefined;
    const [, certificatePem, keyPem] =
      /^(-----BEGIN CERTIFICATE-----.*-----END CERTIFICATE-----\n)(-----BEGIN PRIVATE KEY-----.*)$/s.exec(
        readFileSync(path, "utf8"),
      ) ?? [];
    if (certificatePem === undefined || keyPem === undefined) {
      throw new Error(`${path} is damaged: restore it from your backup`);
    }
    return { certificatePem, keyPem };
  }

  /** Whether other files show that the state directory has had a root. */
  get hasHadRoot(): boolean {
    return [this.#path("intermediate"), join(this.#directory, "..", CA_HASH_FILE)].some(existsSync);
  }

  /** A root must be on disk before its first use, because a lost one cannot be replaced. */
  async write(name: CaName, ca: CaKeyPair): Promise<void> {
    const text = ca.certificatePem + ca.keyPem;
    if (name === "root" || this.#files === undefined) writeAtomicSync(this.#path(name), text);
    else await this.#files.store(`ca/${name}.pem`, text);
  }

  readTrustDomain(): string | undefined {
    const path = join(this.#directory, "trust-domain");
    return existsSync(path) ? readFileSync(path, "utf8").trim() : undefined;
  }

  writeTrustDomain(trustDomain: string): void {
    writeAtomicSync(join(this.#directory, "trust-domain"), `${trustDomain}\n`);
  }

  #path(name: CaName): string {
    return join(this.#directory, `${name}.pem`);
  }
}
