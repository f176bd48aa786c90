// Creates the components of the agent's main thread in four layers: core, traffic, host and admin.
// A layer uses the earlier ones directly. It sends events to later ones through `agent()`, which
// no constructor may call. Nothing here listens or starts a thread: agent.ts does that.

import type { AgentOptions } from "./api/options/agent-options.ts";
import { SeededRandom } from "./base/clock.ts";
import { err } from "./base/result.ts";
import { SnapshotActivator } from "./control/activate.ts";
import { AgentAudit } from "./control/admin/agent-audit.ts";
import { AgentLogs } from "./control/admin/agent-logs.ts";
import { ExplainHandler } from "./control/admin/explain.ts";
import { AdminListeners, isAdminListener } from "./control/admin/listeners.ts";
import { MetricsExport } from "./control/admin/metrics-export.ts";
import type { AdminSource } from "./control/admin/routes.ts";
import { serverQueries } from "./control/admin/server-queries.ts";
import { adminSource, unpackedSnapshot } from "./control/admin/status.ts";
import { SystemdStatus } from "./control/admin/systemd-status.ts";
import type { Control } from "./control/control.ts";
import { GossipPool } from "./control/gossip/gossip-pool.ts";
import type { HealthChecks } from "./control/health-checks/health-checks.ts";
import { DnsCache } from "./control/host/dns-cache.ts";
import { type HostComponents, makeHostComponents } from "./control/host/host-components.ts";
import { MemoryLock } from "./control/host/memory-lock.ts";
import { CredentialWatcher } from "./control/identity/credential-watcher.ts";
import {
  credentialDirsOf,
  readOrderedCredentials,
  storedChallengePaths,
  watchUnstoredSecrets,
} from "./control/identity/gateway-secrets.ts";
import { JwksRefresher } from "./control/identity/jwks-refresher.ts";
import { issuerKeyStore } from "./control/identity/jwks-store.ts";
import type { QuotaAccess } from "./control/session/quota-client.ts";
import { warningReporter } from "./control/session/warning-reporter.ts";
import { HostRevocations } from "./control/state/host-revocations.ts";
import { LazySubsystem, Subsystems } from "./control/state/subsystem.ts";
import type { Components } from "./control/subsystems.ts";
import { CallStore } from "./control/supervisor/call-store.ts";
import { DataThreads } from "./control/supervisor/data-threads.ts";
import { ThreadCount } from "./control/supervisor/thread-count.ts";
import type { FromThread, ToThread } from "./control/supervisor/thread-messages.ts";
import { queryThread } from "./control/supervisor/thread-queries.ts";
import { UpgradeCoordinator } from "./control/upgrade/coordinator.ts";
import { StateFiles } from "./io/state-files.ts";
import { listensIpv6 } from "./os/host/host-facts.ts";
import { closeLeftBehind } from "./os/loop/leaked-fds.ts";
import { Notifier, type ServiceManager } from "./os/process/sd-notify.ts";
import { findPredecessor } from "./os/process/successor.ts";
import { systemClock, systemTimers } from "./os/sys/clock.ts";
import { collectGarbage, collectYoungGarbage, MemoryTrimmer, shrinkHeap } from "./os/sys/memory.ts";
import { startThread } from "./os/sys/thread.ts";
import { storedName } from "./os/tcp/listener-names.ts";
import { onUnwatchedFiles, useWatchedFiles } from "./os/tls/credential-files.ts";
import { CALLER_SLOTS, namesConfig, ThreadSetup } from "./thread/thread-setup.ts";
import { WorkloadApi } from "./workload-api/workload-api.ts";

type Core = ReturnType<typeof makeCore>;
type Traffic = ReturnType<typeof addTraffic>;
type Host = ReturnType<typeof addHost>;
export type AgentComponents = ReturnType<typeof addAdmin>;

/** The components that receive events from an earlier layer. */
type Later = () => Pick<Components, "threads" | "pool" | "host" | "upgrade" | "adminListeners"> & {
  readonly healthChecks: LazySubsystem<HealthChecks>;
  readonly activator: SnapshotActivator;
  readonly metrics: MetricsExport;
  readonly source: AdminSource;
};

/** `control` returns undefined while the agent starts. */
export function makeComponents(
  options: AgentOptions,
  manager: ServiceManager,
  control: () => Control | undefined,
): AgentComponents {
  const agent: Later = () => all;
  const core = makeCore(options, manager, control, agent);
  const all = addAdmin(options, addHost(options, addTraffic(core, agent), agent));
  return all;
}

