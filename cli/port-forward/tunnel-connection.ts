// An HTTP/2 client for the CONNECT tunnels of one agent (RFC 9113 8.5), which sends no padding and no
// CONTINUATION. We do not use node:http2: Bun's stalls with large windows, and reports some resets as
// the end of the stream, so that a cut dump would look complete.
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import { readLatin1 } from "#agent/base/bytes.ts";
import { REASON_FIELD } from "#agent/base/net/user-tunnel.ts";
import {
  CODE,
  FLAG,
  FRAME,
  FRAME_BYTES_MAX,
  FRAME_HEADER_BYTES,
  type Frame,
  INITIAL_WINDOW,
  PREFACE,
  readFrameHeader,
  SETTING,
  WINDOW_MAX,
  writeFrameHeader,
} from "#agent/protocol/http2/frames/frame.ts";
import { HpackDecoder } from "#agent/protocol/http2/hpack/decoder.ts";
import { FieldList } from "#agent/protocol/http2/hpack/field-list.ts";

/** It fills 1 Gbit/s at 130 ms, and bounds the bytes that wait for a slow program. */
const STREAM_WINDOW_BYTES = 16 << 20;
const CREDIT_BYTES_MIN = 1 << 20;
/** PINGs keep the flow alive in proxies and NATs. */
const PING_EVERY_MS = 15_000;
/** The connection ends after this many intervals without a byte, so that its programs do not hang. */
const SILENT_INTERVALS_MAX = 4;
const NO_BYTES = Buffer.alloc(0);

/** The agent has responded with an error. The message is its reason. */
export class TunnelRejected extends Error {
  readonly status: number;

  constructor(status: number, reason: string) {
    super(reason);
    this.status = status;
  }
}

export class TunnelConnection {
  readonly closed: Promise<void>;
  readonly #socket: Socket;
  readonly #tunnels = new Map<number, Tunnel>();
  readonly #decoder = new HpackDecoder();
  readonly #fields = new FieldList(16);
  #input: Buffer = NO_BYTES;
  #lastId = -1;
  #streamsMax = 100;
  #peerWindow = INITIAL_WINDOW;
  #sendWindow = INITIAL_WINDOW;
  #uncreditedBytes = 0;
  #silentIntervals = 0;
  #isRetired = false;

