// In-memory plain sockets that outlive a process, like those of agent/os/tcp/tcp.ts. Each has a
// descriptor and kernel counters, and delivers the peer's EOF again to its next owner.

import { concat, NO_BYTES } from "#agent/base/bytes.ts";
import { type CloseReason, IGNORE, type Stream, type StreamHandler } from "#agent/base/net/net.ts";
import type { SocketControl } from "#agent/base/net/stream-capabilities.ts";
import type {
  MovableStream,
  MovedEnd,
  MovedSocket,
  SocketCounters,
} from "#agent/contracts/mesh/relay-state.ts";
import { INERT_SOCKET } from "./inert-capabilities.ts";
import type { MemoryFabric } from "./memory-network.ts";

/** The kernel's side of a socket, which survives its process. */
export class KernelSocket implements StreamHandler {
  readonly fd: number;
  readonly stream: Stream;
  owner: MovableSocket | undefined;
  read = 0;
  written = 0;
  hasPeerEnded = false;
  hasEnded = false;
  /** SO_LINGER is 0. */
  resetsOnClose = false;
  failure: CloseReason | undefined;

  constructor(fd: number, stream: Stream) {
    this.fd = fd;
    this.stream = stream;
    stream.handler = this;
  }

  get counters(): SocketCounters | undefined {
    const { read, written } = this;
    return this.stream.isOpen && !this.hasEnded ? { read, written } : undefined;
  }

  onOpen(): void {
    this.owner?.handler.onOpen(this.owner);
  }
  onData(_stream: Stream, bytes: Uint8Array, start: number, end: number): void {
    this.read += end - start;
    this.owner?.handler.onData(this.owner, bytes, start, end);
  }
  onWritable(): void {
    this.owner?.flush();
  }
  onEnd(): void {
    this.hasPeerEnded = true;
    this.owner?.deliverEnd();
  }
  onClose(_stream: Stream, reason: CloseReason): void {
    if (reason.is === "ended") this.hasPeerEnded = true;
    else this.failure = reason;
    this.owner?.deliverEnd();
  }
}

/** Writes up to this size are accepted whole, as in the event loop's batch. */
const TAKEN_WHOLE = 256;

export class MovableSocket implements MovableStream {
  handler: StreamHandler = IGNORE;
  readonly mesh = undefined;
  readonly peerAddress: string;
  readonly peerPort: number;
  isKept = false;
  readonly #kernel: KernelSocket;
  readonly #fabric: MemoryFabric;
  #unsent: Uint8Array = NO_BYTES;
  #next: "end" | "close" | undefined;
  #isPaused = false;
  #hasDeliveredEnd = false;

  constructor(kernel: KernelSocket, fabric: MemoryFabric) {
    this.#kernel = kernel;
    this.#fabric = fabric;
    this.peerAddress = kernel.stream.peerAddress;
    this.peerPort = kernel.stream.peerPort;
    kernel.owner = this;
    this.resume();
  }

  get #isOwner(): boolean {
    return this.#kernel.owner === this;
  }
  get isOpen(): boolean {
    return this.#isOwner && this.#next !== "close";
  }
  get canMove(): boolean {
    return this.isOpen;
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    if (!this.isOpen || this.#unsent.length > 0) return 0;
    const taken = this.#send(bytes, start, end);
    if (end - start > TAKEN_WHOLE) return taken;
    this.#unsent = bytes.slice(start + taken, end);
    return end - start;
  }

  #send(bytes: Uint8Array, start: number, end: number): number {
    const taken = this.#kernel.stream.write(bytes, start, end);
    this.#kernel.written += taken;
    return taken;
  }

  flush(): void {
    const unsent = this.#unsent;
    if (unsent.length > 0) this.#unsent = unsent.subarray(this.#send(unsent, 0, unsent.length));
    if (this.#unsent.length > 0) return;
    if (this.#next === "close") this.close();
    else if (this.#next === "end") this.endWrite();
    if (this.isOpen) this.handler.onWritable(this);
  }

  deliverEnd(): void {
    const { failure, hasPeerEnded } = this.#kernel;
    if (!this.isOpen || this.#isPaused) return;
    if (failure !== undefined) {
      this.#kernel.owner = undefined;
      this.handler.onClose(this, failure);
    } else if (hasPeerEnded && !this.#hasDeliveredEnd) {
      this.#hasDeliveredEnd = true;
      this.handler.onEnd(this);
    }
  }

  pause(): void {
    this.#isPaused = true;
    if (this.#isOwner) this.#kernel.stream.pause();
  }
  resume(): void {
    this.#isPaused = false;
    if (this.#isOwner) this.#kernel.stream.resume();
    this.#fabric.later(() => this.deliverEnd());
  }

  endWrite(): void {
    if (!this.isOpen) return;
    this.#next = "end";
    if (this.#unsent.length > 0) return;
    this.#kernel.hasEnded = true;
    this.#kernel.stream.endWrite();
  }
  close(): void {
    if (!this.#isOwner) return;
    this.#next = "close";
    if (this.#unsent.length > 0) return;
    this.#kernel.stream.close();
    this.#kernel.owner = undefined;
  }
  reset(): void {
    if (!this.#isOwner) return;
    this.#kernel.stream.reset();
    this.#kernel.owner = undefined;
  }

  get socket(): SocketControl {
    const resetIfAbandoned = (): void => {
      this.#kernel.resetsOnClose = true;
    };
    return { ...INERT_SOCKET, resetIfAbandoned };
  }
  prepareMove(): boolean {
    return true;
  }
  moveOut(): MovedEnd {
    const unsent = concat([this.#unsent]);
    this.letGo();
    return { end: this.#record, unsent, unread: NO_BYTES };
  }
  checkpoint(): MovedSocket | "later" | "never" {
    const { counters } = this.#kernel;
    if (this.#unsent.length > 0) return "later";
    return counters === undefined ? "never" : { ...this.#record, counters };
  }
  markCheckpointed(): void {
    this.isKept = true;
  }

  /** The socket stays open without an owner. */
  letGo(): void {
    this.#kernel.stream.pause();
    this.#kernel.owner = undefined;
  }

  get #record(): MovedSocket {
    const { peerAddress, peerPort } = this;
    return { is: "socket", fd: this.#kernel.fd, peerAddress, peerPort };
  }
}