/** The process's own resources: time, logs, files, shared memory and inherited sockets. */
function makeCore(
  options: AgentOptions,
  manager: ServiceManager,
  control: () => Control | undefined,
  agent: Later,
) {
  const { notifySocket } = manager;
  const clock = systemClock();
  const timers = systemTimers();
  const random = new SeededRandom(crypto.getRandomValues(new Int32Array(1))[0] as number);
  const predecessor = findPredecessor();
  const setup = new ThreadSetup(options, random, predecessor?.seed);
  const onLevel = () => agent().threads.syncLogLevel();
  const logs = new AgentLogs(options, { clock, timers, onLevel });
  const { log } = logs;
  const files = new StateFiles(options.stateDir, { timers, log }, predecessor?.unstored);
  const common = { clock, timers, random, log, files };
  return {
    ...common,
    manager,
    control,
    predecessor,
    setup,
    logs,
    startedMs: clock.nowMs(),
    slots: setup.slots,
    /** Descriptors that systemd stored, or that a predecessor passed and still accepts on. */
    inherited: [
      ...manager.stored,
      ...(predecessor?.sockets ?? []).filter((socket) => !isAdminListener(socket)),
    ],
    hasIpv6: options.demo === undefined && listensIpv6(),
    notifier: notifySocket === undefined ? undefined : new Notifier(notifySocket),
    subsystems: new Subsystems(),
    fatalError: Promise.withResolvers<never>(),
    threadCount: new ThreadCount(files),
    audit: new AgentAudit(options, {
      ...common,
      writeStdout: (lines) => logs.writeAccess(Buffer.from(lines), 0),
      onLost: (sink, count) => logs.countDropped(`audit/${sink}`, count),
    }),
    memoryTrimmer: new MemoryTrimmer({
      ...common,
      shrinkHeap,
      collectGarbage,
      collectYoungGarbage,
    }),
    // The demo without root may not lock memory, and must not warn about it.
    memoryLock: options.demo === undefined ? new MemoryLock(common) : {},
  };
}

/** The data threads, and the services that they share. */
function addTraffic(core: Core, agent: Later) {
  const { slots, log, clock, files, control, notifier } = core;
  const names = new DnsCache({
    slots,
    log,
    nowMs: () => clock.nowMs(),
    want: (name) => threads.lookUp([name], []),
    drop: (name) => threads.lookUp([], [name]),
    publish: (resolved) => threads.publishNames(resolved),
  });
  const plugins = new LazySubsystem(
    ({ workloads }) => workloads.some(({ plugins }) => plugins !== undefined),
    async () => {
      const { PluginModules } = await import("./control/plugins/plugin-modules.ts");
      const { ModuleLoader } = await import("./control/plugins/module-loader.ts");
      return new PluginModules({
        ...core,
        loader: new ModuleLoader({ ...core, client: () => control()?.client }),
        isSnapshotStored: () => control()?.applier.unstoredFrom === undefined,
        republish: (snapshot) => threads.setSnapshot(snapshot),
      });
    },
  );
  const issuerKeys = new JwksRefresher({
    ...core,
    store: issuerKeyStore(files),
    fetch: async (url, timeoutMs) => {
      const { fetchIssuerKeys } = await import("./control/identity/jwks-fetch.ts"); // few hosts need it
      const { applier, client } = control() ?? {};
      return fetchIssuerKeys(url, timeoutMs, { snapshot: applier?.snapshot, client });
    },
    publish: (keys) => threads.publishIssuerKeys(keys),
  });
  const quotaAccess = Promise.withResolvers<QuotaAccess>();
  const quotas = new LazySubsystem(
    ({ workloads }) => workloads.some(({ rateLimits }) => rateLimits?.some(({ mesh }) => mesh)),
    async () => {
      const { QuotaClient } = await import("./control/session/quota-client.ts");
      return new QuotaClient({ ...core, ...(await quotaAccess.promise) });
    },
  );
  const threads: DataThreads = new DataThreads({
    ...core,
    plugins,
    names,
    issuerKeys,
    spawn: (events) => startThread<FromThread, ToThread>(events),
    closeLeftBehind: (left, sets) => {
      // The predecessor still accepts on the dead thread's listeners, so they must not be shut down.
      if (agent().upgrade.isSuccessor)
        return core.fatalError.reject(
          new Error("a data thread died during the upgrade: see the log"),
        );
      // systemd's copies of a dead thread's listeners must close too, or connections would hang.
      // After an upgrade, these listeners belong to the successor.
      for (const set of agent().upgrade.isReplaced ? [] : sets)
        notifier?.notify(["FDSTOREREMOVE=1", `FDNAME=${storedName(set)}`]);
      closeLeftBehind(left);
    },
    accessLines: core.logs.accessLines,
    writeAudit: (owner, lines) => core.audit.write(owner, lines),
    onLoadEnded: () => core.memoryTrimmer.soon(), // frees the thread's leftovers on this heap
    onPeerSilent: (address) => agent().pool.unreachable.suspect(address),
    readinessOverrides: () => agent().pool.readiness.all,
    failingEndpoints: () => agent().healthChecks.value?.failing,
    onHostLost: (lost) => agent().pool.markUnreachable(lost),
    onNewCall: () => callStore.storeSoon(),
    onHeartbeatEvent: (event) => agent().pool.onHeartbeatEvent(event),
    onHostChanged: () => {
      agent().host.onChanged();
      control()?.addresses.check();
    },
    onServing: (epoch, version) => agent().activator.onServing(epoch, version),
    onMoving: (thread, message) => agent().upgrade.moves.onMessage(thread, message),
    onQuota: ({ handle }, message) => quotas.value?.onMessage(handle, message),
    serveOidc: (query) => relyingParty.value?.serve(query),
    onSeries: (series) => agent().metrics.onSeries(series),
    watchFiles: (searches): void => void credentials.watch(searches),
    onFatal: core.fatalError.reject,
  });
  threads.ownReadiness = core.predecessor?.readiness;
  const callStore = new CallStore({ ...core, records: threads.records });
  const relyingParty = lazyRelyingParty(core, threads);
  const credentials = watchCredentials(core, threads);
  return {
    ...core,
    callStore,
    credentials,
    gateways: lazyGatewayHealth(core, threads),
    names,
    plugins,
    issuerKeys,
    quotaAccess,
    quotas,
    relyingParty,
    threads,
  };
}

