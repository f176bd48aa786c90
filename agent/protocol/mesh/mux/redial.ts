// Redials the same agent for a stream that has left its session, and requests to resume it. An attempt
// carries no payload before `accept`, so a failed one changes no offset and can be retried.
import type { Timer, Timers } from "../../../base/clock.ts";
import { IGNORE, type MeshTarget, type Stream, type StreamHandler } from "../../../base/net/net.ts";
import { WAITS_MAX, waitMsOf } from "../../../base/net/relay-state.ts";
import type { Resume } from "./frame.ts";

export interface RedialDeps<Request extends Stream> {
  readonly timers: Timers;
  /** Number of streams that this thread has resumed, by peer address. */
  readonly progress: Map<string, number>;
  /** The stream opens if the peer accepts. It fails with `unknown` or `refused` if the peer does not. */
  dialResume(target: MeshTarget, resume: Resume, handler: StreamHandler): Request;
}

/** Why a stream was not resumed. A label of ironmesh_connections_lost_total. */
export type RedialFailure = "peer_gone" | "peer_refused" | "timeout";

export interface RedialEvents<Request> {
  onResumed(request: Request): void;
  onNotResumed(reason: RedialFailure): void;
}

const FIRST_RETRY_MS = 25;
const RETRY_MS_MAX = 1_000;
/**
 * Errors that end the retries. The listener outlives an agent that is being replaced, so they mean
 * that no agent is coming.
 */
const FINAL = ["ECONNREFUSED", "EHOSTUNREACH", "ETIMEDOUT", "no_alpn", "wrong_identity", "revoked"];

export class Redial<Request extends Stream> {
  readonly #target: MeshTarget;
  readonly #resume: Resume;
  readonly #isAnnounced: boolean;
  readonly #deps: RedialDeps<Request>;
  readonly #events: RedialEvents<Request>;
  #limit: Timer;
  #retry: Timer | undefined;
  #retryMs = FIRST_RETRY_MS;
  #attempt: Request | undefined;

  constructor(
    link: Resume & { readonly target: MeshTarget; readonly isAnnounced: boolean },
    deps: RedialDeps<Request>,
    events: RedialEvents<Request>,
  ) {
    this.#target = link.target;
    this.#resume = link;
    this.#isAnnounced = link.isAnnounced;
    this.#deps = deps;
    this.#events = events;
    this.#limit = this.#wait(WAITS_MAX);
    this.#dial();
  }

  /** Stops redialling. No event follows. */
  cancel(): void {
    this.#limit.cancel();
    this.#retry?.cancel();
    this.#attempt?.reset();
  }

  #wait(times: number): Timer {
    const { timers, progress } = this.#deps;
    const before = progress.get(this.#target.address);
    return timers.after(waitMsOf(this.#isAnnounced), () => {
      if (times === 1 || progress.get(this.#target.address) === before) this.#fail("timeout");
      else this.#limit = this.#wait(times - 1);
    });
  }

  #dial(): void {
    const attempt = this.#deps.dialResume(this.#target, this.#resume, {
      ...IGNORE,
      onOpen: () => this.#onAccepted(attempt),
      onClose: (_, reason) => this.#onFailed("code" in reason ? reason.code : ""),
    });
    this.#attempt = attempt;
  }

  #onAccepted(request: Request): void {
    this.#limit.cancel();
    const { progress } = this.#deps;
    progress.set(this.#target.address, (progress.get(this.#target.address) ?? 0) + 1);
    this.#events.onResumed(request);
  }

  #onFailed(code: string): void {
    if (FINAL.includes(code)) this.#fail("peer_gone");
    // After a pause, the peer's old process may still have the stream.
    else if (code === "refused" || (code === "unknown" && !this.#isAnnounced))
      this.#fail("peer_refused");
    else {
      this.#retry = this.#deps.timers.after(this.#retryMs, () => this.#dial());
      this.#retryMs = Math.min(RETRY_MS_MAX, 2 * this.#retryMs);
    }
  }

  #fail(reason: RedialFailure): void {
    this.cancel();
    this.#events.onNotResumed(reason);
  }
}
