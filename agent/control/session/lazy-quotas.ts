// The subsystem for mesh-wide rate limits. It loads their code for the first snapshot that has one.
// It keeps running in an old process and during the drain, because both still serve requests.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { stackOf } from "#agent/base/errors.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Log } from "#agent/base/log.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadHandle } from "#agent/control/supervisor/thread-messages.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { QuotaFromThread } from "#agent/quota/messages.ts";
import type { QuotaAccess, QuotaClient, QuotaClientDeps } from "./quota-client.ts";

export class LazyQuotas implements Subsystem {
  readonly #client: Lazy<QuotaClient>;
  readonly #onError: (error: unknown) => void;
  readonly #access = Promise.withResolvers<QuotaAccess>();
  #hasLimits = false;

  constructor(deps: QuotaClientDeps & { readonly log: Log }) {
    this.#client = new Lazy(async () => {
      const { QuotaClient } = await import("./quota-client.ts");
      return new QuotaClient({ ...deps, ...(await this.#access.promise) });
    });
    this.#onError = (error) =>
      deps.log.error("internal error in the quota client", { bug: stackOf(error) });
  }

  useAccess(access: QuotaAccess): void {
    this.#access.resolve(access);
  }

  /**
   * For the first snapshot with a mesh-wide limit, waits up to `withinMs` for the leader. Requests
   * would otherwise follow the failure mode while the agent connects.
   */
  connect(snapshot: Snapshot, withinMs: number): Promise<void> | undefined {
    if (this.#hasLimits) return undefined;
    this.apply(snapshot);
    return this.#client.started
      ?.then((client) => client.untilConnected(withinMs))
      .catch(this.#onError);
  }

  apply({ workloads }: Snapshot): void {
    const limits = workloads.flatMap(({ rateLimits = [] }) => rateLimits);
    this.#hasLimits = limits.some(({ mesh }) => mesh !== undefined);
    if (this.#hasLimits) void this.#client.load();
    this.#client.afterLoad(() => this.#client.value?.configure(limits), this.#onError);
  }

  handOver(): void {
    void this.stop();
  }

  stop(): Promise<void> | undefined {
    return this.#client.value?.endLeases();
  }

  onMessage(thread: ThreadHandle, message: QuotaFromThread): void {
    this.#client.afterLoad(() => this.#client.value?.onMessage(thread, message), this.#onError);
  }

  warnings(): readonly (AgentWarning | undefined)[] {
    return [this.#client.value?.warning];
  }
}