  /** Takes over a connection on which the peer has selected `h2`. */
  constructor(socket: Socket) {
    this.#socket = socket;
    const timer = setInterval(() => {
      if (this.#silentIntervals++ >= SILENT_INTERVALS_MAX) socket.destroy();
      else this.send(FRAME.ping, 0, 0, Buffer.alloc(8));
    }, PING_EVERY_MS);
    this.closed = new Promise<void>((resolve) => socket.once("close", resolve)).then(() => {
      clearInterval(timer);
      for (const tunnel of this.#tunnels.values()) tunnel.fail("the connection has ended");
    });
    socket.on("error", () => {}); // "close" follows
    socket.on("end", () => socket.destroy());
    socket.on("data", (bytes: Buffer) => {
      try {
        this.#receive(bytes);
      } catch (error) {
        socket.destroy(error as Error); // a malformed frame
      }
    });
    socket.write(PREFACE);
    const settings = [Uint8Array.of(0, SETTING.initialWindowSize), word(STREAM_WINDOW_BYTES)];
    this.send(FRAME.settings, 0, 0, Buffer.concat(settings));
    this.send(FRAME.windowUpdate, 0, 0, word(WINDOW_MAX - INITIAL_WINDOW));
  }

  get isUsable(): boolean {
    return !this.#isRetired && !this.#socket.destroyed && this.#tunnels.size < this.#streamsMax;
  }

  /**
   * Rejects with TunnelRejected, or with another error if the agent does not respond in time. The
   * tunnel ends only after END_STREAM, and otherwise fails. `authority` has under 127 ASCII characters.
   */
  async open(authority: string, timeoutMs: number): Promise<Duplex> {
    if (!this.isUsable) throw new Error("the connection has ended");
    this.#lastId += 2;
    const id = this.#lastId;
    const tunnel = new Tunnel(this, id, this.#peerWindow);
    this.#tunnels.set(id, tunnel);
    // Literals with the names 2 (:method) and 1 (:authority) of the static table (RFC 7541 6.2.2).
    const block = `\x02\x07CONNECT\x01${String.fromCharCode(authority.length)}${authority}`;
    this.send(FRAME.headers, FLAG.endHeaders, id, Buffer.from(block, "latin1"));
    const late = () => tunnel.destroy(new Error(`no response within ${timeoutMs} ms`));
    const timer = setTimeout(late, timeoutMs);
    await tunnel.opened.promise.finally(() => clearTimeout(timer));
    return tunnel;
  }

  /** Opens no further tunnel, and closes after the last one. */
  retire(): void {
    this.#isRetired = true;
    if (this.#tunnels.size === 0) this.#socket.end();
  }

  destroy(): void {
    this.#socket.destroy();
  }

  // ---- for its tunnels

  send(kind: number, flags: number, id: number, payload: Uint8Array = NO_BYTES): void {
    const frame = Buffer.allocUnsafe(FRAME_HEADER_BYTES + payload.length);
    writeFrameHeader(frame, 0, payload.length, kind, flags, id);
    frame.set(payload, FRAME_HEADER_BYTES);
    if (this.#socket.writable) this.#socket.write(frame);
  }

  /** Sends as much as the connection's window allows, and returns the count. */
  sendData(id: number, bytes: Uint8Array): number {
    const count = Math.max(0, Math.min(bytes.length, this.#sendWindow));
    this.#sendWindow -= count;
    for (let at = 0; at < count; at += FRAME_BYTES_MAX)
      this.send(FRAME.data, 0, id, bytes.subarray(at, Math.min(count, at + FRAME_BYTES_MAX)));
    return count;
  }

  forget(id: number): void {
    this.#tunnels.delete(id);
    if (this.#isRetired) this.retire();
  }

  // ---- input

  #receive(bytes: Buffer): void {
    this.#silentIntervals = 0;
    let input = this.#input.length === 0 ? bytes : Buffer.concat([this.#input, bytes]);
    const frame: Frame = { length: 0, kind: 0, flags: 0, stream: 0 };
    while (input.length >= FRAME_HEADER_BYTES) {
      readFrameHeader(input, 0, frame);
      if (frame.length > FRAME_BYTES_MAX) throw new Error("a frame is too long");
      const end = FRAME_HEADER_BYTES + frame.length;
      if (input.length < end) break;
      const payload = input.subarray(FRAME_HEADER_BYTES, end);
      if (frame.stream === 0) this.#onConnectionFrame(frame, payload);
      else this.#onStreamFrame(frame, payload);
      input = input.subarray(end);
    }
    this.#input = input;
  }

  #onConnectionFrame({ kind, flags }: Frame, payload: Buffer): void {
    const isAck = (flags & FLAG.ack) !== 0;
    if (kind === FRAME.ping && !isAck) this.send(FRAME.ping, FLAG.ack, 0, payload);
    else if (kind === FRAME.settings && !isAck) this.#onSettings(payload);
    else if (kind === FRAME.windowUpdate) {
      this.#sendWindow += payload.readUInt32BE();
      for (const tunnel of this.#tunnels.values()) tunnel.credit(0);
    } else if (kind === FRAME.goaway) {
      for (const [id, tunnel] of this.#tunnels)
        if (id > payload.readUInt32BE()) tunnel.fail("the agent takes no new tunnels here");
      this.retire();
    }
  }

  #onSettings(payload: Buffer): void {
    this.send(FRAME.settings, FLAG.ack, 0);
    for (let at = 0; at < payload.length; at += 6) {
      const [name, value] = [payload.readUInt16BE(at), payload.readUInt32BE(at + 2)];
      if (name === SETTING.maxConcurrentStreams) this.#streamsMax = value;
      if (name !== SETTING.initialWindowSize) continue;
      for (const tunnel of this.#tunnels.values()) tunnel.credit(value - this.#peerWindow);
      this.#peerWindow = value;
    }
  }

  #onStreamFrame({ kind, flags, stream: id }: Frame, payload: Buffer): void {
    const tunnel = this.#tunnels.get(id);
    if (kind === FRAME.headers) {
      const response = this.#readResponse(payload);
      tunnel?.onResponse(Number(response.get(":status")), response.get(REASON_FIELD));
    } else if (kind === FRAME.data) {
      this.#uncreditedBytes += payload.length;
      tunnel?.onData(payload, (flags & FLAG.endStream) !== 0);
      if (this.#uncreditedBytes < STREAM_WINDOW_BYTES) return;
      this.send(FRAME.windowUpdate, 0, 0, word(this.#uncreditedBytes));
      this.#uncreditedBytes = 0;
    } else if (kind === FRAME.windowUpdate) tunnel?.credit(payload.readUInt32BE());
    else if (kind === FRAME.rstStream) tunnel?.onReset(payload.readUInt32BE());
  }

  #readResponse(block: Buffer): Map<string, string> {
    const list = this.#fields;
    if (!this.#decoder.decode(block, 0, block.length, list)) throw new Error("invalid HPACK");
    return new Map(
      Array.from({ length: list.count }, (_, i) => [
        readLatin1(list.bytes, list.nameStart(i), list.nameEnd(i)),
        readLatin1(list.bytes, list.valueStart(i), list.valueEnd(i)),
      ]),
    );
  }
}

type Done = (error?: Error) => void;

class Tunnel extends Duplex {
  readonly opened = Promise.withResolvers<void>();
  readonly #connection: TunnelConnection;
  readonly #id: number;
  #sendWindow: number;
  #pending: { bytes: Uint8Array; readonly done: Done } | undefined;
  #uncreditedBytes = 0;
  #hasSentEnd = false;
  #hasReceivedEnd = false;
  /** The stream has no further frames. Its received bytes may still wait for the program. */
  #isClosed = false;

  constructor(connection: TunnelConnection, id: number, sendWindow: number) {
    super({ allowHalfOpen: true });
    this.#connection = connection;
    this.#id = id;
    this.#sendWindow = sendWindow;
    this.on("error", this.opened.reject);
  }

  onResponse(status: number, reason = `status ${status}`): void {
    if (status === 200) this.opened.resolve();
    else {
      this.#close();
      this.destroy(new TunnelRejected(status, reason));
    }
  }

  onData(bytes: Buffer, isEnd: boolean): void {
    this.#uncreditedBytes += bytes.length;
    if (this.#uncreditedBytes > STREAM_WINDOW_BYTES || this.#hasReceivedEnd)
      throw new Error("the agent exceeded a window");
    if (bytes.length > 0 && this.push(bytes)) this._read();
    if (!isEnd) return;
    this.#hasReceivedEnd = true;
    this.push(null);
    if (this.#hasSentEnd) this.#close();
  }

  /** After END_STREAM, NO_ERROR stands for the close of a socket (RFC 9113 8.1). */
  onReset(code: number): void {
    if (code !== CODE.noError || !this.#hasReceivedEnd) this.fail("the agent reset the tunnel");
    else {
      this.#close();
      this.credit(0);
    }
  }

  fail(reason: string): void {
    this.#close();
    this.destroy(new Error(reason));
  }

  /** Adds to the send window, and continues a pending write. */
  credit(bytes: number): void {
    this.#sendWindow += bytes;
    const pending = this.#pending;
    if (pending === undefined) return;
    this.#pending = undefined;
    if (this.#isClosed) {
      // As in TCP, the write fails, but only after the program has got the response.
      const fail = () => pending.done(new Error("the app has closed the connection"));
      if (this.readableEnded) fail();
      else this.once("end", fail);
      return;
    }
    const allowed = pending.bytes.subarray(0, Math.max(0, this.#sendWindow));
    const count = this.#connection.sendData(this.#id, allowed);
    this.#sendWindow -= count;
    if (count === pending.bytes.length) pending.done();
    else this.#pending = { ...pending, bytes: pending.bytes.subarray(count) };
  }

  #close(): void {
    this.#isClosed = true;
    this.#connection.forget(this.#id);
  }

  override _write(bytes: Buffer, _encoding: unknown, done: Done): void {
    this.#pending = { bytes, done };
    this.credit(0);
  }

  override _final(done: Done): void {
    if (!this.#isClosed) this.#connection.send(FRAME.data, FLAG.endStream, this.#id);
    this.#hasSentEnd = true;
    if (this.#hasReceivedEnd) this.#close();
    done();
  }

  override _read(): void {
    const consumed = this.#uncreditedBytes - this.readableLength;
    if (consumed < CREDIT_BYTES_MIN || this.#isClosed || this.#hasReceivedEnd) return;
    this.#uncreditedBytes -= consumed;
    this.#connection.send(FRAME.windowUpdate, 0, this.#id, word(consumed));
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    if (!this.#isClosed) this.#connection.send(FRAME.rstStream, 0, this.#id, word(CODE.cancel));
    this.#close();
    done(error);
  }
}

function word(value: number): Buffer {
  const bytes = Buffer.allocUnsafe(4);
  bytes.writeUInt32BE(value);
  return bytes;
}
