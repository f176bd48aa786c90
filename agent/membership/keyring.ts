// Encrypts and decrypts gossip messages: version (1 byte) | nonce (24) | secretbox
// (XSalsa20-Poly1305). The keys are shared by the mesh, so decryption proves that some member wrote
// a message, but not which one. See swim.ts for the consequences.
import nacl from "tweetnacl";

export const KEY_BYTES = nacl.secretbox.keyLength;
/** The current key, the next one, the previous one, and a spare. */
export const KEYS_MAX = 4;
const WIRE_VERSION = 1;
const NONCE_AT = 1;
const BOX_AT = NONCE_AT + nacl.secretbox.nonceLength;
export const SEAL_BYTES = BOX_AT + nacl.secretbox.overheadLength;

export class Keyring {
  #keys: readonly Uint8Array[] = [];
  readonly #randomBytes: (count: number) => Uint8Array;

  /**
   * `randomBytes` generates the nonces, which must never repeat under a key. 24 random bytes are
   * enough for that.
   */
  constructor(keys: readonly Uint8Array[], randomBytes: (count: number) => Uint8Array) {
    this.#randomBytes = randomBytes;
    this.replace(keys);
  }

  /**
   * The first key encrypts, and all keys decrypt. Ignores keys of the wrong length and those beyond
   * KEYS_MAX.
   */
  replace(keys: readonly Uint8Array[]): void {
    this.#keys = keys.filter((key) => key.length === KEY_BYTES).slice(0, KEYS_MAX);
  }

  /** Returns undefined without a key, so nothing is ever sent in plaintext. */
  seal(message: Uint8Array): Uint8Array | undefined {
    const [key] = this.#keys;
    if (key === undefined) return undefined;
    const nonce = this.#randomBytes(nacl.secretbox.nonceLength);
    const box = nacl.secretbox(message, nonce, key);
    const sealed = new Uint8Array(BOX_AT + box.length);
    sealed[0] = WIRE_VERSION;
    sealed.set(nonce, NONCE_AT);
    sealed.set(box, BOX_AT);
    return sealed;
  }

  /** Returns undefined if none of our keys decrypts it, or it has another version. */
  open(sealed: Uint8Array): Uint8Array | undefined {
    if (sealed.length < SEAL_BYTES || sealed[0] !== WIRE_VERSION) return undefined;
    const nonce = sealed.subarray(NONCE_AT, BOX_AT);
    const box = sealed.subarray(BOX_AT);
    for (const key of this.#keys) {
      const message = nacl.secretbox.open(box, nonce, key);
      if (message !== null) return message;
    }
    return undefined;
  }
}
