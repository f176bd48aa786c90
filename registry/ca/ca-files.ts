// Stores the CA's certificates and keys in STATE/ca (mode 0700). Each file has mode 0600 and is
// written atomically. Certificates and their key share one file, so they always match. A read
// returns undefined if the file does not exist, and throws if it is damaged.

import { createPrivateKey } from "node:crypto";
import { existsSync, mkdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { codeOf } from "#agent/base/errors.ts";
import { flushSync, writeAtomicSync } from "#agent/io/atomic-file.ts";
import { readStateFile } from "#agent/io/read-state-file.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { createStatementKey } from "#agent/pki/signed-statement.ts";
import { MESH_SECRET_FILE } from "#registry/keys/mesh-secret.ts";
import { anchorOf, type Intermediate } from "./ca-chain.ts";

export interface Root {
  readonly certificatePem: string;
  /** PKCS#8. Absent: the key is offline, or the root is the operator's. */
  readonly keyPem?: string | undefined;
}

/** A root and an intermediate under it. */
export interface Ca {
  readonly root: Root;
  readonly intermediate: Intermediate;
}

/** A CA that the mesh has adopted. Each root gets its own endorsement key (ADR 135). */
export interface MeshCa extends Ca {
  /** Ed25519, PKCS#8. */
  readonly endorsementKeyPem: string;
}

export const anchorOfCa = ({ root, endorsementKeyPem }: MeshCa): string =>
  anchorOf(root.certificatePem, endorsementKeyPem);

/** Operators hand out files named root.pem, and this one can contain the key. */
const ROOT = "ca/root-private.pem";
const INTERMEDIATE = "ca/intermediate.pem";
const ENDORSEMENT_KEY = "ca/endorsement-key.pem";
const CSR_KEY = "ca/csr-key.pem";
const TRUST_DOMAIN = "ca/trust-domain";
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n?/g;
const KEY = /-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----\n?/;

const textOf = ({
  certificatePem,
  issuers = [],
  keyPem = "",
}: Root & Pick<Intermediate, "issuers">): string => [certificatePem, ...issuers, keyPem].join("");

function isEd25519(keyPem: string): boolean {
  try {
    return createPrivateKey(keyPem).asymmetricKeyType === "ed25519";
  } catch {
    return false;
  }
}

class DamagedFileError extends Error {}

export class CaFiles {
  readonly #stateDir: string;
  readonly #files: StateFiles | undefined;

  /** With `files`, a failed write of the intermediate is retried instead of thrown. */
  constructor(stateDir: string, files?: StateFiles) {
    this.#stateDir = stateDir;
    this.#files = files;
  }

  readRoot(): Root | undefined {
    return this.#readPem(ROOT);
  }

  /** A root must be on disk before its first use, because a lost one cannot be replaced. */
  writeRoot({ certificatePem, keyPem = "" }: Root): void {
    this.#write(ROOT, certificatePem + keyPem);
  }

  /** Whether other files show that the state directory has had a root. */
  get hasHadRoot(): boolean {
    return [INTERMEDIATE, CA_HASH_FILE].some((path) => this.#read(path) !== undefined);
  }

  /** Whether a server has started with this CA, here or before the directory was copied. */
  get isInUse(): boolean {
    return [MESH_SECRET_FILE, CA_HASH_FILE].some((path) => existsSync(join(this.#stateDir, path)));
  }

  /** The SHA-256 of the mesh's trust anchor, even if the root's file is lost. */
  readCaSha256(): string | undefined {
    const root = this.readRoot();
    return root
      ? sha256OfAnchor(anchorOf(root.certificatePem, this.readEndorsementKey()))
      : this.#read(CA_HASH_FILE)?.trim();
  }

  readEndorsementKey(): string | undefined {
    const keyPem = this.#read(ENDORSEMENT_KEY);
    if (keyPem === undefined || isEd25519(keyPem)) return keyPem;
    throw this.#damaged(ENDORSEMENT_KEY);
  }

  /** Creates the key at a mesh's first start. Throws if it is missing at a later start. */
  openEndorsementKey(): string {
    const stored = this.readEndorsementKey();
    if (stored !== undefined) return stored;
    if (this.isInUse)
      throw new Error(
        `${join(this.#stateDir, ENDORSEMENT_KEY)} is missing, and no host would trust a new key: restore it from your backup, or copy it from another server of the mesh`,
      );
    const keyPem = createStatementKey();
    this.#write(ENDORSEMENT_KEY, keyPem);
    return keyPem;
  }

  readIntermediate(): Intermediate | undefined {
    const found = this.#readPem(INTERMEDIATE);
    if (found === undefined) return undefined;
    if (found.keyPem === undefined) throw this.#damaged(INTERMEDIATE);
    return { ...found, keyPem: found.keyPem };
  }

  /** Returns undefined for a damaged file too, so that an import can replace it. */
  readIntermediateIfIntact(): Intermediate | undefined {
    try {
      return this.readIntermediate();
    } catch (cause) {
      if (cause instanceof DamagedFileError) return undefined;
      throw cause;
    }
  }

  /** Without `files`, the write is synchronous. */
  async writeIntermediate(intermediate: Intermediate): Promise<void> {
    const text = textOf(intermediate);
    if (this.#files === undefined) this.#write(INTERMEDIATE, text);
    else await this.#files.store(INTERMEDIATE, text);
  }

  /** Replaces all three files or none. The last draft commits: see finishReplacement(). */
  async replace({ root, intermediate, endorsementKeyPem }: MeshCa): Promise<void> {
    this.#write(`${ENDORSEMENT_KEY}.next`, endorsementKeyPem);
    this.#write(`${ROOT}.next`, textOf(root));
    this.#write(`${INTERMEDIATE}.next`, textOf(intermediate));
    this.finishReplacement();
    await this.writeIntermediate(intermediate); // supersedes a write that waits for the disk
    if (this.readCsrKey() === intermediate.keyPem) this.removeCsrKey();
  }

  /** Completes a replace() that a crash has interrupted. */
  finishReplacement(): void {
    if (!existsSync(join(this.#stateDir, `${INTERMEDIATE}.next`))) return;
    for (const path of [ENDORSEMENT_KEY, ROOT, INTERMEDIATE].map((name) =>
      join(this.#stateDir, name),
    )) {
      if (existsSync(`${path}.next`)) renameSync(`${path}.next`, path);
      flushSync(join(this.#stateDir, "ca"));
    }
  }

  /** The key of `meshctl ca csr`, until its certificate is imported. */
  readCsrKey(): string | undefined {
    return this.#read(CSR_KEY);
  }

  writeCsrKey(keyPem: string): void {
    this.#write(CSR_KEY, keyPem);
  }

  removeCsrKey(): void {
    rmSync(join(this.#stateDir, CSR_KEY), { force: true });
  }

  /** Throws if the stored trust domain differs from `expected`. */
  readTrustDomain(expected: string | undefined): string | undefined {
    const known = this.#read(TRUST_DOMAIN)?.trim();
    if (known === undefined || known === (expected ?? known)) return known;
    throw new Error(
      `the state directory belongs to trust domain ${known}, not ${expected}: use --trust-domain ${known}, or another --state-dir`,
    );
  }

  writeTrustDomain(trustDomain: string): void {
    this.#write(TRUST_DOMAIN, `${trustDomain}\n`);
  }

  #readPem(path: string) {
    const text = this.#read(path);
    if (text === undefined) return undefined;
    const [certificatePem, ...issuers] = text.match(CERTIFICATE) ?? [];
    const rest = text.replace(CERTIFICATE, "").replace(KEY, "").trim();
    if (certificatePem === undefined || rest !== "") throw this.#damaged(path);
    return { certificatePem, issuers, keyPem: KEY.exec(text)?.[0] };
  }

  #read(path: string): string | undefined {
    try {
      return this.#files?.readSync(path) ?? readStateFile(join(this.#stateDir, path));
    } catch (cause) {
      if (codeOf(cause) === "ENOENT") return undefined;
      if (codeOf(cause) === "ELOOP")
        throw new Error(`${join(this.#stateDir, path)} is a symlink: replace it by a regular file`);
      throw cause;
    }
  }

  #write(path: string, text: string): void {
    mkdirSync(join(this.#stateDir, "ca"), { recursive: true, mode: 0o700 });
    writeAtomicSync(join(this.#stateDir, path), text);
  }

  #damaged(path: string): Error {
    return new DamagedFileError(
      `${join(this.#stateDir, path)} is damaged: restore it from your backup`,
    );
  }
}
