// The frames of the mesh multiplexing protocol, which carries many byte streams over one TLS
// connection between two agents (docs/design/mesh-protocol.md). Each frame has an eight-byte header,
// followed by its payload:
//
//   length (24 bits) | kind (8) | stream (32), big-endian

import { readWord, writeWord } from "#agent/base/bytes.ts";
import {
  PHASES,
  type PhaseDurations,
  STEPS_PER_MS,
  zeroDurations,
} from "#agent/base/format/phases.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";

export const FRAME = {
  /** Opens a stream, with increasing ids. Payload: its index in STREAM_TYPES and flags, as a word. */
  open: 1,
  /** 1 to PAYLOAD_BYTES_MAX bytes of a stream. */
  data: 2,
  /** Half-closes a stream. */
  end: 3,
  /** Aborts both directions. */
  reset: 4,
  /** The reply to `replace`, and to `open` for TCP without NO_ACCEPT. It also confirms a resumption. */
  accept: 5,

  /** Payload: further bytes that the receiver of this frame may send, as a word. */
  credit: 6,
  /** Asks for the unused credit beyond the base window. */
  reclaim: 7,
  /** Follows `reclaim` or `window`. Payload: the bytes given up, as a word. */
  release: 8,

  /** Payload: bits of MARK that the sender may set (see MARKS_FROM), as a word. */
  mark: 9,
  /** One at a time. `pong` follows once the stream's owner has read the data before it. */
  ping: 11,
  pong: 12,
  /** Asks whether the program behind the receiver runs (http2/ping-relay.ts). May be repeated. */
  peerCheck: 34,
  /** The reply to all earlier `peerCheck` frames of the stream. */
  peerAlive: 35,
  /** Payload: 1 while the program behind the sender is silent, or 0, as a word. 1 is repeated. */
  silence: 36,
  /** Payload: the idle seconds after which the program behind the sender probes, as a word. */
  keepaliveIdle: 37,

  /** The sender's socket outlives its process, so wait for a resumption if that process exits. */
  checkpointed: 13,
  /** The stream leaves this session. The reply is `pause` or `decline`. */
  pause: 14,
  /** The reply to `pause`, `resume` or `replace`: try again later. */
  decline: 15,
  /** Like `open`, for a stream that has left another session. Payload: see writeResume(). */
  resume: 16,
  /** The reply to `resume` if no such stream waits. */
  unknown: 17,
  /**
   * The stream delays others. The accepting end asks to move it to a session of its own. From the
   * dialling end, this is the `pause` for that move.
   */
  isolate: 18,

  /** Payload: SECRET_BYTES random bytes, with which the session's streams can be resumed. */
  secret: 19,
  /** Open no more streams in this session. No `open` follows the reply, which is `retired`. */
  retire: 20,
  retired: 21,
  /** One at a time. The peer replies at once. */
  sessionPing: 22,
  sessionPong: 23,

  /** Asks for `timing` for the stream's next request. */
  timingRequest: 24,
  /** Precedes the final response head. Payload: see writeTiming(). */
  timing: 25,

  /** Payload: the bytes of all whole frames that were read since the last `ack`, as a word. */
  ack: 26,
  /** The reply to `resume`. Payload: the number of last bytes to send again, as a word. */
  resumed: 27,
  /** The reply to `resume` or `replace` if another thread may have the stream: try a new session. */
  misdirected: 28,
  /** Like `open`. Asks whether a silent session's streams could resume. Payload: its secret. */
  replace: 29,
  /** Payload: the offset of an urgent byte that follows, in 64 bits. See urgent.ts. */
  urgent: 30,
  /** Payload: the seconds of silence that end this session, as a word. Compare RFC 5482. */
  userTimeout: 32,
  /** Payload: the base window of the sender's streams, as a word. See session-window.ts. */
  window: 33,
} as const;
export type FrameKind = (typeof FRAME)[keyof typeof FRAME];

/** `http2` carries HTTP/1.1 like `http`, but its requests must reach the app as HTTP/2. */
export const STREAM_TYPES = ["http", "http2", "tcp", "connectCheck"] as const;
export type StreamType = (typeof STREAM_TYPES)[number];
/** A flag of `open`. See MeshTarget.isOnlyEndpoint. */
export const ONLY_ENDPOINT = 0x100;
/** A flag of `open`. The dialling end of this TCP stream does not wait for `accept`, and gets none. */
export const NO_ACCEPT = 0x200;
/** A flag of `open`. See MeshTarget.requiresReady. */
export const REQUIRES_READY = 0x400;

