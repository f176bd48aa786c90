// TCP listeners on our epoll loop. They accept connections and read each one's original
// destination.
import type { Timer } from "#agent/base/clock.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { IGNORE, type OriginalDestination } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { Loop, Watcher } from "#agent/os/loop/loop.ts";
import {
  accept,
  acceptedAddress,
  acceptedPort,
  endsOf,
  listenTcp,
  localEnd,
  originalDestination,
  setNoDelay,
  setProbes,
  setTransparent,
  setUrgentInline,
} from "#agent/os/loop/socket.ts";
import { errnoName } from "#agent/os/sys/libc.ts";
import { endListener } from "./listening-socket.ts";
import { TcpStream } from "./tcp.ts";

export interface TcpAcceptor {
  /** `original` is undefined for a connection that was not redirected. Must set stream.handler. */
  onAccept(stream: TcpStream, original: OriginalDestination | undefined): void;
}

/** Maximum accepts per listener and loop iteration. The rest wait in the kernel's queue. */
const ACCEPTS_MAX = 64;
/** How long a listener pauses after an error such as EMFILE, which leaves the socket ready. */
const ERROR_PAUSE_MS = 100;

export class TcpListener implements Watcher {
  readonly #loop: Loop;
  readonly fd: number;
  readonly #acceptor: TcpAcceptor;
  #pauseTimer: Timer | undefined;

  readonly #port: number | undefined;
  readonly #isLocal: boolean;
  #group: SchedulingGroup | undefined;

  /**
   * `port` is the listener's own port. Pass it if connections to other ports may arrive
   * untranslated (agent/redirect/guard/rules/tproxy.ts).
   */
  constructor(loop: Loop, fd: number, acceptor: TcpAcceptor, port?: number) {
    this.#loop = loop;
    this.fd = fd;
    this.#acceptor = acceptor;
    this.#port = port;
    this.#isLocal = isLoopback(localEnd(loop, fd).address);
    if (port !== undefined) setTransparent(loop, fd, false);
    setNoDelay(loop, fd); // accepted sockets inherit it
    setUrgentInline(loop, fd);
    loop.watch(fd, this, "level");
  }

  /** Makes `group` pay for accepting. */
  setGroup(group: SchedulingGroup): void {
    this.#group = group;
    this.#loop.groups.assign(this.fd, group);
  }

  onReady(): void {
    this.#accept(true);
  }

  #accept(mayYield: boolean): void {
    const { scheduler } = this.#loop;
    const group = scheduler.current;
    for (let accepts = 0; accepts < ACCEPTS_MAX; accepts++) {
      const fd = accept(this.#loop, this.fd);
      if (fd < 0) {
        const code = errnoName(this.#loop.errno());
        if (code !== "EAGAIN" && code !== "ECONNABORTED") this.pause(ERROR_PAUSE_MS);
        return;
      }
      this.#accepted(fd, {
        address: acceptedAddress(this.#loop),
        port: acceptedPort(this.#loop),
      });
      scheduler.enter(group); // the acceptor enters the connection's group
      if (mayYield && scheduler.isSliceUsed) return;
    }
  }

  /**
   * Adopts a connection that another thread accepted on the same port. `onStream` is called before
   * the acceptor.
   */
  adopt(fd: number, onStream: (stream: TcpStream) => void): void {
    this.#loop.unwatch(fd); // it has been registered in this thread's epoll set since the other thread released it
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
    if (this.#loop.keepalive !== undefined && !this.#isLocal) setProbes(this.#loop, fd);
    const stream = new TcpStream(this.#loop, fd, IGNORE, peer, false);
    onStream?.(stream);
    this.#acceptor.onAccept(stream, original);
  }

  /** Leaves new connections in the kernel's queue for `ms`, and again while `continues()` is true. */
  pause(ms: number, continues = () => false): void {
    this.#unwatch();
    const resume = (): void => {
      if (continues()) this.#pauseTimer = this.#loop.wheel.after(ms, resume);
      else {
        this.#loop.watch(this.fd, this, "level");
        if (this.#group !== undefined) this.setGroup(this.#group);
      }
    };
    this.#pauseTimer = this.#loop.wheel.after(ms, resume);
  }

  #unwatch(): void {
    this.#pauseTimer?.cancel();
    this.#loop.unwatch(this.fd);
  }

  /**
   * Closes our descriptor, and leaves all queued and future connections to the successor that has
   * the socket too.
   */
  handOver(): void {
    this.#unwatch();
    this.#loop.closeLater(this.fd);
  }

  /**
   * Accepts the queued connections first, because the kernel would reset them unless another
   * process has a copy of the socket.
   */
  close(): void {
    this.#accept(false);
    this.#unwatch();
    this.#loop.closeLater(this.fd);
  }

  /** Like close(), but also shuts the socket down for every process that has a copy. */
  retire(): void {
    this.#accept(false);
    this.#unwatch();
    endListener(this.#loop.libc, this.fd);
  }
}

/** Opens a listener that is not stored with the service manager. Throws CannotListen. */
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
