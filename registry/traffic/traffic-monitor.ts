// Feeds each completed slot of the whole mesh's traffic to the detection of outages (ADR 161).
// Every server does so, from the same shares, so that any of them can list the problems.

import { isDrainedBy } from "#agent/api/session/drain.ts";
import { EDGE_REPORT_INTERVAL_MS } from "#agent/api/session/edges.ts";
import type { Clock } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import { edgesIn } from "./edge-graph.ts";
import { EdgeOutages } from "./edge-outages.ts";
import { SLOT_MS, windowBefore } from "./edge-record.ts";
import type { MeshTraffic } from "./mesh-traffic.ts";
import { RecentChanges } from "./recent-changes.ts";

/** The time that a report may be late. */
const MARGIN_MS = 500;
const READ_DEADLINE_MS = 2_000;
/** A host's reports cover the evaluated slot once it has been connected at this many polls. */
const CONNECTED_POLLS_MIN = 4;
/** An agent's restart is shorter. */
const ABSENT_POLLS_MIN = 2;

export interface TrafficMonitorDeps extends TaskDeps {
  readonly clock: Clock;
  readonly traffic: Pick<MeshTraffic, "read">;
  readonly hub: { recordOf(host: string): { readonly drained?: readonly string[] } | undefined };
  facts(): MeshIndex;
}

export class TrafficMonitor {
  readonly changes = new RecentChanges();
  readonly outages = new EdgeOutages(this.changes);
  readonly #deps: TrafficMonitorDeps;
  readonly #task: PeriodicTask;
  /** The members that have reported traffic, with their consecutive polls in either state. */
  readonly #hosts = new Map<string, { connected: number; absent: number }>();
  #slot = 0;

  constructor(deps: TrafficMonitorDeps) {
    this.#deps = deps;
    const everyMs = () => SLOT_MS - ((deps.clock.wallMs() - MARGIN_MS) % SLOT_MS);
    this.#task = new PeriodicTask({ everyMs }, deps, () => this.#poll());
  }

  /** Call it when there may be traffic, here or at another server. */
  start(): void {
    if (!this.#task.isStopped) this.#task.start();
  }

  stop(): void {
    this.#task.stop();
  }

  hasCarriedTraffic(host: string): boolean {
    return this.#hosts.has(host);
  }

  /** True if the host has carried traffic, and has had no session at any server for some seconds. */
  isAbsent(host: string): boolean {
    return (this.#hosts.get(host)?.absent ?? 0) >= ABSENT_POLLS_MIN;
  }

  async #poll(): Promise<void> {
    const { clock, traffic, hub, facts } = this.#deps;
    const window = windowBefore(clock.wallMs(), SLOT_MS, EDGE_REPORT_INTERVAL_MS);
    if (window.firstSlot === this.#slot) return;
    // After this server was stalled or its clock was set, the slots lack reports.
    const isContinuous = window.firstSlot === this.#slot + 1;
    this.#slot = window.firstSlot;
    const whole = await traffic.read(window, READ_DEADLINE_MS);
    for (const { host } of whole.records)
      if (!this.#hosts.has(host)) this.#hosts.set(host, { connected: 0, absent: 0 });
    for (const [host, polls] of this.#hosts) {
      const isConnected = whole.connected.has(host);
      polls.connected = isConnected && isContinuous ? polls.connected + 1 : 0;
      polls.absent = isConnected ? 0 : polls.absent + 1;
      if (hub.recordOf(host) === undefined) this.#hosts.delete(host);
    }
    this.outages.add({
      startMs: window.firstSlot * SLOT_MS,
      edges: edgesIn(whole, facts(), window),
      isReporting: (host, { source, destination }) =>
        ![source, destination].some(({ namespace, name }) =>
          isDrainedBy(hub.recordOf(host)?.drained, `${namespace}/${name}`),
        ) && (this.#hosts.get(host)?.connected ?? 0) >= CONNECTED_POLLS_MIN,
    });
  }
}
