// Listeners that outlive the process. Each listening socket of a data thread is also given to the service manager (FDSTORE=1), which
// hands it back to the next process; meanwhile connections wait in the kernel's queue instead of being refused. Without a manager
// this only opens sockets.
//
//   kept --open(same thread, purpose, address)--> ours --close--> the manager's alone (a restart takes it up again)
//     \--retireRest()------------------\            \--retire--> gone for everybody
//
// A stored socket that nobody accepts from would keep its share of the port's connections (SO_REUSEPORT) and let them hang, so whoever
// gives one up for good shuts it down: the manager notices by itself and drops its copy.
import type { Result } from "../../base/result.ts";
import { CannotListen } from "../loop/listen-error.ts";
import { ARGUMENTS_AT, type Loop } from "../loop/loop.ts";
import { listenTcp, localEnd } from "../loop/socket.ts";
import { type NamedDescriptor, Notifier } from "../process/sd-notify.ts";
import { DATAGRAMS, storedName, threadOf } from "./listener-names.ts";
import { endListener } from "./listening-socket.ts";

/** What a listener is for. A workload's own is kept for that workload only: who waits there was let in as its process. */
export type Purpose =
  | "outbound"
  | "inbound"
  | "mesh"
  | "dns"
  | "gateway"
  | { readonly workload: string }
  /** The datagram socket beside a TCP listener, by whose it is and its port: datagrams wait in it as connections do. */
  | { readonly datagramsOf: string };

type OpenNew = (loop: Loop, address: string, port: number) => Result<number, string>;

export interface ListenerStoreConfig {
  /** Number of the data thread. */
  readonly thread: number;
  /** Undefined: no manager. */
  readonly notifySocket: string | undefined;
  /** What was kept for this thread. */
  readonly stored: readonly NamedDescriptor[];
  /** Nothing is opened before the first version, though nothing was kept. */
  readonly waits?: true;
}

const F_DUPFD_CLOEXEC = 1_030;

/** Behind what else is built in the arena's arguments room, which sockaddrs and option values take the first bytes of. */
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

/** Of a module that the data thread has for its TLS, and the main thread should not load at its start. */
const shortHash = (text: string): string =>
  process
    .getBuiltinModule("node:crypto")
    .createHash("sha256")
    .update(text)
    .digest("hex")
    .slice(0, 8);

/** One a thread, whose end closes it. */
const notifiers = new WeakMap<Loop, Notifier>();
export function notifierOf(loop: Loop, path: string): Notifier {
  const known = notifiers.get(loop);
  if (known !== undefined) return known;
  const notifier = new Notifier(path, { arena: loop.arena, at: NOTIFIER_AT });
  notifiers.set(loop, notifier);
  loop.hold(notifier.fd);
  return notifier;
}

export class ListenerStore {
  readonly #loop: Loop;
  readonly #thread: number;
  readonly #notifier: Notifier | undefined;
  readonly #waits: boolean;
  /** `name address port` -> fd. */
  readonly #stored = new Map<string, number>();
  /** By their numbers, also of those that were closed since. */
  readonly #names = new Map<number, string>();

  constructor(config: ListenerStoreConfig, loop: Loop) {
    this.#loop = loop;
    this.#thread = config.thread;
    this.#waits = config.waits === true;
    if (config.notifySocket !== undefined) this.#notifier = notifierOf(loop, config.notifySocket);
    for (const { fd, name } of config.stored) {
      const { address, port } = localEnd(loop, fd);
      const key = `${name} ${address} ${port}`;
      if (this.#stored.has(key)) endListener(loop.libc, fd);
      else {
        this.#stored.set(key, fd);
        loop.hold(fd); // so that it is found, and ended, if this thread dies before it is taken up
      }
    }
  }

  /** There are sockets of a process before this one, on which somebody waits or still accepts; or else `waits`. */
  get isTakingOver(): boolean {
    return this.#waits || this.#stored.size > 0;
  }

  /** As a successor must be told. */
  describe(fd: number): NamedDescriptor {
    return { fd, name: this.#names.get(fd) ?? storedName(this.#thread) };
  }

  /** Another descriptor of the same socket, which the first's owner may close. Undefined: there is none left. */
  duplicate(fd: number): number | undefined {
    const copy = this.#loop.libc.fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0) return undefined;
    this.#names.set(copy, this.describe(fd).name);
    return copy;
  }

  /** The kept one, if there is any. */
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

  /** Datagram sockets that further threads of a process before this one had for the same. The kernel chooses among all of them, by their
   *  number: whoever reads from all keeps every flow. */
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

  /** A listening socket, perhaps one with connections or datagrams that wait already. Throws CannotListen. */
  open(purpose: Purpose, address: string, port: number, openNew: OpenNew = listenTcp): number {
    const stored = this.take(purpose, address, port);
    if (stored !== undefined) return stored;
    const opened = openNew(this.#loop, address, port);
    if (!opened.ok) throw new CannotListen(address, port, opened.error);
    return this.store(purpose, opened.value);
  }

  /** Gives the manager a copy of what was just opened; returns `fd`. */
  store(purpose: Purpose, fd: number): number {
    const name = nameOf(this.#thread, purpose);
    this.#notifier?.notify(["FDSTORE=1", `FDNAME=${name}`], fd);
    this.#names.set(fd, name);
    return fd;
  }

  /** Once a version is served: nobody will ask for what is left of these. */
  retireRest(of: ListenerKind): void {
    for (const [key, fd] of this.#stored) {
      if (kindOf(key) !== of) continue;
      this.#loop.unwatch(fd);
      endListener(this.#loop.libc, fd);
      this.#stored.delete(key);
    }
  }
}
