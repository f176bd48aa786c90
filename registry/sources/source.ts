// The interface between the mesh and a platform. A source only reads its platform; the keeper (runner.ts) stores what it reports.
import type { DiscoveredService, DiscoveredTask } from "../../agent/api/operator/discovered.ts";
import type { Clock, Random, Timers } from "../../agent/base/clock.ts";
import type { Log } from "../../agent/base/log.ts";

/** A task, before the keeper writes its source's name on it. */
export type Task = Omit<DiscoveredTask, "source">;

/** Everything that one source knows. */
export interface Part {
  readonly services: readonly DiscoveredService[];
  readonly tasks: readonly Task[];
  /** What the source left out, and why: one sentence each. */
  readonly notes: readonly string[];
}

export interface Source {
  readonly name: string;
  readonly type: "consul" | "mesos" | "nomad" | "kubernetes" | "file";
  /** The platform answers a reader without rights with an empty list, so an empty first answer is not believed at once. */
  readonly hidesSilently?: true;
  /** Reports to `sink` until `signal` aborts. Rejects when the platform is away; the keeper calls it again after a back-off. */
  run(sink: Sink, signal: AbortSignal): Promise<void>;
}

export interface Sink {
  /** The source has a complete view, which may have changed. The keeper calls `read` later, with the stored part, and may repeat the call. */
  changed(read: (stored: Part) => Part): void;
  /** For a source that retries by itself. The stored part stays. */
  unavailable(cause: unknown): void;
  stored(): Promise<Part>;
}

export interface SourceDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
}

/** A platform is away or refuses. The message contains no secret. */
export class SourceFailure extends Error {
  /** What the operator does next. */
  readonly next: string;
  /** Of the HTTP answer; 0: there was none. */
  readonly status: number;

  constructor(message: string, next: string, status = 0) {
    super(message);
    this.next = next;
    this.status = status;
  }
}

/** Resolves after `ms`, or as soon as `signal` aborts. */
export function pause(timers: Timers, ms: number, signal: AbortSignal): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const end = (): void => {
      timer.cancel();
      signal.removeEventListener("abort", end);
      resolve();
    };
    const timer = timers.after(ms, end);
    signal.addEventListener("abort", end);
  });
}

/** Runs `run` for each item, at most 8 at a time. Rejects with the first failure. */
export async function forEachConcurrently<T>(
  items: readonly T[],
  run: (item: T) => Promise<void>,
): Promise<void> {
  const left = [...items].reverse();
  const worker = async (): Promise<void> => {
    for (let item = left.pop(); item !== undefined; item = left.pop()) await run(item);
  };
  await Promise.all(Array.from({ length: 8 }, worker));
}
