// One connection of a resumable stream: data frames, interleaved with control frames. It closes
// only after the peer has read everything, because a control frame sent to a closed socket causes a
// reset, which discards unread bytes.
//
//   open --finish()--> finishing: sends the rest, half-closes, waits for the peer's end --> closed
import { concat } from "../../../base/bytes.ts";
import type { CloseReason, Stream, StreamHandler } from "../../../base/net/net.ts";
import { CONTROL, type Control, type ControlKind, writeControl } from "./control-frame.ts";
import { HEADER_BYTES, OpaqueFrameReader, OpaqueFrameWriter } from "./data-frame.ts";

export interface TransportEvents {
  /** Called before the other events for the same bytes. */
  onBytes?(): void;
  onPayload(bytes: Uint8Array, start: number, end: number): void;
  onEndFrame(): void;
  onControl(control: Control): void;
  onRoom(): void;
  /**
   * `code` is an errno name. Undefined if the peer half-closed, so the connection may still accept
   * bytes.
   */
  onBreak(code: string | undefined): void;
}

export interface TransportDeps {
  stage(): Uint8Array;
  /** Must call expire() after `limitMs`, unless onFinished() comes first. */
  onFinishing(transport: Transport, limitMs: number): void;
  onFinished(transport: Transport): void;
}

/** Time for a peer to read the rest. */
const FINISH_MS = 30_000;
const ABORT_MS = 1_000;
const END = 0;
const END_FRAME = new Uint8Array(HEADER_BYTES);

export class Transport implements StreamHandler {
  events: TransportEvents;
  readonly inner: Stream;
  readonly #deps: TransportDeps;
  readonly #reader = new OpaqueFrameReader();
  readonly #writer = new OpaqueFrameWriter();
  #state: "open" | "finishing" | "aborting" | "closed" = "open";
  /** Bytes already offered to the connection, which expects the same bytes again. */
  #out: Uint8Array | undefined;
  /** Queued frames, one per kind, so that a peer that does not read cannot make this grow. */
  #due: Map<number, Uint8Array> | undefined;
  #hasPeerEnded = false;
  /** True once we have half-closed. Further frames are dropped. */
  isMute = false;
  isPaused = false;

  // Protocol state that the two ends have exchanged on this connection.
  /** False on a resumed connection until the dialling end has confirmed it. */
  isSettled = true;
  isStopped = false;
  hasSentStop = false;
  /** True if the connection is read although the stream's owner is paused. */
  readsAhead = false;
  hasSentId = false;
  hasSentKept = false;
  isPeerKept = false;
  isPausing = false;
  hasPeerPaused = false;

  /** `preface` is sent before the first frame. */
  constructor(inner: Stream, events: TransportEvents, deps: TransportDeps, preface?: Uint8Array) {
    this.inner = inner;
    this.events = events;
    this.#deps = deps;
    this.#out = preface;
    inner.handler = this;
    this.#flush();
  }

  get isOpen(): boolean {
    return this.#state === "open";
  }
  get isWritingFrame(): boolean {
    return this.#writer.isInFrame;
  }
  /** True if bytes that the peer sent may not have been read. */
  get isMissingBytes(): boolean {
    return this.#reader.isInFrame || this.isPaused;
  }
  get isFlushed(): boolean {
    return this.#out === undefined && this.#due === undefined;
  }

