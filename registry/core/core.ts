// Wires the parts that all features of a config server share: the store, the issuer, the hub, the
// write path and the view of the other servers. Contains no policy.

import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import type { RolloutReport } from "#agent/api/messages/rollout-report.ts";
import type { StageReport } from "#agent/api/messages/stage-report.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { SERVER_MEMBER } from "#agent/api/session/gossip.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { VERSION } from "#agent/base/release.ts";
import { Serial } from "#agent/base/serial.ts";
import { isDemoAddress } from "#agent/contracts/hosts/demo-address.ts";
import { postJson } from "#agent/control/client/server-client.ts";
import { serverTls } from "#agent/control/client/server-tls.ts";
import { GossipSession } from "#agent/control/gossip/gossip-session.ts";
import { PoolList } from "#agent/control/gossip/member-list.ts";
import { WATCHED_BY_OTHERS } from "#agent/membership/neighbours.ts";
import { hostAddresses, listensIpv6 } from "#agent/os/host/host-facts.ts";
import { SessionStore } from "#registry/auth/session-store.ts";
import type { ConsulCatalogLink } from "#registry/catalog/consul.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { RETURN_GRACE_DEFAULT_MS } from "#registry/hosts/expired-renewal.ts";
import { HostAddresses } from "#registry/hosts/host-addresses.ts";
import { READY_PATH } from "#registry/http/app.ts";
import { OtherServers } from "#registry/peers/other-servers.ts";
import { ServerPresence } from "#registry/peers/server-presence.ts";
import { PendingChanges } from "#registry/pending/pending-changes.ts";
import type { AdmissionRequest } from "#registry/plugins/admission.ts";
import { ModuleLibrary, STORED_BYTES_MAX } from "#registry/plugins/module-library.ts";
import { Hub } from "#registry/push/hub.ts";
import { MeshSessions } from "#registry/push/mesh-sessions.ts";
import { predict } from "#registry/replay/predict.ts";
import { cgroupRootsOf } from "#registry/sources/cgroup-roots.ts";
import { Receipts } from "#registry/store/rollback.ts";
import type { MeshState, Store } from "#registry/store/store.ts";
import type { RegistryConfig, RegistryDeps } from "./config.ts";
import { startCatalogSync } from "./consul-catalog.ts";
import { openEndpoint } from "./endpoint.ts";
import { openState, type ServerState } from "./state.ts";

/** What the core reports to features. Listeners run synchronously, in the order of the features. */
interface ServerEvents {
  listening: [];
  /** The hub has received the version with this state, which includes a pending change. */
  published: [state: MeshState];
  serversChanged: [];
  /** An operator's token or a user's session was revoked. Its open sessions must end at once. */
  accessEnded: [];
  edgeReport: [host: string, report: EdgeReport];
  stageReport: [host: string, report: StageReport];
  rolloutReport: [host: string, report: RolloutReport];
}

export type ServerCore = Awaited<ReturnType<typeof openCore>>;
type Base = ServerState &
  Awaited<ReturnType<typeof openEndpoint>> & { readonly events: EventEmitter<ServerEvents> };

/** Publishes the stored state to the hub. Each part, and later each feature, adds its stop to `stack`. */
export async function openCore(
  config: RegistryConfig,
  deps: RegistryDeps,
  stack: AsyncDisposableStack,
) {
  const state = await openState(config, deps, stack);
  const events = new EventEmitter<ServerEvents>();
  const base: Base = { ...state, ...(await openEndpoint(config, state, stack)), events };
  const receipts = new Receipts(state.meshKeys.receipts);
  const isSilent = (host: string): boolean => gossip?.isSilent(host) ?? false;
  const hub = createHub({ ...base, receipts, isSilent });
  stack.defer(() => hub.close());
  const gossip = await joinPool(config, hub, deps);
  stack.defer(() => gossip?.stop());
  const members = () => gossip?.members ?? [];
  const peers = createPeers(config, { ...base, hub }, stack);
  const { others, presence } = peers;
  const sessionFacts = {
    hub,
    members,
    flappingAddress: (host: string) => addresses.flappingAddress(host),
  };
  const meshSessions = new MeshSessions({
    ...sessionFacts,
    others,
    seenByOthers: async () =>
      presence.others.length > 0 && presence.storeFailure === undefined
        ? peers.seenByOthers()
        : new Set(),
  });
  const addresses: HostAddresses = new HostAddresses({
    ...deps,
    meshSessions,
    activeSessions: () => hub.activeSessions,
    recordOf: (host) => hub.recordOf(host),
    move: (host, address) => mesh.moveHost(host, address),
    isElsewhere: peers.isElsewhere,
    isSilent,
  });
  const library = new ModuleLibrary({ bytesMax: STORED_BYTES_MAX }, state);
  stack.defer(() => library.stop());
  const returnGraceMs = config.returnGraceMs ?? RETURN_GRACE_DEFAULT_MS;
  const renewableMs = state.issuer.leafLifetimeMs + returnGraceMs;
  const { trustDomain, outboundPolicy = "allow_any" } = config;
  const mesh = new Mesh(
    {
      settings: { trustDomain, rootNamespace: ROOT_NAMESPACE, outboundPolicy },
      cgroupRoots: cgroupRootsOf(config.sources),
    },
    {
      ...state,
      hub,
      meshSessions,
      admitPlugins: pluginAdmission(config, library),
      renewableMs,
      predict: (change) => predict(change, { ...deps, hub, others }),
      onPublished: (published) => events.emit("published", published),
    },
  );
  await mesh.open();
  const changeAccess: Store["changeAccess"] = (compute) => mesh.changeAccess(compute);
  const userSessions = new SessionStore({ ...state, changeAccess });
  const pending = new PendingChanges({ ...state, hub, mesh, userSessions });
  stack.defer(() => pending.stop());
  return {
    ...base,
    ...peers,
    ...sessionFacts,
    config,
    stack,
    receipts,
    gossip,
    addresses,
    meshSessions,
    library,
    returnGraceMs,
    /** See inTurn() in registry/http/broken-calls.ts. */
    checkedWrites: new Serial(),
    renewableMs,
    mesh,
    changeAccess,
    userSessions,
    pending,
    hostAddresses,
    state: () => state.store.state(),
    random: new SeededRandom(randomBytes(4).readInt32LE()),
    version: VERSION,
    startedMs: deps.clock.nowMs(),
  };
}

