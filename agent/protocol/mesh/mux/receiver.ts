// The receiving half of a mux stream. A session is always read, so a paused owner blocks no other
// stream. Its data is buffered here instead, and the peer gets credit only for delivered bytes:
//
//   window = credit + buffered bytes + delivered bytes whose credit was not returned yet
import { assert } from "#agent/base/assert.ts";
import { NO_BYTES } from "#agent/base/bytes.ts";
import { copyBytes } from "#agent/base/copy-bytes.ts";
import { EDIT_HEADROOM, type MeshPeer, type Scratch } from "#agent/base/net/net.ts";
import { BUFFER_BYTES_MIN, KERNEL_BYTES } from "#agent/base/net/window-budget.ts";
import { FRAME, type FrameKind, PAYLOAD_BYTES_MAX, WINDOW_BYTES } from "./frame.ts";
import { ReceiveBuffer } from "./receive-buffer.ts";
import { shareOf } from "./session-window.ts";
import { WindowTuner, type WindowTunerDeps } from "./window-tuner.ts";

export const STAGE_BYTES = PAYLOAD_BYTES_MAX + EDIT_HEADROOM;

export interface ReceiverDeps extends WindowTunerDeps {
  /**
   * STAGE_BYTES of the thread's arena, which neither a session's input nor an owner uses. Payloads
   * are delivered from there, because an owner may overwrite the bytes that follow them.
   */
  readonly stage: Scratch;
  /** See ReceiveBuffer. */
  readonly freeBlocks: Uint8Array[];
}

/** The part of a MuxStream (stream.ts) that its receiver uses. */
interface ReceivingStream {
  readonly deps: ReceiverDeps;
  readonly peerAddress: string;
  readonly mesh: MeshPeer | undefined;
  /** See SessionWindow. */
  readonly baseWindowBytes: number;
  /** False while the stream is in no session. */
  readonly isAttached: boolean;
  deliver(bytes: Uint8Array, start: number, end: number): void;
  sendFrame(kind: FrameKind, word?: number): void;
  /** See SessionPing. */
  measureRttMs(): number;
}

export class Receiver {
  /** Payload bytes since the stream began, including the buffered ones. */
  received = 0;
  /** Bytes that the peer may send. */
  credit = WINDOW_BYTES;
  end: "none" | "pending" | "delivered" = "none";
  isPaused = false;
  /** Under a lowered window, the bytes that a paused owner holds get their credit in catchUp(). */
  withholdsCredit = false;
  readonly #stream: ReceivingStream;
  /** Undefined while it would be empty. */
  #buffer: ReceiveBuffer | undefined;
  /** Undefined until the stream has carried a quarter of a window. */
  #tuner: WindowTuner | undefined;
  /** This stream's part of the budget's backlog. */
  #backlogBytes = 0;
  /** Bytes that were read since the base window was lowered. */
  #readWhileLowered = 0;
  #isReclaiming = false;

  constructor(stream: ReceivingStream) {
    this.#stream = stream;
  }

