// Stores the CA's certificates and keys in STATE/ca (mode 0700). Each file has mode 0600 and is
// written atomically.
import {
  closeSync,
  existsSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  writeSync,
} from "node:fs";
import { dirname, join } from "node:path";
import type { CaKeyPair } from "../../agent/pki/x509.ts";

export type CaName = "root" | "intermediate";

export class CaFiles {
  readonly #directory: string;

  constructor(stateDir: string) {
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

  write(name: CaName, ca: CaKeyPair): void {
    writePrivateFile(this.#path(name), ca.certificatePem + ca.keyPem);
  }

  readTrustDomain(): string | undefined {
    const path = join(this.#directory, "trust-domain");
    return existsSync(path) ? readFileSync(path, "utf8").trim() : undefined;
  }

  writeTrustDomain(trustDomain: string): void {
    writePrivateFile(join(this.#directory, "trust-domain"), `${trustDomain}\n`);
  }

  #path(name: CaName): string {
    return join(this.#directory, `${name}.pem`);
  }
}

/** Writes a file atomically with mode 0600, and syncs it to disk before returning. */
export function writePrivateFile(path: string, text: string): void {
  const draft = `${path}.new`;
  const fd = openSync(draft, "w", 0o600);
  try {
    writeSync(fd, text);
    fsyncSync(fd);
  } finally {
    closeSync(fd);
  }
  renameSync(draft, path);
  const directory = openSync(dirname(path), "r");
  try {
    fsyncSync(directory);
  } finally {
    closeSync(directory);
  }
}
