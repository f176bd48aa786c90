// Implements the Network interface (agent/base/net/net.ts) on real sockets. Plain sockets use our
// epoll loop. Mesh connections and TLS origination use the runtime's TLS.
import { type Log, SILENT_LOG } from "#agent/base/log.ts";
import {
  type DialTarget,
  type Network,
  type PlainTarget,
  type Scratch,
  type Stream,
  type StreamHandler,
  UNIX,
} from "#agent/base/net/net.ts";
import { err, type Result } from "#agent/base/result.ts";
import { type Loop, RECEIVE_AT, SCRATCH_AT, STAGE_AT, STAGE_BYTES } from "./loop/loop.ts";
import { connectUnix } from "./loop/socket.ts";
import { acceptQueueAt } from "./netlink/socket-owner.ts";
import { APP_MARK, DYNAMIC_APP_MARK, NEIGHBOUR_MARK, PUBLISHED_MARK } from "./sys/marks.ts";
import { probeUnix, resetIfConnected } from "./tcp/local-probe.ts";
import { connectFrom } from "./tcp/privileged-port.ts";
import { OwnSources } from "./tcp/source-address.ts";
import { SCRATCH_END, TcpStream } from "./tcp/tcp.ts";
import type { AppDials } from "./tcp/transparent-dial.ts";
import type { MeshTls } from "./tls/mesh-tls.ts";
import { TlsOriginator } from "./tls/originate.ts";

export class OsNetwork implements Network {
  readonly scratch: Scratch;
  /** A region of the arena reserved for this use, including EDIT_HEADROOM. */
  readonly stage: Scratch;
  /** The region from which streams deliver, including EDIT_HEADROOM. See StreamHandler.copiesInput. */
  readonly receiveRegion: Scratch;
  readonly #loop: Loop;
  readonly #mesh: MeshTls;
  readonly #apps: AppDials;
  readonly #sources: OwnSources;

  readonly #tlsOriginator: TlsOriginator;

  /** `credentialDirs`: see TlsFiles. */
  constructor(
    loop: Loop,
    mesh: MeshTls,
    apps: AppDials,
    log: Log = SILENT_LOG,
    credentialDirs: readonly string[] = [],
  ) {
    this.#loop = loop;
    this.#mesh = mesh;
    this.#apps = apps;
    this.#sources = new OwnSources(loop);
    this.#tlsOriginator = new TlsOriginator(loop, this.#sources, log, credentialDirs);
    const { bytes } = loop.arena;
    this.scratch = { bytes, start: SCRATCH_AT, end: SCRATCH_END };
    this.receiveRegion = { bytes, start: RECEIVE_AT, end: SCRATCH_AT };
    this.stage = { bytes, start: STAGE_AT, end: STAGE_AT + STAGE_BYTES };
  }

  dial(target: DialTarget, handler: StreamHandler): Stream {
    if (target.is === "mesh") return this.#mesh.dial(target, handler);
    const { tls } = target;
    if (target.isProbe) return this.#probe(target, handler);
    if (tls !== undefined) return this.#tlsOriginator.dial({ ...target, tls }, handler);
    return this.#streamOf(this.#connect(target), target, handler);
  }

  #probe(target: PlainTarget, handler: StreamHandler): Stream {
    const loop = this.#loop;
    const { address, from, isPublished } = target;
    if (address.startsWith(UNIX))
      return this.#settled(target, handler, probeUnix(loop, address.slice(UNIX.length)));
    // The listener of a published port may be a proxy, which outlives the container's server.
    const queue = from === undefined || isPublished ? undefined : acceptQueueAt(loop, target);
    // The kernel ignores a SYN while the queue is full.
    if (queue !== undefined)
      return this.#settled(target, handler, queue === "full" ? "ETIMEDOUT" : undefined);
    const fd = this.#connect(target);
    if (fd.ok && resetIfConnected(loop, fd.value)) return this.#settled(target, handler);
    return this.#streamOf(fd, target, handler);
  }

  #streamOf(fd: Result<number, string>, target: PlainTarget, handler: StreamHandler): Stream {
    if (!fd.ok) return this.#settled(target, handler, fd.error);
    return new TcpStream(this.#loop, fd.value, handler, target, true);
  }

  #settled(target: PlainTarget, handler: StreamHandler, failure?: string): Stream {
    const stream = new UnopenedStream(handler, target);
    this.#loop.again({ onReady: () => stream.report(failure) });
    return stream;
  }

  /** Extends `mesh`, a Network above this one, by TLS inside its streams (PlainTarget.via). */
  withTlsInside(mesh: Network): Network {
    return {
      scratch: mesh.scratch,
      dial: (target, handler) =>
        target.is === "plain" && target.via !== undefined && target.tls !== undefined
          ? this.#tlsOriginator.dialInside(
              mesh,
              target.via,
              { ...target, tls: target.tls },
              handler,
            )
          : mesh.dial(target, handler),
    };
  }

  #connect(target: PlainTarget): Result<number, string> {
    const { address, from, fromPort = 0, isPublished, isPrivileged } = target;
    if (address.startsWith(UNIX)) return connectUnix(this.#loop, address.slice(UNIX.length));
    if (from === undefined)
      return connectFrom(this.#loop, withKeepalive(target), this.#sources.of(target));
    const mark = target.isNeighbour ? NEIGHBOUR_MARK : isPublished ? PUBLISHED_MARK : APP_MARK;
    const source = this.#apps.from(from, fromPort, address, mark);
    if (source === undefined) return err("EADDRNOTAVAIL");
    const seen = this.#apps.forListener(
      target.isDynamic ? { mark: DYNAMIC_APP_MARK, ...source } : source,
      target,
    );
    // The reserved address stands for all clients, so it carries no privilege of one.
    const keepsPrivilege = isPrivileged === true && seen.address === from;
    const to = { ...target, isLocal: true };
    return connectFrom(this.#loop, to, keepsPrivilege ? { ...seen, isPrivileged } : seen);
  }
}

/** The client's own keepalive ends at the agent, so a connection to another host always has one. */
const withKeepalive = (target: PlainTarget): PlainTarget =>
  target.isProbe ? target : { ...target, keepalive: target.keepalive ?? {} };

/** A dial that failed, or a probe that succeeded, within dial(). It reports that afterwards. */
class UnopenedStream implements Stream {
  handler: StreamHandler;
  readonly mesh = undefined;
  readonly isOpen = false;
  readonly peerAddress: string;
  readonly peerPort: number;
  #isClosed = false;

  constructor(handler: StreamHandler, target: { address: string; port: number }) {
    this.handler = handler;
    this.peerAddress = target.address;
    this.peerPort = target.port;
  }
  report(code: string | undefined): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    if (code === undefined) this.handler.onOpen(this);
    else this.handler.onClose(this, { is: "connect_failed", code });
  }
  write(): number {
    return 0;
  }
  pause(): void {}
  resume(): void {}
  endWrite(): void {}
  close(): void {
    this.#isClosed = true;
  }
  reset(): void {
    this.#isClosed = true;
  }
}
