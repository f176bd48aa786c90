// Redials the same agent for a disconnected resumable stream, and requests to resume it. An attempt
// carries no payload before `accept`, so a failed one changes no offset and can be retried.
import type { Timer, Timers } from "../../../base/clock.ts";
import { IGNORE, type MeshTarget, type Stream, type StreamHandler } from "../../../base/net/net.ts";
import { WAITS_MAX, waitMsOf } from "../../../base/net/relay-state.ts";
import { CONTROL, type Control, type Resume, writeResume } from "./control-frame.ts";
import { Transport, type TransportDeps, type TransportEvents } from "./transport.ts";

export interface RedialDeps extends TransportDeps {
  readonly timers: Timers;
  /** Number of streams that this thread has resumed, by peer address. */
  readonly progress: Map<string, number>;
  dialResume(target: MeshTarget, handler: StreamHandler): Stream;
}

/** Why a stream was not resumed. A label of ironmesh_connections_lost_total. */
export type RedialFailure = "peer_gone" | "peer_refused" | "timeout";

export interface RedialEvents {
  onResumed(transport: Transport): void;
  onNotResumed(reason: RedialFailure): void;
}

const FIRST_RETRY_MS = 25;
const RETRY_MS_MAX = 1_000;
/**
 * Errors that end the retries. The listener outlives an agent that is being replaced, so they mean
 * that no agent is coming.
 */
const FINAL = ["ECONNREFUSED", "EHOSTUNREACH", "ETIMEDOUT", "no_alpn", "wrong_identity"];

export class Redial implements TransportEvents {
  readonly #target: MeshTarget;
  readonly #resume: Resume;
  readonly #isAnnounced: boolean;
  readonly #deps: RedialDeps;
  readonly #events: RedialEvents;
  #limit: Timer;
  #retry: Timer | undefined;
  #retryMs = FIRST_RETRY_MS;
  #attempt: Pick<Stream, "reset"> | undefined;
  #transport: Transport | undefined;

  constructor(
    link: Resume & { readonly target: MeshTarget; readonly isAnnounced: boolean },
    deps: RedialDeps,
    events: RedialEvents,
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
    this.#endAttempt();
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
    this.#attempt = this.#deps.dialResume(this.#target, {
      ...IGNORE,
      onOpen: (stream) => {
        this.#transport = new Transport(stream, this, this.#deps);
        this.#attempt = this.#transport;
        this.#transport.send(CONTROL.resume, writeResume(this.#resume));
      },
      onClose: (_, reason) => this.onBreak("code" in reason ? reason.code : undefined),
    });
  }

  onControl({ kind }: Control): void {
    const transport = this.#transport;
    if (kind === CONTROL.accept && transport !== undefined) {
      this.#limit.cancel();
      const { progress } = this.#deps;
      progress.set(this.#target.address, (progress.get(this.#target.address) ?? 0) + 1);
      this.#events.onResumed(transport);
    }
    // The peer's old process may still be reading the old connection.
    else if (kind === CONTROL.unknown && this.#isAnnounced) this.#tryAgain();
    else this.#fail("peer_refused");
  }
  onPayload(): void {
    this.#fail("peer_refused");
  }
  onEndFrame(): void {
    this.#fail("peer_refused");
  }
  onRoom(): void {}
  onBreak(code: string | undefined): void {
    if (code !== undefined && FINAL.includes(code)) this.#fail("peer_gone");
    else this.#tryAgain();
  }

  #tryAgain(): void {
    this.#endAttempt();
    this.#retry = this.#deps.timers.after(this.#retryMs, () => this.#dial());
    this.#retryMs = Math.min(RETRY_MS_MAX, 2 * this.#retryMs);
  }

  #endAttempt(): void {
    this.#attempt?.reset();
    this.#attempt = undefined;
    this.#transport = undefined;
  }

  #fail(reason: RedialFailure): void {
    this.cancel();
    this.#events.onNotResumed(reason);
  }
}
