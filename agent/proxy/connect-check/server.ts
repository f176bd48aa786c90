// Tells agents of other hosts whether a local app listens. The asking agent has proven its identity, and learns no more than a
// connect() to the app's port tells. client.ts is the other end.

import type { Stream } from "../../base/net/net.ts";
import type { Standing } from "../../base/net/pending-connect.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { Guarded } from "../connection/error-boundary.ts";
import type { OpenConnection } from "../connection/open-connections.ts";
import { type Arrival, appTarget, inboundFor } from "../context/arrival.ts";
import type { Plane } from "../context/proxy-context.ts";
import { STANDINGS } from "./client.ts";
import { probe, ROUND_MS } from "./probe.ts";

/** A peer with more open questions does not read answers, and is cut. */
const QUESTIONS_MAX = 1_024;
const ANSWERS = STANDINGS.map((_, at) => new Uint8Array(QUESTIONS_MAX).fill(at));

/** One probe of the app. It answers all questions that came before it, and none that comes later. */
interface Look {
  readonly startMs: number;
  /** How many questions the connection had received when it began. */
  readonly upTo: number;
  cancel(): void;
}

export class AppAnswers extends Guarded implements OpenConnection {
  openAt = -1;
  readonly #plane: Plane;
  readonly #arrival: Arrival;
  readonly #stream: Stream;
  readonly #nextLook: Deadline;
  /** Counts of questions since the connection began. */
  #received = 0;
  #answered = 0;
  /** Two at most, the older first. The older one runs to its end, so that a slow or silent app gets its answer too. */
  #looks: readonly Look[] = [];

  constructor(plane: Plane, arrival: Arrival, stream: Stream) {
    super(plane.context);
    this.#plane = plane;
    this.#arrival = arrival;
    this.#stream = stream;
    this.#nextLook = plane.context.deadline(() => this.#look());
    plane.context.admit(this);
    stream.handler = this;
  }

  protected override received(_: Stream, _bytes: Uint8Array, start: number, end: number): void {
    this.context.heard(this);
    this.#received += end - start;
    if (this.#received - this.#answered > QUESTIONS_MAX) this.cut();
    else this.#lookSoon();
  }

  /** Only a new question starts a look, so an app with a full accept queue gets no more probes than its callers send SYNs. */
  #lookSoon(): void {
    const last = this.#looks.at(-1);
    if (this.#received === (last?.upTo ?? this.#answered)) return;
    if (last === undefined) this.#look();
    else this.#nextLook.set(last.startMs + ROUND_MS);
  }

  #look(): void {
    this.#nextLook.cancel();
    const upTo = this.#received;
    const { view } = this.#plane;
    const inbound = view && inboundFor(view, this.#arrival);
    if (inbound === undefined) {
      this.#answer(upTo, "refused");
      return;
    }
    const [older, replaced] = this.#looks;
    replaced?.cancel();
    const target = appTarget(inbound, this.#arrival, { address: this.#stream.peerAddress });
    const cancel = probe(this.context, target, (standing) => this.#answer(upTo, standing));
    const look = { startMs: this.context.nowMs(), upTo, cancel };
    this.#looks = older === undefined ? [look] : [older, look];
  }

  #answer(upTo: number, standing: Standing): void {
    const count = upTo - this.#answered;
    this.#answered = upTo;
    this.#endLooks(upTo);
    const answer = ANSWERS[STANDINGS.indexOf(standing)];
    if (answer !== undefined && this.#stream.write(answer, 0, count) < count) this.cut();
    else this.#lookSoon();
  }

  #endLooks(upTo = this.#received): void {
    this.#nextLook.cancel();
    for (const look of this.#looks) if (look.upTo <= upTo) look.cancel();
    this.#looks = this.#looks.filter((look) => look.upTo > upTo);
  }

  protected override writable(): void {}
  protected override ended(): void {
    this.cut();
  }
  protected override closed(): void {
    this.#endLooks();
    this.context.dismiss(this);
  }
  protected override abandon(): void {
    this.cut();
  }

  drain(): void {
    if (this.#looks.length === 0) this.cut();
  }
  reconsider(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY; // its peer ends it
  }

  cut(): void {
    this.#endLooks();
    this.#stream.reset();
    this.context.dismiss(this);
  }
}
