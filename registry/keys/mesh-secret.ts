// The secret that all config servers of a mesh share, and the symmetric keys that derive from it. It
// is independent of the CA, so a server needs no root key to read its store (docs/design/trust.md).
import { hkdfSync, randomBytes } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, renameSync } from "node:fs";
import { dirname, join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { flushSync, writeAtomicSync } from "#agent/io/atomic-file.ts";

export const MESH_SECRET_FILE = "ca/mesh-secret";
/** Exists only during a rotation. */
const NEXT_SECRET_FILE = "ca/mesh-secret.new";
const KEY_BYTES = 32;
const RESTORE_HINT = "restore it from your backup, or copy it from another server of the mesh";

/** Each key has 32 bytes and one purpose. */
export interface MeshKeys {
  /** Authenticates the state in Consul, which others can write to. */
  readonly store: Uint8Array;
  /** Encrypts stored secrets (secret-cipher.ts). */
  readonly secrets: Uint8Array;
  /** Authenticates the store positions that agents hand back. */
  readonly receipts: Uint8Array;
  /** A change of this value rotates the gossip key (gossip-keys.ts). */
  readonly gossip: Uint8Array;
}

/**
 * Derives the keys from STATE/ca/mesh-secret by HKDF (RFC 5869). A server's first start creates that
 * file. Throws if it is damaged, if it is missing at a later start, or if a rotation is incomplete.
 */
export function openMeshKeys(stateDir: string): MeshKeys {
  if (existsSync(join(stateDir, NEXT_SECRET_FILE)))
    throw new Error(
      "a rotation of the mesh secret is incomplete: run `meshctl server rotate-secret` again",
    );
  const path = join(stateDir, MESH_SECRET_FILE);
  if (!existsSync(join(stateDir, CA_HASH_FILE))) createIfMissing(path);
  return readKeys(path);
}

/** The files of one rotation, which may continue an interrupted one. */
export class SecretRotation {
  readonly previous: MeshKeys;
  readonly #path: string;
  readonly #nextPath: string;

  /** Throws if no server has run with the directory, or if its secret is missing or damaged. */
  constructor(stateDir: string) {
    if (!existsSync(join(stateDir, CA_HASH_FILE)))
      throw new Error(`${stateDir} has no mesh: run this on a config server, or set --state-dir`);
    this.#path = join(stateDir, MESH_SECRET_FILE);
    this.#nextPath = join(stateDir, NEXT_SECRET_FILE);
    this.previous = readKeys(this.#path);
  }

  get hasBegun(): boolean {
    return existsSync(this.#nextPath);
  }

  /** Returns the new secret's keys. The first call creates it. */
  begin(): MeshKeys {
    createIfMissing(this.#nextPath);
    return readKeys(this.#nextPath);
  }

  /** Replaces the previous secret. */
  commit(): void {
    renameSync(this.#nextPath, this.#path);
    flushSync(dirname(this.#path));
  }
}

function createIfMissing(path: string): void {
  if (existsSync(path)) return;
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  writeAtomicSync(path, `${randomBytes(KEY_BYTES).toString("hex")}\n`);
}

function readKeys(path: string): MeshKeys {
  if (!existsSync(path))
    throw new Error(`${path} is missing, and the stored secrets need it: ${RESTORE_HINT}`);
  const text = readFileSync(path, "utf8").trim();
  if (!/^[0-9a-f]{64}$/.test(text)) throw new Error(`${path} is damaged: ${RESTORE_HINT}`);
  const secret = Buffer.from(text, "hex");
  const derive = (purpose: keyof MeshKeys): Uint8Array =>
    new Uint8Array(hkdfSync("sha256", secret, "", `ironmesh ${purpose}`, KEY_BYTES));
  return {
    store: derive("store"),
    secrets: derive("secrets"),
    receipts: derive("receipts"),
    gossip: derive("gossip"),
  };
}
