// Wires the components that watch and configure the host: resolvers, the redirect, port conflicts,
// containers, task networks and readiness probes.

import type { ReadinessRequest } from "#agent/api/messages/host-requests.ts";
import type { AgentOptions } from "#agent/api/options/agent-options.ts";
import { ADDRESSES_MAX } from "#agent/api/session/session.ts";
import type { Random } from "#agent/base/clock.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import { LazySubsystem } from "#agent/control/state/subsystem.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { renewCachedReads, tryRenewCachedReads } from "#agent/os/files/cached-reads.ts";
import { ContainerCgroups } from "#agent/os/host/container-cgroups.ts";
import { watchContainers } from "#agent/os/host/container-names.ts";
import { EndedTasks } from "#agent/os/host/ended-tasks.ts";
import { hostAddresses } from "#agent/os/host/host-facts.ts";
import { readHostResolvers } from "#agent/os/host/host-resolvers.ts";
import { ownersOfHost } from "#agent/os/host/host-users.ts";
import { NetworkNamespaces } from "#agent/os/host/network-namespaces.ts";
import { hostRunner } from "#agent/os/process/exec.ts";
import type { AppliedSelectors } from "#agent/policy/lookup/applied-selectors.ts";
import type { ReadinessByKey, Snapshot } from "#agent/policy/snapshot.ts";
import { PortConflictWatcher, thisHost } from "#agent/redirect/port-conflict-watcher.ts";
import type { HostOwners } from "#agent/redirect/redirect-input.ts";
import { ContainerWatch } from "./container-watch.ts";
import { HostRedirect } from "./host-redirect.ts";
import { ListenerWarnings } from "./listener-warnings.ts";
import type { Readiness, ReadinessDeps } from "./readiness.ts";
import { type HostDns, ResolverWatcher } from "./resolver-watcher.ts";
import type { RunProbe } from "./run-probe.ts";
import { SelectorPublisher } from "./selector-publisher.ts";
import { TaskNetworks } from "./task-networks.ts";
import { TaskProblems, type TaskProblemsDeps } from "./task-problems.ts";

export interface HostDeps extends RuntimeDeps {
  readonly random: Random;
  readonly files: StateFiles;
  readonly hasIpv6: boolean;
  /** True if a service manager holds the agent's sockets and restarts it. */
  readonly isSupervised: boolean;
  readonly threads: {
    setSnapshot(snapshot: Snapshot): void;
    readonly ownReadiness: ReadinessByKey | undefined;
    setOwnReadiness(own: ReadinessByKey): void;
    publishSelectors(selectors: AppliedSelectors): void;
    readonly publishContainers: ConstructorParameters<typeof TaskNetworks>[0]["publish"];
  };
  /** Of this process and of all old processes. */
  readonly redirectedCalls: ConstructorParameters<typeof HostRedirect>[2]["redirectedCalls"];
  /** See VirtualSourcesDeps. */
  meshAddress(): string | undefined;
  onResolvers(names: HostDns): void;
  reportReadiness(request: ReadinessRequest): ReturnType<ReadinessDeps["report"]>;
  readonly announceReadiness: ReadinessDeps["announce"];
  /** The snapshot that the data threads serve. */
  snapshot(): Snapshot | undefined;
  readonly reportTasks: TaskProblemsDeps["send"];
  /** True in an old process, which must leave the firewall to its successor. */
  isReplaced(): boolean;
  /** False before this process has taken over, and after it has handed over. */
  isServingAgent(): boolean;
  isRestarting(): boolean;
}

export interface HostComponents {
  readonly resolvers: ResolverWatcher;
  readonly owners: HostOwners;
  readonly selectors: SelectorPublisher;
  readonly redirect: HostRedirect;
  readonly portConflicts: PortConflictWatcher;
  readonly listenerWarnings: ListenerWarnings;
  readonly containers: ContainerWatch;
  readonly taskNetworks: TaskNetworks;
  readonly taskProblems: TaskProblems;
  readonly probes: LazySubsystem<Readiness>;
  readonly runProbe: RunProbe;
  /** Call it when the kernel reports a change of the host's network. */
  onChanged(): void;
}

