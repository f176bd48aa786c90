// What a descriptor refers to, and epoll(7). A failed call returns the negated errno, as in Linux.
import { constants } from "node:os";
import { getSystemErrorName } from "node:util";
import { EPOLLERR, EPOLLET, EPOLLHUP, EPOLLIN, EPOLLOUT } from "#agent/os/sys/libc.ts";

export const E = constants.errno;
export type ErrorCode = keyof typeof E;

/** The error that Node's modules report for a code, or for a call's negative result. */
export function systemError(cause: ErrorCode | number, what: string): NodeJS.ErrnoException {
  const code = typeof cause === "string" ? cause : getSystemErrorName(cause);
  return Object.assign(new Error(`${code}: ${what}`), { code: code });
}

export class OpenFile {
  /** Each runs when `poll()` may have changed. */
  readonly watchers = new Set<() => void>();
  /** Assigned with the first descriptor. */
  inode = 0;
  /** The pid that holds the lock of lockf(3). */
  lockedBy: number | undefined;
  #references = 0;

  get isReferenced(): boolean {
    return this.#references > 0;
  }

  /** The current EPOLL* events. */
  poll(): number {
    return EPOLLIN | EPOLLOUT;
  }

  notify(): void {
    for (const watcher of this.watchers) watcher();
  }

  retain(): this {
    this.#references++;
    return this;
  }

  release(): void {
    if (--this.#references > 0) return;
    this.watchers.clear();
    this.close();
  }

  protected close(): void {}
}

/** memfd_create(2). */
export class MemoryFile extends OpenFile {
  bytes = Buffer.alloc(0);
}

interface Interest {
  readonly file: OpenFile;
  readonly events: number;
  /** The two words of epoll_data. */
  readonly data: readonly number[];
  readonly watcher: () => void;
}

export class Epoll extends OpenFile {
  readonly interests = new Map<number, Interest>();
  readonly #ready = new Set<Interest>();

  get mayHaveEvents(): boolean {
    return this.#ready.size > 0;
  }

  add(fd: number, file: OpenFile, wanted: number, data: readonly number[]): number {
    if (this.interests.get(fd)?.file === file) return -E.EEXIST;
    const events = wanted | EPOLLERR | EPOLLHUP;
    const watcher = (): void => {
      if ((file.poll() & events) === 0) return;
      this.#ready.add(interest);
      this.notify();
    };
    const interest = { file, events, data, watcher };
    this.interests.set(fd, interest);
    file.watchers.add(watcher);
    watcher();
    return 0;
  }

  delete(fd: number): number {
    const interest = this.interests.get(fd);
    if (interest === undefined) return -E.ENOENT;
    interest.file.watchers.delete(interest.watcher);
    this.interests.delete(fd);
    this.#ready.delete(interest);
    return 0;
  }

  /** Returns up to `max` events, without waiting. */
  take(max: number): Pick<Interest, "events" | "data">[] {
    const taken = [];
    for (const interest of this.#ready) {
      if (taken.length === max) break;
      const events = interest.file.isReferenced ? interest.file.poll() & interest.events : 0;
      if (events === 0 || (interest.events & EPOLLET) !== 0) this.#ready.delete(interest);
      if (events !== 0) taken.push({ events, data: interest.data });
    }
    return taken;
  }

  protected override close(): void {
    for (const fd of this.interests.keys()) this.delete(fd);
  }
}
