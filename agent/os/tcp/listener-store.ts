// Keeps listeners open across restarts. Each listening socket of a data thread is also stored with
// the service manager (FDSTORE=1), which passes it to the next process. Meanwhile connections wait
// in the kernel's queue instead of being refused. Without a manager, this file only opens sockets.
//
//   stored --open(same thread, purpose, address)--> ours --close--> only the manager's (a restart adopts it again)
//     \--retireRest()--------------------\            \--retire--> closed for all processes
//
// A stored socket that no process accepts from would keep its share of the port's connections
// (SO_REUSEPORT), and they would hang. A socket that is given up permanently is therefore shut
// down. The manager notices that and drops its copy.
import type { Result } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { CannotListen } from "#agent/os/loop/listen-error.ts";
import { ARGUMENTS_AT, type Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { type NamedDescriptor, Notifier } from "#agent/os/process/sd-notify.ts";
import { FdStoreQueue } from "./fd-store-queue.ts";
import { DATAGRAMS, storedName, threadOf } from "./listener-names.ts";
import { endListener } from "./listening-socket.ts";

/**
 * The purpose of a listener. A workload's listener is reused only for that workload, because queued
 * connections were admitted under its identity. `index` is its position among the workloads.
 */
export type Purpose =
  | "outbound"
  | "inbound"
  | "mesh"
  | "dns"
  | "gateway"
  | { readonly workload: string; readonly index?: number }
  /**
   * The datagram socket that accompanies a TCP listener, identified by owner and port. Datagrams
   * queue in it like connections.
   */
  | { readonly datagramsOf: string; readonly index?: number | undefined };

type OpenNew = (loop: Loop, address: string, port: number) => Result<number, string>;

export interface ListenerStoreConfig {
  /** Number of the data thread. */
  readonly thread: number;
  /** Undefined: no manager. */
  readonly notifySocket: string | undefined;
  /** The stored descriptors for this thread. */
  readonly stored: readonly NamedDescriptor[];
  /** Opens nothing before the first config version, even if no descriptor was stored. */
  readonly waits?: boolean;
}

/**
 * Thread N stores the listeners of this many workloads, divided by N, because the manager has room
 * for 4,096. The first thread stores all, so each port keeps a queue during a restart.
 */
const STORED_WORKLOADS = 128;

const F_DUPFD_CLOEXEC = 1_030;

/** Placed after the start of the arena's argument region, which sockaddrs and option values use. */
const NOTIFIER_AT = ARGUMENTS_AT + 1_024;

/** Short, since all names together must fit into one environment variable (128 KiB). */
function nameOf(thread: number, purpose: Purpose): string {
  const name = storedName(thread);
  if (purpose === "gateway") return `${name}${GATEWAYS}`;
  if (typeof purpose === "string") return name;
  return "workload" in purpose
    ? `${name}.${shortHash(purpose.workload)}`
    : `${name}.${shortHash(purpose.datagramsOf)}${DATAGRAMS}`;
}
const GATEWAYS = ".gw";

type ListenerKind = "connections" | "datagrams" | "gateways";
function kindOf(key: string): ListenerKind {
  if (key.includes(`${DATAGRAMS} `)) return "datagrams";
  return key.includes(`${GATEWAYS} `) ? "gateways" : "connections";
}

const shortHash = (text: string): string => sha256Hex(text).slice(0, 8);

/** One per thread, closed when the thread ends. */
const notifiers = new WeakMap<Loop, Notifier>();
export function notifierOf(loop: Loop, path: string): Notifier {
  const known = notifiers.get(loop);
  if (known !== undefined) return known;
  const notifier = new Notifier(path, { arena: loop.arena, at: NOTIFIER_AT });
  notifiers.set(loop, notifier);
  loop.hold(notifier.fd);
  return notifier;
}

const queues = new WeakMap<Loop, FdStoreQueue>();
export function fdStoreQueueOf(loop: Loop, path: string): FdStoreQueue {
  return queues.getOrInsertComputed(loop, () => new FdStoreQueue(loop, notifierOf(loop, path)));
}

export class ListenerStore {
  readonly #loop: Loop;
  readonly #thread: number;
  readonly #queue: FdStoreQueue | undefined;
  readonly #waits: boolean;
  /** `name address port` -> fd. */
  readonly #stored = new Map<string, number>();
  /** Names by fd, including fds that have been closed since. */
  readonly #names = new Map<number, string>();

  constructor(config: ListenerStoreConfig, loop: Loop) {
    this.#loop = loop;
    this.#thread = config.thread;
    this.#waits = config.waits === true;
    if (config.notifySocket !== undefined) this.#queue = fdStoreQueueOf(loop, config.notifySocket);
    for (const { fd, name } of config.stored) {
      const { address, port } = localEnd(loop, fd);
      const key = `${name} ${address} ${port}`;
      if (this.#stored.has(key)) endListener(loop.libc, fd);
      else {
        this.#stored.set(key, fd);
        loop.hold(fd); // so that it is found and closed if this thread dies before adopting it
      }
    }
  }

  /**
   * True if `waits` is set, or there are sockets of a previous process, which may have queued
   * clients or still be accepting.
   */
  get isTakingOver(): boolean {
    return this.#waits || this.#stored.size > 0;
  }

  /** Returns the descriptor with its name, for passing to a successor. */
  describe(fd: number): NamedDescriptor {
    return { fd, name: this.#names.get(fd) ?? storedName(this.#thread) };
  }

  /**
   * Duplicates a descriptor, so that the original's owner may close it. Returns undefined if the
   * process is out of descriptors.
   */
  duplicate(fd: number): number | undefined {
    const copy = this.#loop.libc.fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0) return undefined;
    this.#names.set(copy, this.describe(fd).name);
    this.#queue?.onDuplicated(fd, copy);
    return copy;
  }

  /** Adopts the matching stored socket, if there is one. */
  take(purpose: Purpose, address: string, port: number): number | undefined {
    const name = nameOf(this.#thread, purpose);
    const key = `${name} ${address} ${port}`;
    const stored = this.#stored.get(key);
    if (stored === undefined) return undefined;
    this.#stored.delete(key);
    this.#loop.unwatch(stored);
    this.#names.set(stored, name);
    return stored;
  }

  /**
   * Adopts the matching datagram sockets of the previous process's other threads. The kernel's
   * choice of socket depends on their number, so reading from all of them preserves every flow.
   */
  takeOthers(purpose: Purpose, address: string, port: number): readonly number[] {
    const own = nameOf(this.#thread, purpose);
    const wanted = `${own.slice(storedName(this.#thread).length)} ${address} ${port}`;
    return [...this.#stored].flatMap(([key, fd]) => {
      const name = key.slice(0, key.indexOf(" "));
      if (name === own || key.slice(storedName(threadOf(name)).length) !== wanted) return [];
      this.#stored.delete(key);
      this.#loop.unwatch(fd);
      this.#names.set(fd, name);
      return [fd];
    });
  }

  /**
   * Returns a stored or new listening socket. A stored one may have queued connections or
   * datagrams. Throws CannotListen.
   */
  open(purpose: Purpose, address: string, port: number, openNew: OpenNew = listenTcp): number {
    this.#loop.onProgress();
    const stored = this.take(purpose, address, port);
    if (stored !== undefined) return stored;
    const opened = openNew(this.#loop, address, port);
    if (!opened.ok) throw new CannotListen(address, port, opened.error);
    return this.store(purpose, opened.value);
  }

  /** Stores a copy of a newly opened socket with the manager, and returns `fd`. */
  store(purpose: Purpose, fd: number): number {
    const name = nameOf(this.#thread, purpose);
    const index = typeof purpose === "string" ? 0 : (purpose.index ?? 0);
    if (index * this.#thread < STORED_WORKLOADS) this.#queue?.add({ fd, name });
    this.#names.set(fd, name);
    return fd;
  }

  /**
   * Closes the stored sockets of this kind that were not adopted. Call it once a config version is
   * being served.
   */
  retireRest(of: ListenerKind): void {
    for (const [key, fd] of this.#stored) {
      if (kindOf(key) !== of) continue;
      this.#loop.unwatch(fd);
      endListener(this.#loop.libc, fd);
      this.#stored.delete(key);
    }
  }
}
