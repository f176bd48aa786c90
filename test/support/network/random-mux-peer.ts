// A peer agent that sends well-formed mux frames in random order. It tracks ids and offsets, and
// prefers frames that keep the session open, so that it reaches the states of a resumption.

import { bytesOf, readWord } from "#agent/base/bytes.ts";
import type { Random } from "#agent/base/clock.ts";
import type { Stream } from "#agent/base/net/net.ts";
import { MARK } from "#agent/base/net/stream-capabilities.ts";
import {
  FRAME,
  type FrameKind,
  MARKS_FROM,
  type Role,
  readSecret,
  resumeIdOf,
  SECRET_BYTES,
  STREAM_TYPES,
  type StreamType,
  writeResume,
} from "#agent/protocol/mesh/mux/frame.ts";
import { FrameReader } from "#agent/protocol/mesh/mux/frame-reader.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { muxFrame, openFrame } from "./mux-frames.ts";

export const pick = <T>(random: Random, items: readonly T[]): T | undefined =>
  items[Math.floor(random.unit() * items.length)];

const { data, credit, pause, end, reset, reclaim, release, checkpointed } = FRAME;
const COMMON = [
  data,
  data,
  data,
  data,
  credit,
  pause,
  pause,
  end,
  reset,
  reclaim,
  release,
  checkpointed,
];
const LIKELY: Readonly<Record<Role, readonly FrameKind[]>> = {
  dialler: [...COMMON, FRAME.isolate, FRAME.ping, FRAME.resume, FRAME.mark],
  acceptor: [...COMMON, FRAME.isolate, FRAME.mark, FRAME.mark],
};

interface Session {
  readonly connection: TextEnd;
  readonly secret: Uint8Array;
  lastId: number;
}

interface PeerStream {
  readonly session: Session;
  readonly id: number;
  /** Shared by the streams that resume one another. */
  readonly link: { readonly id: string; sent: number; received: number };
  readonly isResumed: boolean;
}

export class RandomMuxPeer {
  readonly #role: Role;
  readonly #httpResponse: string;
  readonly #random: Random;
  readonly #sessions: Session[] = [];
  readonly #streams: PeerStream[] = [];

  constructor(role: Role, httpResponse: string, random: Random) {
    this.#role = role;
    this.#httpResponse = httpResponse;
    this.#random = random;
  }

  get isConnected(): boolean {
    return this.#sessions.at(-1)?.connection.stream?.isOpen === true;
  }

  /** Takes over the connection of a session. */
  add(stream: Stream): void {
    const connection = new TextEnd().attach(stream);
    const secret = new Uint8Array(SECRET_BYTES).fill(this.#sessions.length);
    const session = { connection, secret, lastId: 0 };
    const find = (id: number) =>
      this.#streams.findLast((one) => one.session === session && one.id === id);
    const reader = new FrameReader(this.#role === "dialler" ? "acceptor" : "dialler", {
      onDataFrame: (id, length) => {
        const link = find(id)?.link;
        if (link !== undefined) link.received += length;
      },
      onPayload() {},
      onFrame: ({ kind, stream: id }, bytes, at) => {
        if (kind === FRAME.sessionPing) connection.send(muxFrame(FRAME.sessionPong, 0));
        else if (kind === FRAME.open && STREAM_TYPES[readWord(bytes, at)] === "http")
          this.#sendData(this.#track(session, id), bytesOf(this.#httpResponse));
        else if (id > 0) this.#reply(find(id) ?? this.#track(session, id), kind);
      },
    });
    connection.onData = (_, bytes, start, stop) => {
      if (!reader.read(bytes, start, stop)) throw new Error("the agent sent an invalid frame");
    };
    this.#sessions.push(session);
    if (this.#role === "dialler") connection.send(muxFrame(FRAME.secret, 0, secret));
  }

  /** Opens a stream in the last session. */
  open(type: StreamType, text: string): void {
    const session = this.#sessions.at(-1) as Session;
    const stream = this.#track(session, ++session.lastId);
    const isOther = this.#random.unit() < 0.15;
    session.connection.send(
      openFrame(stream.id, isOther ? (pick(this.#random, STREAM_TYPES) ?? type) : type),
    );
    if (!isOther) this.#sendData(stream, bytesOf(text));
  }

  /** Sends a frame for a recent stream, or resets its session. */
  act(): void {
    const choice = this.#random.unit();
    const stream = pick(this.#random, this.#streams.slice(-4));
    const kind = pick(this.#random, choice < 0.95 ? LIKELY[this.#role] : Object.values(FRAME));
    if (choice < 0.01) stream?.session.connection.stream?.reset();
    else if (stream !== undefined && kind !== undefined) this.#send(stream, kind);
  }

  disconnect(): void {
    for (const { connection } of this.#sessions) connection.stream?.reset();
  }

  #track(session: Session, id: number, resumed?: PeerStream["link"]): PeerStream {
    const link = resumed ?? {
      id: resumeIdOf(readSecret(session.secret, 0), id),
      sent: 0,
      received: 0,
    };
    const stream = { session, id, link, isResumed: resumed !== undefined };
    this.#streams.push(stream);
    return stream;
  }

  /** Usually replies as the protocol requires. */
  #reply(stream: PeerStream, kind: FrameKind): void {
    if (this.#random.unit() < 0.15) return;
    if (kind === FRAME.resume)
      stream.session.connection.send(muxFrame(FRAME.resumed, stream.id, 0));
    else if (kind === FRAME.open || (kind === FRAME.resumed && stream.isResumed))
      this.#send(stream, FRAME.accept);
    else if (kind === FRAME.ping) this.#send(stream, FRAME.pong);
    else if (kind === pause || kind === FRAME.isolate) {
      this.#send(stream, pause);
      if (this.#role === "dialler") this.#send(stream, FRAME.resume);
    }
  }

  #send(stream: PeerStream, kind: FrameKind): void {
    const { connection, secret } = stream.session;
    const count = pick(this.#random, [1, 100, 65_536]) ?? 1;
    if (kind === data) this.#sendData(stream, new Uint8Array(count));
    else if (kind === FRAME.resume) {
      const session = this.#sessions.at(-1) as Session;
      const { id, link } = this.#track(session, ++session.lastId, stream.link);
      const lostSession = this.#random.unit() < 0.3 ? readSecret(secret, 0) : undefined;
      const resume = { ...link, type: "tcp", unackedBytes: count, lostSession } as const;
      session.connection.send(muxFrame(kind, id, writeResume(resume)));
    } else if (kind === credit || kind === release || kind === FRAME.open)
      connection.send(muxFrame(kind, stream.id, count));
    else if (kind === FRAME.mark) connection.send(muxFrame(kind, stream.id, this.#pickMark()));
    else if (kind === FRAME.secret) connection.send(muxFrame(kind, 0, secret));
    else connection.send(muxFrame(kind, kind > FRAME.secret ? 0 : stream.id));
  }

  #pickMark(): number {
    const valid = Object.values(MARK).filter((mark) => mark & MARKS_FROM[this.#role]);
    return pick(this.#random, valid) ?? 0;
  }

  #sendData({ session, id, link }: PeerStream, bytes: Uint8Array): void {
    link.sent += bytes.length;
    session.connection.send(muxFrame(data, id, bytes));
  }
}
