// Manages a data thread's listening sockets in sets. A set is the listeners that one thread opens,
// identified by that thread's index. An exiting thread passes its set to the first thread, and gets
// it back when restarted. No listener closes while the agent runs, because the kernel would reset
// the connections in its backlog.
import { LazySubsystem } from "#agent/control/state/subsystem.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import type { NamedDescriptor } from "#agent/os/process/sd-notify.ts";
import { ListenerStore } from "#agent/os/tcp/listener-store.ts";
import type { TcpStream } from "#agent/os/tcp/tcp.ts";
import type { ThreadListeners, WorkloadListener } from "#agent/os/thread-listeners.ts";
import type { MeshKeys } from "#agent/os/tls/mesh-tls.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { GatewaysDeps, ThreadGateways } from "./gateway/gateways.ts";
import type { TerminationDeps } from "./gateway/termination.ts";

interface ListenerSet {
  readonly listeners: ThreadListeners;
  readonly store: ListenerStore;
  gateways?: ThreadGateways | undefined;
}

export interface ListenerSetsDeps
  extends Omit<GatewaysDeps, "store" | "termination">,
    TerminationDeps {
  readonly notifySocket: string | undefined;
  open(store: ListenerStore): ThreadListeners;
}

export class ListenerSets {
  readonly gatewayCode = new LazySubsystem(
    ({ gateways = [], workloads }) =>
      gateways.length > 0 ||
      workloads.some(({ ports }) => ports.some((port) => port.endsTls !== undefined)),
    async () => {
      const [{ ThreadGateways }, { TlsTermination }] = await this.#deps.loop.waitFor(
        Promise.all([import("./gateway/gateways.ts"), import("./gateway/termination.ts")]),
      );
      return { ThreadGateways, termination: new TlsTermination(this.#deps) };
    },
  );
  readonly #deps: ListenerSetsDeps;
  readonly #sets = new Map<number, ListenerSet>();
  #keys: MeshKeys | undefined;
  #served: readonly [snapshot: Snapshot, workloads: readonly WorkloadListener[]] | undefined;
  #isClosed = false;
  #forResumption: ThreadListeners | undefined;

  constructor(deps: ListenerSetsDeps) {
    this.#deps = deps;
  }

  /** Throws CannotListen. */
  begin(set: number, store: ListenerStore): void {
    this.#sets.set(set, { listeners: this.#deps.open(store), store });
  }

  /** Starts accepting on these sockets, and opens the missing ones. */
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
      if (opened && this.#served) this.#updateSet(opened, ...this.#served);
    } catch (error) {
      if (!(error instanceof CannotListen)) throw error;
      // Not fatal: other threads listen on the same ports, and the sockets opened so far are
      // tracked.
      log.warn("an added data thread could not open all its listeners", { reason: error.message });
    }
  }

  /**
   * Stops accepting on the set and transfers it to the thread that owns `epoll`. Returns undefined
   * if that fails; the set then stays here.
   */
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
    given.gateways?.end("handOver");
    if (this.#sets.size === 0) this.gatewayCode.value?.termination.mailbox.close();
    return sockets;
  }

  /** Takes over another thread's connection. See ThreadListeners.adopt(). */
  adopt(fd: number, workload: string, begins: (stream: TcpStream) => void): void {
    for (const { listeners } of this.#sets.values())
      if (listeners.adopt(fd, workload, begins)) return;
    this.#deps.loop.closeLater(fd);
  }

  openMesh(keys: MeshKeys): void {
    this.#keys = keys;
    for (const { listeners } of this.#sets.values()) listeners.openMesh(keys);
    this.#forResumption?.openMesh(keys);
  }

  /**
   * Shares the mesh port again after this thread has given up its sets. A request cannot move, so
   * its peer redials until the kernel selects this socket.
   */
  listenForResumption(isNeeded: boolean): void {
    if (isNeeded === (this.#forResumption !== undefined)) return;
    this.#forResumption?.close();
    this.#forResumption = undefined;
    if (!isNeeded || this.#keys === undefined) return;
    const { loop, log } = this.#deps;
    this.#forResumption = this.#deps.open(
      new ListenerStore({ thread: 0, notifySocket: undefined, stored: [], waits: true }, loop),
    );
    try {
      this.#forResumption.openOnlyMesh(this.#keys);
    } catch (error) {
      if (!(error instanceof CannotListen)) throw error;
      log.warn("failed to listen for requests that wait to resume", { reason: error.message });
    }
  }

  /** Throws CannotListen. */
  update(snapshot: Snapshot, workloads: readonly WorkloadListener[]): void {
    this.#served = [snapshot, workloads];
    for (const set of this.#sets.values()) this.#updateSet(set, snapshot, workloads);
  }

  #updateSet(set: ListenerSet, snapshot: Snapshot, workloads: readonly WorkloadListener[]): void {
    const code = this.gatewayCode.value;
    set.listeners.update(workloads);
    set.gateways ??=
      code &&
      new code.ThreadGateways({ ...this.#deps, store: set.store, termination: code.termination });
    if (!this.#isClosed) {
      set.gateways?.update(snapshot.gateways ?? []);
      code?.termination.mailbox.open();
    }
    set.store.retireRest("gateways");
  }

  /** Those of the first set. All sets serve the same ports. */
  get gateways(): ThreadGateways | undefined {
    return this.#sets.values().next().value?.gateways;
  }

  /** The sockets to pass to a successor. */
  get sockets(): readonly NamedDescriptor[] {
    return [...this.#sets.values()].flatMap(socketsOf);
  }

  /** Stops accepting. */
  close(): void {
    this.#end("close");
  }
  /** Stops accepting, and leaves the backlog to a successor. */
  handOver(): void {
    this.#end("handOver");
  }
  #end(how: "close" | "handOver"): void {
    this.#isClosed = true;
    this.gatewayCode.value?.termination.mailbox.close();
    for (const { listeners, gateways } of this.#sets.values()) {
      listeners[how]();
      gateways?.end(how);
    }
  }
}

const socketsOf = ({ listeners, gateways }: ListenerSet): readonly NamedDescriptor[] => [
  ...listeners.sockets,
  ...(gateways?.sockets ?? []),
];
