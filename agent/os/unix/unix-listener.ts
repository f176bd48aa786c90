// A Unix socket on the main thread that every user may connect to.
import { chmodSync, renameSync } from "node:fs";
import { createServer, type Socket } from "node:net";
import { acceptInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { closeListener, listenLocally } from "#agent/os/tcp/listening-socket.ts";
import { UnixPeer } from "./unix-peer.ts";
import { UnixStream } from "./unix-stream.ts";

/** Bounds the share of the thread that a tenant's flood takes. */
const PAUSE_MS = 10;

export class UnixListener {
  /** Accepted streams stay open. */
  readonly close: () => void;
  readonly #onStream: (stream: UnixStream) => void;
  readonly #onError: (reason: string) => void;

  /** Replaces the socket at `path` atomically, so a predecessor's clients always find one. Throws on failure. */
  constructor(
    path: string,
    onStream: (stream: UnixStream) => void,
    onError: (reason: string) => void,
  ) {
    const draft = `${path}~`;
    this.#onStream = onStream;
    this.#onError = onError;
    const fd = listenLocally(draft);
    try {
      chmodSync(draft, 0o666);
      renameSync(draft, path);
    } catch (cause) {
      closeListener(fd);
      throw cause;
    }
    const server = createServer({ pauseOnConnect: true }, (socket) => this.#accept(socket));
    server.on("error", ({ message }) => onError(message));
    this.close = acceptInBatches(server, fd, PAUSE_MS).close;
  }

  #accept(socket: Socket): void {
    socket.on("error", () => socket.destroy());
    const peer = UnixPeer.open((socket as { _handle?: { fd?: number } })._handle?.fd ?? -1);
    if (peer.ok) this.#onStream(new UnixStream(socket, peer.value));
    else {
      socket.destroy();
      this.#onError(peer.error);
    }
  }
}
