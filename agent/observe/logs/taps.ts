// Serves `meshctl tap` and `meshctl logs` on a data thread: buffers the calls that match each tap
// until the main thread reads them.

import { TAP_CHARS_MAX, TAP_LEASE_MS, type Tap } from "#agent/api/session/taps.ts";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { Clock, Timer, Timers } from "#agent/base/clock.ts";
import { PHASES, phaseField } from "#agent/base/format/phases.ts";
import { KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { portIn } from "#agent/contracts/logs/field-format.ts";
import { LogLine, renderCall } from "#agent/contracts/logs/log-line.ts";
import {
  type AccessRecord,
  directionOf,
  type LoggedCall,
  ownWorkloadOf,
  recordedCall,
  withoutQuery,
} from "#agent/contracts/logs/logged-call.ts";
import { CallHistory } from "./call-history.ts";

export interface ThreadCalls {
  /** JSON of calls from before the tap began. Only the first read returns them. */
  readonly earlier: readonly string[];
  readonly lines: readonly string[];
  readonly skipped: number;
  readonly isLogged: boolean;
}

/** Rate limiter for taps. A call costs 1 s divided by its tap's rate, and the burst is 2 s. */
export const tapRateLimiter = (clock: Pick<Clock, "nowMs">) => {
  const limiter = new KeyedRateLimiter({ burst: 2_000, refillMs: 1 }, clock);
  return ({ id, rate }: Tap): boolean => limiter.take(id, 1_000 / rate) === 0;
};

/** Number of (workload, direction) pairs with a history. Beyond it, the oldest is evicted. */
const HISTORIES_MAX = 256;

interface ActiveTap {
  tap: Tap;
  lease: Timer | undefined;
  lines: string[];
  chars: number;
  skipped: number;
}

export class Taps {
  readonly #timers: Timers;
  readonly #isWithinRate: (tap: Tap) => boolean;
  #active: readonly ActiveTap[] = [];
  readonly #histories = new BoundedMap<string, CallHistory>(HISTORIES_MAX);
  readonly #historyKeys = new WeakMap<LoggedCall["traffic"], string>();
  readonly #line = new LogLine();
  /** True if a tap is active. Taps also need the calls that no log writes. */
  hasTaps = false;

  constructor({ clock, timers }: { readonly clock: Clock; readonly timers: Timers }) {
    this.#timers = timers;
    this.#isWithinRate = tapRateLimiter(clock);
  }

  /** `isLogged` is true if any access log wrote the call. */
  ended(call: LoggedCall, isLogged: boolean): void {
    if (isLogged) this.#historyOf(call).add(call);
    for (const one of this.#active) {
      const isTap = one.tap.kind === "tap";
      if ((!isTap && !isLogged) || !isTapped(call, one.tap)) continue;
      if (one.chars >= TAP_CHARS_MAX || !this.#isWithinRate(one.tap)) {
        one.skipped++;
        continue;
      }
      const output = this.#format(call, isTap ? tappedFields(call) : call.record);
      one.lines.push(output);
      one.chars += output.length;
    }
  }

  #historyOf(call: LoggedCall): CallHistory {
    let key = this.#historyKeys.get(call.traffic);
    if (key === undefined) {
      key = `${directionOf(call)} ${ownWorkloadOf(call)}`;
      this.#historyKeys.set(call.traffic, key);
    }
    let history = this.#histories.get(key);
    if (history === undefined) {
      history = new CallHistory();
      this.#histories.set(key, history);
    }
    return history;
  }

  /** Omits the query string, which may contain secrets, and which the log's own format may omit. */
  #format({ traffic, isFailed, record }: LoggedCall, fields: AccessRecord): string {
    const shown = { ...fields, path: withoutQuery(record["path"]?.toString()) };
    return this.#line.render(renderCall, recordedCall(traffic, isFailed, shown)).toString();
  }

  /**
   * Starts the tap or renews its lease, and returns the buffered calls. The main thread limits
   * the number of taps.
   */
  read(tap: Tap): Omit<ThreadCalls, "isLogged"> {
    const before = this.#active.find((one) => one.tap.id === tap.id);
    before?.lease?.cancel();
    const next: ActiveTap = { tap, lease: undefined, lines: [], chars: 0, skipped: 0 };
    next.lease = this.#timers.after(TAP_LEASE_MS, () => this.#replace(next, []));
    this.#replace(before, [next]);
    const earlier = tap.tail === 0 ? [] : this.#earlier(tap);
    return { earlier, lines: before?.lines ?? [], skipped: before?.skipped ?? 0 };
  }

  #replace(gone: ActiveTap | undefined, added: readonly ActiveTap[]): void {
    this.#active = [...this.#active.filter((one) => one !== gone), ...added];
    this.hasTaps = this.#active.some(({ tap }) => tap.kind === "tap");
  }

  #earlier(tap: Tap): string[] {
    return [...this.#histories.values()]
      .flatMap((history) => history.read())
      .filter((call) => isTapped(call, tap))
      .map((call) => this.#format(call, call.record));
  }
}

/** The conditions that read the call's record come last, because building it is expensive. */
export function isTapped(call: LoggedCall, { direction, workloads, filter }: Tap): boolean {
  const { service, statuses, isFailed, minDurationMs, identity, method, pathPrefix } = filter;
  const { status = 0 } = call;
  return (
    directionOf(call) === direction &&
    (workloads.length === 0 || workloads.includes(ownWorkloadOf(call))) &&
    (!isFailed || call.isFailed) &&
    (!minDurationMs || call.durationMs >= minDurationMs) &&
    (statuses?.some((one) => one === `${status}` || one === `${Math.floor(status / 100)}xx`) ??
      true) &&
    (service === undefined ||
      service.hosts.includes(call.traffic.service.host) ||
      (service.ports.length > 0 &&
        service.ports.includes(Number(portIn(fieldOf(call, "downstream_local_address")))))) &&
    (identity === undefined || fieldOf(call, "downstream_peer_identity") === identity) &&
    (!method || fieldOf(call, "method") === method) &&
    (!pathPrefix || withoutQuery(fieldOf(call, "path"))?.startsWith(pathPrefix) === true)
  );
}

const fieldOf = ({ record }: LoggedCall, name: string): string => String(record[name] ?? "");

const TAPPED = [
  ...["start_time", "protocol", "method", "authority", "response_code", "grpc_status"],
  ...["response_flags", "duration", "downstream_peer_identity", "downstream_remote_address"],
  ...["upstream_host", "request_id", "trace_id", "decision_id"],
  ...PHASES.map(phaseField),
];

const tappedFields = ({ record }: LoggedCall): AccessRecord =>
  Object.fromEntries(TAPPED.map((name) => [name, record[name]]));
