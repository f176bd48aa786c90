// The cryptography behind a script's importPublicKey() and verifySignature().
import { unlessThrown } from "#agent/base/errors.ts";
import type { PluginDeps } from "#agent/plugin/deps.ts";

/** Enough for RSA with 8,192 bits. It bounds a verification, which nothing can interrupt. */
const KEY_BYTES_MAX = 1_100;

export const importPublicKey: PluginDeps["importPublicKey"] = (der) => {
  if (der.length > KEY_BYTES_MAX) return undefined;
  const { createPublicKey, verify } = process.getBuiltinModule("node:crypto");
  // A client can supply the key and the signature.
  const key = unlessThrown(() =>
    createPublicKey({ key: Buffer.from(der), format: "der", type: "spki" }),
  );
  if (key?.asymmetricKeyType !== "rsa" && key?.asymmetricKeyType !== "ec") return undefined;
  return (hash, signature, data) => unlessThrown(() => verify(hash, data, key, signature)) === true;
};
