// The list of the agent's subsystems, and the part of each in a snapshot, an upgrade and a stop.
// A subsystem comes after those that it uses. A pause and a stop run through the list in reverse.

import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { Notifier } from "#agent/os/process/sd-notify.ts";
import type { MemoryTrimmer } from "#agent/os/sys/memory.ts";
import type { AgentAudit } from "./admin/agent-audit.ts";
import type { AgentLogs } from "./admin/agent-logs.ts";
import type { AdminListeners } from "./admin/listeners.ts";
import type { MetricsExport } from "./admin/metrics-export.ts";
import type { SystemdStatus } from "./admin/systemd-status.ts";
import type { Control } from "./control.ts";
import type { GossipPool } from "./gossip/gossip-pool.ts";
import type { DnsCache } from "./host/dns-cache.ts";
import type { HostComponents } from "./host/host-components.ts";
import type { JwksRefresher } from "./identity/jwks-refresher.ts";
import type { LazyPlugins } from "./plugins/lazy-plugins.ts";
import type { Subsystem } from "./state/subsystem.ts";
import type { DataThreads } from "./supervisor/data-threads.ts";
import type { UpgradeCoordinator } from "./upgrade/coordinator.ts";

/** The components on the agent's main thread. */
export interface Components {
  readonly files: StateFiles;
  readonly pool: GossipPool;
  readonly upgrade: UpgradeCoordinator;
  readonly systemd: SystemdStatus;
  /** Undefined without systemd. */
  readonly notifier: Notifier | undefined;
  readonly host: HostComponents;
  readonly threads: DataThreads;
  /** Undefined while the agent starts. */
  control(): Control | undefined;
  readonly plugins: LazyPlugins;
  readonly names: DnsCache;
  readonly quotas: Subsystem;
  readonly workloadApi: Subsystem;
  readonly issuerKeys: JwksRefresher;
  readonly metrics: MetricsExport;
  readonly logs: AgentLogs;
  readonly audit: AgentAudit;
  readonly adminListeners: AdminListeners;
  readonly memoryTrimmer: MemoryTrimmer;
}

export function subsystemsOf(components: Components): Subsystem[] {
  const { pool, upgrade, systemd, notifier, threads, control, names, issuerKeys } = components;
  const { files, metrics, logs, adminListeners, memoryTrimmer } = components;
  const { redirect, portConflicts, containers, taskNetworks, probes, selectors } = components.host;
  const { older, own } = upgrade.generations;
  return [
    {
      // The upgrade and the shutdown pause the files after all subsystems have written theirs.
      resume: () => files.resume(),
      warnings: () => [storageWarning(files.problem)],
    },
    {
      apply: (snapshot) => pool.useSnapshot(snapshot),
      // Gossip continues until the successor serves. A gateway between networks would reset the
      // connections of a silent host.
      pause: () => pool.list.flush(),
      handOver: () => pool.handOver(),
      stop: () => pool.leave(),
      warnings: () => [pool.warning],
    },
    {
      pause: () => own.open(),
      resume: () => {
        void own.close();
        older.attach();
      },
      handOver: () => {
        older.detach("replaced");
        own.begin();
      },
    },
    {
      handOver: (pid) => {
        systemd.end();
        notifier?.notify([`MAINPID=${pid}`]);
      },
    },
    {
      apply: (snapshot) => {
        if (upgrade.isReplaced) void selectors.follow(snapshot);
      },
      pause: () => redirect.pause(),
      resume: () => redirect.resume(),
      handOver: () => redirect.handOver(),
      // The rules stay in place, because they prevent plaintext traffic while the agent is down.
      stop: () => (upgrade.isReplaced ? redirect.handOver() : redirect.stop()),
      warnings: () => [redirect.warning],
    },
    {
      resume: () => threads.resume(),
      shrink: () => threads.shrink(),
      warnings: () => [threads.blackHoles.warning],
    },
    {
      pause: () => portConflicts.stop(),
      resume: () => void portConflicts.apply(),
      stop: () => portConflicts.stop(),
    },
    {
      pause: () => control()?.stop(),
      resume: () => control()?.resume(),
      stop: () => control()?.stop(),
      warnings: () => [control()?.session.warning],
    },
    {
      prepare: (snapshot) => containers.update(snapshot),
      shrink: () => containers.stop(),
      stop: () => containers.stop(),
      warnings: () => [containers.warning],
    },
    {
      prepare: (snapshot) => taskNetworks.update(snapshot),
      shrink: () => taskNetworks.stop(),
      stop: () => taskNetworks.stop(),
    },
    {
      activated: ({ workloads }) => components.host.taskProblems.update(workloads),
      shrink: () => components.host.taskProblems.stop(),
      stop: () => components.host.taskProblems.stop(),
    },
    {
      stop: () => components.plugins.value?.stop(),
      warnings: () => components.plugins.value?.warnings ?? [],
    },
    components.quotas,
    components.workloadApi,
    { apply: (snapshot) => names.update(snapshot) },
    {
      apply: (snapshot) => issuerKeys.update(snapshot),
      stop: () => issuerKeys.stop(),
      warnings: () => [issuerKeys.warning],
    },
    {
      apply: (snapshot) => void metrics.update(snapshot),
      pause: () => metrics.stop(),
      resume: () => metrics.resume(),
      stop: () => metrics.stop(),
      warnings: () => metrics.warnings,
    },
    {
      // A ready app attracts requests, and the agent cannot reach it before the rules are applied.
      activated: (snapshot) => probes.update(snapshot),
      pause: () => probes.stop(),
      resume: () => {
        const snapshot = control()?.applier.snapshot;
        if (snapshot !== undefined) probes.update(snapshot);
      },
      stop: () => probes.stop(),
      warnings: () => probes.warnings,
    },
    { warnings: () => logs.warnings },
    components.audit,
    { handOver: () => adminListeners.handOver() },
    { shrink: () => memoryTrimmer.soon(), stop: () => memoryTrimmer.stop() },
  ];
}

const storageWarning = (problem: string | undefined): AgentWarning | undefined =>
  problem === undefined
    ? undefined
    : {
        code: "state_write_failed",
        message: `${problem}; the agent works from memory, and a restart would use older state`,
        hint: "free space there, or make it writable for the agent's user; the agent retries by itself",
      };
