// One stream of memory-network.ts, and the faults that a test can inject into it.

import type { CloseReason, MeshPeer, Stream, StreamHandler } from "#agent/base/net/net.ts";
import type { SocketControl } from "#agent/base/net/stream-capabilities.ts";
import { INERT_SOCKET } from "./inert-capabilities.ts";
import type { MemoryFabric, MemoryNetwork } from "./memory-network.ts";

/** A fault that a test injects into an agent's stream, just before one of its steps. */
export type Fault =
  /** The kernel accepts at most this many bytes of a write. 0 means EAGAIN. */
  | { readonly is: "takes"; readonly bytes: number }
  | { readonly is: "peer_resets" }
  | { readonly is: "peer_ends" }
  /** The peer stops reading and sending, and its host sends no error. */
  | { readonly is: "peer_falls_silent" };
export type Step = "open" | "data" | "end" | "writable" | "write";

const WITH_UNREAD: SocketControl = { ...INERT_SOCKET, hasUnread: true };

export class MemoryStream implements Stream {
  handler: StreamHandler;
  peerAddress = "";
  peerPort = 0;
  fromPort = 0;
  mesh: MeshPeer | undefined;
  peerExpiry: Stream["peerExpiry"];
  isOpen = true;
  readonly #fabric: MemoryFabric;
  readonly #network: MemoryNetwork;
  #peer: MemoryStream | undefined;
  /** Sent by the peer, and not yet delivered here. */
  #inbox: Uint8Array[] = [];
  #inboxBytes = 0;
  #isConnected = false;
  #isPaused = false;
  #isBlocked = false;
  #peerEnded = false;
  #deliveredEnd = false;
  #ended = false;
  #isDue = false;

  readonly #mayFail: boolean;

  constructor(
    fabric: MemoryFabric,
    network: MemoryNetwork,
    handler: StreamHandler,
    mayFail = false,
  ) {
    this.#fabric = fabric;
    this.#network = network;
    this.#mayFail = mayFail;
    this.handler = handler;
  }

  get peer(): MemoryStream | undefined {
    return this.#peer;
  }

  join(peer: MemoryStream): void {
    this.#peer = peer;
    peer.#peer = this;
    peer.#isConnected = true;
  }

  connected(): void {
    this.#isConnected = true;
    this.#schedule();
  }

