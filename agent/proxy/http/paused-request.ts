// A request that waits for an asynchronous result, such as JWT verification or an ext_authz check.
// The agent stops reading from the client and stores a copy of the request's bytes here. When the
// result arrives or times out, the connection parses the request again and decides it under the
// current snapshot.

import { assert } from "#agent/base/assert.ts";
import { bytesOf } from "#agent/base/bytes.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { SchedulingGroup } from "#agent/base/scheduling-group.ts";
import { Deadline, type Due } from "#agent/base/timer-wheel.ts";
import { BodyReader, type Framing } from "#agent/protocol/http1/body.ts";
import { ByteBuffer } from "#agent/proxy/buffers/byte-buffer.ts";
import type { FilterState } from "./filter-state.ts";
import type { Pause } from "./pause.ts";
import type { RequestContext } from "./request-context.ts";
import { checkBody } from "./request-watcher.ts";

export class PausedRequest extends ByteBuffer implements Due {
  readonly decision: Pause;
  readonly startMs: number;
  /** True if reading continues, because the decision needs more of the body. */
  takesBody = false;
  /** Cleared with the pause, unless an exchange has taken it back. */
  #filterState: FilterState | undefined;
  /** Counts the body for the watchers that check it. */
  #body: BodyReader | undefined;
  readonly #context: RequestContext;
  readonly #caller: string;
  readonly #namespace: string | undefined;
  readonly #resume: () => void;
  readonly #group: SchedulingGroup;
  readonly #deadline: Deadline;
  #isWaiting = true;

  /** `resume` is called when the request can be decided, never during the constructor. */
  constructor(
    decision: Pause,
    startMs: number,
    context: RequestContext,
    { caller, namespace }: { readonly caller: string; readonly namespace: string | undefined },
    resume: () => void,
  ) {
    super();
    this.decision = decision;
    this.startMs = startMs;
    this.#context = context;
    this.#resume = () => {
      if (this.#isWaiting) resume();
    };
    this.#group = context.deps.scheduler.current;
    this.#deadline = new Deadline(context.deps.wheel, this);
    this.#caller = caller;
    this.#namespace = namespace;
    context.pausedRequestQuota.take(caller, 1, namespace);
  }

  /** Call it before the first deliverBody(). */
  holdFilterState(state: FilterState, framing: Framing): void {
    this.#filterState = state;
    const isChecked = state.watchers.some((watcher) => watcher.checkBody !== undefined);
    if (!isChecked || this.decision.takeBody === undefined) return;
    this.#body = new BodyReader();
    this.#body.begin(framing);
  }

  takeFilterState(): FilterState {
    const state = this.#filterState;
    assert(state !== undefined, "a paused request resumes once");
    this.#filterState = undefined;
    return state;
  }

  /** Starts waiting. Call it after adding the request's bytes. */
  wait(): void {
    const nowMs = this.#context.nowMs();
    this.#deadline.set(nowMs + this.decision.withinMs);
    let isStarting = true;
    this.decision.start(() => {
      // Never resume synchronously, because the connection is still handling the current event.
      if (isStarting) this.#context.deps.scheduler.enqueue(this.#group, this.#resume, true);
      else this.onDue();
    });
    isStarting = false;
  }

  override add(bytes: Uint8Array, start: number, end: number): void {
    super.add(bytes, start, end);
    this.#context.pausedByteQuota.take(this.#caller, end - start, this.#namespace);
  }

  /** Passes body bytes to the pause. Returns undefined if it does not need the body. */
  deliverBody(bytes: Uint8Array, start: number, end: number): boolean | undefined {
    if (this.#body !== undefined && this.#filterState !== undefined) {
      this.#body.scan(bytes, start, end);
      // The filter denies the resumed request.
      if (checkBody(this.#filterState.watchers, this.#body.contentBytes) !== undefined) return true;
    }
    const hasRoom = this.#context.pausedByteQuota.hasCapacityFor(this.#caller, this.#namespace);
    return this.decision.takeBody?.(bytes, start, end, hasRoom);
  }

  onSnapshotChanged(): void {
    if (this.decision.isOutdated?.() === true) this.onDue();
  }

  onDue(): void {
    this.#context.deps.scheduler.dispatch(this.#group, this.#resume, true);
  }

  /** Ends the wait, because the request is being decided or dropped. */
  override clear(): void {
    this.#context.pausedByteQuota.take(this.#caller, -this.length, this.#namespace);
    super.clear();
    if (!this.#isWaiting) return;
    this.#isWaiting = false;
    this.#context.pausedRequestQuota.take(this.#caller, -1, this.#namespace);
    this.#deadline.cancel();
    this.decision.cancel();
    this.#filterState?.clear();
  }
}

const CONTINUE = bytesOf("HTTP/1.1 100 Continue\r\n\r\n");

/**
 * Sends 100 Continue to get the body that a decision needs. It is skipped if the client has not
 * read its earlier responses. Returns false after a partial write, which would corrupt the next
 * response.
 */
export function sendContinue(client: Stream, state: FilterState): boolean {
  if (state.continuedBy !== undefined) return true;
  const written = client.write(CONTINUE, 0, CONTINUE.length);
  if (written > 0) state.continuedBy = 0;
  return written <= 0 || written === CONTINUE.length;
}
