// Feeds each completed slot of the whole mesh's traffic to the detection of outages
// (docs/design/telemetry.md). Every server does so, from the same shares, so that any of them can
// list the problems.

import { isDrainedBy } from "#agent/api/session/drain.ts";
import { EDGE_REPORT_INTERVAL_MS, UNKNOWN } from "#agent/api/session/edges.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { Clock } from "#agent/base/clock.ts";
import { PeriodicTask, type TaskDeps } from "#agent/base/periodic-task.ts";
import { isPartnerNamespace } from "#agent/contracts/mesh/partner-namespace.ts";
import { runInSlices } from "#agent/io/slices.ts";
import type { MeshIndex, WorkloadFacts } from "#registry/model/mesh-index.ts";
import type { HostRecord, SealedSecret } from "#registry/store/store.ts";
import { type Edge, edgesIn, INGRESS } from "#registry/traffic/edge-graph.ts";
import { MINUTE_MS, SLOT_MS, windowBefore } from "#registry/traffic/edge-record.ts";
import type { MeshTraffic, WholeTraffic } from "#registry/traffic/mesh-traffic.ts";
import { EdgeOutages } from "./edge-outages.ts";
import { RecentChanges } from "./recent-changes.ts";

/** The time that a report may be late. */
const MARGIN_MS = 500;
const READ_DEADLINE_MS = 2_000;
/** A host's reports cover the evaluated slot once it has been connected at this many polls. */
const CONNECTED_POLLS_MIN = 4;
/** An agent's restart is shorter. */
const ABSENT_POLLS_MIN = 2;
/** The time that agents get to reconnect to a server that has started. */
const RECONNECT_POLLS = MINUTE_MS / SLOT_MS;

export interface TrafficMonitorDeps extends TaskDeps {
  readonly clock: Clock;
  readonly traffic: Pick<MeshTraffic, "read">;
  readonly hub: { recordOf(host: string): Pick<HostRecord, "drained"> | undefined };
  readonly series: { markUnreported(): void };
  facts(): MeshIndex;
  secrets(): readonly SealedSecret[];
}

export class TrafficMonitor {
  readonly #changes = new RecentChanges();
  readonly outages: EdgeOutages;
  readonly #deps: TrafficMonitorDeps;
  readonly #task: PeriodicTask;
  /** The members that have reported traffic, with their consecutive polls in either state. */
  readonly #hosts = new Map<string, { connected: number; absent: number }>();
  /** The gateway Workloads that have had traffic, as `NAMESPACE/NAME`. */
  readonly #gateways = new Set<string>();
  #slot = 0;
  /** The servers' count of omitted traffic, if all of them responded to the last poll. */
  #omitted: number | undefined;
  #omittedAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: TrafficMonitorDeps) {
    this.#deps = deps;
    this.outages = new EdgeOutages(this.#changes, deps.clock.wallMs());
    const everyMs = () => SLOT_MS - ((deps.clock.wallMs() - MARGIN_MS) % SLOT_MS);
    this.#task = new PeriodicTask({ everyMs }, deps, () => this.#poll());
  }

