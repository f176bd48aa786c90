// Ed25519 signatures (RFC 8032) of the servers' revocation key. The key is independent of the CA, so
// a signature outlives certificates and roots. The first word of a statement names its purpose.

/** Loaded on first use, to keep it out of startup. */
const crypto = () => process.getBuiltinModule("node:crypto");

export interface StatementSigner {
  /** In base64url, like the signatures. */
  readonly publicKey: string;
  /** Deterministic, so all servers produce the same signature. */
  sign(statement: string): string;
}

/** Returns PKCS#8 PEM. */
export const createStatementKey = (): string =>
  String(
    crypto().generateKeyPairSync("ed25519").privateKey.export({ format: "pem", type: "pkcs8" }),
  );

export function openStatementKey(keyPem: string): StatementSigner {
  const key = crypto().createPrivateKey(keyPem);
  return {
    publicKey: crypto().createPublicKey(keyPem).export({ format: "jwk" }).x ?? "",
    sign: (statement) => crypto().sign(null, Buffer.from(statement), key).toString("base64url"),
  };
}

/** Accepts only the canonical encoding, so that a statement has one valid signature text. */
export function isStatementSigned(publicKey: string, statement: string, text: string): boolean {
  const signature = Buffer.from(text, "base64url");
  if (publicKey === "" || signature.length !== 64 || signature.toString("base64url") !== text)
    return false;
  const jwk = { kty: "OKP", crv: "Ed25519", x: publicKey };
  const key = crypto().createPublicKey({ key: jwk, format: "jwk" });
  return crypto().verify(null, Buffer.from(statement), key, signature);
}
