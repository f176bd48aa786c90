// Collects the agent's status from its components, and provides the data behind the admin API.

import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { type AgentStatus, isNotice } from "#agent/api/session/admin.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { Lazy } from "#agent/base/lazy.ts";
import { VERSION } from "#agent/base/release.ts";
import { OPEN_CONNECTIONS_SLOT, type Slots } from "#agent/base/slots.ts";
import type { SnapshotActivator } from "#agent/control/activate.ts";
import type { Control } from "#agent/control/control.ts";
import type { GossipPool } from "#agent/control/gossip/gossip-pool.ts";
import type { DnsCache } from "#agent/control/host/dns-cache.ts";
import type { HostComponents } from "#agent/control/host/host-components.ts";
import type { Subsystems } from "#agent/control/state/subsystem.ts";
import type { DataThreads } from "#agent/control/supervisor/data-threads.ts";
import type { UpgradeCoordinator } from "#agent/control/upgrade/coordinator.ts";
import type { MemoryTrimmer } from "#agent/os/sys/memory.ts";
import { withReadiness } from "#agent/policy/lookup/readiness.ts";
import { wholeSnapshot } from "#agent/policy/lookup/snapshot-parts.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { AgentLogs } from "./agent-logs.ts";
import { notReadyReason } from "./agent-readiness.ts";
import type { GatewayHealth } from "./gateways/gateway-health.ts";
import type { MetricsExport } from "./metrics-export.ts";
import type { AdminSource } from "./routes.ts";

export interface StatusDeps {
  readonly clock: Clock;
  /** The agent's start time on `clock`. */
  readonly startedMs: number;
  readonly slots: Slots;
  readonly subsystems: Subsystems;
  readonly activator: SnapshotActivator;
  /** Undefined while the agent starts. */
  control(): Control | undefined;
  readonly threads: DataThreads;
  readonly host: HostComponents;
  readonly upgrade: UpgradeCoordinator;
  readonly gateways: Lazy<GatewayHealth>;
  readonly pool: GossipPool;
  readonly healthChecks: Lazy<Pick<Snapshot, "failing">>;
  readonly names: DnsCache;
  readonly metrics: MetricsExport;
  readonly logs: AgentLogs;
  readonly memoryTrimmer: MemoryTrimmer;
}

export function adminSource(options: AgentOptions, deps: StatusDeps): AdminSource {
  const { activator, control, threads, host, pool, names, metrics, logs } = deps;
  return {
    status: () => statusOf(options, deps),
    snapshot: () => {
      const compiled = unpackedSnapshot(deps);
      return compiled && host.portConflicts.withConflicts(compiled);
    },
    certificates: () =>
      (control()?.identities.identities ?? []).map(({ identity, issuedAtMs, notAfterMs }) => ({
        identity,
        issuedAtMs,
        notAfterMs,
      })),
    members: () => ({ observer: control()?.host.host ?? "", ...pool.report }),
    names: () => names.names,
    metrics: (inSeconds) => metrics.scrape(inSeconds),
    notReadyReason: () =>
      notReadyReason({
        isStopping: deps.subsystems.isStopping,
        isServing: activator.isReady,
        blocked: host.redirect.blocked,
        snapshot: control()?.applier.snapshot,
        certificates: control()?.identities.identities ?? [],
        gatewayReason: deps.gateways.value?.notReadyReason,
        wallMs: deps.clock.wallMs(),
      }),
    isDrained: () => control()?.applier.snapshot?.isDrained === true,
    setAccessLog: (mode) => threads.setAccessLog(mode),
    setLogLevel: (level, forMs) => logs.setLevel(level, forMs),
    fault: (thread, kind) => {
      if (!options.allowsTestFaults) return "not_allowed";
      return threads.fault(thread, kind) ? "done" : "no_such_thread";
    },
    reconnect: (url) => control()?.session.moveTo([url]),
    renew: () => control()?.identities.renewAll() ?? 0,
  };
}

/** The snapshot with all services unpacked, for operator queries. */
export function unpackedSnapshot({
  control,
  memoryTrimmer,
  pool,
  healthChecks,
}: Pick<StatusDeps, "control" | "memoryTrimmer" | "pool" | "healthChecks">): Snapshot | undefined {
  const snapshot = control()?.applier.snapshot;
  if (snapshot?.parts !== undefined) memoryTrimmer.soon();
  const failing = healthChecks.value?.failing;
  return snapshot && { ...wholeSnapshot(withReadiness(snapshot, pool.readiness.all)), failing };
}

function statusOf(options: AgentOptions, deps: StatusDeps): AgentStatus {
  const { activator, threads, upgrade } = deps;
  const { containers, taskNetworks } = deps.host;
  const control = deps.control();
  const session = control?.session.status;
  const redirect = deps.host.redirect.status;
  return {
    agentVersion: VERSION,
    builds: upgrade.builds.status,
    host: control?.host.host ?? "",
    pid: process.pid,
    uptimeSeconds: Math.round((deps.clock.nowMs() - deps.startedMs) / 1_000),
    epoch: activator.serving?.epoch,
    version: activator.serving?.version,
    snapshotFrom: activator.source,
    server: {
      url: session?.server ?? control?.host.servers[0] ?? "",
      isConnected: session?.state === "open",
      release: session?.serverVersion,
      lastError: session?.lastError,
    },
    firstExpiryMs: control?.identities.firstExpiryMs,
    workers: threads.count,
    workersMax: threads.threadsMax,
    threadsReplaced: threads.restarts,
    openConnections: deps.slots.read(OPEN_CONNECTIONS_SLOT),
    oldProcesses: upgrade.generations.older.status,
    oldProcessesMax: options.upgradeProcessesMax,
    io: threads.usesUring ? "io_uring" : "epoll",
    redirect: {
      ...redirect,
      missing: [...(redirect.missing ?? []), ...containers.missing],
      conflicts: [...(redirect.conflicts ?? []), ...taskNetworks.conflicts],
      bridged: taskNetworks.bridged,
    },
    problems: session?.lastNack ?? [],
    failClosed: control?.applier.snapshot?.failClosed,
    warnings: deps.subsystems.warnings.filter((warning) => !isNotice(warning)),
  };
}
