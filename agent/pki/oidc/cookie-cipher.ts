// Encrypts cookies with AES-256-GCM. Any client can request login cookies without limit, so each
// cookie has its own key, and the bound on random nonces (NIST SP 800-38D 8.3) does not apply.
//
//   base64url(salt | tag | encrypted(secret | 0 | deflate(compressible)))
import { createCipheriv, createDecipheriv, createHash, createHmac, randomBytes } from "node:crypto";
import { deflateRawSync, inflateRawSync } from "node:zlib";

const ALGORITHM = "aes-256-gcm";
const SALT_BYTES = 24;
const TAG_BYTES = 16;
const NONCE = new Uint8Array(12);

const deriveKey = (key: string, salt: Uint8Array, context: string): Buffer =>
  createHmac("sha256", key).update(salt).update(context).digest();

export const cookieCipher = {
  /** `secret` has no zero byte. It is not compressed, so the length reveals nothing about its content. */
  seal(key: string, context: string, secret: string, compressible = ""): string {
    const salt = randomBytes(SALT_BYTES);
    const cipher = createCipheriv(ALGORITHM, deriveKey(key, salt, context), NONCE);
    const parts = [cipher.update(`${secret}\0`, "utf8")];
    if (compressible !== "") parts.push(cipher.update(deflateRawSync(compressible)));
    parts.push(cipher.final());
    return Buffer.concat([salt, cipher.getAuthTag(), ...parts]).toString("base64url");
  },

  /** Returns both parts. Undefined: the text was altered, or sealed with another key or context. */
  open(key: string, context: string, sealed: string): readonly [string, string] | undefined {
    const bytes = Buffer.from(sealed, "base64url");
    // Other spellings of one cookie would each take an entry of the session cache.
    if (bytes.length <= SALT_BYTES + TAG_BYTES || bytes.toString("base64url") !== sealed)
      return undefined;
    const derived = deriveKey(key, bytes.subarray(0, SALT_BYTES), context);
    const decipher = createDecipheriv(ALGORITHM, derived, NONCE, { authTagLength: TAG_BYTES });
    decipher.setAuthTag(bytes.subarray(SALT_BYTES, SALT_BYTES + TAG_BYTES));
    const plain = decipher.update(bytes.subarray(SALT_BYTES + TAG_BYTES));
    try {
      decipher.final();
    } catch {
      return undefined;
    }
    const end = plain.indexOf(0);
    const compressed = plain.subarray(end + 1);
    return [
      plain.toString("utf8", 0, end),
      compressed.length === 0 ? "" : inflateRawSync(compressed).toString(),
    ];
  },

  /** In base64url. */
  random: (bytes: number): string => randomBytes(bytes).toString("base64url"),

  /** In base64url, as RFC 7636 4.2 requires for a code challenge. */
  sha256: (text: string): string => createHash("sha256").update(text).digest("base64url"),
};
