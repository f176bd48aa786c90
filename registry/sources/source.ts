// The interface of a discovery source, which connects the mesh to a platform. A source only reads
// its platform; SourceRunner (runner.ts) stores its reports.
import type { DiscoveredService, DiscoveredTask } from "#agent/api/operator/discovered.ts";
import type { Random } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";

/** The delays before a platform is read again after a failure. */
export const RETRY = { baseMs: 250, maxMs: 10_000 };

/** A task before the runner adds its source's name. */
export type Task = Omit<DiscoveredTask, "source">;

/** All services and tasks of one source. */
export interface Part {
  /** A service precedes its shards. A write is cheaper if unchanged rows stay the same objects. */
  readonly services: readonly DiscoveredService[];
  readonly tasks: readonly Task[];
  /** One sentence for each item that the source skipped, with the reason. */
  readonly notes: readonly string[];
  /** Why the source repeats some stored services instead of reading them. */
  readonly failure?: unknown;
}

export interface Source {
  readonly name: string;
  readonly type: "consul" | "mesos" | "nomad" | "kubernetes" | "file";
  /**
   * The platform returns an empty list to an unauthorized reader, so an empty first result is
   * distrusted for a while.
   */
  readonly hidesSilently?: true;
  /** Each run begins with the newest state, and has only services. A WriteFence then applies. */
  readonly listsConsistently?: true;
  /**
   * Reports to `sink` until `signal` aborts. Rejects if the platform is unavailable; the runner
   * calls it again after a backoff.
   */
  run(sink: Sink, signal: AbortSignal): Promise<void>;
}

export interface Sink {
  /**
   * Signals a complete view that may have changed. The runner calls `read` later with the stored
   * part, possibly several times.
   */
  changed(read: (stored: Part) => Part): void;
  /** Reports a failure, for a source that retries by itself. The stored part is retained. */
  unavailable(cause: unknown): void;
  stored(): Promise<Part>;
}

export interface SourceDeps extends RuntimeDeps {
  readonly random: Random;
}

/** A platform is unavailable or denies access. The message contains no secret. */
export class SourceFailure extends Error {
  /** A hint for the operator. */
  readonly hint: string;
  /** The HTTP status, or 0 if there was no response. */
  readonly status: number;

  constructor(message: string, hint: string, status = 0) {
    super(message);
    this.hint = hint;
    this.status = status;
  }
}