export const FRAME_HEADER_BYTES = 8;
export const PAYLOAD_BYTES_MAX = 65_536;
export const WORD_BYTES = 4;
export const URGENT_BYTES = 8;
export const SECRET_BYTES = 16;
const TOKEN_BYTES = SECRET_BYTES + WORD_BYTES;
const LOST_SESSION_AT = TOKEN_BYTES + 16 + 2 * WORD_BYTES;
export const RESUME_BYTES = LOST_SESSION_AT + SECRET_BYTES;
const TIMING_BYTES = PHASES.length * WORD_BYTES;
/** The initial flow control window of each direction. A resumed stream starts without credit. */
export const WINDOW_BYTES = 262_144;
/** More credit than this is a protocol error. */
export const WINDOW_BYTES_MAX = 16 << 20;

export type Role = "dialler" | "acceptor";

/** Any other bit in a `mark` frame is a protocol error. */
export const MARKS_FROM: Readonly<Record<Role, number>> = {
  dialler: MARK.lastAttempt,
  acceptor:
    MARK.unprocessed |
    MARK.appReset |
    MARK.meshError |
    MARK.resent |
    MARK.buffered |
    MARK.clientError,
};

interface FrameRule {
  /** The length of the payload. Default 0. */
  readonly bytes?: number;
  /** Default: both ends may send it. */
  readonly from?: Role;
  /** The frame is about the whole session, and has the stream id 0. */
  readonly isOfSession?: true;
}

const RULES: Readonly<Record<Exclude<FrameKind, typeof FRAME.data>, FrameRule>> = {
  [FRAME.open]: { bytes: WORD_BYTES, from: "dialler" },
  [FRAME.end]: {},
  [FRAME.reset]: {},
  [FRAME.accept]: {},
  [FRAME.credit]: { bytes: WORD_BYTES },
  [FRAME.reclaim]: {},
  [FRAME.release]: { bytes: WORD_BYTES },
  [FRAME.mark]: { bytes: WORD_BYTES },
  [FRAME.peerCheck]: {},
  [FRAME.peerAlive]: {},
  [FRAME.silence]: { bytes: WORD_BYTES },
  [FRAME.keepaliveIdle]: { bytes: WORD_BYTES },
  [FRAME.ping]: { from: "dialler" },
  [FRAME.pong]: { from: "acceptor" },
  [FRAME.checkpointed]: {},
  [FRAME.pause]: {},
  [FRAME.decline]: { from: "acceptor" },
  [FRAME.resume]: { bytes: RESUME_BYTES, from: "dialler" },
  [FRAME.unknown]: { from: "acceptor" },
  [FRAME.isolate]: {},
  [FRAME.secret]: { bytes: SECRET_BYTES, from: "dialler", isOfSession: true },
  [FRAME.retire]: { from: "acceptor", isOfSession: true },
  [FRAME.retired]: { from: "dialler", isOfSession: true },
  [FRAME.sessionPing]: { isOfSession: true },
  [FRAME.sessionPong]: { isOfSession: true },
  [FRAME.urgent]: { bytes: URGENT_BYTES },
  [FRAME.timingRequest]: { from: "dialler" },
  [FRAME.timing]: { bytes: TIMING_BYTES, from: "acceptor" },
  [FRAME.ack]: { bytes: WORD_BYTES, isOfSession: true },
  [FRAME.window]: { bytes: WORD_BYTES, isOfSession: true },
  [FRAME.resumed]: { bytes: WORD_BYTES, from: "acceptor" },
  [FRAME.misdirected]: { from: "acceptor" },
  [FRAME.replace]: { bytes: SECRET_BYTES, from: "dialler" },
  [FRAME.userTimeout]: { bytes: WORD_BYTES, from: "dialler", isOfSession: true },
};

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
  writeWord(bytes, at, (length << 8) | kind);
  writeWord(bytes, at + 4, stream);
}

/**
 * Parses eight bytes from `sender` into `frame`. Returns false if the header is invalid, after
 * which the connection must be closed.
 */
export function readFrameHeader(
  bytes: Uint8Array,
  at: number,
  frame: Frame,
  sender: Role,
): boolean {
  const first = readWord(bytes, at);
  frame.length = first >>> 8;
  frame.kind = (first & 255) as FrameKind;
  frame.stream = readWord(bytes, at + 4);
  if (frame.kind === FRAME.data)
    return frame.length > 0 && frame.length <= PAYLOAD_BYTES_MAX && frame.stream > 0;
  const rule: FrameRule | undefined = RULES[frame.kind];
  return (
    rule !== undefined &&
    frame.length === (rule.bytes ?? 0) &&
    sender === (rule.from ?? sender) &&
    (frame.stream === 0) === (rule.isOfSession === true)
  );
}