export function makeHostComponents(options: AgentOptions, deps: HostDeps): HostComponents {
  const { clock, timers, random, log, hasIpv6, threads, isReplaced } = deps;
  const common = { clock, timers, random, log };
  const resolvers = new ResolverWatcher(options.dns && options.redirect !== "none", {
    ...common,
    readResolvers: readHostResolvers,
    hostAddresses,
    onChange: (names) => {
      deps.onResolvers(names);
      if (!isReplaced()) void redirect.useResolvers(names.captured, names.searchDomains);
    },
  });
  const cgroups = new ContainerCgroups(deps.files);
  const owners = ownersOfHost(hostRunner(), cgroups);
  const namespaces = new NetworkNamespaces();
  const endedTasks = new EndedTasks();
  const taskNetworks = new TaskNetworks({
    ...common,
    read: (owners) => namespaces.read(owners),
    cgroupOfContainer: (name) => cgroups.of(name),
    publish: (names) => {
      threads.publishContainers(names);
      redirect.containersChanged();
    },
  });
  const selectors = new SelectorPublisher({
    owners,
    publish: (applied) => threads.publishSelectors(applied),
  });
  const redirect: HostRedirect = new HostRedirect(
    options,
    {
      hasIpv6,
      resolvers: resolvers.names.captured,
      searchDomains: resolvers.names.searchDomains,
      isSupervised: deps.isSupervised,
    },
    {
      ...deps,
      onApplied: (snapshot, workloads) => selectors.update(snapshot, workloads),
      owners: {
        ...owners,
        isBridged: (workload) => taskNetworks.bridged.includes(workload),
        containers: () => taskNetworks.names.containers,
        endedPorts: (host) => {
          const { containers, cgroups = [], lacksRuntime } = taskNetworks.names;
          const names = [...containers, ...cgroups].map(([name]) => name);
          return endedTasks.portsOf(host, lacksRuntime ? undefined : names);
        },
      },
    },
  );
  const host = thisHost();
  const portConflicts = new PortConflictWatcher({
    ...common,
    host,
    setSnapshot: (snapshot) => threads.setSnapshot(snapshot),
    redirect: (snapshot) => redirect.update(snapshot),
  });
  const containers = new ContainerWatch({
    ...common,
    subscribe: (events) => watchContainers(options.containersSocket, events),
    cgroups,
    publish: (names) => {
      taskNetworks.onContainers(names);
      redirect.hostChanged();
    },
  });
  const taskProblems = new TaskProblems({
    ...common,
    read: () => {
      const { missing = [], conflicts = [] } = redirect.status;
      return [
        ...taskNetworks.conflicts,
        ...conflicts,
        ...missing,
        ...containers.missing,
        ...containers.unresolved,
      ];
    },
    send: deps.reportTasks,
  });
  const check = (): void => {
    if (!isReplaced()) {
      taskNetworks.poll();
      redirect.hostChanged();
    }
    portConflicts.hostChanged();
    resolvers.check();
  };
  return {
    resolvers,
    owners,
    selectors,
    redirect,
    portConflicts,
    listenerWarnings: new ListenerWarnings({ ...common, host, owners }),
    containers,
    taskNetworks,
    taskProblems,
    probes: lazyProbes(probeRunner(options.execProbes, deps), deps),
    runProbe: probeRunner(options.execProbes, deps),
    onChanged: () => void withCurrentFiles(timers, check),
  };
}

/** While the disk is slow, `check` runs twice: with the cached files, and with the current ones. */
async function withCurrentFiles(timers: HostDeps["timers"], check: () => void): Promise<void> {
  const isCurrent = await tryRenewCachedReads(timers);
  check();
  if (!isCurrent) await renewCachedReads().then(check);
}

const probeRunner =
  (mayExec: boolean, deps: HostDeps): RunProbe =>
  async (probe, timeoutMs) => {
    const { runProbe } = await import("./run-probe.ts"); // must not delay the first snapshot
    const { host, workloads, proxyHeaders } = deps.snapshot() ?? {};
    const address = host?.addresses[0];
    return runProbe(probe, timeoutMs, { address, mayExec, workloads, proxyHeaders });
  };

function lazyProbes(runProbe: RunProbe, deps: HostDeps): LazySubsystem<Readiness> {
  return new LazySubsystem(
    ({ workloads }) => workloads.some(({ probes }) => probes !== undefined),
    async () =>
      new (await import("./readiness.ts")).Readiness({
        ...deps,
        report: (request) =>
          deps.reportReadiness({ ...request, addresses: hostAddresses().slice(0, ADDRESSES_MAX) }),
        announce: deps.announceReadiness,
        inherited: deps.threads.ownReadiness,
        publish: (own) => deps.threads.setOwnReadiness(own),
        runProbe,
      }),
  );
}