  /**
   * Like Stream.write(). While stopped or pausing, it accepts only the rest of a frame that has
   * started.
   */
  write(bytes: Uint8Array, start: number, end: number): number {
    const { inner } = this;
    const { stage } = this.#deps;
    const mayBegin = !this.isStopped && !this.isPausing;
    if (mayBegin && this.isFlushed) return this.#writer.write(inner, bytes, start, end, stage);
    const frameEnd = Math.min(end, start + this.#writer.frameBytesLeft);
    const written = this.#writer.write(inner, bytes, start, frameEnd, stage);
    if (!this.#flush() || !mayBegin || start + written < frameEnd) return written;
    return written + this.#writer.write(inner, bytes, frameEnd, end, stage);
  }

  send(kind: ControlKind, body?: Uint8Array): void {
    this.#queue(kind === CONTROL.go ? CONTROL.stop : kind, writeControl(kind, body));
  }

  sendEnd(): void {
    this.#queue(END, END_FRAME);
  }

  #queue(slot: number, frame: Uint8Array): void {
    if (this.#state !== "open" || this.isMute) return;
    if (this.isFlushed && !this.#writer.isInFrame) this.#out = frame;
    else this.#due = (this.#due ?? new Map()).set(slot, frame);
    this.#flush();
  }

  /** Returns true if no frame is left queued. */
  #flush(): boolean {
    while (!this.isFlushed) {
      if (this.#writer.isInFrame) return false;
      if (this.#out === undefined) {
        this.#out = concat([...(this.#due?.values() ?? [])]);
        this.#due = undefined;
      }
      const out = this.#out;
      const written = this.inner.write(out, 0, out.length);
      this.#out = written < out.length ? out.subarray(written) : undefined;
      if (this.#out !== undefined) return false;
    }
    return true;
  }

  pause(): void {
    this.isPaused = true;
    this.inner.pause();
  }

  resume(): void {
    this.isPaused = false;
    this.inner.resume();
  }

  /** Closes gracefully. No event follows. */
  finish(): void {
    this.#linger("finishing", FINISH_MS);
  }

  /**
   * Tells the peer not to wait for a resumption, if the connection still accepts a frame. No event
   * follows.
   */
  abort(): void {
    this.send(CONTROL.abort);
    if (this.isFlushed && !this.isMute) this.#linger("aborting", ABORT_MS);
    else this.reset();
  }

  /** Sends a last frame, and discards input meanwhile, because a reset could lose that frame. */
  endWith(kind: ControlKind): void {
    this.send(kind);
    this.#linger("aborting", ABORT_MS);
  }

  #linger(state: "finishing" | "aborting", limitMs: number): void {
    if (this.#state !== "open") return;
    this.#state = state;
    this.resume();
    this.#finishOn();
    if (this.#state === state) this.#deps.onFinishing(this, limitMs);
  }

  #finishOn(): void {
    if (!this.#flush()) return;
    if (this.#hasPeerEnded) this.#close(true);
    else if (!this.isMute) {
      this.isMute = true;
      this.inner.endWrite();
    }
  }

  /** Closes after the peer took too long. The kernel still delivers the bytes that it has. */
  expire(): void {
    this.#close(this.#state === "finishing" && this.isFlushed);
  }

  reset(): void {
    this.#close(false);
  }

  #close(isInOrder: boolean): void {
    if (this.#state === "closed") return;
    if (this.#state !== "open") this.#deps.onFinished(this);
    this.#state = "closed";
    if (isInOrder) this.inner.close();
    else this.inner.reset();
  }

  // ---- connection events

  onOpen(): void {}

  onData(_inner: Stream, bytes: Uint8Array, start: number, end: number): void {
    if (this.#state === "aborting" || this.#state === "closed" || start === end) return;
    const reader = this.#reader;
    const hadEnded = reader.hasEnded;
    const isSound = reader.read(bytes, start, end);
    const { controls } = reader;
    reader.controls = undefined;
    if (this.#state === "finishing") {
      if (!isSound || reader.end > reader.start) this.reset(); // as a closed socket does
    } else if (isSound) this.#dispatch(bytes, reader.hasEnded && !hadEnded, controls);
    else this.#break("EPROTO");
  }

  #dispatch(bytes: Uint8Array, hasEnded: boolean, controls: readonly Control[] | undefined): void {
    const { start, end } = this.#reader;
    this.events.onBytes?.();
    if (end > start && this.isOpen) this.events.onPayload(bytes, start, end);
    if (hasEnded && this.isOpen) this.events.onEndFrame();
    if (controls === undefined) return;
    for (const control of controls) if (this.isOpen) this.events.onControl(control);
  }

  onWritable(): void {
    if (this.#state === "finishing" || this.#state === "aborting") this.#finishOn();
    else if (this.#state === "open") {
      this.#flush();
      this.events.onRoom();
    }
  }

  onEnd(): void {
    this.#hasPeerEnded = true;
    if (this.#state === "open") this.events.onBreak(undefined);
    else if (this.#state !== "closed") this.#finishOn();
  }

  onClose(_inner: Stream, reason: CloseReason): void {
    this.#break(reason.is === "ended" ? "ECONNRESET" : reason.code);
  }

  #break(code: string): void {
    const wasOpen = this.isOpen;
    this.reset();
    if (wasOpen) this.events.onBreak(code);
  }
}
