// Handles the server's requests for `meshctl tap`, `meshctl logs` and the flight recorder by
// querying all data threads. The agent enforces its own limits, regardless of the request.

import type { QueryResult } from "#agent/api/messages/queries.ts";
import type { TapResult } from "#agent/api/messages/tap-result.ts";
import { RECORDING_LINES_MAX, type RecordingQuery } from "#agent/api/session/recordings.ts";
import {
  TAIL_MAX,
  TAP_CHARS_MAX,
  TAP_FILTER_CHARS_MAX,
  TAP_LEASE_MS,
  TAP_RATE_MAX,
  TAPS_MAX,
  type Tap,
  type TapFilter,
} from "#agent/api/session/taps.ts";
import type { Clock } from "#agent/base/clock.ts";
import { interleave } from "#agent/base/interleave.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { type QueriedThreads, queryThreads } from "#agent/control/supervisor/thread-queries.ts";
import { tapRateLimiter } from "#agent/observe/logs/taps.ts";

export interface TapHandlerDeps {
  readonly threads: QueriedThreads;
  unseenConnections(): number;
  readonly clock: Clock;
  readonly log: Log;
}

export class TapHandler {
  readonly #deps: TapHandlerDeps;
  readonly #isWithinRate: (tap: Tap) => boolean;
  /** Keyed by tap id, oldest first. */
  readonly #leases = new Map<string, { readonly holder: string; readonly readMs: number }>();

  constructor(deps: TapHandlerDeps) {
    this.#deps = deps;
    this.#isWithinRate = tapRateLimiter(deps.clock);
  }

  /** `request` is unvalidated input from the server. The error is a sentence for the operator. */
  async read(request: unknown): Promise<Result<TapResult, string>> {
    const tap = parseTap(request);
    if (tap === undefined) return err("it does not support this tap request: upgrade it");
    const nowMs = this.#deps.clock.nowMs();
    for (const [id, { readMs }] of this.#leases)
      if (nowMs - readMs >= TAP_LEASE_MS) this.#leases.delete(id);
    const { holder = "" } = tap;
    const isNew = !this.#leases.has(tap.id);
    if (isNew && !this.#admit(holder))
      return err(`it is at its limit of ${TAPS_MAX} taps; each ends 15 s after its command`);
    if (isNew) this.#deps.log.info("operator started a tap or log stream", { kind: tap.kind });
    this.#leases.set(tap.id, { holder, readMs: nowMs });
    const { replies } = await queryThreads(this.#threads, "tap", isNew ? tap : { ...tap, tail: 0 });
    if (replies.length === 0) return err("its data threads did not respond");
    // Each line begins with its start time.
    const earlier = replies
      .flatMap((reply) => reply.earlier)
      .sort()
      .slice(-tap.tail);
    const fresh = replies.flatMap((reply) => reply.lines).sort();
    let chars = 0;
    const lines = [...earlier, ...fresh.filter(() => this.#isWithinRate(tap))].filter((line) => {
      chars += line.length;
      return chars <= tap.charsMax;
    });
    const left = earlier.length + fresh.length - lines.length;
    return ok({
      lines,
      isNew,
      unseenConnections: this.#deps.unseenConnections(),
      skipped: replies.reduce((sum, reply) => sum + reply.skipped, left),
      isLogged: replies.some((reply) => reply.isLogged),
    });
  }

  /**
   * At the limit, evicts a tap only from an operator that still has as many as `holder`
   * afterwards. Two operators therefore never evict each other in turn.
   */
  #admit(holder: string): boolean {
    if (this.#leases.size < TAPS_MAX) return true;
    const byHolder = Map.groupBy(this.#leases.keys(), (id) => this.#leases.get(id)?.holder);
    const [most = []] = [...byHolder.values()].sort((a, b) => b.length - a.length);
    const own = byHolder.get(holder)?.length ?? 0;
    return most.length > own + 1 && this.#leases.delete(most[0] ?? "");
  }

  /** Like read(), for a RecordingQuery. It starts no tap. */
  async recall(request: unknown): Promise<QueryResult<"recall">> {
    if (!isRecall(request)) return err("it does not support this request: upgrade it");
    const { replies } = await queryThreads(this.#threads, "recall", request);
    if (replies.length === 0) return err("its data threads did not respond");
    return ok({ lines: interleave(replies).slice(0, request.linesMax) });
  }

  get #threads() {
    return this.#deps.threads.all.filter(({ isDrained }) => !isDrained);
  }
}

const isWithin = (value: unknown, min: number, max: number): boolean =>
  typeof value === "number" && Number.isInteger(value) && value >= min && value <= max;

function isRecall(value: unknown): value is RecordingQuery {
  const { kind, edge, withinMs, linesMax } = (value ?? {}) as RecordingQuery;
  return (
    (kind === "failures" || kind === "refusals") &&
    typeof edge === "string" &&
    isWithin(withinMs, 0, Number.MAX_SAFE_INTEGER) &&
    isWithin(linesMax, 1, RECORDING_LINES_MAX)
  );
}

/** An unknown condition is rejected, because the tap would show more calls than requested. */
function isFilter(value: unknown): value is TapFilter {
  if (typeof value !== "object" || value === null) return false;
  const {
    service = { hosts: [], ports: [] },
    statuses = [],
    isFailed = false,
    minDurationMs = 0,
    identity = "",
    method = "",
    pathPrefix = "",
    ...unknown
  }: TapFilter = value;
  return (
    [service?.hosts, service?.ports, statuses].every(Array.isArray) &&
    [identity, method, pathPrefix].every((text) => typeof text === "string") &&
    typeof isFailed === "boolean" &&
    typeof minDurationMs === "number" &&
    Object.keys(unknown).length === 0
  );
}

function parseTap(value: unknown): Tap | undefined {
  const tap = (value ?? {}) as Tap;
  const { id, kind, filter, workloads, direction } = tap;
  const isTap =
    typeof id === "string" &&
    isWithin(id.length, 1, 64) &&
    (tap.holder === undefined || typeof tap.holder === "string") &&
    (kind === "tap" || kind === "logs") &&
    (direction === "inbound" || direction === "outbound") &&
    isWithin(tap.rate, 1, TAP_RATE_MAX) &&
    isWithin(tap.tail, 0, TAIL_MAX) &&
    isWithin(tap.charsMax, 1, TAP_CHARS_MAX) &&
    Array.isArray(workloads) &&
    isFilter(filter) &&
    JSON.stringify([filter, workloads]).length <= TAP_FILTER_CHARS_MAX;
  return isTap ? tap : undefined;
}
