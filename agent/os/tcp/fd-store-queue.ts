// Sends a data thread's listeners to the service manager's file descriptor store, without waiting
// for the manager. Its socket queues as few as 10 messages, and it compares each descriptor with
// all stored ones. A version can add 2,048 listeners.
import type { Loop } from "#agent/os/loop/loop.ts";
import { socketCookie } from "#agent/os/loop/socket.ts";
import type { NamedDescriptor, Notifier } from "#agent/os/process/sd-notify.ts";

const RETRY_MS = 20;

export class FdStoreQueue {
  readonly #loop: Loop;
  readonly #notifier: Notifier;
  /**
   * By fd, which bounds it. The cookie reveals an fd that was closed and reused meanwhile. A
   * duplicate would instead keep a closed listener open.
   */
  readonly #waiting = new Map<number, { readonly name: string; readonly cookie: number }>();

  constructor(loop: Loop, notifier: Notifier) {
    this.#loop = loop;
    this.#notifier = notifier;
  }

  /** Sends the socket now or later. It is skipped if the caller closes it first. */
  add({ fd, name }: NamedDescriptor): void {
    if (this.#waiting.size === 0) {
      if (this.#send(fd, name)) return;
      this.#retryLater();
    }
    this.#waiting.set(fd, { name, cookie: socketCookie(this.#loop, fd) });
  }

  /** Call when `copy` replaces `fd`, which may then be closed before it is sent. */
  onDuplicated(fd: number, copy: number): void {
    const waiting = this.#waiting.get(fd);
    if (waiting !== undefined) this.#waiting.set(copy, waiting);
  }

  #retryLater(): void {
    this.#loop.wheel.after(RETRY_MS, () => {
      for (const [fd, { name, cookie }] of this.#waiting) {
        const isOpen = socketCookie(this.#loop, fd) === cookie;
        if (isOpen && !this.#send(fd, name)) return this.#retryLater();
        this.#waiting.delete(fd);
      }
    });
  }

  #send(fd: number, name: string): boolean {
    return this.#notifier.offer(["FDSTORE=1", `FDNAME=${name}`], fd);
  }
}