/** A request to resume a stream. The offsets count payload bytes, as the dialling end sees them. */
export interface Resume {
  /** See resumeIdOf(). Undefined for `replace`, which only names `lostSession`. */
  readonly id: string | undefined;
  readonly type: StreamType;
  readonly sent: number;
  readonly received: number;
  /** The dialling end can send this many of its last bytes again. */
  readonly unackedBytes: number;
  /** See MovedLink. */
  readonly lostSession?: string | undefined;
}

export const replaceRequest = (lostSession: string, type: StreamType = "tcp"): Resume => ({
  id: undefined,
  type,
  sent: 0,
  received: 0,
  unackedBytes: 0,
  lostSession,
});

/** True if each end still has all the bytes that the other lacks. `own` is the accepting end. */
export function canResume(
  own: Pick<Resume, "sent" | "received" | "unackedBytes">,
  peer: Resume,
): boolean {
  const covers = (sender: typeof own, { received }: typeof own): boolean =>
    received <= sender.sent && received >= sender.sent - sender.unackedBytes;
  return covers(own, peer) && covers(peer, own);
}

/** Identifies a stream in all its sessions: the secret of the first one, and its id there, in hex. */
export const resumeIdOf = (secret: string, stream: number): string =>
  secret + stream.toString(16).padStart(2 * WORD_BYTES, "0");

export const streamIdIn = (resumeId: string): number =>
  Number.parseInt(resumeId.slice(2 * SECRET_BYTES), 16);

/** Returns SECRET_BYTES bytes in hex. */
export const readSecret = (bytes: Uint8Array, at: number): string =>
  Buffer.from(bytes.subarray(at, at + SECRET_BYTES)).toString("hex");

/**
 * Encodes the id (20 bytes), the bytes sent and received (64 bits each), the unacknowledged bytes
 * and the type (a word each), and the lost session's secret or zeros.
 */
export function writeResume(resume: Resume): Uint8Array {
  const payload = Buffer.alloc(RESUME_BYTES);
  payload.write(resume.id ?? "", "hex");
  payload.writeBigUInt64BE(BigInt(resume.sent), TOKEN_BYTES);
  payload.writeBigUInt64BE(BigInt(resume.received), TOKEN_BYTES + 8);
  writeWord(payload, TOKEN_BYTES + 16, resume.unackedBytes);
  writeWord(payload, TOKEN_BYTES + 20, STREAM_TYPES.indexOf(resume.type));
  payload.write(resume.lostSession ?? "", LOST_SESSION_AT, "hex");
  return payload;
}

/** Returns undefined for an unknown type. canResume() validates the offsets. */
export function readResume(bytes: Uint8Array, at: number): Resume | undefined {
  const payload = Buffer.from(bytes.subarray(at, at + RESUME_BYTES));
  const type = STREAM_TYPES[readWord(payload, TOKEN_BYTES + 20)];
  if (type === undefined) return undefined;
  const isLost = payload.subarray(LOST_SESSION_AT).some((byte) => byte !== 0);
  return {
    id: payload.toString("hex", 0, TOKEN_BYTES),
    type,
    sent: Number(payload.readBigUInt64BE(TOKEN_BYTES)),
    received: Number(payload.readBigUInt64BE(TOKEN_BYTES + 8)),
    unackedBytes: readWord(payload, TOKEN_BYTES + 16),
    lostSession: isLost ? readSecret(payload, LOST_SESSION_AT) : undefined,
  };
}

const TIMING_PAYLOAD = new Uint8Array(TIMING_BYTES);

/** Encodes one word for each of PHASES, in steps of 0.1 ms. The result is valid until the next call. */
export function writeTiming(durations: PhaseDurations): Uint8Array {
  const payload = TIMING_PAYLOAD;
  for (let i = 0; i < PHASES.length; i++) {
    const steps = Math.round((durations[i] as number) * STEPS_PER_MS);
    writeWord(payload, i * WORD_BYTES, Math.min(steps, 2 ** 32 - 1));
  }
  return payload;
}

export function readTiming(bytes: Uint8Array, at: number): PhaseDurations {
  const durations = zeroDurations();
  for (let i = 0; i < PHASES.length; i++) {
    durations[i] = readWord(bytes, at + i * WORD_BYTES) / STEPS_PER_MS;
  }
  return durations;
}
