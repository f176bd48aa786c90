// Loads the Workload API and opens its socket when a snapshot first has a Workload that opts in.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import { PeriodicTask } from "#agent/base/periodic-task.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ThreadKeys } from "#agent/control/supervisor/thread-messages.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { WorkloadApiDeps, WorkloadApiServer } from "./server.ts";

/** Holds the host's certificate at its removal. A new join gives the host another one. */
const REMOVED_FILE = "removed-certificate.pem";
const FILE_BYTES_MAX = 65_536;
const NO_KEYS: ThreadKeys = { identities: [], trustBundle: [] };

export class WorkloadApi implements Subsystem {
  readonly #listen: PeriodicTask<AgentWarning>;
  readonly #files: StateFiles;
  #server: WorkloadApiServer | undefined;
  /** Undefined until a Workload opts in. */
  #snapshot: Snapshot | undefined;
  #keys = NO_KEYS;
  #removedLeaf: string | undefined;

  constructor(
    { workloadApiSocket: path }: { readonly workloadApiSocket: string },
    deps: WorkloadApiDeps & { readonly files: StateFiles },
  ) {
    this.#files = deps.files;
    const warning = {
      code: "workload_api_unavailable",
      message: `the Workload API cannot listen on ${path}`,
      hint: "create its directory for the agent's user (systemd-tmpfiles --create ironmesh-agent.conf), and restart the agent",
    } as const;
    const listen = async (): Promise<void> => {
      const { WorkloadApiServer } = await import("./server.ts");
      const stored = await deps.files.read(REMOVED_FILE, FILE_BYTES_MAX);
      this.#removedLeaf ??= stored;
      if (this.#listen.isStopped || this.#snapshot === undefined) return;
      this.#server ??= new WorkloadApiServer(
        { snapshot: this.#snapshot, keys: this.#servedKeys },
        deps,
      );
      this.#server.listen(path);
    };
    this.#listen = new PeriodicTask({ warning }, deps, listen);
  }

  apply(snapshot: Snapshot): void {
    const isFirst = this.#snapshot === undefined;
    if (isFirst && snapshot.workloads.every(({ workloadApi }) => workloadApi === undefined)) return;
    this.#snapshot = snapshot;
    if (isFirst) void this.#listen.request();
    this.update();
  }

  useKeys(keys: ThreadKeys): void {
    this.#keys = keys;
    this.update();
  }

  /** Denies all clients, also after a restart. A removed host may never receive its own revocation. */
  onRemoved(): void {
    this.#removedLeaf = this.#hostLeaf;
    void this.#files.store(REMOVED_FILE, this.#removedLeaf);
    this.update();
  }

  get #hostLeaf(): string | undefined {
    return this.#keys.identities[0]?.certificates[0];
  }

  get #servedKeys(): ThreadKeys {
    return this.#hostLeaf === this.#removedLeaf ? NO_KEYS : this.#keys;
  }

  /** Checks all streams again. Call it when the revocations change. */
  update(): void {
    if (this.#snapshot !== undefined)
      this.#server?.update({ snapshot: this.#snapshot, keys: this.#servedKeys });
  }

  /** The failed successor may have replaced the socket. */
  resume(): void {
    if (this.#snapshot !== undefined) void this.#listen.request();
  }

  handOver(): void {
    this.stop();
  }

  stop(): void {
    this.#listen.stop();
    this.#server?.close();
  }

  get warning() {
    return this.#listen.warning;
  }
}
