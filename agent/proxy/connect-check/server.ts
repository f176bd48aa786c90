// Server of the connect check protocol, which reports to other hosts' agents whether a local app
// listens. The querying agent is authenticated, and learns no more than a connect() to the app's
// port would reveal. client.ts is the other end.

import type { Stream } from "../../base/net/net.ts";
import type { ConnectResult } from "../../base/net/pending-connect.ts";
import type { Deadline } from "../../base/timer-wheel.ts";
import { ErrorBoundary } from "../connection/error-boundary.ts";
import type { OpenConnection } from "../connection/open-connections.ts";
import { type Arrival, appTarget, inboundFor } from "../context/arrival.ts";
import type { ProxyContext } from "../context/proxy-context.ts";
import { CONNECT_RESULTS } from "./client.ts";
import { probe, ROUND_MS } from "./probe.ts";

/** Maximum pending queries. A peer that exceeds it is not reading replies and is disconnected. */
const PENDING_QUERIES_MAX = 1_024;
const REPLIES = CONNECT_RESULTS.map((_, at) => new Uint8Array(PENDING_QUERIES_MAX).fill(at));

/**
 * One probe of the app. Its result applies to all queries received before it started, and to no
 * later ones.
 */
interface RunningProbe {
  readonly startMs: number;
  /** Number of queries that the connection had received when the probe started. */
  readonly upTo: number;
  cancel(): void;
}

export class ConnectCheckServer extends ErrorBoundary implements OpenConnection {
  openIndex = -1;
  readonly #proxy: ProxyContext;
  readonly #arrival: Arrival;
  readonly #stream: Stream;
  readonly #nextProbe: Deadline;
  /** Query counts since the connection opened. */
  #received = 0;
  #replied = 0;
  /**
   * At most two probes, the older first. The older one runs to completion, so that a slow or
   * unresponsive app also yields a result.
   */
  #probes: readonly RunningProbe[] = [];

  constructor(proxy: ProxyContext, arrival: Arrival, stream: Stream) {
    super(proxy.context);
    this.#proxy = proxy;
    this.#arrival = arrival;
    this.#stream = stream;
    this.#nextProbe = proxy.context.deadline(() => this.#startProbe());
    proxy.context.admit(this);
    stream.handler = this;
  }

  protected override received(_: Stream, _bytes: Uint8Array, start: number, end: number): void {
    this.context.markActive(this);
    this.#received += end - start;
    const isExpired = this.#stream.peerExpiry?.isExpired === true; // the peer redials and retries
    if (isExpired || this.#received - this.#replied > PENDING_QUERIES_MAX) this.cut();
    else this.#scheduleProbe();
  }

  /**
   * Only a new query starts a probe, so an app with a full accept queue gets no more probes than
   * its clients send SYNs.
   */
  #scheduleProbe(): void {
    const last = this.#probes.at(-1);
    if (this.#received === (last?.upTo ?? this.#replied)) return;
    if (last === undefined) this.#startProbe();
    else this.#nextProbe.set(last.startMs + ROUND_MS);
  }

  #startProbe(): void {
    this.#nextProbe.cancel();
    const upTo = this.#received;
    const { view } = this.#proxy;
    const inbound = view && inboundFor(view, this.#arrival);
    if (inbound === undefined) {
      this.#reply(upTo, "refused");
      return;
    }
    const [older, replaced] = this.#probes;
    replaced?.cancel();
    const target = appTarget(inbound, this.#arrival, { address: this.#stream.peerAddress });
    const cancel = probe(this.context, target, (result) => this.#reply(upTo, result));
    const running = { startMs: this.context.nowMs(), upTo, cancel };
    this.#probes = older === undefined ? [running] : [older, running];
  }

  #reply(upTo: number, result: ConnectResult): void {
    const count = upTo - this.#replied;
    this.#replied = upTo;
    this.#cancelProbes(upTo);
    const reply = REPLIES[CONNECT_RESULTS.indexOf(result)];
    if (reply !== undefined && this.#stream.write(reply, 0, count) < count) this.cut();
    else this.#scheduleProbe();
  }

  #cancelProbes(upTo = this.#received): void {
    this.#nextProbe.cancel();
    for (const running of this.#probes) if (running.upTo <= upTo) running.cancel();
    this.#probes = this.#probes.filter((running) => running.upTo > upTo);
  }

  protected override writable(): void {}
  protected override ended(): void {
    this.cut();
  }
  protected override closed(): void {
    this.#cancelProbes();
    this.context.unregister(this);
  }
  protected override abandon(): void {
    this.cut();
  }

  drain(): void {
    if (this.#probes.length === 0) this.cut();
  }
  onSnapshotChanged(): void {}
  endIdle(): number {
    return Number.POSITIVE_INFINITY; // the peer closes it
  }

  cut(): void {
    this.#cancelProbes();
    this.#stream.reset();
    this.context.unregister(this);
  }
}
