// Tells QUIC's size probes from its data, where the kernel cannot show a sender's "don't fragment".
//
// QUIC must not be fragmented (RFC 9000 14), but some senders use a fixed length and rely on fragments.
// A prober gives up a length after a few losses, whereas such a sender keeps retransmitting.

/** RFC 9000 17.2. */
const LONG_HEADER = 0x80;
/** RFC 9000 15 and RFC 9369 3.1. */
const VERSIONS: readonly number[] = [1, 0x6b33_43cf];
/** RFC 8899 5.1.2. */
const MAX_PROBES = 3;
/** A binary search up to jumbo frames loses fewer probes. */
const SEARCH_PROBES_MAX = 32;
/** Far below PMTU_RAISE_TIMER (RFC 8899 5.1.1), after which a sender searches again. */
const SEARCH_PAUSE_MS = 60_000;

export class QuicProbes {
  #inSearch = 0;
  #inSequence = 0;
  #lastBytes = 0;
  #lastMs = 0;

  /** Call it for each datagram beyond the path MTU. */
  isProbe(firstByte: number, length: number, nowMs: number): boolean {
    // Probes follow the handshake (RFC 9000 14.3.1).
    if ((firstByte & LONG_HEADER) !== 0) return false;
    if (nowMs - this.#lastMs > SEARCH_PAUSE_MS) this.#inSearch = 0;
    if (this.#inSearch === 0 || length < this.#lastBytes) this.#inSequence = 0;
    this.#lastBytes = length;
    this.#lastMs = nowMs;
    return ++this.#inSequence <= MAX_PROBES && ++this.#inSearch <= SEARCH_PROBES_MAX;
  }

  onFittingDatagram(): void {
    this.#inSequence = 0;
  }
}

/** True for the first datagram of either end of a connection. */
export function isQuicHandshake(bytes: Uint8Array, start: number, end: number): boolean {
  if (end - start < 7 || ((bytes[start] as number) & LONG_HEADER) === 0) return false;
  const version = bytes.subarray(start + 1, start + 5).reduce((sum, byte) => sum * 256 + byte, 0);
  return VERSIONS.includes(version);
}