function watchCredentials(core: Core, threads: DataThreads): CredentialWatcher {
  const watcher = new CredentialWatcher({
    ...core,
    publish(changed) {
      threads.publishWatchedFiles(changed);
      useWatchedFiles(changed); // for this thread's probes
    },
  });
  onUnwatchedFiles((searches) => void watcher.watch(searches));
  watchUnstoredSecrets(core.files, (unstored) => {
    watcher.useUnstored(unstored);
    threads.publishUnstoredFiles(unstored);
  });
  readOrderedCredentials(core.files); // so that the first gateway does not wait for the disk
  void storedChallengePaths(core.files).then((paths) => watcher.watch(paths.map((path) => [path])));
  return watcher;
}

const lazyRelyingParty = (core: Core, threads: DataThreads) =>
  new LazySubsystem(
    ({ workloads }) => workloads.some(({ oidc }) => oidc !== undefined),
    async () => {
      const { RelyingParty } = await import("./control/identity/oidc/relying-party.ts");
      return new RelyingParty({
        ...core,
        client: () => core.control()?.client,
        onRevoked: (policy, added) => {
          for (const { handle } of threads.all)
            handle.send({ type: "oidc_revoked", policy, added });
        },
        onKeysChanged: () => {
          for (const { handle } of threads.all) handle.send({ type: "oidc_keys_changed" });
        },
      });
    },
  );

const lazyGatewayHealth = (core: Core, threads: DataThreads) =>
  new LazySubsystem(
    ({ workloads }) => workloads.some(({ selector }) => selector.is === "agent"),
    async () => {
      const { GatewayHealth } = await import("./control/admin/gateways/gateway-health.ts");
      return new GatewayHealth({
        ...core,
        inspect: async (settings) =>
          threads.all[0] && queryThread(threads.all[0], "gateways", settings),
        certificates: () => core.control()?.identities.identities,
        ordered: () => readOrderedCredentials(core.files),
      });
    },
  );

