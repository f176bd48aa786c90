// Tracks this host's running containers and their addresses, as long as a Workload names a
// container or tasks can get an identity.
// Only root may query Docker and podman, so a root helper does that
// (agent/os/host/container-runtimes.ts) and reports nothing else to the agent.
import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { ContainersLine } from "#agent/contracts/hosts/containers-line.ts";
import type { Subsystem } from "#agent/control/state/subsystem.ts";
import type { ContainerCgroups } from "#agent/os/host/container-cgroups.ts";
import type { ContainerEvents } from "#agent/os/host/container-names.ts";
import type { ContainerNames } from "#agent/policy/lookup/container-networks.ts";
import { containersOf } from "#agent/policy/lookup/process-selectors.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";

const RECONNECT_MS = 1_000;
/** The state before the helper's first report. Calls wait for that report. */
const NO_REPORT_YET: ContainerNames = { containers: [], isLive: true, lacksRuntime: true };

export interface ContainerWatchDeps {
  readonly timers: Timers;
  subscribe(events: ContainerEvents): { close(): void };
  readonly cgroups: Pick<ContainerCgroups, "of" | "update">;
  /** Called after `cgroups` was updated. */
  publish(names: ContainerNames): void;
}

export class ContainerWatch implements Subsystem {
  readonly #deps: ContainerWatchDeps;
  /** Containers that workloads name. */
  #wanted: readonly string[] = [];
  /**
   * Workloads keyed by the container that must be running. A task's other containers may run for
   * only part of its life.
   */
  #needed: ReadonlyMap<string, string> = new Map();
  #connection: { close(): void } | undefined;
  #reconnectTimer: Timer | undefined;
  #lastReport: ContainersLine | undefined;
  /** The error code, while the helper is unavailable. */
  #code: string | undefined;

  constructor(deps: ContainerWatchDeps) {
    this.#deps = deps;
  }

  prepare({ workloads, taskHost }: Pick<Snapshot, "workloads" | "taskHost">): void {
    this.#wanted = workloads.flatMap(containersOf);
    this.#needed = new Map(
      workloads.flatMap(({ selector, namespace, name }) =>
        selector.is === "container" ? [[selector.container, `${namespace}/${name}`]] : [],
      ),
    );
    const isSubscribed = this.#connection !== undefined || this.#reconnectTimer !== undefined;
    const isWanted = this.#wanted.length > 0 || taskHost !== undefined;
    if (isWanted && !isSubscribed) this.#connect();
    if (isWanted || !isSubscribed) return;
    this.stop();
    this.#deps.publish(NO_REPORT_YET);
  }

  stop(): void {
    this.#connection?.close();
    this.#reconnectTimer?.cancel();
    this.#connection = undefined;
    this.#reconnectTimer = undefined;
    this.#lastReport = undefined;
    this.#code = undefined;
  }
  readonly shrink = this.stop;

  #connect(): void {
    this.#reconnectTimer = undefined;
    this.#connection = this.#deps.subscribe({
      onReport: (report) => {
        this.#lastReport = report;
        this.#code = undefined;
        const { containers, runtimes, cgroups = [] } = report;
        this.#deps.cgroups.update(cgroups);
        this.#deps.publish({
          containers,
          isLive: runtimes.length > 0,
          ...(runtimes.length === 0 && { lacksRuntime: true }),
          ...(cgroups.length > 0 && { cgroups }),
        });
      },
      onEnd: (code) => {
        // Reconnect at once only after a clean exit. A helper that ended without any report would
        // fail again.
        const isLive = code === undefined && this.#lastReport !== undefined;
        this.#connection = undefined;
        this.#lastReport = undefined;
        this.#code = code ?? (isLive ? undefined : "it ended");
        this.#deps.publish({ ...NO_REPORT_YET, isLive });
        this.#reconnectTimer = this.#deps.timers.after(isLive ? 0 : RECONNECT_MS, () =>
          this.#connect(),
        );
      },
    });
  }

  /** One sentence for each workload whose container is not running. */
  get missing(): readonly string[] {
    const { runtimes = [], containers = [] } = this.#lastReport ?? {};
    if (runtimes.length === 0) return [];
    const running = new Set(containers.map(([name]) => name));
    return [...this.#needed]
      .filter(([container]) => !running.has(container) && !this.#deps.cgroups.of(container))
      .map(
        ([container, workload]) => `workload ${workload}: this host has no container ${container}`,
      );
  }

  /** The warning, if any, as one sentence for each workload that it affects. */
  get unresolved(): readonly string[] {
    const { warning } = this;
    if (warning === undefined) return [];
    return [...this.#needed.values()].map(
      (workload) => `workload ${workload}: its container cannot be looked up: ${warning.hint}`,
    );
  }

  get warning(): AgentWarning | undefined {
    if (this.#wanted.length === 0) return undefined;
    const names = this.#wanted.join(", ");
    const found = `containers that Workloads name (${names}) cannot be told from others, so no container has an identity`;
    if (this.#code !== undefined)
      return {
        code: "container_helper_unreachable",
        message: `${found}: the agent cannot query container names (ironmesh-containers.socket: ${this.#code})`,
        hint: "systemctl enable --now ironmesh-containers.socket # where it is not installed: /usr/share/doc/ironmesh/docs/tasks/containers.md",
      };
    if (this.#lastReport?.runtimes.length !== 0) return undefined;
    return {
      code: "container_runtime_unreachable",
      message: `${found}: neither Docker nor podman responds`,
      hint: "systemctl start docker, or: systemctl enable --now podman.socket",
    };
  }
}
