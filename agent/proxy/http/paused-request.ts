// A request that waits for an answer before it can be decided, such as a verified token or the verdict of an outside authority.
// The agent pauses the client and keeps a copy of the request's bytes here. When the answer arrives, or is overdue, the connection reads the
// request again and decides it by the current snapshot.
import { bytesOf } from "../../base/bytes.ts";
import type { Stream } from "../../base/net/net.ts";
import { Deadline, type Due } from "../../base/timer-wheel.ts";
import { ByteBuffer } from "../buffers/byte-buffer.ts";
import type { RequestContext } from "./request-context.ts";

/** What a role answers when it cannot decide yet. The role gets the same object back when it decides again. */
export interface Pause {
  readonly is: "held";
  /** What it waited for before this. */
  readonly before?: Pause | undefined;
  /** It decides then, whatever is known. */
  readonly withinMs: number;
  /** Asks for the answer. `goOn` is called once, when it is there. */
  start(resume: () => void): void;
  /** The answer is not needed any more. Also called after `goOn`. */
  cancel(): void;
  /** Where the decision needs the request's body: more came behind its head, as the client framed it. `hasRoom`: for more of it. True: enough, it
   *  decides. Absent: the client is paused. */
  takeBody?(bytes: Uint8Array, start: number, end: number, hasRoom: boolean): boolean;
  /** A snapshot came. True: by it the answer is not needed any more, so the request is decided now. */
  isOutdated?(): boolean;
}

export class PausedRequest extends ByteBuffer implements Due {
  readonly decision: Pause;
  readonly startMs: number;
  /** Its client is not paused: the decision needs more of the body. */
  takesBody = false;
  readonly #context: RequestContext;
  readonly #caller: string;
  readonly #resume: () => void;
  readonly #deadline: Deadline;
  #isWaiting = true;

  /** `goOn`: it can be decided; never called while the constructor runs. */
  constructor(
    decision: Pause,
    startMs: number,
    context: RequestContext,
    caller: string,
    resume: () => void,
  ) {
    super();
    this.decision = decision;
    this.startMs = startMs;
    this.#context = context;
    this.#resume = resume;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.#caller = caller;
    context.pausedRequestQuota.take(caller, 1);
  }

  /** Once its bytes are here. */
  wait(): void {
    const nowMs = this.#context.nowMs();
    this.#deadline.set(nowMs + this.decision.withinMs);
    let isStarting = true;
    this.decision.start(() => {
      // Never within the event that asks: the connection is still busy with it.
      if (isStarting) this.#deadline.set(nowMs);
      else this.onDue();
    });
    isStarting = false;
  }

  override add(bytes: Uint8Array, start: number, end: number): void {
    super.add(bytes, start, end);
    this.#context.pausedByteQuota.take(this.#caller, end - start);
  }

  /** Undefined: its body is not needed. */
  deliverBody(bytes: Uint8Array, start: number, end: number): boolean | undefined {
    const hasRoom = this.#context.pausedByteQuota.hasCapacityFor(this.#caller);
    return this.decision.takeBody?.(bytes, start, end, hasRoom);
  }

  onSnapshotChanged(): void {
    if (this.decision.isOutdated?.() === true) this.onDue();
  }

  onDue(): void {
    if (this.#isWaiting) this.#resume();
  }

  /** Ends the wait: the request is decided now, or dropped. */
  override clear(): void {
    this.#context.pausedByteQuota.take(this.#caller, -this.length);
    super.clear();
    if (!this.#isWaiting) return;
    this.#isWaiting = false;
    this.#context.pausedRequestQuota.take(this.#caller, -1);
    this.#deadline.cancel();
    this.decision.cancel();
  }
}

const CONTINUE = bytesOf("HTTP/1.1 100 Continue\r\n\r\n");

/** Asks for the body that a decision needs. A client that has not read its earlier answers goes without. False: half of the interim answer
 *  is out, and would spoil the answer that follows. */
export function sendContinue(client: Stream): boolean {
  const written = client.write(CONTINUE, 0, CONTINUE.length);
  return written <= 0 || written === CONTINUE.length;
}
