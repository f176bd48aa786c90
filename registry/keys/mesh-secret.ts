// The secret that all config servers of a mesh share, and the symmetric keys that derive from it. It
// is independent of the CA, so a server needs no root key to read its store (ADR 122).
import { hkdfSync, randomBytes } from "node:crypto";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { CA_HASH_FILE } from "../../agent/api/operator/operator-api.ts";
import { writeAtomicSync } from "../../agent/io/atomic-file.ts";

export const MESH_SECRET_FILE = "ca/mesh-secret";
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
  /** The input of gossipKeys(). */
  readonly gossip: Uint8Array;
}

/**
 * Derives the keys from STATE/ca/mesh-secret by HKDF (RFC 5869). A server's first start creates that
 * file. Throws if it is damaged, or missing at a later start.
 */
export function openMeshKeys(stateDir: string): MeshKeys {
  const secret = openSecret(stateDir);
  const derive = (purpose: keyof MeshKeys): Uint8Array =>
    new Uint8Array(hkdfSync("sha256", secret, "", `ironmesh ${purpose}`, KEY_BYTES));
  return {
    store: derive("store"),
    secrets: derive("secrets"),
    receipts: derive("receipts"),
    gossip: derive("gossip"),
  };
}

function openSecret(stateDir: string): Uint8Array {
  const path = join(stateDir, MESH_SECRET_FILE);
  if (!existsSync(path)) {
    if (existsSync(join(stateDir, CA_HASH_FILE)))
      throw new Error(`${path} is missing, and the stored secrets need it: ${RESTORE_HINT}`);
    mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
    writeAtomicSync(path, `${randomBytes(KEY_BYTES).toString("hex")}\n`);
  }
  const text = readFileSync(path, "utf8").trim();
  if (!/^[0-9a-f]{64}$/.test(text)) throw new Error(`${path} is damaged: ${RESTORE_HINT}`);
  return Buffer.from(text, "hex");
}