  get bufferedBytes(): number {
    return this.#buffer === undefined ? 0 : this.#buffer.length;
  }
  get isBuffering(): boolean {
    return this.isPaused || this.#buffer !== undefined;
  }
  /** A copy of the buffered bytes. */
  get unread(): Uint8Array {
    return this.#buffer?.toBytes() ?? NO_BYTES;
  }
  get #windowBytes(): number {
    return this.#stream.baseWindowBytes + (this.#tuner?.growthBytes ?? 0);
  }
  get #owedBytes(): number {
    return this.#windowBytes - this.credit - this.bufferedBytes;
  }

  /** Receives up to PAYLOAD_BYTES_MAX bytes. */
  take(bytes: Uint8Array, start: number, end: number): void {
    assert(
      end - start <= this.credit && this.end === "none",
      "a stream receives only within its credit",
    );
    this.received += end - start;
    this.credit -= end - start;
    if (this.isBuffering) this.#add(bytes, start, end);
    else {
      const { stage } = this.#stream.deps;
      copyBytes(bytes, start, end, stage.bytes, stage.start);
      this.#deliver(stage.bytes, stage.start, stage.start + end - start);
    }
  }

  /** Delivers buffered bytes until the owner pauses. */
  catchUp(): void {
    const { stage, budget } = this.#stream.deps;
    const { bytes, start } = stage;
    while (this.#buffer !== undefined && !this.isPaused) {
      const count = this.#buffer.shift(bytes, start, budget.bufferBytesMax);
      if (this.#buffer.length === 0) this.#buffer = undefined;
      this.#countBacklog();
      this.#deliver(bytes, start, start + count);
    }
    if (this.withholdsCredit) this.#sendDueCredit();
  }

  /** Gives the peer all the credit that the window allows. */
  sendCredit(): void {
    const bytes = this.#owedBytes;
    if (bytes <= 0) return;
    this.credit += bytes;
    this.#stream.sendFrame(FRAME.credit, bytes);
  }

  /** Returns false if the peer gives up more credit than it has. */
  onRelease(bytes: number): boolean {
    if (bytes > this.credit) return false;
    this.credit -= bytes;
    if (this.#isReclaiming)
      this.#tuner?.shrink(this.credit + this.bufferedBytes - this.#stream.baseWindowBytes);
    this.#isReclaiming = false;
    this.#countBacklog();
    return true;
  }

  restore(unread: Uint8Array): void {
    assert(this.#buffer === undefined, "only a new stream is restored");
    if (unread.length > WINDOW_BYTES) this.#startTuner().restore(unread.length);
    if (unread.length > 0) this.#add(unread, 0, unread.length);
  }

  /** Frees the buffer and the window. */
  close(): void {
    this.#buffer?.clear();
    this.#buffer = undefined;
    this.#tuner?.shrink(0);
    this.#countBacklog();
  }

  #add(bytes: Uint8Array, start: number, end: number): void {
    this.#buffer ??= new ReceiveBuffer(this.#stream.deps.freeBlocks);
    this.#buffer.add(bytes, start, end);
    this.#countBacklog();
  }

  /** The window's growth is reserved already. */
  #countBacklog(): void {
    const coveredBytes = BUFFER_BYTES_MIN + (this.#tuner?.growthBytes ?? 0);
    const change = Math.max(0, this.bufferedBytes - coveredBytes) - this.#backlogBytes;
    if (change === 0) return;
    this.#backlogBytes += change;
    this.#stream.deps.budget.addBacklog(change, shareOf(this.#stream.mesh));
  }

  #deliver(bytes: Uint8Array, start: number, end: number): void {
    this.#stream.deliver(bytes, start, end);
    this.#sendDueCredit();
  }

  #sendDueCredit(): void {
    const stream = this.#stream;
    const owedBytes = this.#owedBytes;
    if (owedBytes < this.#windowBytes / 4 || !stream.isAttached || this.end !== "none") return;
    const { baseWindowBytes } = stream;
    const isLowered = baseWindowBytes < WINDOW_BYTES;
    this.withholdsCredit = isLowered && this.isPaused;
    if (this.withholdsCredit) return;
    this.#readWhileLowered = isLowered ? this.#readWhileLowered + owedBytes : 0;
    if (!isLowered || this.#readWhileLowered > KERNEL_BYTES)
      this.#startTuner().onRead(owedBytes, stream.measureRttMs(), baseWindowBytes);
    this.sendCredit();
  }

  #startTuner(): WindowTuner {
    const stream = this.#stream;
    this.#tuner ??= new WindowTuner(stream.peerAddress, stream.deps, () => {
      this.#isReclaiming = true;
      this.#readWhileLowered = 0;
      stream.sendFrame(FRAME.reclaim);
    });
    return this.#tuner;
  }
}
