// Elects the one server that writes to a cluster, with a Kubernetes Lease. The holder counts its
// term from before a write, and the others from after reading it, so clocks need not agree.
import * as z from "zod";
import type { Clock } from "#agent/base/clock.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { type ClusterApi, hasStatus, type Lease } from "./cluster-api.ts";

export const LEASE_MS = 5_000;
export const PROBLEMS_MAX = 10;
const STATE = "ironmesh.dev/writer";

const text = z.string().transform((given) => given.replace(/[^ -~]/g, "?").slice(0, 400));
const writerState = z.object({
  /** The writer's configuration. A server with an older one does not take over. */
  epoch: z.number(),
  version: z.number(),
  /** The writer has lost its store or all hosts. A server that has both replaces it. */
  isDegraded: z.boolean(),
  /** Lets every server report them. */
  problems: z.array(z.object({ place: text, message: text, hint: text })).max(PROBLEMS_MAX),
});
type WriterState = z.infer<typeof writerState>;
export type ExportProblem = WriterState["problems"][number];

interface LeaseDeps {
  readonly api: Pick<ClusterApi, "readLease" | "writeLease">;
  readonly clock: Clock;
  readonly ownId: string;
}

export class WriterLease {
  /** The last report of the holder. */
  problems: readonly ExportProblem[] = [];
  readonly #name: string;
  readonly #deps: LeaseDeps;
  /** The last renewal by another server. */
  #seen: { readonly resourceVersion: string | undefined; readonly atMs: number } | undefined;
  #heldUntilMs = Number.NEGATIVE_INFINITY;

  constructor(name: string, deps: LeaseDeps) {
    this.#name = name;
    this.#deps = deps;
  }

  get isHeld(): boolean {
    const nowMs = this.#deps.clock.nowMs();
    // A replaced holder may write until its term ends.
    const isAlone = this.#seen === undefined || nowMs - this.#seen.atMs >= LEASE_MS;
    return isAlone && nowMs < this.#heldUntilMs;
  }

  /** Acquires or renews the lease if it may. Rejects if the API server fails, or no server can write. */
  async renew(own: WriterState): Promise<void> {
    const { api, clock, ownId } = this.#deps;
    const lease = await api.readLease(this.#name);
    if (!this.#mayHold(lease, own)) return;
    const startMs = clock.nowMs();
    try {
      await api.writeLease({
        metadata: {
          name: this.#name,
          resourceVersion: lease?.metadata.resourceVersion,
          annotations: { [STATE]: JSON.stringify(own) },
        },
        spec: {
          holderIdentity: ownId,
          leaseDurationSeconds: LEASE_MS / 1_000,
          renewTime: new Date(clock.wallMs()).toISOString().replace("Z", "000Z"),
        },
      });
      this.#heldUntilMs = startMs + LEASE_MS;
    } catch (cause) {
      if (!hasStatus(cause, 409)) throw cause;
    }
  }

  #mayHold(lease: Lease | undefined, own: WriterState): boolean {
    if (lease === undefined || lease.spec.holderIdentity === this.#deps.ownId) return true;
    this.#heldUntilMs = Number.NEGATIVE_INFINITY;
    const { resourceVersion, annotations } = lease.metadata;
    const nowMs = this.#deps.clock.nowMs();
    if (this.#seen === undefined || resourceVersion !== this.#seen.resourceVersion)
      this.#seen = { resourceVersion, atMs: nowMs };
    const isExpired = nowMs - this.#seen.atMs >= LEASE_MS;
    const holder = writerState.safeParse(tryParseJson(annotations?.[STATE] ?? "")).data ?? own;
    this.problems = holder.problems;
    if ((own.epoch - holder.epoch || own.version - holder.version) >= 0)
      return isExpired || (holder.isDegraded && !own.isDegraded);
    if (!isExpired) return false;
    throw Object.assign(new Error("the last writer had a newer configuration than this server"), {
      hint: `repair this server's store, or delete the Lease ironmesh-system/${this.#name}`,
    });
  }
}
