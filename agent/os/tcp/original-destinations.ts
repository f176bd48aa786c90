// Remembers the original destinations of one thread's redirected connections. The kernel stores
// them only in conntrack, which may be flushed (`conntrack -F`).
//
// Conntrack may also keep an entry too long. For ten seconds after the agent's reset, a new
// connection with the same port and destination goes to the previous listener. If another user has
// the port by then, the guard rejects it (planCallers). So the agent deletes the entry of each
// connection that it resets.
import type { OriginalDestination } from "#agent/base/net/net.ts";
import type { Loop } from "#agent/os/loop/loop.ts";
import { resetShared } from "#agent/os/loop/shared-socket.ts";
import { endsOf } from "#agent/os/loop/socket.ts";
import { ConntrackSocket, type End } from "#agent/os/netlink/conntrack-socket.ts";

export interface RedirectedCall {
  /**
   * The client's end as the agent's socket sees it. The redirect changes the port if two
   * connections would otherwise collide.
   */
  readonly from: End;
  /** The agent's end. */
  readonly at: End;
  /** The destination that the client dialled. */
  readonly to: End;
}

/** The connections reported by all threads that replied. */
export interface ReportedCalls {
  readonly calls: readonly RedirectedCall[];
  /** False if a thread was too busy to reply, so the list may be incomplete. */
  readonly isWhole: boolean;
}

export class RedirectedCalls {
  readonly #loop: Loop;
  /** Three arrays indexed by descriptor, so that a connection costs only 24 bytes. */
  readonly #addresses: (string | undefined)[] = [];
  readonly #ports: number[] = [];
  readonly #workloads: string[] = [];
  #conntrack: ConntrackSocket | undefined;
  /** Connections reset in this loop iteration. */
  readonly #reset: (Pick<RedirectedCall, "at" | "from"> & { readonly fd: number })[] = [];

  constructor(loop: Loop) {
    this.#loop = loop;
    loop.onReset = (fd) => this.#onReset(fd);
  }

  #onReset(fd: number): void {
    const ends = this.#addresses[fd] === undefined ? undefined : endsOf(this.#loop, fd);
    if (ends === undefined) return;
    const isFirst = this.#reset.push({ fd, at: ends.own, from: ends.peer }) === 1;
    if (isFirst) this.#loop.beforeClosing(() => this.#resetAndForget());
  }

  /**
   * Sends the reset before deleting the entry, because only conntrack routes it to the client.
   * close() may send it too late: a child process that another thread is starting holds every
   * descriptor until its exec(). A client that missed the reset would wait until the main thread
   * resets its socket (agent/redirect/guard/conntrack-restore.ts).
   */
  #resetAndForget(): void {
    const calls = this.#reset.splice(0);
    for (const { fd } of calls) {
      resetShared(this.#loop.scratch, fd);
      this.#loop.onProgress();
    }
    this.#conntrack ??= new ConntrackSocket();
    for (const call of calls) {
      this.#conntrack.delete(call);
      this.#loop.onProgress();
    }
  }

  /** Call for every accepted connection, because descriptor numbers are reused. */
  record(
    { fd }: { readonly fd: number },
    to: OriginalDestination | undefined,
    workload = "",
  ): void {
    this.#addresses[fd] = to?.address;
    this.#ports[fd] = to?.port ?? 0;
    this.#workloads[fd] = workload;
  }

  /** The destination passed to record(). */
  destinationOf(fd: number): OriginalDestination | undefined {
    const address = this.#addresses[fd];
    return address === undefined ? undefined : { address, port: this.#ports[fd] as number };
  }

  /** The workload whose listener accepted the connection, as passed to record(). */
  workloadOf(fd: number): string {
    return this.#workloads[fd] ?? "";
  }

  /**
   * May include descriptors that were reused for a dialled connection. For those, `at` is not a
   * listener's address.
   */
  list(): readonly RedirectedCall[] {
    return this.#addresses.flatMap((address, fd) => {
      if (address === undefined || !this.#loop.watches(fd)) return [];
      const ends = endsOf(this.#loop, fd);
      if (ends === undefined) return [];
      return [{ from: ends.peer, at: ends.own, to: { address, port: this.#ports[fd] as number } }];
    });
  }
}
