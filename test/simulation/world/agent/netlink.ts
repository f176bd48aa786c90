// Replaces route.ts, socket-owner.ts and nfqueue.ts of agent/os/netlink/.
import type { PendingConnect, SynVerdict } from "#agent/contracts/mesh/pending-connect.ts";
import type * as Route from "#agent/os/netlink/route.ts";
import type * as Owner from "#agent/os/netlink/socket-owner.ts";
import { current } from "#test/simulation/world/kernel/process.ts";
import {
  ANY,
  type End,
  findConnected,
  findListener,
  type Socket,
} from "#test/simulation/world/kernel/socket.ts";
import type { TcpSocket } from "#test/simulation/world/kernel/tcp.ts";

const listener = (at: End) => findListener(current().machine, "tcp", at) as TcpSocket | undefined;
const connected = (own: End, peer: End) =>
  findConnected(current().machine, "tcp", own, peer) as TcpSocket | undefined;
const udp = (own: End, peer: End) =>
  findConnected(current().machine, "udp", own, peer) ?? findListener(current().machine, "udp", own);
const owner = (socket: Socket | undefined) =>
  socket?.isReferenced ? { uid: socket.uid, cgroupId: undefined, classId: undefined } : undefined;

export const isLocalAddress: typeof Route.isLocalAddress = (_, address, mark) =>
  !address.includes(":") && current().machine.isLocal(address, mark);
export const ownerOf: typeof Owner.ownerOf = (_, from, to, isUdp) =>
  owner((isUdp ? udp : connected)(from, to));
export const listenerAt: typeof Owner.listenerAt = (_, at) => owner(listener(at));
export const listenerUidAt: typeof Owner.listenerUidAt = (_, at) => listener(at)?.uid;
export const isBoundToDevice: typeof Owner.isBoundToDevice = (_, at) => listener(at) && false;
export const isConnected: typeof Owner.isConnected = (_, own, peer) =>
  connected(own, peer) !== undefined;
export const unreadBytesAt: typeof Owner.unreadBytesAt = (_, own, peer) =>
  connected(own, peer)?.info.unread;
export const acceptQueueAt: typeof Owner.acceptQueueAt = (_, at) => listener(at) && "free";
export const hasUnaccepted: typeof Owner.hasUnaccepted = (_, at) =>
  Boolean(listener(at)?.acceptQueue.length);
export const listensEverywhere: typeof Owner.listensEverywhere = (_, from, to) =>
  udp(to, from)?.local.address === ANY;

type Decide = (verdict: SynVerdict) => void;
const BIND_AGAIN_MS = 16;

export class ConnectQueue {
  readonly #thread = current();
  readonly #waiting = new Set<Decide>();
  readonly #onCall: (call: PendingConnect, decide: Decide) => void;
  #isClosed = false;

  constructor(_loop: unknown, onCall: (call: PendingConnect, decide: Decide) => void) {
    this.#onCall = onCall;
    this.#thread.onEnd = () => this.#unbind();
    this.#bind();
  }

  readonly #hold = (call: PendingConnect, decide: Decide): void =>
    this.#thread.post(() => {
      if (this.#isClosed) return;
      this.#waiting.add(decide);
      this.#onCall(call, (verdict) => this.#waiting.delete(decide) && decide(verdict));
    });

  #bind(): void {
    const { firewall } = this.#thread.machine;
    if (this.#isClosed) return;
    if (firewall.queue === undefined) firewall.queue = this.#hold;
    else this.#thread.after(BIND_AGAIN_MS, () => this.#bind());
  }

  #unbind(): void {
    const { firewall } = this.#thread.machine;
    if (firewall.queue === this.#hold) firewall.queue = undefined;
    this.#isClosed = true;
    this.#waiting.clear();
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** No descriptor is passed here, so the successor binds the queue again. */
  handOver(): void {
    this.close();
  }

  close(): void {
    for (const decide of this.#waiting) decide("up");
    this.#unbind();
  }
}
