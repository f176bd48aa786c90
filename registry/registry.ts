// Wires up the config server: store, CA, mesh state, push hub, and the HTTP API and agent sessions
// on one port. Contains no policy.

import { randomBytes } from "node:crypto";
import { chmodSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { CA_HASH_FILE } from "#agent/api/operator/operator-api.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import type { MeshSettings } from "#agent/api/session/session.ts";
import { type Clock, SeededRandom, type Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { isDemoAddress } from "#agent/base/net/demo-address.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { GossipSession } from "#agent/control/gossip/gossip-session.ts";
import { PoolList } from "#agent/control/gossip/member-list.ts";
import { removeDrafts } from "#agent/io/atomic-file.ts";
import type { ConsulAccess } from "#agent/io/consul/access.ts";
import { StateFiles } from "#agent/io/state-files.ts";
import { WATCHED_BY_OTHERS } from "#agent/membership/neighbours.ts";
import { hostAddresses, listensIpv6 } from "#agent/os/host/host-facts.ts";
import { continueInBatches } from "#agent/os/tcp/accept-in-batches.ts";
import { clampMssOfPort } from "#agent/os/tcp/listening-socket.ts";
import { CertificateLog } from "./audit/certificate-log.ts";
import { ExportSwitch } from "./audit/export-switch.ts";
import { SignedLogs } from "./audit/signed-logs.ts";
import { Logins } from "./auth/logins.ts";
import { SessionStore } from "./auth/session-store.ts";
import type { BackupConfig } from "./backup/routes.ts";
import { revokeAccess, suspendAccess } from "./backup/suspension.ts";
import { CaFiles } from "./ca/ca-files.ts";
import { Issuer, LEAF_LIFETIME_MS, type ServerCredentials } from "./ca/issuer.ts";
import type { ConsulCatalogLink } from "./catalog/consul.ts";
import { EmbeddedCatalog } from "./catalog/embedded.ts";
import { Mesh } from "./changes/mesh.ts";
import { AbsentHosts } from "./controllers/absent-hosts.ts";
import { AdoptController } from "./controllers/adopt-controller.ts";
import { startCatalogSync } from "./controllers/catalog-sync.ts";
import { DuplicateSessions } from "./controllers/duplicate-sessions.ts";
import { HostAddresses } from "./controllers/host-addresses.ts";
import { JoinBatches } from "./controllers/join-batches.ts";
import { PendingChanges } from "./controllers/pending-changes.ts";
import {
  REVOCATION_KEY_SECRET,
  RevocationController,
} from "./controllers/revocation-controller.ts";
import { RolloutController } from "./controllers/rollout-controller.ts";
import { StageController } from "./controllers/staging/stage-controller.ts";
import { orderCertificate } from "./credentials/acme-order.ts";
import { CertificateOrders } from "./credentials/certificate-orders.ts";
import { JWT_KEYS_SECRET, JwtAuthority } from "./credentials/jwt-authority.ts";
import { RootRotation } from "./credentials/rotation/root-rotation.ts";
import { SharedRoots } from "./credentials/rotation/shared-roots.ts";
import { ServerSigner, startCertificateRenewal } from "./credentials/server-certificate.ts";
import { SecretCodec } from "./credentials/stored-secrets.ts";
import type { VaultCaConfig } from "./credentials/vault/vault-pki.ts";
import { VaultRenewal } from "./credentials/vault/vault-renewal.ts";
import { isLive, LiveFeed } from "./dashboard/live.ts";
import { OperatorSessions } from "./dashboard/sessions.ts";
import { AgentReports } from "./dashboard/views/agent-reports.ts";
import { ChangeIndex } from "./dashboard/views/change-index.ts";
import { DenialCollector } from "./diagnose/denials.ts";
import { Recordings } from "./diagnose/recordings.ts";
import { RETURN_GRACE_DEFAULT_MS } from "./http/expired-renewal.ts";
import { createLocalAccess, ensureTokenFile } from "./http/first-operator.ts";
import { Limits } from "./http/limits.ts";
import { Listener, type TlsCredentials } from "./http/listener.ts";
import { Observations } from "./http/observations.ts";
import { READY_PATH, routesOf } from "./http/routes/app.ts";
import { graphNow } from "./http/routes/graph.ts";
import { taskReportOf } from "./http/routes/operators.ts";
import { ServerNames, urlOf } from "./http/server-names.ts";
import { Sessions } from "./http/sessions.ts";
import { type MeshKeys, openMeshKeys } from "./keys/mesh-secret.ts";
import { SecretCipher } from "./keys/secret-cipher.ts";
import { ServerMeter } from "./metrics/server-meter.ts";
import { EMPTY_MESH_INDEX } from "./model/mesh-index.ts";
import { Announcer } from "./peers/announcer.ts";
import { OtherServers } from "./peers/other-servers.ts";
import { ServerPresence } from "./peers/server-presence.ts";
import type { AdmissionRequest } from "./plugins/admission.ts";
import { ModuleLibrary, STORED_BYTES_MAX } from "./plugins/module-library.ts";
import { Hub } from "./push/hub.ts";
import { MeshSessions } from "./push/mesh-sessions.ts";
import { Quotas } from "./quota/quotas.ts";
import { predict } from "./replay/predict.ts";
import { createRoutes } from "./routes.ts";
import { Sources } from "./sources/sources.ts";
import type { SourcesFile } from "./sources/sources-file.ts";
import { openEmbeddedStore } from "./store/open-embedded.ts";
import { Receipts } from "./store/rollback.ts";
import type { Store } from "./store/store.ts";
import { EdgeHistory } from "./traffic/edge-history.ts";
import { MeshTraffic } from "./traffic/mesh-traffic.ts";
import { readSeries, writeSeries } from "./traffic/series-file.ts";
import { TrafficSeries } from "./traffic/traffic-series.ts";

export interface RegistryConfig extends BackupConfig {
  /** The directory of file sinks for audit records. Default: `log` in the state directory. */
  readonly logDir?: string | undefined;
  readonly listen: { readonly address: string; readonly port: number };
  /**
   * Names or addresses at which hosts reach this server, each with an optional port (default: the
   * listener's). Empty: this machine's current addresses.
   */
  readonly advertise: readonly string[];
  readonly trustDomain: string;
  readonly outboundPolicy?: MeshSettings["outboundPolicy"];
  /** Lifetime of host, workload and server certificates. Default: one day. */
  readonly certificateLifetimeMs?: number;
  /**
   * How long after expiry a host may still renew with its certificate. Default:
   * RETURN_GRACE_DEFAULT_MS; 0 disables it.
   */
  readonly returnGraceMs?: number;
  /**
   * Set once after restoring the state from an older backup. Agents accept a lower config version
   * only under a newer epoch.
   */
  readonly isNewEpoch?: boolean;
  /** Directory of file:// modules and of pull secrets. Absent: both are rejected. */
  readonly pluginDir?: string | undefined;
  /** The Consul that stores the mesh's state. Default: SQLite in the state directory. */
  readonly consul?: ConsulAccess;
  /** The Vault that signs and renews the intermediate. */
  readonly vault?: VaultCaConfig | undefined;
  /** Discovery sources to watch. A Consul that stores the state is always watched. */
  readonly sources?: SourcesFile;
  /**
   * Undefined: this server does not join the gossip pool. It still sends agents the member list.
   */
  readonly gossipPort?: number;
}

export interface RegistryDeps {
  readonly clock: Clock;
  readonly timers: Timers;
  readonly log: Log;
  /** This machine's addresses. Default: read from the operating system. */
  hostAddresses?(): readonly string[];
}

export interface Registry {
  /** The first https URL that is currently advertised. */
  readonly url: string;
  readonly port: number;
  readonly caSha256: string;
  readonly trustBundle: readonly string[];
  readonly operatorTokenFile: string;
  /** `METHOD /path` of every HTTP route. */
  readonly routes: readonly string[];
  close(): Promise<void>;
}

export async function startRegistry(config: RegistryConfig, deps: RegistryDeps): Promise<Registry> {
  const { clock, timers, log } = deps;
  const names = new ServerNames(config.advertise, deps.hostAddresses ?? hostAddresses);
  mkdirSync(config.stateDir, { recursive: true, mode: 0o700 });
  chmodSync(config.stateDir, 0o700);
  const stateFiles = new StateFiles(config.stateDir, deps);
  const files = new CaFiles(config.stateDir, stateFiles);
  const { certificateLifetimeMs } = config;
  const meter = new ServerMeter();
  const vault = config.vault && new VaultRenewal(config.vault, { ...deps, files });
  await vault?.ensureCa();
  const issuer = await Issuer.open(config.trustDomain, {
    files,
    vault,
    onRequest: (refusal) => meter.certificateRequested(refusal),
    nowMs: () => clock.wallMs(),
    leafLifetimeMs: certificateLifetimeMs,
  });
  const meshKeys = openMeshKeys(config.stateDir);
  const store = await openStore(config, deps, meshKeys);
  try {
    const cipher = new SecretCipher(meshKeys.secrets);
    const roots = new SharedRoots({ store, issuer, cipher, clock });
    await roots.open({
      isShared: config.consul !== undefined,
      isNewEpoch: config.isNewEpoch ?? false,
    });
    // A crash during a write can leave a copy of a key or token.
    for (const directory of [".", "ca"]) await removeDrafts(join(config.stateDir, directory));
    const operatorTokenFile = await ensureTokenFile(config.stateDir, {
      store,
      clock,
      log,
    });
    // Lets users with access to the state directory read the CA hash, to log in or to verify it.
    await stateFiles.store(CA_HASH_FILE, `${issuer.caSha256}\n`);
    const signer = new ServerSigner();
    const edges = new EdgeHistory({ clock, log });
    const seriesFile = join(config.stateDir, "traffic-series");
    const trust = () => ({ trustDomain: config.trustDomain, roots: issuer.trustBundle });
    const ownId = randomBytes(8).toString("hex");
    const others: OtherServers = new OtherServers({
      ownId,
      clock,
      timers,
      servers: () => presence.peers,
      ownUrls: () => names.urls(port),
      post: (url, body, signal) =>
        postJson(url, body, { ...serverTls(trust(), signer.credentials), signal }),
    });
    const series = new TrafficSeries(
      {
        clock,
        edges,
        facts: () => hub.latest?.facts ?? EMPTY_MESH_INDEX,
        hasOtherServers: () => !others.isAlone,
      },
      readSeries(seriesFile, log),
    );
    let gossip: GossipSession | undefined;
    let rollouts: RolloutController | undefined;
    const receipts = new Receipts(meshKeys.receipts);
    const hub: Hub = new Hub({
      receiptFor: (position, digest, host) => {
        const record = hub.recordOf(host);
        return record && receipts.issue(position, digest, record);
      },
      onReceipt: (receipt) => {
        const position = receipts.open(receipt);
        if (position !== undefined) void store.expectAtLeast(position);
        return position !== undefined;
      },
      signer,
      meter,
      clock,
      timers,
      log,
      isSilent: (host) => gossip?.isSilent(host) ?? false,
      openSecret: ({ name, sealed }) => cipher.open(name, sealed),
      onEdgeReport: (host, report) => {
        series.beforeReport();
        edges.onReport(host, report, hub.latest?.facts ?? EMPTY_MESH_INDEX);
        traffic.afterReport();
        recordings.onReport(report);
      },
      onStageReport: (host, report) => stages.reports.add(host, report),
      onRolloutReport: (host, report) => rollouts?.onReport(host, report),
    });
    const recordings = new Recordings({ hub, edges, clock, timers, log });
    const traffic: MeshTraffic = new MeshTraffic({
      facts: () => hub.latest?.facts ?? EMPTY_MESH_INDEX,
      edges,
      series,
      others,
      hub,
      clock,
      timers,
      log,
    });
    const settings: MeshSettings = {
      trustDomain: config.trustDomain,
      rootNamespace: ROOT_NAMESPACE,
      outboundPolicy: config.outboundPolicy ?? "allow_any",
    };
    const catalog = new EmbeddedCatalog();
    let addresses: HostAddresses | undefined;
    let catalogLink: ConsulCatalogLink | undefined;
    const meshSessions: MeshSessions = new MeshSessions({
      hub,
      members: () => gossip?.members ?? [],
      flappingAddress: (host: string) => addresses?.flappingAddress(host),
      others,
      seenByOthers: async () => {
        const isListed = presence.others.length > 0 && presence.storeFailure === undefined;
        return (isListed ? await catalogLink?.seenByOthers() : undefined) ?? new Set();
      },
    });
    const changeAccess: Store["changeAccess"] = (compute) => mesh.changeAccess(compute);
    const auditLogs = new SignedLogs(config, { store, cipher, clock, changeAccess });
    const jwtAuthority = new JwtAuthority({ store, cipher, clock, changeAccess });
    const auditExport = new ExportSwitch(
      { logDir: config.logDir ?? join(config.stateDir, "log") },
      { ...deps, logs: auditLogs, files: stateFiles, credentials: () => signer.credentials },
    );
    const certificateLog = new CertificateLog({ ...deps, store, files: stateFiles });
    await certificateLog.open();
    const library = new ModuleLibrary({ bytesMax: STORED_BYTES_MAX }, { ...deps, store });
    const admitPlugins = pluginAdmission(config, library);
    const returnGraceMs = config.returnGraceMs ?? RETURN_GRACE_DEFAULT_MS;
    const mesh: Mesh = new Mesh(
      { settings },
      {
        ...deps,
        store,
        catalog,
        hub,
        meshSessions,
        cipher,
        admitPlugins,
        returnGraceMs,
        predict: (change) => predict(change, { hub, others, clock }),
      },
    );
    await mesh.open();
    rollouts = new RolloutController({ hub, mesh, store, clock, timers, log });
    const userSessions = new SessionStore({ store, cipher, clock, changeAccess });
    const pending = new PendingChanges({ ...deps, hub, mesh, store, userSessions });
    const stages: StageController = new StageController({ ...deps, pending, hub, others, store });
    const steps = new AdoptController({ hub, meshSessions, mesh, store, clock, pending });
    const adoption = { steps, observations: new Observations(config.stateDir) };
    const revocations = new RevocationController(await store.state(), {
      ...deps,
      mesh,
      hub,
      cipher,
      gossipSecret: meshKeys.gossip,
    });
    mesh.onState = (state) => revocations.update(state);
    await revocations.start();
    gossip = await joinPool(config, hub, deps);
    let port = 0;
    const isElsewhere = async (host: string): Promise<boolean> =>
      (await catalogLink?.seenByOthers())?.has(host) ?? false;
    const absent = new AbsentHosts(
      { deferMaxMs: (certificateLifetimeMs ?? LEAF_LIFETIME_MS) + returnGraceMs },
      {
        ...deps,
        hosts: () => (hub.isRestorePending ? [] : (hub.latest?.hosts ?? [])),
        connected: () => hub.connectedHosts,
        seenByOthers: async () => (await catalogLink?.seenByOthers()) ?? [],
        members: () => gossip?.members ?? [],
        changeHosts: (user, compute) => mesh.changeHosts(user, compute),
      },
    );
    const logins = new Logins({ sessions: userSessions, cipher, clock, log });
    const operators = new OperatorSessions({ store, userSessions, clock });
    const limits = new Limits(clock);
    const live = new LiveFeed({
      sessions: operators,
      hub,
      graph: (windowSeconds) => graphNow({ hub, traffic, clock }, windowSeconds, "service"),
      rollouts: () => rollouts?.views() ?? [],
      unprotectedTasks: async () => (await taskReportOf({ mesh, meshSessions, hub })).unprotected,
      timers,
      log,
    });
    store.onForeignWrite(() => live.recheckSessions());
    const secrets = new SecretCodec(cipher);
    const orders = new CertificateOrders({
      ...deps,
      store,
      secretCodec: secrets,
      order: orderCertificate,
      changeAccess,
      hosts: async () => (await meshSessions.statuses(await store.state())).hosts,
      random: new SeededRandom(randomBytes(4).readInt32LE()),
    });
    const sources = new Sources({
      ...deps,
      random: new SeededRandom(randomBytes(4).readInt32LE()),
      state: () => store.state(),
      discover: (source, compute) => mesh.discover(source, compute),
    });
    const presence: ServerPresence = new ServerPresence({
      store,
      timers,
      log,
      ownUrls: () => names.urls(port),
      hostCount: () => hub.latest?.hosts.length ?? 0,
      onList: (list) => {
        hub.publishServers(list);
        traffic.startFeeding();
      },
      isReadyAt: async (url) =>
        (await postJson(new URL(READY_PATH, url), {}, serverTls(trust(), undefined))).ok,
      handOver: () => hub.handOver(),
    });
    const quotas = new Quotas({
      ...deps,
      store: store.quotas,
      others,
      ownUrls: () => names.urls(port),
    });
    const rotation: RootRotation = new RootRotation(
      { signingSecrets: [REVOCATION_KEY_SECRET, JWT_KEYS_SECRET] },
      {
        ...deps,
        roots,
        issuer,
        hub,
        others,
        untilSwitched: () => renewal.idle().then(() => stateFiles.flush()),
        changeAccess,
        state: () => store.state(),
        revokeAccess: (access) => revokeAccess(access, cipher),
        onAccessRevoked: () => {
          live.recheckSessions();
          return ensureTokenFile(config.stateDir, { store, clock, log });
        },
      },
    );
    const localAccess = createLocalAccess(stateFiles);
    const version = process.env["IRONMESH_VERSION"] ?? "0.0.0-dev";
    const announcer = new Announcer({
      ...deps,
      signer,
      issuer,
      ownUrls: () => names.urls(port),
      disconnectedHosts: async () => {
        const elsewhere = await catalogLink?.seenByOthers();
        return (hub.latest?.hosts ?? []).filter(
          ({ name }) => !hub.sessionOf(name) && !elsewhere?.has(name),
        );
      },
      request: async (address, text) => gossip?.announce(address, text),
    });
    const reports = new AgentReports({ hub, clock, timers });
    const app = createRoutes(config, {
      announcer,
      receipts,
      series,
      recordings,
      reports,
      meter,
      sessions: operators,
      changes: new ChangeIndex(store),
      refusals: new DenialCollector(hub, clock),
      seenByOthers: async () => (await catalogLink?.seenByOthers()) ?? [],
      serverCertificate: () => ({ name: names.urls(port)[0] ?? "", notAfterMs: signer.notAfterMs }),
      isReady: () => presence.storeFailure === undefined,
      store,
      mesh,
      hub,
      edges,
      traffic,
      others,
      meshSessions,
      quotas,
      ownId,
      ownUrls: () => names.urls(port),
      roots,
      rotation,
      issuer,
      clock,
      timers,
      log,
      limits,
      ...adoption,
      pending,
      stages,
      secrets,
      library,
      orders,
      auditLogs,
      jwtAuthority,
      revocations,
      auditFailures: () => auditExport.failures,
      certificateLog,
      userSessions,
      logins,
      cipher,
      joins: new JoinBatches({
        ...deps,
        commit: (uses) => mesh.join(...uses),
        sessionCount: () => hub.sessionCount,
      }),
      version,
      onResponse: (route, status) => meter.onResponse(route, status),
      servers: () => presence.urls,
      otherServers: () => presence.others,
      storeFailure: () => presence.storeFailure,
      members: () => gossip?.members ?? [],
      rollouts: () => rollouts?.views() ?? [],
      flappingAddress: (host) => addresses?.flappingAddress(host),
      sources: (state) => sources.statuses(state, catalogLink?.rejections()),
      isElsewhere,
      absent,
      returnGraceMs,
      startedMs: clock.nowMs(),
      hostAddresses,
      localSha256: localAccess.sha256,
      accessEnded: () => live.recheckSessions(),
    });
    const sessions = new Sessions(config, { hub, quotas, store, clock, timers, log, limits });
    const credentials = await issuer.issueServer(names.certify());
    await certificateLog.record("server", [credentials]);
    await signer.adopt(credentials);
    const listener = new Listener(
      { credentials: tlsOf(credentials, issuer) },
      {
        fetch: (request, bindings) => app.fetch(request, bindings),
        upgrade: (request, socket, head, bindings) =>
          (isLive(request) ? live : sessions).upgrade(request, socket, head, bindings),
        clampMssOfPort,
        continueInBatches,
        admits: (address) => limits.connection(address) === 0,
      },
    );
    ({ port } = await listener.listen(config.listen.address, config.listen.port));
    hub.onPublished = (publication) => quotas.update(publication);
    if (hub.latest !== undefined) quotas.update(hub.latest);
    const writeLocalAccess = () =>
      localAccess.open(urlOf(localAddressOf(config.listen.address), port), issuer.trustBundle);
    await writeLocalAccess();
    issuer.onTrustChange(() => {
      listener.rotate({ trustBundle: issuer.trustBundle });
      void stateFiles.store(CA_HASH_FILE, `${issuer.caSha256}\n`);
      void writeLocalAccess();
    });
    const renewal = startCertificateRenewal(issuer, names, credentials, deps, async (renewed) => {
      await certificateLog.record("server", [renewed]);
      await signer.adopt(renewed);
      listener.rotate(tlsOf(renewed, issuer));
    });
    void orders.reconcile();
    await presence.start();
    store.onForeignWrite(() => rotation.reload());
    rotation.start();
    await sources.start(config.sources ?? { sources: [] }, config.consul);
    catalogLink = await startCatalogSync(config.consul, deps, { store, hub });
    addresses = trackHostAddresses(deps, { hub, mesh }, gossip, isElsewhere);
    const duplicates = new DuplicateSessions({
      ...deps,
      meshSessions,
      connectedHosts: () => hub.connectedHosts,
      addressOf: (host) => hub.recordOf(host)?.addresses[0],
      refuse: (copy, first) => hub.refuse(copy, first),
    });
    if (config.consul !== undefined) duplicates.start();
    absent.start();
    if (gossip !== undefined) announcer.start();
    mesh.onPublished = async () => auditExport.update(await store.state());
    await mesh.onPublished();
    vault?.start(issuer);
    return {
      get url() {
        return names.urls(port)[0] ?? "";
      },
      port,
      get caSha256() {
        return issuer.caSha256;
      },
      get trustBundle() {
        return issuer.trustBundle;
      },
      operatorTokenFile,
      routes: routesOf(app),
      close: async () => {
        await rotation.stop();
        await vault?.stop();
        void localAccess.close();
        orders.stop();
        library.stop();
        renewal.cancel();
        live.close();
        recordings.stop();
        traffic.stop();
        others.stop();
        reports.close();
        rollouts?.stop();
        pending.stop();
        addresses?.stop();
        duplicates.stop();
        absent.stop();
        announcer.stop();
        await quotas.close();
        await presence.stop();
        await sources.stop();
        await catalogLink?.end();
        await revocations.stop();
        gossip?.stop();
        writeSeries(seriesFile, series.saved(), log);
        hub.close();
        await listener.close();
        await certificateLog.close();
        await auditExport.stop();
        await store.close();
        await stateFiles.pause();
      },
    };
  } catch (cause) {
    await stateFiles.pause();
    await store.close();
    throw cause;
  }
}

/** The sandbox and the OCI client are loaded for the first plug-in. */
const pluginAdmission =
  ({ pluginDir }: RegistryConfig, library: ModuleLibrary) =>
  async (request: AdmissionRequest) => {
    const { PluginAdmission } = await import("./plugins/admission.ts");
    const { fetchModule } = await import("./plugins/fetch-module.ts");
    const { startOnce } = await import("#agent/thread/plugins/sandbox-start.ts");
    return new PluginAdmission(request, {
      library,
      start: startOnce,
      fetch: (source) => fetchModule(source, pluginDir),
    }).run();
  };

/** Joins the gossip pool as a member. `meshctl host members` shows this member's view. */
async function joinPool(
  { gossipPort: port, listen }: RegistryConfig,
  hub: Hub,
  deps: RegistryDeps,
): Promise<GossipSession | undefined> {
  if (port === undefined) return undefined;
  const random = new SeededRandom(randomBytes(4).readInt32LE());
  // The rootless demo opens no port to other machines.
  const address = isDemoAddress(listen.address) ? listen.address : undefined;
  const session = await GossipSession.open(
    { name: SERVER_MEMBER, address, port, hasIpv6: address === undefined && listensIpv6() },
    { ...deps, random, heartbeats: WATCHED_BY_OTHERS, onHealth: () => undefined },
  );
  hub.gossip.addServer();
  const list = new PoolList({ ...deps, onChange: (pool) => session.update(pool) });
  const feed = hub.gossip.feedFor(SERVER_MEMBER, undefined);
  hub.gossip.onMembers = () => {
    const message = feed();
    if (message?.type === "members") list.apply(message);
  };
  hub.gossip.onMembers();
  return session;
}

/** Opens the embedded store or the Consul store. The Consul code is loaded only if it is needed. */
async function openStore(
  config: RegistryConfig,
  deps: RegistryDeps,
  keys: MeshKeys,
): Promise<Store> {
  // Unix time in seconds, so that a state that was lost and recreated still has a later epoch.
  const epoch = Math.floor(deps.clock.wallMs() / 1000);
  const replaceEpoch = config.isNewEpoch ?? false;
  const { stateDir, consul } = config;
  const onNewEpoch = suspendAccess(new SecretCipher(keys.secrets));
  const options = { stateDir, epoch, replaceEpoch, onNewEpoch };
  if (consul === undefined) return openEmbeddedStore(options);
  const { openConsulStore } = await import("./store/open-consul.ts");
  return openConsulStore({ ...consul, ...options, sealKey: keys.store }, deps);
}

/** Stores each host's address as seen from its session. */
function trackHostAddresses(
  deps: RegistryDeps,
  { hub, mesh }: { readonly hub: Hub; readonly mesh: Mesh },
  gossip: GossipSession | undefined,
  isElsewhere: (host: string) => Promise<boolean>,
): HostAddresses {
  const addresses = new HostAddresses({
    ...deps,
    activeSessions: () => hub.activeSessions,
    recordOf: (host) => hub.recordOf(host),
    move: (host, address) => mesh.moveHost(host, address),
    isElsewhere,
    isSilent: (host) => gossip?.isSilent(host) ?? false,
  });
  hub.onActivated = (session) => void addresses.reconcile(session);
  return addresses;
}

/** The address at which a local client reaches a listener bound to `address`. */
const localAddressOf = (address: string): string =>
  ({ "0.0.0.0": "127.0.0.1", "::": "127.0.0.1" })[address] ?? address;

const tlsOf = (credentials: ServerCredentials, issuer: Issuer): TlsCredentials => ({
  keyPem: credentials.keyPem,
  chainPem: [...credentials.certificates, credentials.rootPem],
  trustDomain: issuer.trustDomain,
  trustBundle: issuer.trustBundle,
});
