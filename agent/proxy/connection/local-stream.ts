// An in-memory connection that carries one of the agent's own requests, such as a check, a plug-in's
// call or a mirrored request. The proxy serves it like a client's socket.
import { type CloseReason, IGNORE, type Stream } from "#agent/base/net/net.ts";

const GONE: CloseReason = { is: "failed", code: "ECONNRESET" };

/** Called inside the proxy's events, so it must not call the stream's send() or abort(). */
export interface LocalClient {
  /** Takes response bytes, and returns their count. After fewer, it must call unblock() later. */
  onData(bytes: Uint8Array, start: number, end: number): number;
  /** The proxy sends no more. May repeat. */
  onEnd(): void;
  /** The stream is no longer paused. */
  onResume?(): void;
}

export class LocalStream implements Stream {
  handler = IGNORE;
  isOpen = true;
  /** While true, the client must not send. */
  isPaused = false;
  readonly mesh = undefined;
  readonly peerAddress = "127.0.0.1";
  readonly peerPort = 0;
  readonly #client: LocalClient;
  readonly #deps: { soon(task: () => void): void };

  /** `deps.soon` runs a task after the current event. */
  constructor(client: LocalClient, deps: { soon(task: () => void): void }) {
    this.#client = client;
    this.#deps = deps;
  }

  // ---- for the client

  /** Delivers request bytes. The proxy may overwrite them, and EDIT_HEADROOM bytes after them. */
  send(bytes: Uint8Array, start: number, end: number): void {
    if (this.isOpen) this.handler.onData(this, bytes, start, end);
  }

  unblock(): void {
    if (this.isOpen) this.handler.onWritable(this);
  }

  /** Resets the connection. The client gets no event. */
  abort(): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.handler.onClose(this, GONE);
  }

  // ---- Stream interface, for the proxy

  write(bytes: Uint8Array, start: number, end: number): number {
    return this.#client.onData(bytes, start, end);
  }

  endWrite(): void {
    this.#client.onEnd();
    this.#deps.soon(() => {
      if (this.isOpen) this.handler.onEnd(this);
    });
  }

  close(): void {
    this.isOpen = false;
    this.#client.onEnd();
  }

  reset(): void {
    this.close();
  }

  pause(): void {
    this.isPaused = true;
  }

  resume(): void {
    this.isPaused = false;
    this.#client.onResume?.();
  }
}
