// An accepted Unix connection on the main thread, as a Stream.

import type { Socket } from "node:net";
import { Backoff } from "#agent/base/backoff.ts";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";
import type { UnixPeer } from "./unix-peer.ts";

/** The first poll for the proof of the pid follows after 1 ms. The delay doubles up to this. */
const POLL = { baseMs: 1, maxMs: 128 };
const UNPROVEN_BYTES_MAX = 131_072;
const CHUNK_BYTES = 4_096;

export class UnixStream implements Stream {
  handler: StreamHandler = { onOpen() {}, onData() {}, onWritable() {}, onEnd() {}, onClose() {} };
  readonly peer: UnixPeer;
  readonly peerAddress = "";
  readonly peerPort = 0;
  readonly mesh = undefined;
  isOpen = true;
  readonly #socket: Socket;
  #unread = Buffer.alloc(0);
  #isPaused = false;
  #timer: ReturnType<typeof setTimeout> | undefined;
  #pace: (deliver: () => void) => number = () => 0;

  constructor(socket: Socket, peer: UnixPeer) {
    this.#socket = socket;
    this.peer = peer;
    socket.on("drain", () => this.isOpen && this.handler.onWritable(this));
    socket.on("close", () => this.abort());
  }

  /**
   * Starts reading. No byte is delivered until the peer's pid is proven, so the handler must write
   * first and require a reply. `pace` runs one delivery and returns 0, or returns the milliseconds to wait.
   */
  start(pace: (deliver: () => void) => number): void {
    this.#pace = pace;
    this.#prove(new Backoff(POLL));
  }

  /** Polls, because the runtime reports no readiness, and its reads drop the sender. */
  #prove(backoff: Backoff): void {
    const bytes = this.#socket.destroyed ? undefined : this.peer.receive();
    if (bytes === undefined || this.#unread.length > UNPROVEN_BYTES_MAX) {
      this.abort();
      return;
    }
    this.#unread = Buffer.concat([this.#unread, bytes]);
    if (!this.peer.isProven) {
      this.#timer = setTimeout(() => this.#prove(backoff), backoff.nextMs());
      return;
    }
    this.#socket.on("data", (more: Buffer) => {
      this.#socket.pause();
      this.#unread = Buffer.concat([this.#unread, more]);
      this.#deliver();
    });
    this.#deliver();
  }

  #deliver(): void {
    clearTimeout(this.#timer);
    if (!this.isOpen || this.#isPaused) return;
    const waitMs = this.#pace(() => {
      const chunk = this.#unread.subarray(0, CHUNK_BYTES);
      this.#unread = this.#unread.subarray(chunk.length);
      if (chunk.length > 0) this.handler.onData(this, chunk, 0, chunk.length);
    });
    if (this.#unread.length === 0) this.#socket.resume();
    else this.#timer = setTimeout(() => this.#deliver(), waitMs);
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    if (!this.isOpen || this.#socket.writableNeedDrain) return 0;
    this.#socket.write(Buffer.from(bytes.subarray(start, end)));
    return end - start;
  }
  pause(): void {
    this.#isPaused = true;
  }
  resume(): void {
    if (this.#isPaused && this.peer.isProven) setImmediate(() => this.#deliver());
    this.#isPaused = false;
  }
  endWrite(): void {
    this.#socket.end();
  }
  close(): void {
    this.isOpen = false;
    clearTimeout(this.#timer);
    this.#socket.destroy();
    this.peer.close();
  }
  reset(): void {
    this.close();
  }
  /** Closes the stream, and notifies the handler. */
  abort(): void {
    if (!this.isOpen) return;
    this.close();
    this.handler.onClose(this, { is: "failed", code: "ECONNRESET" });
  }
}
