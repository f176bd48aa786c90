// Signs and opens checkpoints: https://c2sp.org/tlog-checkpoint in a https://c2sp.org/signed-note
// with Ed25519. A checkpoint travels as an audit record, so that it reaches every sink.
import { createHash, createPublicKey, type KeyObject, sign, verify } from "node:crypto";
import {
  type AuditLogName,
  type AuditRecord,
  isAuditLog,
  type TreeState,
} from "#agent/api/operator/audit.ts";
import { isTreeState, rootHash } from "./tree.ts";

const ED25519 = 1;
/** `NAME+ID+KEY` */
const VERIFIER_KEY = /^([^\s+]+)\+[0-9a-f]{8}\+([A-Za-z0-9+/]{44})$/;

export interface Checkpoint {
  readonly log: AuditLogName;
  readonly tree: TreeState;
  /** The verifier key, in the format of Go's sumdb/note. */
  readonly key: string;
  /** The signed note. */
  readonly note: string;
}

export interface CheckpointSigner {
  /** A log's origin is `ORIGIN/LOG`, which is also the key's name. It has no space or plus sign. */
  readonly origin: string;
  /** Ed25519. */
  readonly privateKey: KeyObject;
}

export function signCheckpoint(
  { origin, privateKey }: CheckpointSigner,
  log: AuditLogName,
  tree: TreeState,
  wallMs: number,
): AuditRecord {
  const name = `${origin}/${log}`;
  const der = createPublicKey(privateKey).export({ format: "der", type: "spki" });
  const key = Buffer.concat([Buffer.of(ED25519), der.subarray(-32)]);
  const signature = sign(null, Buffer.from(bodyOf(name, tree)), privateKey);
  return {
    id: `checkpoint/${log}/${tree.size}/${rootHash(tree).slice(0, 12)}`,
    source: "server",
    time: new Date(wallMs).toISOString(),
    event: "checkpoint",
    user: "server/audit",
    action: `sign the log ${log} at ${tree.size} records`,
    log,
    details: { ...encode(name, key, tree, signature), subtrees: tree.subtrees },
  };
}

/**
 * Undefined: the record is malformed, or its own key did not sign it. The caller decides whether to
 * trust that key.
 */
export function openCheckpoint({ log, details }: AuditRecord): Checkpoint | undefined {
  const { note, key, subtrees } = details ?? {};
  if (typeof note !== "string" || typeof key !== "string" || !Array.isArray(subtrees))
    return undefined;
  const [, name = "", keyText = ""] = VERIFIER_KEY.exec(key) ?? [];
  const tree = { size: Number(note.split("\n")[1]), subtrees: subtrees.map(String) };
  const keyBytes = Buffer.from(keyText, "base64");
  if (!isAuditLog(log) || !name.endsWith(`/${log}`) || keyBytes[0] !== ED25519) return undefined;
  const signature = Buffer.from(note.slice(note.lastIndexOf(" ")).trim(), "base64").subarray(4);
  if (!isTreeState(tree) || signature.length !== 64) return undefined;
  // Only the canonical encoding is valid. That also binds the subtrees to the signed root.
  const canonical = encode(name, keyBytes, tree, signature);
  if (canonical.note !== note || canonical.key !== key) return undefined;
  const jwk = { kty: "OKP", crv: "Ed25519", x: keyBytes.subarray(1).toString("base64url") };
  const publicKey = createPublicKey({ format: "jwk", key: jwk });
  const isSigned = verify(null, Buffer.from(bodyOf(name, tree)), publicKey, signature);
  return isSigned ? { log, tree, key, note } : undefined;
}

const bodyOf = (name: string, tree: TreeState): string =>
  `${name}\n${tree.size}\n${rootHash(tree)}\n`;

function encode(name: string, key: Buffer, tree: TreeState, signature: Buffer) {
  const id = createHash("sha256").update(`${name}\n`).update(key).digest().subarray(0, 4);
  const signed = Buffer.concat([id, signature]).toString("base64");
  return {
    note: `${bodyOf(name, tree)}\n\u2014 ${name} ${signed}\n`,
    key: `${name}+${id.toString("hex")}+${key.toString("base64")}`,
  };
}
