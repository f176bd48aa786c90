// The receiving half of a resumable stream. While its owner is paused, the connection is not read
// and TCP applies backpressure. That blocks control frames behind data. So a stream that stays
// stalled sends `stop` and reads the in-flight data into a backlog. It sends `go` once the backlog
// is empty.
import { concat } from "../../../base/bytes.ts";
import { EDIT_HEADROOM } from "../../../base/net/net.ts";
import type { Backlogs } from "./backlogs.ts";
import { CONTROL } from "./control-frame.ts";
import type { Transport } from "./transport.ts";

const BLOCK_BYTES = 16_384;
/** More than the socket buffers of both hosts hold with Linux's defaults (tcp_wmem 4 MiB, tcp_rmem 6 MiB). */
export const BACKLOG_BYTES_MAX = 32 << 20;
/** A stream that receives less than this between two polls counts as stalled. */
const SLOW_BYTES = 1 << 20;

/** Allocates the buffer from which a backlog is delivered. Its contents do not survive a call. */
export const stageForBacklog = (): Uint8Array => new Uint8Array(BLOCK_BYTES + EDIT_HEADROOM);

export interface ReceiverDeps {
  readonly backlogs: Backlogs;
  backlogStage(): Uint8Array;
  soon(task: () => void): void;
  /** Calls poll() twice a second, until that returns false. */
  watchStall(receiver: Receiver): void;
}

export interface ReceiverOwner {
  readonly transport: Transport | undefined;
  readonly peerAddress: string;
  deliver(bytes: Uint8Array, start: number, end: number): void;
  /** Called when everything is delivered and the owner accepts more. */
  onCaughtUp(): void;
}

export class Receiver {
  /** Payload bytes received since the stream started, including the backlog. */
  received = 0;
  end: "none" | "pending" | "delivered" = "none";
  readonly #deps: ReceiverDeps;
  readonly #owner: ReceiverOwner;
  #isPaused = false;
  /** Full blocks, except for the last. */
  #blocks: Uint8Array[] | undefined;
  #lastBytes = 0;
  /** `received` at the last poll, or -1 if the stream was not stalled then. */
  #mark = -1;

  constructor(deps: ReceiverDeps, owner: ReceiverOwner) {
    this.#deps = deps;
    this.#owner = owner;
  }

  get isBuffering(): boolean {
    return this.#isPaused || this.#blocks !== undefined;
  }
  get hasBacklog(): boolean {
    return this.#blocks !== undefined;
  }

  pause(): void {
    this.#isPaused = true;
    const { transport } = this.#owner;
    if (transport !== undefined && !transport.readsAhead) this.#stall(transport);
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    const { transport } = this.#owner;
    if (this.#blocks === undefined && this.end === "none" && transport?.hasSentStop === false)
      transport.resume();
    else this.catchUpSoon();
  }

  catchUpSoon(): void {
    this.#deps.soon(() => this.#catchUp());
  }

  take(transport: Transport, bytes: Uint8Array, start: number, end: number): void {
    this.received += end - start;
    if (!this.isBuffering) {
      this.#owner.deliver(bytes, start, end);
      return;
    }
    this.addToBacklog(bytes.subarray(start, end));
    if (!transport.readsAhead || !this.#hasRoom(transport)) this.#stall(transport);
  }

  addToBacklog(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length; ) {
      let last = this.#blocks?.at(-1);
      if (last === undefined || this.#lastBytes === BLOCK_BYTES) {
        last = new Uint8Array(BLOCK_BYTES);
        this.#blocks ??= [];
        this.#blocks.push(last);
        this.#lastBytes = 0;
        this.#count(1);
      }
      const part = bytes.subarray(at, at + BLOCK_BYTES - this.#lastBytes);
      last.set(part, this.#lastBytes);
      this.#lastBytes += part.length;
      at += part.length;
    }
  }

  /** Empties the backlog and returns it. */
  takeBacklog(): Uint8Array {
    const blocks = this.#blocks ?? [];
    this.clear();
    const length = Math.max(0, (blocks.length - 1) * BLOCK_BYTES + this.#lastBytes);
    return concat(blocks).subarray(0, length);
  }

  clear(): void {
    this.#count(-(this.#blocks?.length ?? 0));
    this.#blocks = undefined;
  }

  /** Keeps reading into the backlog, as far as there is capacity. */
  readAhead(transport: Transport): void {
    transport.readsAhead = true;
    if (this.#hasRoom(transport)) transport.resume();
  }

  /** Checks a stalled stream. Returns false if the connection is being read again. */
  poll(): boolean {
    const { transport } = this.#owner;
    const isSlow = this.#mark >= 0 && this.received - this.#mark < SLOW_BYTES;
    const isStalled = transport?.isPaused === true && !transport.isMute;
    this.#mark = isStalled ? this.received : -1;
    if (!isStalled) return false;
    // Wait one poll between `stop` and reading ahead. Otherwise the peer would refill the buffers
    // before it has read the frame.
    if (transport.hasSentStop || transport.readsAhead) this.readAhead(transport);
    else if (isSlow && this.#hasRoom(transport)) {
      transport.hasSentStop = true;
      transport.send(CONTROL.stop);
    }
    return true;
  }

  #stall(transport: Transport): void {
    transport.pause();
    this.#deps.watchStall(this);
  }

  #hasRoom({ isPausing }: Transport): boolean {
    const own = (this.#blocks?.length ?? 0) * BLOCK_BYTES;
    return (
      own < BACKLOG_BYTES_MAX && this.#deps.backlogs.hasRoom(this.#owner.peerAddress, isPausing)
    );
  }

  #count(blocks: number): void {
    this.#deps.backlogs.add(this.#owner.peerAddress, blocks * BLOCK_BYTES);
  }

  #catchUp(): void {
    while (this.#blocks !== undefined && !this.#isPaused) {
      const length = this.#blocks.length === 1 ? this.#lastBytes : BLOCK_BYTES;
      const stage = this.#deps.backlogStage();
      stage.set(this.#blocks.shift() as Uint8Array);
      this.#count(-1);
      if (this.#blocks.length === 0) this.#blocks = undefined;
      this.#owner.deliver(stage, 0, length);
    }
    if (this.isBuffering) return;
    this.#owner.transport?.resume();
    this.#owner.onCaughtUp();
  }
}
