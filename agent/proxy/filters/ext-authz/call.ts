// The client's end of one request of the agent's own. agent/proxy/context/provider-calls.ts finds its way.
import { type CloseReason, IGNORE, type Stream } from "../../../base/net/net.ts";

/** Of an answer, its head included. The rest of a longer one is not read. */
const ANSWER_BYTES_MAX = 262_144;
/** Most answers are one head and one small message. */
const ANSWER_BYTES_FIRST = 1_024;
const GONE: CloseReason = { is: "failed", code: "ECONNRESET" };

export interface OutsideCallDeps {
  /** Runs it after the event at hand. */
  soon(task: () => void): void;
}

/** The program's end is nobody's: what is written to it is the answer. */
export class OutsideCall implements Stream {
  handler = IGNORE;
  isOpen = true;
  readonly mesh = undefined;
  readonly peerAddress = "127.0.0.1";
  readonly peerPort = 0;
  readonly #deps: OutsideCallDeps;
  readonly #done: (answer: Uint8Array) => void;
  #answer = new Uint8Array(ANSWER_BYTES_FIRST);
  #end = 0;
  #isDone = false;

  /** `done` is called once, later: with all that came until the connection ended, be it whole or not. */
  constructor(deps: OutsideCallDeps, done: (answer: Uint8Array) => void) {
    this.#deps = deps;
    this.#done = done;
  }

  /** bytes[start..end) is a whole request that closes its connection. As of an event, they are good until this returns. */
  send(serve: (stream: Stream) => void, bytes: Uint8Array, start: number, end: number): void {
    serve(this);
    if (this.isOpen) this.handler.onData(this, bytes, start, end);
  }

  /** Nobody waits for the answer any more. */
  cancel(): void {
    this.#isDone = true;
    this.#hangUp();
  }

  #hangUp(): void {
    if (!this.isOpen) return;
    this.isOpen = false;
    this.handler.onClose(this, GONE);
  }

  #finish(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    const answer = this.#answer.subarray(0, this.#end);
    this.#deps.soon(() => this.#done(answer));
  }

  write(bytes: Uint8Array, start: number, end: number): number {
    const stop = Math.min(end, start + ANSWER_BYTES_MAX - this.#end);
    this.#keep(bytes, start, stop);
    if (stop < end) {
      this.#finish();
      this.#deps.soon(() => this.#hangUp());
    }
    return end - start;
  }

  #keep(bytes: Uint8Array, start: number, end: number): void {
    const length = this.#end + end - start;
    if (length > this.#answer.length) {
      const grown = new Uint8Array(Math.max(length, 2 * this.#answer.length));
      grown.set(this.#answer.subarray(0, this.#end));
      this.#answer = grown;
    }
    this.#answer.set(bytes.subarray(start, end), this.#end);
    this.#end = length;
  }

  endWrite(): void {
    this.#finish();
    this.#deps.soon(() => {
      if (this.isOpen) this.handler.onEnd(this);
    });
  }

  close(): void {
    this.isOpen = false;
    this.#finish();
  }

  reset(): void {
    this.close();
  }

  pause(): void {}
  resume(): void {}
}
