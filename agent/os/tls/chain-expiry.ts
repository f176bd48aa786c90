// Finds the earliest end among the certificates of a verified TLS peer. The runtime checks dates
// only in a full handshake, and neither on resumption nor later.
import type { Clock } from "#agent/base/clock.ts";
import { PeerExpiry } from "#agent/base/net/peer-expiry.ts";
import { chainOf } from "./client-certificate.ts";
import type { PeerCertificate, RawSocket } from "./tls-stream.ts";

/** Reading a chain takes 0.15 ms, so the result is cached by leaf. A full cache is cleared. */
const CACHED_MAX = 1_024;
/** RFC 8446 4.6.1. */
const TICKET_LIFETIME_MAX_MS = 7 * 86_400_000;

export class ChainExpiries {
  readonly #clock: Pick<Clock, "wallMs">;
  readonly #issuersEndMs = new Map<string, number>();

  constructor(clock: Pick<Clock, "wallMs">) {
    this.#clock = clock;
  }

  of(socket: RawSocket, { fingerprint256, validTo }: PeerCertificate): PeerExpiry {
    const nowMs = this.#clock.wallMs();
    let endMs = this.#issuersEndMs.get(fingerprint256) ?? nowMs;
    if (endMs <= nowMs) {
      // Peers also send expired cross-certificates, which verification did not use.
      const verifiedSinceMs = socket.isSessionReused() ? nowMs - TICKET_LIFETIME_MAX_MS : nowMs;
      const [, ...issuers] = chainOf(socket.getPeerCertificate(false));
      const ends = issuers.map((one) => Date.parse(one.valid_to));
      endMs = Math.min(...ends.filter((one) => one > verifiedSinceMs));
      if (this.#issuersEndMs.size >= CACHED_MAX) this.#issuersEndMs.clear();
      this.#issuersEndMs.set(fingerprint256, endMs);
    }
    return new PeerExpiry(Math.min(endMs, Date.parse(validTo)), this.#clock);
  }
}
