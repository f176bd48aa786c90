// The keys of one end of a datagram session. Each TLS handshake yields one set of keys, which ends
// with the peer's certificate in that handshake. During a rekey two sets exist, and each datagram
// names its set by the key phase bit, as in QUIC (RFC 9001 6; docs/design/mesh-protocol.md).
import type { Stream } from "#agent/base/net/net.ts";
import type { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import type { Deadline } from "#agent/base/timer-wheel.ts";
import {
  type KeyPhase,
  keyPhaseOf,
  type OpenRefusal,
  SESSION_KEY_BYTES,
  SealedDatagrams,
  sessionKeys,
} from "#agent/protocol/mesh/datagram-cipher.ts";
import { Reassembly } from "#agent/protocol/mesh/datagram-reassembly.ts";
import type { UdpContext } from "#agent/proxy/udp/udp-context.ts";
import { SESSION_ID_BYTES } from "./session-messages.ts";

/** HKDF's `info` (RFC 5869 3.2). */
const KEY_LABEL = "ironmesh-datagrams-1";
const ID_LABEL = "ironmesh-datagrams-1 session id";

/** The result of one TLS handshake, and of the exchange of secrets inside its connection. */
export interface Handshake {
  /** SESSION_KEY_BYTES. */
  readonly keyMaterial: Uint8Array;
  readonly peerExpiry: PeerExpiry | undefined;
}

/** Derives the keys from both secrets, so that neither end can choose or repeat a key. */
export function handshakeOf(
  { datagrams }: UdpContext,
  { peerExpiry }: Stream,
  secrets: { readonly dialler: Uint8Array; readonly acceptor: Uint8Array },
): Handshake {
  const input = Uint8Array.of(...secrets.dialler, ...secrets.acceptor);
  return { keyMaterial: datagrams.crypto.hkdf(input, KEY_LABEL, SESSION_KEY_BYTES), peerExpiry };
}

/** Both ends derive a session's id from its first handshake. It reveals no key. */
export const sessionIdOf = ({ datagrams }: UdpContext, { keyMaterial }: Handshake): Uint8Array =>
  datagrams.crypto.hkdf(keyMaterial, ID_LABEL, SESSION_ID_BYTES);

interface Keys {
  readonly cipher: SealedDatagrams;
  readonly reassembly: Reassembly;
  readonly peerExpiry: PeerExpiry | undefined;
}

export class KeyPhases {
  /** The keys of the datagram last opened. */
  lastUsed: Keys;
  readonly #udp: UdpContext;
  readonly #side: "dialler" | "acceptor";
  readonly #discard: Deadline;
  #current: Keys;
  /** The next or the previous keys. They only open datagrams. */
  #other: Keys | undefined;

  constructor(udp: UdpContext, side: "dialler" | "acceptor", first: Handshake) {
    this.#udp = udp;
    this.#side = side;
    this.#current = this.#keysOf(first, 0);
    this.lastUsed = this.#current;
    this.#discard = udp.proxy.context.deadline(() => {
      this.#other = undefined;
      this.lastUsed = this.#current;
    });
  }

  #keysOf({ keyMaterial, peerExpiry }: Handshake, phase: KeyPhase): Keys {
    const keys = sessionKeys(keyMaterial, this.#side, (key) =>
      this.#udp.datagrams.crypto.aead(key),
    );
    return { cipher: new SealedDatagrams(keys, phase), reassembly: new Reassembly(), peerExpiry };
  }

  /** The cipher for outgoing datagrams. */
  get cipher(): SealedDatagrams {
    return this.#current.cipher;
  }

  /** The end of the peer's certificate for the current keys. */
  get peerExpiry(): PeerExpiry | undefined {
    return this.#current.peerExpiry;
  }

  /** Accepts datagrams under the next keys from now on. */
  prepare(next: Handshake): void {
    this.#discard.cancel();
    this.#other = this.#keysOf(next, this.cipher.phase === 0 ? 1 : 0);
  }

  /** Sends with the keys of prepare(). The previous keys open datagrams for lingerMs more. */
  advance(): void {
    if (this.#other === undefined) throw new Error("the next keys are not prepared");
    [this.#current, this.#other] = [this.#other, this.#current];
    this.#discard.set(this.#udp.proxy.context.nowMs() + this.#udp.bounds.lingerMs);
  }

  /** As SealedDatagrams.open(). `denied`: the certificate behind its keys has ended. */
  open(bytes: Uint8Array, start: number, end: number): "opened" | "denied" | OpenRefusal {
    const isCurrent = keyPhaseOf(bytes, start) === this.cipher.phase;
    const keys = isCurrent ? this.#current : (this.#other ?? this.#current);
    const outcome = keys.cipher.open(bytes, start, end);
    if (outcome !== "opened") return outcome;
    this.lastUsed = keys;
    return keys.peerExpiry?.isExpired === true ? "denied" : "opened";
  }
}