  /** Call it when there may be traffic, here or at another server. */
  start(): void {
    if (!this.#task.isStopped) this.#task.start();
  }

  /** Call it when the server starts. It does not know the earlier traffic, so it assumes some for each Workload. */
  resume(): void {
    for (const { namespace, name, hosts, isGateway } of this.#deps.facts().workloads) {
      for (const host of hosts) this.#hosts.set(host, { connected: 0, absent: -RECONNECT_POLLS });
      if (isGateway && hosts.size > 0) this.#gateways.add(`${namespace}/${name}`);
    }
    if (this.#hosts.size > 0) this.start();
  }

  stop(): void {
    this.#task.stop();
  }

  /** True if a limit has hidden edges in the last minute. */
  get isIncomplete(): boolean {
    return this.#deps.clock.nowMs() - this.#omittedAtMs < MINUTE_MS;
  }

  /** The gateways that have had traffic, and are not drained. */
  get gateways(): WorkloadFacts[] {
    return [...this.#gateways]
      .filter((name) => !this.#isDrained(name))
      .flatMap((name) => this.#deps.facts().workloadNamed(name) ?? []);
  }

  /** The hosts of a node's endpoints or Workload. An endpoint without an agent has the name "". */
  hostsOf(node: string): string[] {
    const [, kind, name = ""] = /^(\w+)\/(.*)/.exec(node) ?? [];
    const facts = this.#deps.facts();
    if (kind === "workload") return [...(facts.workloadNamed(name)?.hosts ?? [])];
    const endpoints = kind === "service" ? (facts.endpoints.get(name) ?? []) : [];
    return endpoints
      .filter(
        ({ host, namespace, workload }) =>
          facts.workload(namespace, workload)?.hosts.has(host) !== false,
      )
      .map(({ host, hasAgent }) => (hasAgent ? host : ""));
  }

  hasCarriedTraffic(host: string): boolean {
    return this.#hosts.has(host);
  }

  /** True if the host has carried traffic, and has had no session at any server for some seconds. */
  isAbsent(host: string): boolean {
    return (this.#hosts.get(host)?.absent ?? 0) >= ABSENT_POLLS_MIN;
  }

  /** The hosts without a session that gossip has lost, or that have been absent and it does not reach. */
  downHosts(connected: ReadonlySet<string>, members: readonly MemberReport[]): Set<string> {
    const statuses = new Map(members.map(({ name, status }) => [name, status]));
    const isDown = (host: string, status = statuses.get(host)): boolean =>
      status === "dead" || status === "left" || (status !== "alive" && this.isAbsent(host));
    const known = [...statuses.keys(), ...this.#hosts.keys()];
    return new Set(known.filter((host) => !connected.has(host) && isDown(host)));
  }

  async #poll(): Promise<void> {
    const { clock, traffic, hub, facts, secrets } = this.#deps;
    const window = windowBefore(clock.wallMs(), SLOT_MS, EDGE_REPORT_INTERVAL_MS);
    if (window.firstSlot === this.#slot) return;
    // After this server was stalled or its clock was set, the slots lack reports.
    const isContinuous = window.firstSlot === this.#slot + 1;
    this.#slot = window.firstSlot;
    await runInSlices(this.#changes.record(facts(), secrets(), clock.wallMs() - SLOT_MS));
    const whole = await traffic.read(window, READ_DEADLINE_MS);
    for (const { host } of whole.records)
      if (!this.#hosts.has(host)) this.#hosts.set(host, { connected: 0, absent: 0 });
    for (const [host, polls] of this.#hosts) {
      const isConnected = whole.connected.has(host);
      polls.connected = isConnected && isContinuous ? polls.connected + 1 : 0;
      polls.absent = isConnected ? 0 : polls.absent + 1;
      if (hub.recordOf(host) === undefined) this.#hosts.delete(host);
      if (this.isAbsent(host)) this.#deps.series.markUnreported();
    }
    const edges = edgesIn(whole, facts(), window);
    this.#noteGateways(edges);
    const steps = this.outages.add({
      startMs: window.firstSlot * SLOT_MS,
      edges,
      baselines: whole.baselines,
      isReporting: (host, edge) => this.#isReporting(host, edge),
      // The mesh does not know whether a partner's client should still run.
      isRetired: ({ clients }) =>
        clients
          .values()
          .every(
            (name) =>
              isPartnerNamespace(name.split("/")[0] ?? "") ||
              (!name.endsWith(`/${UNKNOWN}`) && !facts().workloadNamed(name)),
          ),
    });
    await runInSlices(steps);
    this.#noteOmissions(whole);
  }

  #noteGateways(edges: readonly Edge[]): void {
    for (const { servers } of edges.filter(({ source }) => source === INGRESS))
      for (const name of servers) this.#gateways.add(name);
    for (const name of this.#gateways)
      if (!this.#deps.facts().workloadNamed(name)?.isGateway) this.#gateways.delete(name);
  }

  #noteOmissions({ omitted, refused, missing, isCut }: WholeTraffic): void {
    const count = omitted + (refused["too_many_edges"] ?? 0);
    if (isCut || this.outages.isFull || count > (this.#omitted ?? count))
      this.#omittedAtMs = this.#deps.clock.nowMs();
    this.#omitted = missing.length === 0 ? count : undefined;
  }

  #isReporting(host: string, { source, clients, servers }: Edge): boolean {
    const drained = this.#deps.hub.recordOf(host)?.drained;
    const local = source === INGRESS ? servers : clients;
    return (
      (this.#hosts.get(host)?.connected ?? 0) >= CONNECTED_POLLS_MIN &&
      !local.values().every((name) => isDrainedBy(drained, name)) &&
      ![clients, servers].some((end) => end.values().every((name) => this.#isDrained(name)))
    );
  }

  /** True if the workload is drained on all of its hosts. */
  #isDrained(workload: string): boolean {
    const { facts, hub } = this.#deps;
    const hosts = [...(facts().workloadNamed(workload)?.hosts ?? [])];
    return (
      hosts.length > 0 && hosts.every((host) => isDrainedBy(hub.recordOf(host)?.drained, workload))
    );
  }
}
