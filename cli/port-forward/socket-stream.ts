// Adapts a connected socket of the runtime to a Stream, so that the agent's HTTP/2 can run on it.
// Received bytes have no EDIT_HEADROOM, so the handler must not edit them.
import type { Socket } from "node:net";
import type { Stream, StreamHandler } from "#agent/base/net/net.ts";

export class SocketStream implements Stream {
  handler: StreamHandler;
  readonly mesh = undefined;
  readonly peerAddress: string;
  readonly peerPort: number;
  readonly #socket: Socket;

  constructor(socket: Socket, handler: StreamHandler) {
    this.#socket = socket;
    this.handler = handler;
    this.peerAddress = socket.remoteAddress ?? "";
    this.peerPort = socket.remotePort ?? 0;
    socket.on("data", (bytes: Buffer) => this.handler.onData(this, bytes, 0, bytes.length));
    socket.on("drain", () => this.handler.onWritable(this));
    socket.on("end", () => this.handler.onEnd(this));
    socket.on("error", () => {}); // "close" follows
    socket.on("close", () => this.handler.onClose(this, { is: "failed", code: "ECONNRESET" }));
  }

  get isOpen(): boolean {
    return !this.#socket.destroyed;
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    if (!this.#socket.writable || this.#socket.writableNeedDrain) return 0;
    const copy = Buffer.allocUnsafe(end - start); // the socket keeps a reference
    copy.set(bytes.subarray(start, end));
    this.#socket.write(copy);
    return end - start;
  }

  pause(): void {
    this.#socket.pause();
  }
  resume(): void {
    this.#socket.resume();
  }
  endWrite(): void {
    this.#socket.end();
  }
  close(): void {
    this.#socket.destroy();
  }
  reset(): void {
    this.close();
  }
}
