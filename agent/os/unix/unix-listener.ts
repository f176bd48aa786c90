// A Unix socket on the main thread that every user may connect to.
import { chmodSync, renameSync } from "node:fs";
import { createServer, type Server, type Socket } from "node:net";
import { openLibc } from "../sys/libc.ts";
import { closeListener, listenLocally } from "../tcp/listening-socket.ts";
import { UnixPeer } from "./unix-peer.ts";
import { UnixStream } from "./unix-stream.ts";

const F_DUPFD_CLOEXEC = 1030;
/**
 * Accepting must leave time for other work. After each batch,
 * the runtime's copy of the socket therefore closes for a moment. Clients wait in the backlog.
 */
const BATCH_MAX = 32;
const PAUSE_MS = 10;

export class UnixListener {
  readonly #fd: number;
  readonly #onStream: (stream: UnixStream) => void;
  readonly #onError: (reason: string) => void;
  #server: Server | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  /** Replaces the socket at `path` atomically, so a predecessor's clients always find one. Throws on failure. */
  constructor(
    path: string,
    onStream: (stream: UnixStream) => void,
    onError: (reason: string) => void,
  ) {
    const draft = `${path}~`;
    this.#onStream = onStream;
    this.#onError = onError;
    this.#fd = listenLocally(draft);
    try {
      chmodSync(draft, 0o666);
      renameSync(draft, path);
    } catch (cause) {
      this.close();
      throw cause;
    }
    this.#acceptBatch();
  }

  /** Call it once. Accepted streams stay open. */
  close(): void {
    clearTimeout(this.#timer);
    this.#server?.close();
    closeListener(this.#fd);
  }

  #acceptBatch(): void {
    const fd = openLibc().fcntl(this.#fd, F_DUPFD_CLOEXEC, 0);
    if (fd < 0) {
      this.#pause();
      return;
    }
    let count = 0;
    this.#server = createServer({ pauseOnConnect: true }, (socket) => {
      this.#accept(socket);
      if (++count === BATCH_MAX) this.#pause();
    });
    this.#server.on("error", ({ message }) => this.#onError(message)).listen({ fd });
  }

  #pause(): void {
    this.#server?.close();
    this.#server = undefined;
    this.#timer = setTimeout(() => this.#acceptBatch(), PAUSE_MS);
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
