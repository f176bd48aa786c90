// The control messages of a datagram session, sent over its mesh connection (ADR 25, ADR 109).
//
// The dialler sends one greeting per connection: a type, and its UDP port (2 bytes, big endian).
//   HELLO    opens a session
//   REKEY    gives this connection's keys to the existing session with that port
//
// The acceptor sends single bytes, only on the session's own connection.
//   READY    confirms HELLO
//   REKEYED  confirms REKEY
//   RENEW    requests a REKEY
//   RETIRE   requests a new session, because another process has taken over
//
// Any other message ends the session.

export const HELLO = 1;
export const REKEY = 2;
export const GREETING_BYTES = 3;

export const READY = 1;
export const RETIRE = 2;
export const RENEW = 3;
export const REKEYED = 4;

export const greeting = (type: typeof HELLO | typeof REKEY, port: number): Uint8Array =>
  Uint8Array.of(type, port >> 8, port & 255);

/**
 * No flow has this id. The acceptor sends it in a sealed datagram if the app's port is closed. The
 * payload is the id of the refused flow, big endian. From the dialler it is a ping, which the
 * acceptor answers with an empty payload.
 */
export const CONTROL_FLOW = 0;
export const REFUSAL_BYTES = 4;

/** Close codes that do not indicate a failure. */
export const NORMAL_CLOSE_CODES: readonly string[] = ["ended", "closed", "retired"];
/** Our private exporter label (RFC 5705 4). */
export const EXPORTER_LABEL = "EXPORTER-ironmesh-datagrams-1";
