// The receiving half of a link. While its owner takes nothing, the connection is not read and TCP holds the peer back. Control frames then
// wait behind data, so a link that stays stalled sends `stop` and reads what is under way into a backlog. It sends `go` once that is empty.
import { concat } from "../../../base/bytes.ts";
import { EDIT_ROOM } from "../../../base/net/net.ts";
import type { Backlogs } from "./backlogs.ts";
import { CONTROL } from "./control-frame.ts";
import type { Wire } from "./transport.ts";

const BLOCK_BYTES = 16_384;
/** More than the socket buffers of both hosts hold with Linux's defaults (tcp_wmem 4 MiB, tcp_rmem 6 MiB). */
export const BACKLOG_BYTES_MAX = 32 << 20;
/** A link that receives less between two looks counts as stalled. */
const SLOW_BYTES = 1 << 20;

/** A place from which a backlog is shown. Its contents do not survive a call. */
export const stageForBacklog = (): Uint8Array => new Uint8Array(BLOCK_BYTES + EDIT_ROOM);

export interface InflowDeps {
  readonly backlogs: Backlogs;
  backlogStage(): Uint8Array;
  soon(task: () => void): void;
  /** Calls look() twice a second, until that returns false. */
  watchStall(inflow: Inflow): void;
}

export interface InflowOwner {
  readonly wire: Wire | undefined;
  readonly peerAddress: string;
  show(bytes: Uint8Array, start: number, end: number): void;
  /** Everything was shown, and the owner takes more. */
  onCaughtUp(): void;
}

export class Inflow {
  /** Payload bytes since the link began, the backlog included. */
  received = 0;
  end: "none" | "held" | "told" = "none";
  readonly #deps: InflowDeps;
  readonly #owner: InflowOwner;
  #isPaused = false;
  /** Full blocks, except for the last. */
  #blocks: Uint8Array[] | undefined;
  #lastBytes = 0;
  /** `received` at the last look; -1: the link was not stalled then. */
  #mark = -1;

  constructor(deps: InflowDeps, owner: InflowOwner) {
    this.#deps = deps;
    this.#owner = owner;
  }

  get isHolding(): boolean {
    return this.#isPaused || this.#blocks !== undefined;
  }
  get hasBacklog(): boolean {
    return this.#blocks !== undefined;
  }

  pause(): void {
    this.#isPaused = true;
    const { wire } = this.#owner;
    if (wire !== undefined && !wire.readsAhead) this.#stall(wire);
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    const { wire } = this.#owner;
    if (this.#blocks === undefined && this.end === "none" && wire?.hasToldStop === false)
      wire.resume();
    else this.catchUpSoon();
  }

  catchUpSoon(): void {
    this.#deps.soon(() => this.#catchUp());
  }

  take(wire: Wire, bytes: Uint8Array, start: number, end: number): void {
    this.received += end - start;
    if (!this.isHolding) {
      this.#owner.show(bytes, start, end);
      return;
    }
    this.hold(bytes.subarray(start, end));
    if (!wire.readsAhead || !this.#hasRoom(wire)) this.#stall(wire);
  }

  hold(bytes: Uint8Array): void {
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

  /** Reads on, as far as the backlogs have room. */
  readAhead(wire: Wire): void {
    wire.readsAhead = true;
    if (this.#hasRoom(wire)) wire.resume();
  }

  /** False: the connection is being read. */
  look(): boolean {
    const { wire } = this.#owner;
    const isSlow = this.#mark >= 0 && this.received - this.#mark < SLOW_BYTES;
    const isStalled = wire?.isPaused === true && !wire.isMute;
    this.#mark = isStalled ? this.received : -1;
    if (!isStalled) return false;
    // One look passes between `stop` and reading on: otherwise the peer would refill the buffers before it has read the frame.
    if (wire.hasToldStop || wire.readsAhead) this.readAhead(wire);
    else if (isSlow && this.#hasRoom(wire)) {
      wire.hasToldStop = true;
      wire.send(CONTROL.stop);
    }
    return true;
  }

  #stall(wire: Wire): void {
    wire.pause();
    this.#deps.watchStall(this);
  }

  #hasRoom({ isPausing }: Wire): boolean {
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
      this.#owner.show(stage, 0, length);
    }
    if (this.isHolding) return;
    this.#owner.wire?.resume();
    this.#owner.onCaughtUp();
  }
}
