// Redials the same agent for a stream that has left its session, and requests to resume it. An attempt
// carries no payload before `resumed`, so a failed one changes no offset and can be retried.
import { Backoff } from "#agent/base/backoff.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import {
  IGNORE,
  LOCAL_DIAL_ERRORS,
  type MeshTarget,
  type Stream,
  type StreamHandler,
  UNREACHABLE,
} from "#agent/base/net/net.ts";
import type { PeerWaits } from "#agent/contracts/mesh/peer-waits.ts";
import { userTimeoutMsOf } from "#agent/contracts/mesh/user-timeout.ts";
import type { Resume } from "./frame.ts";

export interface RedialDeps<Request extends Stream> {
  readonly clock: Pick<Clock, "nowMs">;
  readonly timers: Timers;
  readonly waits: PeerWaits;
  /** True if this host's certificate for that SPIFFE ID is revoked, so no peer would accept it. */
  isOwnRevoked(identity: string | undefined): boolean;
  /** The stream opens if the peer accepts. It fails with `unknown` or `refused` if the peer does not. */
  dialResume(target: MeshTarget, resume: Resume, handler: StreamHandler): Request;
}

/** Why a stream was not resumed. A label of ironmesh_connections_lost_total. */
export type RedialFailure = "peer_gone" | "peer_refused" | "timeout";

export interface RedialEvents<Request> {
  onResumed(request: Request): void;
  onNotResumed(reason: RedialFailure): void;
}

export const FIRST_RETRY_MS = 25;
const RETRY_MS_MAX = 1_000;
/** A running agent replies to an attempt sooner. The kernel acknowledges it for one that is stalled. */
const REPLY_MS = 5_000;
/** TCP's longest retransmission timeout (TCP_RTO_MAX). */
const RTO_MS_MAX = 120_000;
/**
 * Errors that end the retries. The listener outlives an agent that is being replaced, so they mean
 * that no agent is coming.
 */
const FINAL = ["ECONNREFUSED", "no_alpn", "wrong_identity", "revoked"];

export class Redial<Request extends Stream> {
  readonly #target: MeshTarget;
  readonly #resume: Resume;
  readonly #isAnnounced: boolean;
  readonly #deps: RedialDeps<Request>;
  readonly #events: RedialEvents<Request>;
  /** Until this time, a peer that is unreachable, or whose agent does not respond, extends `#limit`. */
  readonly #unreachableUntilMs: number;
  /** After an outage, our `pause` may wait in the old session for a retransmission until this time. */
  #pauseDueMs = 0;
  #limit: Timer;
  #retry: Timer | undefined;
  readonly #backoff = new Backoff({ baseMs: FIRST_RETRY_MS, maxMs: RETRY_MS_MAX });
  #attempt: Request | undefined;
  #attemptMs = 0;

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
    this.#unreachableUntilMs = deps.clock.nowMs() + userTimeoutMsOf(link.target);
    this.#limit = this.#wait();
    this.#dial();
  }

  /** Stops redialling. No event follows. */
  cancel(): void {
    this.#limit.cancel();
    this.#retry?.cancel();
    this.#attempt?.reset();
  }

  #wait(): Timer {
    const peer = { address: this.#target.address, isAnnounced: this.#isAnnounced };
    return this.#deps.waits.start(peer, () => {
      const nowMs = this.#deps.clock.nowMs();
      const isStalled = nowMs - this.#attemptMs >= REPLY_MS;
      if (isStalled && nowMs < this.#unreachableUntilMs) this.#limit = this.#wait();
      else this.#fail("timeout");
    });
  }

  #dial(): void {
    this.#attemptMs = this.#deps.clock.nowMs();
    const attempt = this.#deps.dialResume(this.#target, this.#resume, {
      ...IGNORE,
      onOpen: () => this.#onAccepted(attempt),
      onClose: (_, reason) => this.#onFailed("code" in reason ? reason.code : ""),
    });
    this.#attempt = attempt;
  }

  #onAccepted(request: Request): void {
    this.#limit.cancel();
    this.#deps.waits.onProgress(this.#target.address);
    this.#events.onResumed(request);
  }

  #onFailed(code: string): void {
    // The firewall that has reset the session may reject new ones for a while too.
    const mayBeFirewall = code === "ECONNREFUSED" && this.#resume.lostSession !== undefined;
    if (FINAL.includes(code) && !mayBeFirewall) this.#fail("peer_gone");
    else if (this.#deps.isOwnRevoked(this.#target.as)) this.#fail("peer_refused");
    // After a pause, the peer's old process may still have the stream.
    else if (code === "refused" || (code === "unknown" && !this.#isAnnounced))
      this.#fail("peer_refused");
    else this.#retryAfter(code);
  }

  #retryAfter(code: string): void {
    const { clock, timers } = this.#deps;
    // A gateway between networks resets the connections to a host that it cannot reach.
    const isUnreachable =
      UNREACHABLE.includes(code) ||
      LOCAL_DIAL_ERRORS.includes(code) ||
      (code === "ECONNRESET" && this.#target.crossNetwork !== undefined);
    const nowMs = clock.nowMs();
    if (isUnreachable) this.#pauseDueMs = nowMs + RTO_MS_MAX;
    const mayLackPause = code === "unknown" && nowMs < this.#pauseDueMs;
    if ((isUnreachable || mayLackPause) && nowMs < this.#unreachableUntilMs) {
      this.#limit.cancel();
      this.#limit = this.#wait();
    }
    if (code === "misdirected") this.#backoff.reset();
    this.#retry = timers.after(this.#backoff.nextMs(), () => this.#dial());
  }

  #fail(reason: RedialFailure): void {
    this.cancel();
    this.#events.onNotResumed(reason);
  }
}
