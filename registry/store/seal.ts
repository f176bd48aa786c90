// Authenticates data in an external store with an HMAC-SHA256 over the KV key and the text. Only
// the mesh's servers have the HMAC key. So an attacker with write access to Consul can destroy or
// roll back data, but cannot forge a host, token or policy.
import { createHmac, timingSafeEqual } from "node:crypto";

const SEAL_CHARS = 64;

export class Sealer {
  readonly #key: Uint8Array;

  /** `key`: 32 bytes, the same for all servers of a mesh. */
  constructor(key: Uint8Array) {
    this.#key = key;
  }

  /**
   * Prefixes the text with its MAC. The MAC covers `kvKey`, so that a sealed text cannot be moved
   * to another key.
   */
  seal(kvKey: string, text: string): string {
    return `${this.#mac(kvKey, text).toString("hex")} ${text}`;
  }

  /**
   * Returns the text. Undefined: it was not sealed by this mesh's servers, or was sealed for
   * another key.
   */
  open(kvKey: string, sealed: string): string | undefined {
    const text = sealed.slice(SEAL_CHARS + 1);
    const claimed = Buffer.from(sealed.slice(0, SEAL_CHARS), "hex");
    const mac = this.#mac(kvKey, text);
    return claimed.length === mac.length && timingSafeEqual(claimed, mac) ? text : undefined;
  }

  #mac(kvKey: string, text: string): Buffer {
    return createHmac("sha256", this.#key).update(`${kvKey}\n`).update(text).digest();
  }
}
