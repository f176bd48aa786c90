// The listeners of one data thread. All threads open the same ports (SO_REUSEPORT); the kernel spreads connections over them.
import type { Timer } from "#agent/base/clock.ts";
import type { MeshRefusal, OriginalDestination, Stream } from "#agent/base/net/net.ts";
import type { DemoHostConfig } from "#agent/contracts/hosts/demo-address.ts";
import { ContainerCalls } from "./container-conntrack.ts";
import type { Loop } from "./loop/loop.ts";
import { localEnd } from "./loop/socket.ts";
import type { NamedDescriptor } from "./process/sd-notify.ts";
import type { ListenerStore, Purpose } from "./tcp/listener-store.ts";
import { RedirectedCalls } from "./tcp/original-destinations.ts";
import type { TcpStream } from "./tcp/tcp.ts";
import { type TcpAcceptor, TcpListener } from "./tcp/tcp-listener.ts";
import type { MeshIdentityKey, MeshKeys, MeshTls } from "./tls/mesh-tls.ts";

export interface ListenerPorts {
  readonly hostListenerPort: number;
  readonly inboundPort: number;
  readonly containerPort: number;
  readonly meshPort: number;
  /** Local programs or neighbouring hosts can connect by IPv6. */
  readonly listensIpv6: boolean;
  /** Set only in the demo's rootless mode. */
  readonly demo?: DemoHostConfig | undefined;
}

export interface Acceptors {
  /**
   * `workload` is an index into the list passed to update(), or undefined for the host's own
   * listener.
   */
  acceptOutbound(
    stream: Stream,
    original: OriginalDestination | undefined,
    workload: number | undefined,
  ): void;
  /** Accepts a connection on the listener of a workload that the snapshot has lost. */
  acceptOfRemoved(
    stream: Stream,
    original: OriginalDestination | undefined,
    workload: string,
  ): void;
  /** True while the kernel has a rule for the processes of that workload (`NAMESPACE/NAME`). */
  isRedirected(workload: string): boolean;
  acceptInbound(stream: Stream, original: OriginalDestination | undefined): void;
  acceptContainer(stream: Stream, original: OriginalDestination | undefined): void;
  acceptMesh(stream: Stream): void;
  refused(reason: MeshRefusal): void;
  /** Called for each successful mesh handshake. */
  onHandshake(isResumed: boolean): void;
  refusedPeer(reason: MeshRefusal, address: string, serverName: string, identity?: string): void;
  identityFor(serverName: string): string | undefined;
  /** See MeshAcceptor. */
  readonly namelessAlpn: string;
  /** The identity for clients without SNI. Undefined before the first snapshot. */
  defaultIdentity(): string | undefined;
}

/** A workload's outbound listener. */
export interface WorkloadListener {
  readonly port: number;
  /** NAMESPACE/NAME */
  readonly workload: string;
}

/** Original destinations of one thread's connections, across all its listeners. */
export interface ThreadCalls {
  readonly container: ContainerCalls;
  /** Connections of local programs. */
  readonly redirected: RedirectedCalls;
}
export const threadCalls = (loop: Loop): ThreadCalls => ({
  container: new ContainerCalls(loop),
  redirected: new RedirectedCalls(loop),
});

/** A removed workload's listener stays this long. The firewall may wait 10 s for its lock. */
export const REMOVED_LISTENER_MS = 15_000;
export const RULES_POLL_MS = 10;

export class ThreadListeners {
  readonly #loop: Loop;
  readonly #store: ListenerStore;
  readonly #meshTls: MeshTls;
  readonly #ports: ListenerPorts;
  readonly #to: Acceptors;
  readonly #loopbacks: readonly string[];
  /**
   * Workload listeners by port. The index is looked up at each accept, because a new snapshot may
   * reorder the workloads.
   */
  readonly #byPort = new Map<number, { workload: string; listeners: readonly TcpListener[] }>();
  /** The listeners of removed workloads, by port. */
  readonly #removed = new Map<number, { timer: Timer; listeners: readonly TcpListener[] }>();
  readonly #fixed: TcpListener[] = [];
  readonly #calls: ThreadCalls;
  #indexOf = new Map<number, { readonly index: number; readonly workload: string }>();
  #isClosed = false;
  #isOpen = false;
  /** The certificate presented to clients without SNI: see #updateFallback(). */
  #fallback: MeshIdentityKey | undefined;
  #keys: MeshKeys | undefined;
  #mesh: { readonly fd: number; stop(closeConnections: boolean): void } | undefined;