function createHub(deps: Base & { receipts: Receipts; isSilent(host: string): boolean }): Hub {
  const { clock, timers, log, signer, meter, isSilent, receipts, events } = deps;
  const hub: Hub = new Hub({
    // The hub copies these into each session, so it gets no others.
    clock,
    timers,
    log,
    signer,
    meter,
    isSilent,
    receiptFor: (position, digest, host) => {
      const record = hub.recordOf(host);
      return record && receipts.issue(position, digest, record);
    },
    onReceipt: (receipt) => {
      const position = receipts.open(receipt);
      if (position !== undefined) void deps.store.expectAtLeast(position);
      return position !== undefined;
    },
    openSecret: ({ name, sealed }) => deps.cipher.open(name, sealed),
    onEdgeReport: (host, report) => events.emit("edgeReport", host, report),
    onStageReport: (host, report) => events.emit("stageReport", host, report),
    onRolloutReport: (host, report) => events.emit("rolloutReport", host, report),
  });
  return hub;
}

/** The other servers and their hosts. Both are unknown until `joinPeers()` resolves. */
function createPeers(
  config: RegistryConfig,
  deps: Base & { hub: Hub },
  stack: AsyncDisposableStack,
) {
  const { hub, issuer, signer } = deps;
  const trust = () => ({ trustDomain: config.trustDomain, roots: issuer.trustBundle });
  let catalog: ConsulCatalogLink | undefined;
  stack.defer(() => catalog?.end());
  const presence = new ServerPresence({
    ...deps,
    hostCount: () => hub.latest?.hosts.length ?? 0,
    onList: (list) => {
      hub.publishServers(list);
      deps.events.emit("serversChanged");
    },
    isReadyAt: async (url) =>
      (await postJson(new URL(READY_PATH, url), {}, serverTls(trust(), undefined))).ok,
    handOver: () => hub.handOver(),
  });
  stack.defer(() => presence.stop());
  const ownId = randomBytes(8).toString("hex");
  const others = new OtherServers({
    ...deps,
    ownId,
    servers: () => presence.peers,
    post: (url, body, signal, bytesMax) =>
      postJson(url, body, { ...serverTls(trust(), signer.credentials), signal, bytesMax }),
  });
  stack.defer(() => others.stop());
  const seenByOthers = async () => (await catalog?.seenByOthers()) ?? new Set<string>();
  return {
    ownId,
    presence,
    others,
    seenByOthers,
    isElsewhere: async (host: string) => (await seenByOthers()).has(host),
    servers: () => presence.urls,
    otherServers: () => presence.others,
    storeFailure: () => presence.storeFailure,
    catalogRejections: () => catalog?.rejections(),
    async joinPeers(): Promise<void> {
      await presence.start();
      catalog = await startCatalogSync(config.consul, deps, deps);
    },
  };
}

/** The sandbox and the OCI client are loaded for the first plug-in. */
const pluginAdmission =
  ({ pluginDir }: RegistryConfig, library: ModuleLibrary) =>
  async (request: AdmissionRequest) => {
    const { PluginAdmission } = await import("#registry/plugins/admission.ts");
    const { fetchModule } = await import("#registry/plugins/fetch-module.ts");
    const { threadCpuMs } = await import("#agent/os/sys/thread-cpu.ts");
    const { startOnceWith } = await import("#agent/thread/plugins/sandbox-start.ts");
    return new PluginAdmission(request, {
      library,
      start: startOnceWith(threadCpuMs),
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
