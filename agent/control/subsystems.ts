// The list of the agent's subsystems. Those of lower layers, which know no life cycle, have adapters.
// A subsystem comes after those that it uses. A pause and a stop run through the list in reverse.

import type { AgentWarning } from "#agent/api/session/admin.ts";
import type { Lazy } from "#agent/base/lazy.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { Notifier } from "#agent/os/process/sd-notify.ts";
import type { MemoryTrimmer } from "#agent/os/sys/memory.ts";
import type { AgentAudit } from "./admin/agent-audit.ts";
import type { AgentLogs } from "./admin/agent-logs.ts";
import type { AdminListeners } from "./admin/listeners.ts";
import type { SystemdStatus } from "./admin/systemd-status.ts";
import type { Control } from "./control.ts";
import type { GossipPool } from "./gossip/gossip-pool.ts";
import type { HostComponents } from "./host/host-components.ts";
import type { Subsystem } from "./state/subsystem.ts";
import type { CallStore } from "./supervisor/call-store.ts";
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
  readonly callStore: CallStore;
  /** Undefined while the agent starts. */
  control(): Control | undefined;
  readonly plugins: Lazy<Subsystem>;
  readonly gateways: Lazy<Subsystem>;
  readonly credentials: Subsystem;
  readonly names: Subsystem;
  readonly healthChecks: Lazy<Subsystem>;
  readonly quotas: Lazy<Subsystem>;
  readonly relyingParty: Lazy<Subsystem>;
  readonly workloadApi: Subsystem;
  readonly issuerKeys: Subsystem;
  readonly metrics: Subsystem;
  readonly warningReporter: Subsystem;
  readonly logs: AgentLogs;
  readonly audit: AgentAudit;
  readonly adminListeners: AdminListeners;
  readonly memoryTrimmer: MemoryTrimmer;
  readonly memoryLock: Subsystem;
}

export function listSubsystems(
  agent: Components,
  control: Lazy<Control>,
): (Subsystem | Lazy<Subsystem>)[] {
  const { files, host, upgrade, memoryTrimmer } = agent;
  return [
    {
      get warning() {
        return storageWarning(files.problem);
      },
    },
    agent.pool,
    agent.pool.unreachable,
    upgrade,
    agent.systemd,
    {
      apply: (snapshot) => {
        if (upgrade.isReplaced) void host.selectors.follow(snapshot);
      },
    },
    host.redirect,
    agent.threads.blackHoles,
    agent.threads.blockedUdp,
    agent.callStore,
    {
      pause: () => host.portConflicts.stop(),
      resume: () => void host.portConflicts.apply(),
      stop: () => host.portConflicts.stop(),
    },
    control,
    host.containers,
    host.taskNetworks,
    host.taskProblems,
    agent.plugins,
    agent.quotas,
    agent.relyingParty,
    agent.credentials,
    agent.gateways,
    agent.workloadApi,
    agent.names,
    agent.issuerKeys,
    agent.metrics,
    host.probes,
    agent.healthChecks,
    host.listenerWarnings,
    agent.logs,
    agent.audit,
    agent.warningReporter,
    agent.adminListeners,
    agent.memoryLock,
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
