// The frames of the mesh multiplexing protocol, which carries many byte streams over one TLS
// connection between two agents (ADR 13). Each has an eight-byte header, followed by the payload:
//
//   length (24 bits) | kind (8) | stream (32), big-endian
//
//   open      opens a stream; only the dialling end does, with increasing ids
//   openHttp2  like `open`, for a stream whose requests must reach the app as HTTP/2
//   data      1 to PAYLOAD_BYTES_MAX bytes of a stream
//   end       half-close; the other direction stays open
//   reset     aborts both directions
//   credit    4 bytes: flow control credit for the stream
//   retire    open no more streams on this connection (stream 0); acknowledged by `retired`, after which none is opened
//   link      version 2, from the accepting end: after the next 101 the stream is resumable (../tcp/resumable-stream.ts)
//   unprocessed  from the accepting end: the current request has not reached the app; an error response or `reset` follows
//   appReset  from the accepting end: the app closed without a response to the current request; an error response follows
//   ping      from the dialling end, one at a time; `pong` follows once the stream's owner has read the data before it

export const FRAME = {
  open: 1,
  data: 2,
  end: 3,
  reset: 4,
  credit: 5,
  retire: 6,
  retired: 7,
  link: 8,
  unprocessed: 9,
  ping: 10,
  pong: 11,
  appReset: 12,
  openHttp2: 13,
} as const;
export type FrameKind = (typeof FRAME)[keyof typeof FRAME];
export const FRAME_HEADER_BYTES = 8;
export const PAYLOAD_BYTES_MAX = 16_384;
export const CREDIT_BYTES = 4;
/** The flow control window of a stream, and so the most that an unread stream buffers. */
export const WINDOW_BYTES = 262_144;

export interface Frame {
  length: number;
  kind: FrameKind;
  stream: number;
}

export function writeFrameHeader(
  bytes: Uint8Array,
  at: number,
  { length, kind, stream }: Readonly<Frame>,
): void {
  bytes[at] = length >>> 16;
  bytes[at + 1] = length >>> 8;
  bytes[at + 2] = length;
  bytes[at + 3] = kind;
  writeWord(bytes, at + 4, stream);
}

/**
 * Parses eight bytes into `frame`. Returns false if the header is invalid, after which the
 * connection must be closed.
 */
export function readFrameHeader(bytes: Uint8Array, at: number, frame: Frame): boolean {
  const first = readWord(bytes, at);
  frame.length = first >>> 8;
  frame.kind = (first & 255) as FrameKind;
  frame.stream = readWord(bytes, at + 4);
  switch (frame.kind) {
    case FRAME.data:
      return frame.length > 0 && frame.length <= PAYLOAD_BYTES_MAX && frame.stream > 0;
    case FRAME.open:
    case FRAME.openHttp2:
    case FRAME.end:
    case FRAME.reset:
    case FRAME.link:
    case FRAME.unprocessed:
    case FRAME.appReset:
    case FRAME.ping:
    case FRAME.pong:
      return frame.length === 0 && frame.stream > 0;
    case FRAME.credit:
      return frame.length === CREDIT_BYTES && frame.stream > 0;
    case FRAME.retire:
    case FRAME.retired:
      return frame.length === 0 && frame.stream === 0;
    default:
      return false;
  }
}

export function writeWord(bytes: Uint8Array, at: number, word: number): void {
  bytes[at] = word >>> 24;
  bytes[at + 1] = word >>> 16;
  bytes[at + 2] = word >>> 8;
  bytes[at + 3] = word;
}

export const readWord = (bytes: Uint8Array, at: number): number =>
  (((bytes[at] as number) << 24) |
    ((bytes[at + 1] as number) << 16) |
    ((bytes[at + 2] as number) << 8) |
    (bytes[at + 3] as number)) >>>
  0;
