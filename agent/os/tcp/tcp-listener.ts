// Listening sockets on our own epoll: accept, and where the kernel's redirect took the connection from.
import { IGNORE, type OriginalDestination } from "../../base/net/net.ts";
import { CannotListen } from "../loop/listen-error.ts";
import type { Loop, Watcher } from "../loop/loop.ts";
import {
  accept,
  acceptedAddress,
  acceptedPort,
  endsOf,
  listenTcp,
  localEnd,
  originalDestination,
  setNoDelay,
  setTransparent,
} from "../loop/socket.ts";
import { errnoName } from "../sys/libc.ts";
import { endListener } from "./listening-socket.ts";
import { TcpStream } from "./tcp.ts";

export interface TcpAcceptor {
  /** `original` is undefined for a connection that nothing redirected. Must set stream.handler. */
  onAccept(stream: TcpStream, original: OriginalDestination | undefined): void;
}

/** Accepts that one listener may make a turn: the rest waits in the kernel's queue. */
const ACCEPTS_MAX = 64;
/** How long a listener rests when the process has no file descriptor left. */
const EXHAUSTED_PAUSE_MS = 100;

export class TcpListener implements Watcher {
  readonly #loop: Loop;
  readonly fd: number;
  readonly #acceptor: TcpAcceptor;
  /** Times that accept found no file descriptor (EMFILE, ENFILE). */
  exhausted = 0;

  readonly #port: number | undefined;

  /** `port`: its own, where connections to other ports may be given to it as they are (agent/redirect/guard/firewalld.ts). */
  constructor(loop: Loop, fd: number, acceptor: TcpAcceptor, port?: number) {
    this.#loop = loop;
    this.fd = fd;
    this.#acceptor = acceptor;
    this.#port = port;
    if (port !== undefined) setTransparent(loop, fd, false);
    setNoDelay(loop, fd); // accepted sockets take it over
    loop.watch(fd, this, "level");
  }

  onReady(): void {
    for (let accepts = 0; accepts < ACCEPTS_MAX; accepts++) {
      const fd = accept(this.#loop, this.fd);
      if (fd < 0) {
        const code = errnoName(this.#loop.errno());
        if (code === "EMFILE" || code === "ENFILE") this.#pause();
        return;
      }
      this.#accepted(fd, {
        address: acceptedAddress(this.#loop),
        port: acceptedPort(this.#loop),
      });
    }
  }

  /** Takes a connection over that another thread accepted at the same port. `begins` is called before the acceptor is. */
  adopt(fd: number, onStream: (stream: TcpStream) => void): void {
    this.#loop.unwatch(fd); // held for this thread since the other let go of it
    const ends = endsOf(this.#loop, fd);
    if (ends === undefined) this.#loop.closeLater(fd);
    else this.#accepted(fd, ends.peer, onStream);
  }

  #accepted(fd: number, peer: OriginalDestination, onStream?: (stream: TcpStream) => void): void {
    const own = this.#port === undefined ? undefined : localEnd(this.#loop, fd);
    const original =
      own === undefined || own.port === this.#port
        ? originalDestination(this.#loop, fd, peer.address.includes(":"))
        : { ...own, isOwn: true as const };
    const stream = new TcpStream(this.#loop, fd, IGNORE, peer, false);
    onStream?.(stream);
    this.#acceptor.onAccept(stream, original);
  }

  #pause(): void {
    this.exhausted++;
    this.#loop.unwatch(this.fd);
    this.#loop.wheel.after(EXHAUSTED_PAUSE_MS, () => this.#loop.watch(this.fd, this, "level"));
  }

  /** A successor has the socket too: what waits in the queue, and all that comes, is its own. */
  handOver(): void {
    this.#loop.unwatch(this.fd);
    this.#loop.closeLater(this.fd);
  }

  /** Connections that wait in the kernel's queue are accepted: it would reset them, unless another process has a copy. */
  close(): void {
    this.onReady();
    this.#loop.unwatch(this.fd);
    this.#loop.closeLater(this.fd);
  }

  /** The same, for good: also for whoever else has a copy of it. */
  retire(): void {
    this.onReady();
    this.#loop.unwatch(this.fd);
    endListener(this.#loop.libc, this.fd);
  }
}

/** Opens one listener that nobody keeps, or throws CannotListen. */
export function listenOn(
  loop: Loop,
  address: string,
  port: number,
  acceptor: TcpAcceptor,
  ownPort?: number,
): TcpListener {
  const fd = listenTcp(loop, address, port);
  if (fd.ok) return new TcpListener(loop, fd.value, acceptor, ownPort);
  throw new CannotListen(address, port, fd.error);
}