  /**
   * With sockets inherited from a previous process, nothing is accepted before the first update().
   * Waiting clients would be rejected, and the previous process still accepts them.
   */
  constructor(
    loop: Loop,
    store: ListenerStore,
    meshTls: MeshTls,
    ports: ListenerPorts,
    calls: ThreadCalls,
    to: Acceptors,
  ) {
    this.#loop = loop;
    this.#store = store;
    this.#meshTls = meshTls;
    this.#ports = ports;
    this.#to = to;
    this.#calls = calls;
    this.#loopbacks = ports.listensIpv6
      ? ["127.0.0.1", "::1"]
      : [ports.demo?.address ?? "127.0.0.1"];
    if (!store.isTakingOver) this.#openFixed();
  }

  #openFixed(): void {
    this.#isOpen = true;
    const { hostListenerPort, inboundPort, containerPort } = this.#ports;
    for (const address of this.#loopbacks) {
      const host = this.#listen("outbound", address, hostListenerPort, {
        onAccept: (stream, original) => {
          this.#calls.redirected.record(stream, original);
          this.#to.acceptOutbound(stream, original, undefined);
        },
      });
      host.setGroup(this.#loop.scheduler.groupOf(undefined));
      this.#fixed.push(host);
    }
    const toInbound: TcpAcceptor = {
      onAccept: (stream, original) => this.#to.acceptInbound(stream, original),
    };
    const any = this.#anyAddress();
    this.#fixed.push(this.#listen("inbound", any, inboundPort, toInbound, inboundPort));
    const containers = this.#listen("inbound", any, containerPort, {
      onAccept: (stream, original) => {
        this.#calls.container.record(stream, original);
        this.#to.acceptContainer(stream, original);
      },
    });
    this.#fixed.push(containers);
  }

  #listen(
    purpose: Purpose,
    address: string,
    port: number,
    acceptor: TcpAcceptor,
    ownPort?: number,
  ): TcpListener {
    return new TcpListener(this.#loop, this.#store.open(purpose, address, port), acceptor, ownPort);
  }

  #anyAddress(): string {
    return this.#ports.listensIpv6 ? "::" : (this.#ports.demo?.address ?? "0.0.0.0");
  }

  /** Starts accepting mesh connections as soon as there are keys. */
  openMesh(keys: MeshKeys): void {
    const isTrustNew = this.#keys?.trustBundle.join() !== keys.trustBundle.join();
    this.#keys = keys;
    this.#fallback ??= keys.identities[0];
    if (this.#isOpen) this.#openMesh();
    this.#updateFallback(isTrustNew);
  }

  /** Like openMesh(), but before the first update(). Throws CannotListen. */
  openOnlyMesh(keys: MeshKeys): void {
    this.#fallback = keys.identities[0];
    this.#openMesh();
    this.openMesh(keys);
  }

  /**
   * The runtime selects certificates by SNI only. A client without SNI gets the listener's default
   * certificate. That cannot be changed, so a new listener takes over the same socket.
   */
  #updateFallback(isTrustNew: boolean): void {
    const wanted = this.#to.defaultIdentity();
    const { identities = [] } = this.#keys ?? {};
    // New roots always need a new listener, because its session tickets skip verification.
    const key =
      identities.find(({ identity }) => identity === wanted) ??
      (isTrustNew ? identities[0] : undefined);
    const isCurrent = key?.certificates[0] === this.#fallback?.certificates[0] && !isTrustNew;
    if (key === undefined || isCurrent || this.#mesh === undefined) return;
    const fd = this.#store.duplicate(this.#mesh.fd);
    if (fd === undefined) return;
    const before = this.#mesh;
    this.#fallback = key;
    this.#mesh = this.#listenMesh(fd, key);
    before.stop(false);
  }

  #openMesh(): void {
    if (this.#mesh !== undefined || this.#isClosed || this.#fallback === undefined) return;
    const fd = this.#store.open("mesh", this.#anyAddress(), this.#ports.meshPort);
    this.#mesh = this.#listenMesh(fd, this.#fallback);
  }

  #listenMesh(fd: number, fallback: MeshIdentityKey) {
    const acceptor = {
      onAccept: (stream: Stream) => this.#to.acceptMesh(stream),
      onRefused: (reason: MeshRefusal) => this.#to.refused(reason),
      onVerified: (isResumed: boolean) => this.#to.onHandshake(isResumed),
      onRefusedPeer: (
        reason: MeshRefusal,
        address: string,
        serverName: string,
        identity?: string,
      ) => this.#to.refusedPeer(reason, address, serverName, identity),
      identityFor: (serverName: string) => this.#to.identityFor(serverName),
      namelessAlpn: this.#to.namelessAlpn,
    };
    const listener = this.#meshTls.listen(fd, acceptor, fallback);
    return { fd, stop: (closeConnections: boolean) => listener.stop(closeConnections) };
  }

  /**
   * Opens listeners for new workloads and closes those of removed ones. The others are not touched.
   */
  update(workloads: readonly WorkloadListener[]): void {
    if (this.#isClosed) return;
    if (!this.#isOpen) {
      this.#openFixed();
      this.#openMesh();
    }
    this.#indexOf = new Map(
      workloads.map(({ port, workload }, index) => [port, { index, workload }]),
    );
    for (const [port, { workload, listeners }] of this.#byPort) {
      if (this.#indexOf.get(port)?.workload === workload) continue;
      this.#byPort.delete(port);
      // The firewall changes later. Its new rules decide whose the queued connections are.
      for (const listener of listeners)
        listener.pause(RULES_POLL_MS, () => this.#to.isRedirected(workload));
      const timer = this.#loop.wheel.after(REMOVED_LISTENER_MS, () => this.#retire(port));
      this.#removed.set(port, { timer, listeners });
    }
    for (const [index, one] of workloads.entries()) {
      if (this.#byPort.has(one.port)) continue;
      // A port that moved to another workload gets new sockets. Clients queued on the old ones
      // belong to the previous workload.
      this.#retire(one.port);
      this.#byPort.set(one.port, this.#open(one, index));
    }
    this.#store.retireRest("connections");
    this.#updateFallback(false);
  }

  #retire(port: number): void {
    const removed = this.#removed.get(port);
    this.#removed.delete(port);
    removed?.timer.cancel();
    for (const listener of removed?.listeners ?? []) listener.retire();
  }

  /**
   * Adopts a connection that another thread accepted on the same port for `workload`. Returns false
   * if no such listener exists.
   */
  adopt(fd: number, workload: string, onStream: (stream: TcpStream) => void): boolean {
    const { port } = localEnd(this.#loop, fd);
    const own = this.#byPort.get(port);
    const listener =
      own === undefined
        ? this.#fixed.find((one) => localEnd(this.#loop, one.fd).port === port)
        : own.listeners.find(() => own.workload === workload);
    listener?.adopt(fd, onStream);
    return listener !== undefined;
  }

  /** The sockets to hand over to a successor process. */
  get sockets(): readonly NamedDescriptor[] {
    const mesh = this.#mesh === undefined ? [] : [this.#mesh.fd];
    return [...this.#all.map(({ fd }) => fd), ...mesh].map((fd) => this.#store.describe(fd));
  }

  get #all(): readonly TcpListener[] {
    return [...this.#fixed, ...[...this.#byPort.values()].flatMap(({ listeners }) => listeners)];
  }

  /**
   * Stops accepting. Accepted connections stay open, and so do the sockets that the service manager
   * stores for the next process.
   */
  close(): void {
    this.#end((listener) => listener.close());
  }

  /** Like close(), but leaves the queued connections to a successor process. */
  handOver(): void {
    this.#end((listener) => listener.handOver());
  }

  #end(how: (listener: TcpListener) => void): void {
    this.#isClosed = true;
    for (const port of this.#removed.keys()) this.#retire(port);
    for (const listener of this.#all) how(listener);
    this.#fixed.length = 0;
    this.#byPort.clear();
    this.#mesh?.stop(false);
    this.#mesh = undefined;
  }

  #open({ port, workload }: WorkloadListener, index: number) {
    const listeners = this.#loopbacks.map((address) =>
      this.#listen({ workload, index }, address, port, {
        onAccept: (stream, original) => {
          this.#calls.redirected.record(stream, original, workload);
          const found = this.#indexOf.get(port);
          if (found?.workload !== workload) this.#to.acceptOfRemoved(stream, original, workload);
          else this.#to.acceptOutbound(stream, original, found.index);
        },
      }),
    );
    for (const listener of listeners) listener.setGroup(this.#loop.scheduler.groupNamed(workload));
    return { workload, listeners };
  }
}
