// Loads the Workload API and opens its socket when a snapshot first has a Workload that opts in.
import { RetriedTask } from "../control/identity/retried-task.ts";
import type { Subsystem } from "../control/state/subsystem.ts";
import type { ThreadKeys } from "../control/supervisor/thread-messages.ts";
import type { Snapshot } from "../policy/snapshot.ts";
import type { WorkloadApiDeps, WorkloadApiServer } from "./server.ts";

export class LazyWorkloadApi implements Subsystem {
  readonly #listen: RetriedTask;
  #server: WorkloadApiServer | undefined;
  /** Undefined until a Workload opts in. */
  #snapshot: Snapshot | undefined;
  #keys: ThreadKeys = { identities: [], trustBundle: [] };
  #isStopped = false;

  constructor(
    { workloadApiSocket: path }: { readonly workloadApiSocket: string },
    deps: WorkloadApiDeps,
  ) {
    const warning = {
      code: "workload_api_unavailable",
      message: `the Workload API cannot listen on ${path}`,
      hint: "create its directory for the agent's user (systemd-tmpfiles --create ironmesh-agent.conf), and restart the agent",
    } as const;
    const listen = async (): Promise<void> => {
      const { WorkloadApiServer } = await import("./server.ts");
      if (this.#isStopped || this.#snapshot === undefined) return;
      this.#server ??= new WorkloadApiServer({ snapshot: this.#snapshot, keys: this.#keys }, deps);
      this.#server.listen(path);
    };
    this.#listen = new RetriedTask(warning, listen, deps);
  }

  apply(snapshot: Snapshot): void {
    const isFirst = this.#snapshot === undefined;
    if (isFirst && snapshot.workloads.every(({ workloadApi }) => workloadApi === undefined)) return;
    this.#snapshot = snapshot;
    if (isFirst) this.#listen.request();
    this.update();
  }

  useKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    this.update();
  }

  /** Checks all streams again. Call it when the revocations change. */
  update(): void {
    if (this.#snapshot !== undefined)
      this.#server?.update({ snapshot: this.#snapshot, keys: this.#keys });
  }

  /** The failed successor may have replaced the socket. */
  resume(): void {
    if (this.#snapshot !== undefined) this.#listen.request();
  }

  handOver(): void {
    this.stop();
  }

  stop(): void {
    this.#isStopped = true;
    this.#listen.stop();
    this.#server?.close();
  }

  warnings() {
    return [this.#listen.warning];
  }
}
