// The listening sockets of one data thread, in sets: a set is what one thread opens, and is named by that thread's number. A thread that ends
// gives its set to the first one, and a thread that is started again gets it back. So no socket closes while the agent runs: the kernel
// would reset the connections that wait in it. worker.ts wires it.
import type { Log } from "../base/log.ts";
import { CannotListen } from "../os/loop/listen-error.ts";
import type { Loop } from "../os/loop/loop.ts";
import type { NamedDescriptor } from "../os/process/sd-notify.ts";
import { ListenerStore } from "../os/tcp/listener-store.ts";
import type { TcpStream } from "../os/tcp/tcp.ts";
import type { ThreadListeners, WorkloadListener } from "../os/thread-listeners.ts";
import type { MeshKeys } from "../os/tls/mesh-tls.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { LazyGateways } from "./lazy-gateways.ts";

interface ListenerSet {
  readonly listeners: ThreadListeners;
  readonly gateways: LazyGateways;
}

export interface ListenerSetsDeps {
  readonly loop: Loop;
  readonly notifySocket: string | undefined;
  readonly log: Log;
  open(store: ListenerStore): ListenerSet;
}

export class ListenerSets {
  readonly #deps: ListenerSetsDeps;
  readonly #sets = new Map<number, ListenerSet & { readonly store: ListenerStore }>();
  #keys: MeshKeys | undefined;
  #served: readonly [snapshot: Snapshot, workloads: readonly WorkloadListener[]] | undefined;
  #isClosed = false;

  constructor(deps: ListenerSetsDeps) {
    this.#deps = deps;
  }

  /** Throws CannotListen. */
  begin(set: number, store: ListenerStore): void {
    this.#sets.set(set, { ...this.#deps.open(store), store });
  }

  /** Accepts on these sockets from now on, and opens those that are missing. */
  take(set: number, kept: readonly NamedDescriptor[]): void {
    const { loop, notifySocket, log } = this.#deps;
    if (this.#isClosed) {
      for (const { fd } of kept) loop.closeLater(fd);
      return;
    }
    try {
      this.begin(
        set,
        new ListenerStore({ thread: set, notifySocket, stored: kept, waits: true }, loop),
      );
      const opened = this.#sets.get(set);
      if (this.#keys !== undefined) opened?.listeners.openMesh(this.#keys);
      if (this.#served === undefined) return;
      const [snapshot, workloads] = this.#served;
      opened?.listeners.update(workloads);
      opened?.gateways.update(snapshot, () => {});
    } catch (error) {
      if (!(error instanceof CannotListen)) throw error;
      // Other threads have the same ports, and what is open is known.
      log.warn("a further data thread opens only some of its listeners", { reason: error.message });
    }
  }

  /** Accepts no more on that set, which is for the thread of that epoll. Undefined: they could not be given, and stay. */
  give(set: number, epoll: number): readonly NamedDescriptor[] | undefined {
    const given = this.#sets.get(set);
    if (given === undefined) return [];
    const { loop } = this.#deps;
    const copies = socketsOf(given).map(({ fd }) => given.store.duplicate(fd));
    const fds = copies.flatMap((fd) => fd ?? []);
    if (fds.length < copies.length || !fds.every((fd) => loop.holdFor(epoll, fd))) {
      for (const fd of fds) loop.closeLater(fd);
      return undefined;
    }
    const sockets = fds.map((fd) => given.store.describe(fd));
    this.#sets.delete(set);
    given.listeners.handOver();
    given.gateways.handOver();
    return sockets;
  }

  /** Goes on with another thread's connection: see ThreadListeners.adopt(). */
  adopt(fd: number, workload: string, begins: (stream: TcpStream) => void): void {
    for (const { listeners } of this.#sets.values())
      if (listeners.adopt(fd, workload, begins)) return;
    this.#deps.loop.closeLater(fd);
  }

  openMesh(keys: MeshKeys): void {
    this.#keys = keys;
    for (const { listeners } of this.#sets.values()) listeners.openMesh(keys);
  }

  /** `isFollowed` is called in the order of the snapshots. */
  update(snapshot: Snapshot, workloads: readonly WorkloadListener[], onApplied: () => void): void {
    this.#served = [snapshot, workloads];
    let left = this.#sets.size;
    if (left === 0) onApplied();
    for (const { listeners, gateways } of [...this.#sets.values()]) {
      listeners.update(workloads);
      gateways.update(snapshot, () => {
        if (--left === 0) onApplied();
      });
    }
  }

  /** What a successor has to be given. */
  get sockets(): readonly NamedDescriptor[] {
    return [...this.#sets.values()].flatMap(socketsOf);
  }

  /** Accepts no more. */
  close(): void {
    this.#end("close");
  }
  /** What waits in the sockets is a successor's. */
  handOver(): void {
    this.#end("handOver");
  }
  #end(how: "close" | "handOver"): void {
    this.#isClosed = true;
    for (const { listeners, gateways } of this.#sets.values()) {
      listeners[how]();
      gateways[how]();
    }
  }
}

const socketsOf = ({ listeners, gateways }: ListenerSet): readonly NamedDescriptor[] => [
  ...listeners.sockets,
  ...gateways.sockets(),
];
