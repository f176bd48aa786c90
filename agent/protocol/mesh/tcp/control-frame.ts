// Control frames of a resumable stream (ADR 73). Their headers are lengths that no data frame can
// have:
//
//   0xF0 | 0x00 | kind | a body whose length depends on the kind

export const CONTROL = {
  /** Send no new data frame until `go`. */
  stop: 1,
  go: 2,
  /**
   * Body: the stream's id. Only the dialling end sends it, and only when one of the ends needs it.
   */
  id: 3,
  requestId: 4,
  /**
   * The sender's socket outlives its process, so wait for a resumption if this connection is reset.
   */
  resumable: 5,
  /**
   * Nothing follows on this connection, unless the peer replies with `decline`. Once both ends have
   * paused, the dialling end redials.
   */
  pause: 6,
  decline: 7,
  /** A reset that is not followed by a resumption. */
  abort: 8,
  /**
   * The first frame of a new connection. Body: id, bytes sent, bytes received (64 bits each). The
   * reply is `accept`, `unknown` or `abort`.
   */
  resume: 9,
  accept: 10,
  unknown: 11,
  /** From the accepting end: it could not reach the app, so no byte was processed (ADR 99). */
  unprocessed: 12,
  /** From the dialling end. `pong` follows once the stream's owner has read the data before it. */
  ping: 13,
  pong: 14,
} as const;
export type ControlKind = (typeof CONTROL)[keyof typeof CONTROL];

export interface Control {
  readonly kind: ControlKind;
  readonly body: Uint8Array;
}

export const ID_BYTES = 16;
const CONTROL_BASE = 0xf0_00_00;
const RESUME_BYTES = ID_BYTES + 16;
const NO_BODY = new Uint8Array(0);

/**
 * Returns the control frame for a header, with its body still to be filled. Undefined if the header
 * is not one.
 */
export function controlOf(header: number): Control | undefined {
  const kind = header - CONTROL_BASE;
  if (kind < CONTROL.stop || kind > CONTROL.pong) return undefined;
  const bytes = kind === CONTROL.id ? ID_BYTES : kind === CONTROL.resume ? RESUME_BYTES : 0;
  return { kind: kind as ControlKind, body: bytes === 0 ? NO_BODY : new Uint8Array(bytes) };
}

export const writeControl = (kind: ControlKind, body: Uint8Array = NO_BODY): Uint8Array =>
  Uint8Array.of(CONTROL_BASE >>> 16, 0, kind, ...body);

export const readId = (body: Uint8Array): string =>
  Array.from(body.subarray(0, ID_BYTES), (byte) => byte.toString(16).padStart(2, "0")).join("");

export const writeId = (id: string): Uint8Array =>
  Uint8Array.from({ length: ID_BYTES }, (_, at) =>
    Number.parseInt(id.slice(2 * at, 2 * at + 2), 16),
  );

/** The offsets count payload bytes, from the view of the frame's sender. */
export interface Resume {
  readonly id: string;
  readonly sent: number;
  readonly received: number;
}

export function writeResume({ id, sent, received }: Resume): Uint8Array {
  const body = new Uint8Array(RESUME_BYTES);
  body.set(writeId(id));
  const view = new DataView(body.buffer);
  view.setBigUint64(ID_BYTES, BigInt(sent));
  view.setBigUint64(ID_BYTES + 8, BigInt(received));
  return body;
}

/** The offsets are only compared with the stream's own, so any value is safe. */
export function readResume(body: Uint8Array): Resume {
  const view = new DataView(body.buffer, body.byteOffset);
  const [sent, received] = [view.getBigUint64(ID_BYTES), view.getBigUint64(ID_BYTES + 8)];
  return { id: readId(body), sent: Number(sent), received: Number(received) };
}
