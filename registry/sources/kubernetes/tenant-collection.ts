// A collection that retries by itself. A tenant can delete its namespace or the mesh's Role there,
// or exceed a limit, and that must not stop the discovery of other namespaces.

import { Backoff } from "#agent/base/backoff.ts";
import { sleep } from "#agent/base/clock.ts";
import { RETRY, type SourceDeps } from "#registry/sources/source.ts";
import type { Collection } from "./collection.ts";

type Followed = Pick<Collection<unknown>, "list" | "watch" | "notes">;
type Deps = SourceDeps & { readonly signal: AbortSignal };

export class TenantCollection implements Followed {
  readonly namespace: string;
  /** Why its objects may be outdated. Undefined: they are current. */
  failure: unknown;
  readonly #collection: Followed;
  readonly #deps: Deps;

  constructor(config: { readonly namespace: string; readonly collection: Followed }, deps: Deps) {
    this.namespace = config.namespace;
    this.#collection = config.collection;
    this.#deps = deps;
  }

  get notes(): string[] {
    return this.#collection.notes;
  }

  /** Never rejects. */
  async list(): Promise<void> {
    this.failure = await this.#collection.list().catch((cause: unknown) => cause);
  }

  /** Never rejects. Also calls `onChange` when a failure begins or ends. */
  async watch(onChange: () => void): Promise<void> {
    const { clock, timers, random, signal } = this.#deps;
    const backoff = new Backoff(RETRY, random);
    while (!signal.aborted) {
      if (this.failure === undefined) {
        const startedMs = clock.nowMs();
        this.failure = await this.#collection.watch(onChange).catch((cause: unknown) => cause);
        if (clock.nowMs() - startedMs > RETRY.maxMs) backoff.reset();
      } else {
        await sleep(timers, backoff.nextMs(), signal);
        await this.list();
        if (this.failure !== undefined) continue;
      }
      if (!signal.aborted) onChange();
    }
  }
}
