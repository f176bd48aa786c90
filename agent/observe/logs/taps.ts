// A data thread's part of `meshctl tap` and `meshctl logs`: it collects the matching calls of each watch until the main thread reads them.

import {
  TAIL_MAX,
  WATCH_CHARS_MAX,
  WATCH_LEASE_MS,
  type Watch,
} from "../../api/session/watches.ts";
import { type CallFilter, withoutQuery } from "../../api/telemetry/call-filter.ts";
import type { Clock, Timer, Timers } from "../../base/clock.ts";
import {
  calledIdentityOf,
  directionOf,
  jsonLine,
  type LoggedCall,
  ownWorkloadOf,
  recordedCall,
} from "../../base/format/logged-call.ts";
import { KeyedRateLimiter } from "../../base/keyed-rate-limiter.ts";

export interface ThreadCalls {
  /** JSON of the calls from before the watch began. Only its first read has them. */
  readonly earlier: readonly string[];
  readonly lines: readonly string[];
  readonly skipped: number;
  readonly isLogged: boolean;
}

/** A call costs a second's worth divided by its watch's rate. Two seconds' worth pass at once. */
export const watchRateLimiter = (clock: Pick<Clock, "nowMs">) => {
  const limiter = new KeyedRateLimiter({ burst: 2_000, refillMs: 1 }, clock);
  return ({ id, rate }: Watch): boolean => limiter.take(id, 1_000 / rate) === 0;
};

/** Workloads and directions that have a history. One more replaces the oldest. */
const HISTORIES_MAX = 256;

interface ActiveWatch {
  watch: Watch;
  filter: CallFilter;
  lease: Timer | undefined;
  lines: string[];
  chars: number;
  skipped: number;
}

interface Logged {
  readonly traffic: LoggedCall["traffic"];
  readonly isFailed: boolean;
  readonly line: string;
}

export class CallWatches {
  readonly #timers: Timers;
  readonly #isWithinRate: (watch: Watch) => boolean;
  #watching: readonly ActiveWatch[] = [];
  readonly #histories = new Map<string, Logged[]>();
  /** Some watch needs calls that no log writes. */
  hasTaps = false;

  constructor({ clock, timers }: { readonly clock: Clock; readonly timers: Timers }) {
    this.#timers = timers;
    this.#isWithinRate = watchRateLimiter(clock);
  }

  /** `line`: the call's default JSON, if some access log wrote the call. */
  ended(call: LoggedCall, line: string | undefined): void {
    if (line !== undefined) this.#remember(call, line);
    for (const one of this.#watching) {
      const isTap = one.watch.kind === "tap";
      if ((!isTap && line === undefined) || !one.filter(call)) continue;
      if (one.chars >= WATCH_CHARS_MAX || !this.#isWithinRate(one.watch)) {
        one.skipped++;
        continue;
      }
      const output = isTap || line === undefined ? tapLine(call) : line;
      one.lines.push(output);
      one.chars += output.length;
    }
  }

  #remember(call: LoggedCall, line: string): void {
    const key = `${directionOf(call)} ${ownWorkloadOf(call)}`;
    let history = this.#histories.get(key);
    if (history === undefined) {
      const [oldest = ""] = this.#histories.keys();
      if (this.#histories.size >= HISTORIES_MAX) this.#histories.delete(oldest);
      history = [];
      this.#histories.set(key, history);
    }
    if (history.push({ traffic: call.traffic, isFailed: call.isFailed, line }) > TAIL_MAX)
      history.shift();
  }

  /** Begins the watch, or renews its lease. The main thread bounds the number of watches. */
  read(watch: Watch, filter: CallFilter): Omit<ThreadCalls, "isLogged"> {
    const before = this.#watching.find((one) => one.watch.id === watch.id);
    before?.lease?.cancel();
    const next: ActiveWatch = { watch, filter, lease: undefined, lines: [], chars: 0, skipped: 0 };
    next.lease = this.#timers.after(WATCH_LEASE_MS, () => this.#replace(next, []));
    this.#replace(before, [next]);
    const earlier = watch.tail === 0 ? [] : this.#earlier(filter);
    return { earlier, lines: before?.lines ?? [], skipped: before?.skipped ?? 0 };
  }

  #replace(gone: ActiveWatch | undefined, added: readonly ActiveWatch[]): void {
    this.#watching = [...this.#watching.filter((one) => one !== gone), ...added];
    this.hasTaps = this.#watching.some(({ watch }) => watch.kind === "tap");
  }

  #earlier(filter: CallFilter): string[] {
    return [...this.#histories.values()]
      .flat()
      .filter(({ traffic, isFailed, line }) =>
        filter(recordedCall(traffic, isFailed, JSON.parse(line))),
      )
      .map(({ line }) => line);
  }
}

const TAPPED = [
  ...["start_time", "protocol", "method", "authority", "response_code", "grpc_status"],
  ...["response_flags", "duration", "downstream_peer_identity", "downstream_remote_address"],
  ...["upstream_host", "request_id", "trace_id", "decision_id"],
];

/** A query may hold secrets, so a tap leaves it out. */
const tapLine = (call: LoggedCall): string =>
  jsonLine({
    ...Object.fromEntries(TAPPED.map((name) => [name, call.record[name]])),
    path: withoutQuery(call.record["path"]?.toString()),
    upstream_peer_identity: calledIdentityOf(call),
    direction: directionOf(call),
    workload: ownWorkloadOf(call),
    service: call.traffic.service.host,
  });
