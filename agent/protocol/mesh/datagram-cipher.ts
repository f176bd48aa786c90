// Encrypts and authenticates the datagrams of one mesh session (docs/design/mesh-protocol.md):
//
//   | key phase, 1 bit | type, 2 bits | counter, 61 bits | AEAD( flow, 4 bytes | payload ) | tag |
//
// Numbers are big endian. The first 8 bytes are the associated data. XORed into the last bytes of
// the direction's salt, they are also the nonce, as in TLS 1.3 (RFC 8446 5.3). The counter
// increases with each datagram and each handshake has its own keys, so no nonce repeats.
import { readWord, writeWord } from "#agent/base/bytes.ts";
import { type Aead, DATAGRAM_BYTES_MAX, TAG_BYTES } from "#agent/base/net/datagrams.ts";
import { ReplayWindow } from "./replay-window.ts";

export const KEY_BYTES = 16;
export const SALT_BYTES = 12;
/** Key material for both directions, the dialler's first. */
export const SESSION_KEY_BYTES = 2 * (KEY_BYTES + SALT_BYTES);
const COUNTER_BYTES = 8;
const FLOW_BYTES = 4;
/** Bytes that sealing adds to a payload. */
export const SEALED_OVERHEAD = COUNTER_BYTES + FLOW_BYTES + TAG_BYTES;
/** Longest payload. */
export const SEALED_PAYLOAD_MAX = DATAGRAM_BYTES_MAX - SEALED_OVERHEAD;

/**
 * RFC 9001 B.1.1: 2^28 datagrams of 2^7 blocks keep AES-GCM's margin of 2^-57. We allow the same
 * number of datagrams, and half as many blocks.
 */
const SEALED_MAX = 2 ** 28;
const BLOCKS_MAX = 2 ** 34;
const BLOCK_BYTES = 16;
/**
 * RFC 9001 B.1.2 allows 2^52 failed decryptions for such lengths. Only an attacker comes near this
 * limit.
 */
const FORGED_MAX = 2 ** 36;

export interface SessionKeys {
  readonly seal: { readonly aead: Aead; readonly salt: Uint8Array };
  readonly open: { readonly aead: Aead; readonly salt: Uint8Array };
}

/** Splits SESSION_KEY_BYTES of key material into a key and a salt for each direction. */
export function sessionKeys(
  keyMaterial: Uint8Array,
  side: "dialler" | "acceptor",
  aead: (key: Uint8Array) => Aead,
): SessionKeys {
  const half = KEY_BYTES + SALT_BYTES;
  const direction = (at: number) => ({
    aead: aead(keyMaterial.slice(at, at + KEY_BYTES)),
    salt: keyMaterial.slice(at + KEY_BYTES, at + half),
  });
  const [seal, open] = side === "dialler" ? [0, half] : [half, 0];
  return { seal: direction(seal), open: direction(open) };
}

export type OpenRefusal = "forged" | "replayed";

/** Alternates with each rekey of a session. */
export type KeyPhase = 0 | 1;
/** The key phase's value in the first 32 bits. */
const PHASE_BIT = 0x8000_0000;

/** A datagram holds a whole payload, one of its two parts, or a path MTU probe. */
export type DatagramType = typeof WHOLE | typeof HEAD | typeof TAIL | typeof PROBE;
export const WHOLE = 0;
export const HEAD = 1;
export const TAIL = 2;
export const PROBE = 3;
const TYPE_SHIFT = 29;
const TYPE_BITS = 3 << TYPE_SHIFT;

/** The key phase that the datagram at `start` claims. open() authenticates it. */
export const keyPhaseOf = (bytes: Uint8Array, start: number): KeyPhase =>
  ((bytes[start] as number) >> 7) as KeyPhase;

export class SealedDatagrams {
  readonly phase: KeyPhase;
  readonly #keys: SessionKeys;
  readonly #window = new ReplayWindow();
  readonly #nonce = new Uint8Array(SALT_BYTES);
  readonly #aad = new Uint8Array(COUNTER_BYTES);
  readonly #aadView: DataView;
  #sealed = 0;
  #blocks = 0;
  #forged = 0;
  /** The flow id, type and counter of the datagram last opened. */
  flow = 0;
  type: DatagramType = WHOLE;
  counter = 0;