  /** Completes a dial. No data arrives before onOpen. */
  opened(): void {
    this.#fabric.later(() => {
      if (!this.isOpen) return;
      this.#step("open");
      this.connected();
      this.handler.onOpen(this);
      if (this.isOpen) this.handler.onWritable(this);
    });
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    const peer = this.#peer;
    if (!this.isOpen || !this.#isConnected || this.#ended || peer === undefined) return 0;
    const fault = this.#step("write");
    const capacity = this.#fabric.config.windowBytes - peer.#inboxBytes;
    let taken = Math.min(capacity, end - start);
    if (fault?.is === "takes") taken = Math.min(taken, fault.bytes);
    if (this.#fabric.config.splits && taken > 1 && this.#fabric.random.unit() < 0.3) {
      taken = 1 + Math.floor(this.#fabric.random.unit() * taken);
    }
    if (taken < end - start) {
      this.#isBlocked = true;
      if (capacity > taken) this.#unblock();
    }
    if (taken <= 0) return 0;
    if (peer.isOpen) peer.#receive(bytes.slice(start, start + taken));
    else this.#fabric.later(() => this.die({ is: "failed", code: "EPIPE" }));
    return taken;
  }

  get socket(): SocketControl {
    const hasUnread = this.#inboxBytes > 0 || (this.#peerEnded && !this.#deliveredEnd);
    return hasUnread ? WITH_UNREAD : INERT_SOCKET;
  }

  pause(): void {
    this.#isPaused = true;
  }

  resume(): void {
    this.#isPaused = false;
    this.#schedule();
  }

  endWrite(): void {
    if (!this.isOpen || this.#ended) return;
    this.#ended = true;
    const peer = this.#peer;
    if (peer !== undefined) {
      peer.#peerEnded = true;
      peer.#schedule();
    }
    if (this.#deliveredEnd) this.#fabric.later(() => this.die({ is: "ended" }));
  }

  close(): void {
    if (!this.isOpen) return;
    if (this.#inboxBytes > 0) {
      this.reset(); // As in TCP, a close with unread bytes sends a reset.
      return;
    }
    this.isOpen = false;
    const peer = this.#peer;
    if (peer === undefined) return;
    peer.#peerEnded = true;
    peer.#schedule();
  }

  reset(): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    const peer = this.#peer;
    if (peer !== undefined)
      this.#fabric.later(() => peer.die({ is: "failed", code: "ECONNRESET" }));
  }

  /** The peer's inbox stands for the kernel's send queue: a reset discards it. */
  hasUndelivered(exceptBytes: number): boolean {
    const peer = this.#peer;
    if (!this.isOpen || this.mesh !== undefined || peer?.isOpen !== true) return false;
    return peer.#inboxBytes > exceptBytes;
  }

  die(reason: CloseReason): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.handler.onClose(this, reason);
  }

  /** Applies the fault that the test injects at this step, if any. */
  #step(step: Step): Fault | undefined {
    const fault = this.#mayFail ? this.#fabric.faultAt?.(this, step) : undefined;
    if (fault !== undefined) this.inject(fault);
    return fault;
  }

  /** Applies a fault. The peer's action has happened when this returns. */
  inject(fault: Fault): void {
    const peer = this.#peer;
    if (peer === undefined) return;
    // A peer agent does neither on its own. The network between them breaks the connection, and
    // both ends get an error.
    if (peer.#mayFail && (fault.is === "peer_resets" || fault.is === "peer_ends")) {
      if (fault.is === "peer_ends") peer.endWrite();
      else this.#fabric.later(() => this.die({ is: "failed", code: "ECONNRESET" }));
      this.#fabric.later(() => peer.die({ is: "failed", code: "ECONNRESET" }));
    } else if (fault.is === "peer_resets") peer.reset();
    else if (fault.is === "peer_ends") peer.endWrite();
    else if (fault.is === "peer_falls_silent") peer.#stopTraffic();
  }

  /** Drops all packets of this connection from now on, including resets. */
  blackHole(): void {
    for (const end of [this, this.#peer as MemoryStream]) {
      end.#inbox = [];
      end.#inboxBytes = 0;
      end.#peerEnded = false;
      end.#peer = new MemoryStream(this.#fabric, this.#network, end.handler);
      end.#peer.die = () => {};
    }
  }

  #stopTraffic(): void {
    this.#isPaused = true;
    this.resume = () => {};
    this.write = () => 0;
    this.endWrite = () => {};
  }

  #receive(piece: Uint8Array): void {
    this.#inbox.push(piece);
    this.#inboxBytes += piece.length;
    this.#schedule();
  }

  #schedule(): void {
    if (this.#isDue || !this.isOpen) return;
    if (this.#inboxBytes === 0 && (!this.#peerEnded || this.#deliveredEnd)) return;
    this.#isDue = true;
    this.#fabric.later(() => {
      this.#isDue = false;
      this.#deliver();
    });
  }

  #deliver(): void {
    if (!this.isOpen || this.#isPaused || !this.#isConnected) return;
    if (this.#inboxBytes > 0) {
      this.#step("data");
      this.#network.deliver(this, this.#takePiece());
      if (this.#peer !== undefined) this.#peer.#unblock();
      this.#schedule();
    } else if (this.#peerEnded && !this.#deliveredEnd) {
      this.#step("end");
      this.#deliveredEnd = true;
      if (this.#ended) this.die({ is: "ended" });
      else this.handler.onEnd(this);
    }
  }

  #takePiece(): Uint8Array {
    let length = Math.min(this.#inboxBytes, this.#network.pieceBytesMax);
    if (this.#fabric.config.splits && this.#fabric.random.unit() < 0.5) {
      length = 1 + Math.floor(this.#fabric.random.unit() * length);
    }
    this.#inboxBytes -= length;
    if (this.#inbox[0]?.length === length) return this.#inbox.shift() as Uint8Array;
    const piece = new Uint8Array(length);
    let filled = 0;
    while (filled < length) {
      const first = this.#inbox[0] as Uint8Array;
      const part = first.length > length - filled ? first.subarray(0, length - filled) : first;
      piece.set(part, filled);
      filled += part.length;
      if (part.length === first.length) this.#inbox.shift();
      else this.#inbox[0] = first.subarray(part.length);
    }
    return piece;
  }

  #unblock(): void {
    if (!this.#isBlocked || !this.isOpen) return;
    this.#isBlocked = false;
    this.#fabric.later(() => {
      if (!this.isOpen) return;
      this.#step("writable");
      this.handler.onWritable(this);
    });
  }
}
