// Resets open connections when a CA or CRL file no longer admits their peer (ADR 100). Other
// connections stay open, so a routine CRL update or an added CA loses no traffic. Requests pay
// nothing for this, because a timer checks the files.
import { addTo } from "#agent/base/add-to.ts";
import type { Timers } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { Log } from "#agent/base/log.ts";
import { type TrustTexts, WithdrawnTrust } from "./withdrawn-trust.ts";

const CHECK_EVERY_MS = 1_000;
/** Bounds the work of one loop iteration. A chain takes up to a millisecond. */
export const CHAINS_PER_STEP_MAX = 64;

/** The content of the CA and CRL files from which a TLS context was built. */
export interface Trust extends TrustTexts {
  /** Checks the files again. Returns this object if they are unchanged. */
  current(): Trust;
}

export interface VerifiedStream {
  readonly isGone: boolean;
  readonly peerAddress: string;
  /** DER, leaf first. */
  readonly peerChain: readonly Uint8Array[];
  /** Resets the connection, and reports `code` to its handler. */
  fail(code: string): void;
}

/** Open streams that still have to be checked against a change. */
interface Review {
  readonly streams: VerifiedStream[];
  readonly trust: Trust;
  /** Undefined if the files are malformed. */
  readonly withdrawn: WithdrawnTrust | undefined;
}

export class TrustWatcher {
  readonly #timers: Timers;
  readonly #log: Log;
  /** Closed streams leave at the next check. */
  #streams = new Map<Trust, VerifiedStream[]>();
  readonly #reviews: Review[] = [];
  #isScheduled = false;

  constructor(timers: Timers, log: Log) {
    this.#timers = timers;
    this.#log = log;
  }

  /** `trust` is the one that verified the stream's peer, even if it is outdated by now. */
  watch(stream: VerifiedStream, trust: Trust): void {
    addTo(this.#streams, trust, stream);
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#timers.after(CHECK_EVERY_MS, () => this.#step());
  }

  #step(): void {
    try {
      if (this.#reviews.length === 0) this.#checkFiles();
      this.#reviewSome();
    } finally {
      const isReviewing = this.#reviews.length > 0;
      this.#isScheduled = isReviewing || this.#streams.size > 0;
      if (this.#isScheduled)
        this.#timers.after(isReviewing ? 0 : CHECK_EVERY_MS, () => this.#step());
    }
  }

  #checkFiles(): void {
    const all = this.#streams;
    this.#streams = new Map();
    for (const [before, watched] of all) {
      const streams = watched.filter(({ isGone }) => !isGone);
      if (streams.length === 0) continue;
      const trust = before.current();
      const withdrawn = this.#attempt(() => new WithdrawnTrust(before, trust));
      if (withdrawn?.isEmpty === true) for (const stream of streams) this.watch(stream, trust);
      else this.#reviews.push({ streams, trust, withdrawn });
    }
  }

  /** Returns undefined if `read` throws. The callers then fail closed. */
  #attempt<T>(read: () => T): T | undefined {
    try {
      return read();
    } catch (error) {
      this.#log.warn("cannot verify open connections again", { reason: messageOf(error) });
      return undefined;
    }
  }

  #reviewSome(): void {
    for (let left = CHAINS_PER_STEP_MAX; left > 0; left--) {
      const review = this.#reviews.at(-1);
      const stream = review?.streams.pop();
      if (review === undefined || stream === undefined) return;
      if (review.streams.length === 0) this.#reviews.pop();
      if (stream.isGone) continue;
      const isAffected = this.#attempt(() => review.withdrawn?.affects(stream.peerChain));
      if (isAffected === false) this.watch(stream, review.trust);
      else this.#reset(stream);
    }
  }

  #reset(stream: VerifiedStream): void {
    this.#log.warn("connection reset: its peer's certificate is revoked, or its CA was removed", {
      peer: stream.peerAddress,
    });
    stream.fail("ECONNRESET");
  }
}
