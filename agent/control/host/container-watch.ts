// Follows which containers run on this host and at which addresses, while a Workload names one. Only root may ask Docker and podman, so a process of root does
// (agent/os/host/container-runtimes.ts), and tells the agent nothing else.
import type { AgentWarning } from "../../api/session/admin.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { ContainersLine } from "../../base/net/containers-line.ts";
import type { ContainerCgroups } from "../../os/host/container-cgroups.ts";
import type { ContainerEvents } from "../../os/host/container-names.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import { containersOf } from "../../policy/lookup/process-selectors.ts";
import type { Snapshot } from "../../policy/snapshot.ts";

const RECONNECT_MS = 1_000;
/** Calls wait for the first answer. */
const NO_REPORT_YET: ContainerNames = { containers: [], isLive: true };

export interface ContainerWatchDeps {
  readonly timers: Timers;
  subscribe(events: ContainerEvents): { close(): void };
  readonly cgroups: Pick<ContainerCgroups, "of" | "update">;
  /** Called after `cgroups` was updated. */
  publish(names: ContainerNames): void;
}

export class ContainerWatch {
  readonly #deps: ContainerWatchDeps;
  /** Containers that workloads name. */
  #wanted: readonly string[] = [];
  /** Workloads by the container that must run. A task's further containers may run for a part of its life. */
  #needed: ReadonlyMap<string, string> = new Map();
  #connection: { close(): void } | undefined;
  #reconnectTimer: Timer | undefined;
  #lastReport: ContainersLine | undefined;
  /** Why nothing is told. */
  #code: string | undefined;

  constructor(deps: ContainerWatchDeps) {
    this.#deps = deps;
  }

  update({ workloads }: Pick<Snapshot, "workloads">): void {
    this.#wanted = workloads.flatMap(containersOf);
    this.#needed = new Map(
      workloads.flatMap(({ selector, namespace, name }) =>
        selector.is === "container" ? [[selector.container, `${namespace}/${name}`]] : [],
      ),
    );
    const isSubscribed = this.#connection !== undefined || this.#reconnectTimer !== undefined;
    if (this.#wanted.length > 0 && !isSubscribed) this.#connect();
    if (this.#wanted.length > 0 || !isSubscribed) return;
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

  #connect(): void {
    this.#reconnectTimer = undefined;
    this.#connection = this.#deps.subscribe({
      onReport: (report) => {
        this.#lastReport = report;
        this.#code = undefined;
        const { containers, runtimes, cgroups = [] } = report;
        this.#deps.cgroups.update(cgroups);
        this.#deps.publish({ containers, isLive: runtimes.length > 0 });
      },
      onEnd: (code) => {
        // One that ended without a word will not do better in a moment.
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

  /** Workloads whose container does not run, a sentence each. */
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

  get warning(): AgentWarning | undefined {
    const names = this.#wanted.join(", ");
    const found = `containers that Workloads name (${names}) call as their host`;
    if (this.#code !== undefined)
      return {
        found: `${found}: the agent cannot ask for names (ironmesh-containers.socket: ${this.#code})`,
        next: "systemctl enable --now ironmesh-containers.socket # where it is not installed: docs/tasks/containers.md",
      };
    if (this.#lastReport?.runtimes.length !== 0) return undefined;
    return {
      found: `${found}: neither Docker nor podman answers`,
      next: "systemctl start docker, or: systemctl enable --now podman.socket",
    };
  }
}