/** The state that only one process of a host may own, and its handover in an upgrade. */
function addHost(options: AgentOptions, core: Traffic, agent: Later) {
  const { control, threads, hasIpv6, notifier, setup } = core;
  const revocations = new HostRevocations({
    ...core,
    enforce: (ids) => {
      control()?.identities.renewRevoked(); // first, so that the confirmation covers local clients
      const enforced = threads.setRevoked(ids);
      upgrade.generations.older.publish();
      workloadApi.update();
      return enforced;
    },
  });
  const pool: GossipPool = new GossipPool(
    { hasIpv6, address: options.demo?.address },
    {
      ...core,
      revocations,
      dial: async (target) => (await import("./control/admin/route-probe.ts")).dial(target),
      sendHeartbeats: (plan) => threads.sendHeartbeats(plan),
      onChange: () => threads.hostsChanged(),
      onMembers: () => host.redirect.onMembersChanged(),
      ownReadiness: () => host.probes.value,
      onReadiness: () => threads.sendSnapshot(),
      onCheckMessage: (text, sender) => healthChecks.value?.receive(text, sender),
      onAnnouncement: (...args) => control()?.announcements.receive(...args),
    },
  );
  const host: HostComponents = makeHostComponents(options, {
    ...core,
    isSupervised: notifier !== undefined,
    redirectedCalls: () => upgrade.generations.older.withRedirectedCalls(threads.redirectedCalls()),
    meshAddress: () => pool.addressOf(threads.snapshot?.host.name ?? ""),
    onResolvers: (resolvers) => threads.useHostNames(namesConfig(resolvers)),
    reportReadiness: async (request) =>
      (await control()?.client.post("/v1/readiness", request)) ??
      err({ is: "unreachable", reason: "this agent has just started" }),
    announceReadiness: () => pool.announceReadiness(),
    reportTasks: (report) => control()?.session.report(report),
    isReplaced: () => upgrade.isReplaced,
    isServingAgent: () => !upgrade.isReplaced && !upgrade.isSuccessor,
    isRestarting: () => core.subsystems.isRestarting,
    snapshot: () => threads.snapshot,
  });
  const workloadApi: WorkloadApi = new WorkloadApi(options, {
    ...core,
    revocations,
    owners: host.owners,
    containers: () => host.taskNetworks.names,
    client: () => control()?.client,
  });
  const upgrade: UpgradeCoordinator = new UpgradeCoordinator(options, {
    ...core,
    seed: setup.seed,
    callerSlots: CALLER_SLOTS,
    pool,
    adminListeners: () => agent().adminListeners,
    status: () => agent().source.status(),
  });
  const healthChecks = lazyHealthChecks(options, core, pool, upgrade);
  return { ...core, revocations, pool, host, workloadApi, upgrade, healthChecks };
}

const lazyHealthChecks = (
  options: AgentOptions,
  core: Traffic,
  pool: GossipPool,
  upgrade: UpgradeCoordinator,
) =>
  new LazySubsystem(
    ({ healthChecks }) => healthChecks !== undefined,
    async () => {
      const { HealthChecks } = await import("./control/health-checks/health-checks.ts");
      const { probeAt } = await import("./control/host/run-probe.ts");
      const { TlsFiles } = await import("./os/tls/tls-files.ts");
      const files = new TlsFiles(core.clock, core.log, credentialDirsOf(options.stateDir));
      const checks = new HealthChecks({
        ...core,
        probeAt: (probe, address, timeoutMs, route) =>
          probeAt(probe, address, timeoutMs, { ...route, files }),
        resolve: (name) => core.names.resolve(name),
        roster: () => pool.list.pool?.roster,
        canSend: () => pool.isRunning,
        send: (host, text) => pool.sendCheckMessage(host, text),
        isReplaced: () => upgrade.isReplaced,
        onChange: () => core.threads.sendSnapshot(),
      });
      await Promise.all([checks.load(), pool.list.load()]);
      return checks;
    },
  );

/** The activation of snapshots, and everything that reports to operators and to systemd. */
function addAdmin(options: AgentOptions, core: Host) {
  const { notifier, manager, threads, logs, upgrade } = core;
  const { older } = upgrade.generations;
  const systemd = new SystemdStatus(
    { watchdogMs: notifier && manager.watchdogMs },
    { ...core, notify: (assignments) => void notifier?.notify(assignments) },
  );
  const metrics: MetricsExport = new MetricsExport(options, {
    ...core,
    series: () => [...threads.series, ...older.series, ...logs.series],
    status: () => source.status(),
    isReady: () => source.notReadyReason() === undefined,
    encode: async (...all) => (await import("./protocol/otlp/metric-items.ts")).metricItems(...all),
    send: (collector, [item, points]) =>
      threads.exportMetric({ type: "metric", collector, item, points }),
  });
  const activator = new SnapshotActivator({ ...core, metrics, systemd });
  const source: AdminSource = adminSource(options, { ...core, metrics, activator });
  const explainHandler = new ExplainHandler({ threads, snapshot: () => unpackedSnapshot(core) });
  const queries = serverQueries({
    ...core,
    source,
    explainHandler,
    builds: upgrade.builds,
    serverVersion: () => source.status().server.release,
    snapshot: () => core.control()?.applier.snapshot,
    workloads: () => core.control()?.applier.snapshot?.workloads ?? [],
    identities: () => core.control()?.identities.identities ?? [],
    recentEdges: () => core.control()?.edges.recent() ?? [],
    unseenConnections: () => older.status.reduce((sum, old) => sum + old.connections, 0),
  });
  const adminListeners: AdminListeners = new AdminListeners(options, {
    ...core,
    metrics,
    source,
    builds: upgrade.builds,
    explainHandler,
  });
  return {
    ...core,
    systemd,
    metrics,
    activator,
    source,
    queries,
    adminListeners,
    warningReporter: warningReporter({
      ...core,
      read: () => [...core.host.redirect.failure, ...core.subsystems.warnings],
      send: (report) => core.control()?.session.reportWarnings(report),
    }),
  };
}
