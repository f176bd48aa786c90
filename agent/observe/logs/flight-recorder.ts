// The flight recorder of a data thread (docs/design/telemetry.md): ring buffers of the last failed
// and the last rejected calls of each edge. Successful calls never reach it, and it has no timer.
import type { DecisionRecord } from "#agent/api/messages/decision.ts";
import type { FailedCall } from "#agent/api/messages/failed-call.ts";
import {
  edgeKeyOf,
  RECORDED_CHARS_MAX,
  RECORDED_PATH_CHARS_MAX,
  type RecordingQuery,
  withoutParameters,
} from "#agent/api/session/recordings.ts";
import type { Clock } from "#agent/base/clock.ts";
import { interleave } from "#agent/base/interleave.ts";
import { classifyCall, isDenied } from "#agent/contracts/health/call-outcome.ts";
import { LINE_BYTES_MAX, type LoggedCall, truncate } from "#agent/contracts/logs/logged-call.ts";
import type { DenialLog } from "./denial-log.ts";

/**
 * Each edge has one ring for failures and one for rejections. Beyond this limit, the least recently
 * written ring is evicted.
 */
export const RINGS_MAX = 128;
export const CALLS_PER_RING = 16;
/** A full ring accepts one call per this interval, so that a flood of failures is cheap. */
export const SAMPLE_EVERY_MS = 20;

/** The client disconnected (DC), or a delay was injected (DI). */
const HARMLESS_FLAGS = ["DC", "DI"];

interface RingEntry {
  /** Monotonic. */
  readonly atMs: number;
  /** JSON is a flat copy. A slice of the request's text would keep all of that text in memory. */
  readonly json: string;
}

type Stored = Omit<FailedCall, "agoMs" | "decision"> & { readonly decisionId?: string | undefined };
type Decisions = Pick<DenialLog, "find" | "recent">;

export class FlightRecorder {
  readonly #clock: Pick<Clock, "nowMs">;
  readonly #rings = new Map<string, RingEntry[]>();
  readonly #keys = new WeakMap<LoggedCall["traffic"], readonly [string, string]>();
  #count = 0;

  constructor(clock: Pick<Clock, "nowMs">) {
    this.#clock = clock;
  }

  /**
   * Records a call whose `isFailed` is true. An app's ordinary 4xx is skipped, because it does not
   * mark an edge as failing.
   */
  record(call: LoggedCall): void {
    const { status = 0, flags, grpcStatus } = call;
    const outcome = classifyCall(status, flags, grpcStatus);
    // A call with neither flag nor status is a denied connection.
    const isHarmless = flags === "-" ? status > 0 : HARMLESS_FLAGS.includes(flags);
    const hasFailed = outcome === "failed" && status > 0;
    if (isHarmless && !hasFailed && !isDenied(outcome)) return;
    const key = this.#keysOf(call.traffic)[isDenied(outcome) ? 1 : 0];
    const ring = this.#rings.get(key) ?? [];
    const atMs = this.#clock.nowMs();
    if (atMs - (ring[CALLS_PER_RING - 1]?.atMs ?? -SAMPLE_EVERY_MS) < SAMPLE_EVERY_MS) return;
    const json = JSON.stringify(storedOf(call, ++this.#count));
    if (ring.push({ atMs, json }) > CALLS_PER_RING) ring.shift();
    this.#rings.delete(key);
    this.#rings.set(key, ring);
    const [leastRecent = ""] = this.#rings.keys();
    if (this.#rings.size > RINGS_MAX) this.#rings.delete(leastRecent);
  }

  /**
   * Returns the matching JSON lines, most important first. Each has at most LINE_BYTES_MAX
   * characters.
   */
  recall({ kind, edge, withinMs, linesMax }: RecordingQuery, decisions: Decisions): string[] {
    if (kind === "refusals")
      return decisions
        .recent(withinMs)
        .slice(0, linesMax)
        .flatMap((one) => fitted(one, same));
    const nowMs = this.#clock.nowMs();
    const rings = ringKeys(edge).map((key) => this.#rings.get(key)?.toReversed() ?? []);
    return interleave(rings)
      .filter(({ atMs }) => nowMs - atMs <= withinMs)
      .flatMap(({ atMs, json }) => {
        const { decisionId, ...stored } = JSON.parse(json) as Stored;
        const call = { ...stored, agoMs: Math.round(nowMs - atMs) };
        const record = decisionId === undefined ? undefined : decisions.find(decisionId)?.record;
        const [whole] = record ? fitted(record, (decision) => ({ ...call, decision })) : [];
        return [whole ?? JSON.stringify(call)].filter(isShort);
      });
  }

  #keysOf(traffic: LoggedCall["traffic"]): readonly [string, string] {
    const known = this.#keys.get(traffic);
    if (known !== undefined) return known;
    const { reporter, source, destination, service } = traffic;
    const own = reporter === "source" ? source : destination;
    const keys = ringKeys(edgeKeyOf(reporter, own, source.principal, service.host));
    this.#keys.set(traffic, keys);
    return keys;
  }
}

const ringKeys = (edge: string) => [`failed ${edge}`, `refused ${edge}`] as const;
const isShort = (line: string): boolean => line.length <= LINE_BYTES_MAX;
const same = (record: DecisionRecord): object => record;

/**
 * Returns one line, without header values if necessary. Returns no line if it is still too long.
 */
function fitted(original: DecisionRecord, wrap: (record: DecisionRecord) => object): string[] {
  const record = withoutParameters(original);
  const whole = JSON.stringify(wrap(record));
  const { request } = record;
  if (isShort(whole) || request === undefined) return [whole].filter(isShort);
  const less = { ...record, request: { ...request, headers: [], inspected: undefined } };
  return [JSON.stringify(wrap(less))].filter(isShort);
}

const shortened = (text: string | undefined, charsMax: number): string | undefined =>
  text ? truncate(text, charsMax - "...".length) : undefined;

function storedOf({ record, status = 0, flags, attempts }: LoggedCall, count: number): Stored {
  const text = (field: string): string | undefined =>
    shortened(record[field]?.toString(), RECORDED_CHARS_MAX);
  const { protocol, path } = record;
  return {
    id: `${record["start_time"]} ${count}`,
    protocol: protocol === "TCP" ? "tcp" : protocol === "UDP" ? "udp" : "http",
    method: text("method"),
    // Parameters after `;` may hold a session id.
    path: shortened(path?.toString().split(/[?#;]/, 1)[0], RECORDED_PATH_CHARS_MAX),
    status,
    flags,
    attempts,
    grpcStatus: text("grpc_status"),
    details: text("response_code_details") ?? text("connection_termination_details"),
    transportFailure: text("upstream_transport_failure_reason"),
    durationMs: Math.max(0, Number(record["duration"])),
    route: text("route_name"),
    endpoint: text("upstream_host"),
    requestId: text("request_id"),
    traceId: text("trace_id"),
    decisionId: text("decision_id"),
  };
}
