// The control messages of a datagram session, sent over its mesh connection
// (docs/design/mesh-protocol.md).
//
// The acceptor begins each connection with its secret: SECRET_BYTES random bytes.
//
// The dialler sends one greeting per connection: a type, its UDP port (2 bytes, big endian), and
// its own secret. The connection's keys derive from both secrets.
//   HELLO    opens a session. It does not wait for the acceptor's secret.
//   RESUME   is a HELLO that is followed by the id of a session whose connection was lost. The
//            acceptor ends that session, which frees the source ports of its flows.
//   REKEY    gives the keys to the existing session with that port. It waits for the acceptor's
//            secret, because the acceptor sends with the new keys at once.
//
// The acceptor then sends single bytes, only on the session's own connection.
//   READY    confirms HELLO or RESUME
//   REKEYED  confirms REKEY
//   RENEW    requests a REKEY
//   RETIRE   requests a new session, because another process has taken over
//
// The dialler sends RETIRE too, when its flows continue in another session.
//
// Any other message ends the session.

export const HELLO = 1;
export const REKEY = 2;
export const RESUME = 3;
export const SESSION_ID_BYTES = 16;
export const SECRET_BYTES = 32;
export const GREETING_BYTES = 3 + SECRET_BYTES;

export const READY = 1;
export const RETIRE = 2;
export const RENEW = 3;
export const REKEYED = 4;

export const greeting = (
  type: typeof HELLO | typeof RESUME | typeof REKEY,
  port: number,
  secret: Uint8Array,
): Uint8Array => Uint8Array.of(type, port >> 8, port & 255, ...secret);

/** Collects a message of a fixed length, which may arrive in pieces. */
export class MessageBuffer {
  readonly bytes: Uint8Array;
  #length = 0;

  constructor(length: number) {
    this.bytes = new Uint8Array(length);
  }

  get isComplete(): boolean {
    return this.#length === this.bytes.length;
  }

  /** Copies the missing bytes from bytes[start..end). Returns the offset of the first unused byte. */
  read(bytes: Uint8Array, start: number, end: number): number {
    const count = Math.min(end - start, this.bytes.length - this.#length);
    this.bytes.set(bytes.subarray(start, start + count), this.#length);
    this.#length += count;
    return start + count;
  }
}

/**
 * No flow has this id. The acceptor sends it in a sealed datagram if the app's port is closed. The
 * payload is the id of the refused flow, big endian. From the dialler it is a ping, which the
 * acceptor answers with an empty payload. A ping's payload lists the ids of flows to reopen.
 */
export const CONTROL_FLOW = 0;
export const FLOW_ID_BYTES = 4;
export const REOPENED_FLOWS_MAX = 64;

/**
 * No flow has this id either. The acceptor sends it with a reply that the app addressed to a port of
 * the dialler's host. The payload is that port, big endian, and then the reply.
 */
export const ADDRESSED_FLOW = 0xffff_ffff;
export const PORT_BYTES = 2;

/** Close codes that do not indicate a failure. */
export const NORMAL_CLOSE_CODES: readonly string[] = ["ended", "closed", "retired"];