  constructor(keys: SessionKeys, phase: KeyPhase = 0) {
    this.phase = phase;
    this.#keys = keys;
    this.#aadView = new DataView(this.#aad.buffer);
  }

  /** True if the keys have reached a usage limit and must be replaced. */
  get isSpent(): boolean {
    return this.#sealed >= SEALED_MAX || this.#blocks >= BLOCKS_MAX || this.#forged >= FORGED_MAX;
  }

  /** True from half of a usage limit on, which leaves time for a rekey. */
  get isHalfSpent(): boolean {
    return (
      2 * this.#sealed >= SEALED_MAX ||
      2 * this.#blocks >= BLOCKS_MAX ||
      2 * this.#forged >= FORGED_MAX
    );
  }

  /**
   * Writes the sealed datagram at `at` and returns its end. The payload has at most
   * SEALED_PAYLOAD_MAX bytes and may overlap `out`.
   */
  seal(
    flow: number,
    payload: { readonly bytes: Uint8Array; readonly start: number; readonly end: number },
    out: Uint8Array,
    at: number,
    type: DatagramType = WHOLE,
  ): number {
    const { aead, salt } = this.#keys.seal;
    const { bytes, start, end } = payload;
    const plainAt = at + COUNTER_BYTES;
    const plainEnd = plainAt + FLOW_BYTES + end - start;
    if (bytes === out) out.copyWithin(plainAt + FLOW_BYTES, start, end);
    else out.set(bytes.subarray(start, end), plainAt + FLOW_BYTES);
    writeWord(out, plainAt, flow);
    this.#setHeader(type, this.#sealed++, salt);
    this.#blocks += Math.ceil((plainEnd - plainAt) / BLOCK_BYTES) + 1;
    out.set(this.#aad, at);
    aead.seal(this.#nonce, this.#aad, out, plainAt, plainEnd);
    return plainEnd + TAG_BYTES;
  }

  /**
   * Decrypts bytes[start..end) in place. The payload is then bytes[start + PAYLOAD_AT..end -
   * TAG_BYTES), and `flow` is set.
   */
  open(bytes: Uint8Array, start: number, end: number): "opened" | OpenRefusal {
    if (end - start < SEALED_OVERHEAD) return this.#forgedOne();
    const { aead, salt } = this.#keys.open;
    const first = readWord(bytes, start);
    const type = ((first & TYPE_BITS) >> TYPE_SHIFT) as DatagramType;
    const high = ((first & ~TYPE_BITS) ^ (this.phase * PHASE_BIT)) >>> 0;
    const counter = high * 0x1_0000_0000 + readWord(bytes, start + 4);
    // The other phase, or a counter beyond the safe integers and SEALED_MAX.
    if (high >= 1 << 21) return this.#forgedOne();
    if (!this.#window.isNew(counter)) return "replayed";
    this.#setHeader(type, counter, salt);
    if (!aead.open(this.#nonce, this.#aad, bytes, start + COUNTER_BYTES, end))
      return this.#forgedOne();
    this.#window.note(counter);
    this.flow = readWord(bytes, start + COUNTER_BYTES);
    this.type = type;
    this.counter = counter;
    return "opened";
  }

  #forgedOne(): "forged" {
    this.#forged++;
    return "forged";
  }

  #setHeader(type: DatagramType, counter: number, salt: Uint8Array): void {
    const flags = this.phase * PHASE_BIT + (type << TYPE_SHIFT);
    this.#aadView.setUint32(0, flags + Math.floor(counter / 0x1_0000_0000));
    this.#aadView.setUint32(4, counter >>> 0);
    this.#nonce.set(salt);
    for (let i = 0; i < COUNTER_BYTES; i++) {
      const at = SALT_BYTES - COUNTER_BYTES + i;
      this.#nonce[at] = (salt[at] as number) ^ (this.#aad[i] as number);
    }
  }
}

/** Where an opened datagram's payload begins. */
export const PAYLOAD_AT = COUNTER_BYTES + FLOW_BYTES;
