// Where the redirected connections of one thread were going. The kernel knows it by conntrack alone, and conntrack may forget (`conntrack -F`).
//
// It may also remember too long. For ten seconds after the agent's reset, a connection from the same port to the same place is led where the one before
// was. If another user has the port by then, the guard refuses him (planCallers). So conntrack is told to forget what the agent resets.
import type { OriginalDestination } from "../../base/net/net.ts";
import type { Loop } from "../loop/loop.ts";
import { resetShared } from "../loop/shared-socket.ts";
import { endsOf } from "../loop/socket.ts";
import { ConntrackSocket, type End } from "../netlink/conntrack-socket.ts";

export interface RedirectedCall {
  /** The caller's end as the agent's socket shows it. The redirect changes its port where two connections would look the same behind it. */
  readonly from: End;
  /** The agent's end. */
  readonly at: End;
  /** As the caller dialled it. */
  readonly to: End;
}

/** By all threads that answered. */
export interface ReportedCalls {
  readonly calls: readonly RedirectedCall[];
  /** False: some thread is too busy to answer, and may have more. */
  readonly isWhole: boolean;
}

export class RedirectedCalls {
  readonly #loop: Loop;
  /** By descriptor, and as three fields: a connection costs 24 bytes. */
  readonly #addresses: (string | undefined)[] = [];
  readonly #ports: number[] = [];
  readonly #workloads: string[] = [];
  #conntrack: ConntrackSocket | undefined;
  /** Of this turn. */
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

  /** Only conntrack leads the reset to the caller, so the reset must leave first. close() may send it later: a child process that another
   *  thread is starting holds every descriptor until its exec(). A caller that misses the reset would pass for one that is older than the
   *  redirect, and go on in plaintext (agent/redirect/guard/conntrack-restore.ts). */
  #resetAndForget(): void {
    const calls = this.#reset.splice(0);
    for (const { fd } of calls) {
      this.#loop.unwatch(fd); // or the reset's event could reach the next owner of this number
      resetShared(this.#loop.scratch, fd);
    }
    this.#conntrack ??= new ConntrackSocket();
    for (const call of calls) this.#conntrack.delete(call);
  }

  /** Call for each connection that a listener accepts, since a descriptor's number is used again. */
  record(
    { fd }: { readonly fd: number },
    to: OriginalDestination | undefined,
    workload = "",
  ): void {
    this.#addresses[fd] = to?.address;
    this.#ports[fd] = to?.port ?? 0;
    this.#workloads[fd] = workload;
  }

  /** As note() was told. */
  destinationOf(fd: number): OriginalDestination | undefined {
    const address = this.#addresses[fd];
    return address === undefined ? undefined : { address, port: this.#ports[fd] as number };
  }

  /** Whose the connection is that a workload's own listener accepted, as note() was told. */
  workloadOf(fd: number): string {
    return this.#workloads[fd] ?? "";
  }

  /** Numbers that this thread used for a connection it dialled are among them: such a call's `at` is no listener's place. */
  list(): readonly RedirectedCall[] {
    return this.#addresses.flatMap((address, fd) => {
      if (address === undefined || !this.#loop.watches(fd)) return [];
      const ends = endsOf(this.#loop, fd);
      if (ends === undefined) return [];
      return [{ from: ends.peer, at: ends.own, to: { address, port: this.#ports[fd] as number } }];
    });
  }
}
