// Wires up an agent's control plane client: serves the configuration stored on disk first, then
// connects to the config server. agent.ts supplies kernel access and the callbacks to the data
// threads. Nothing here makes traffic decisions.

import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import type { DecisionResponse } from "#agent/api/session/decisions.ts";
import { QUOTA_PATH } from "#agent/api/session/session.ts";
import type { Clock, Random, Timers } from "#agent/base/clock.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { Log } from "#agent/base/log.ts";
import type { Result } from "#agent/base/result.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { startCompilerThread } from "#agent/os/sys/thread.ts";
import type { TrustBundle } from "#agent/pki/trust-bundle.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { OwnAddresses } from "./client/own-addresses.ts";
import { type ClientConfig, HttpsServerClient, type ServerClient } from "./client/server-client.ts";
import { type ServerTlsOptions, serverTls } from "./client/server-tls.ts";
import { ConfigApplier, loadCompiler, type StepGate } from "./config/applier.ts";
import { CompilerThreads } from "./config/compiler-threads.ts";
import { readClosedSnapshot } from "./config/guarded-ports.ts";
import { DiskSnapshotStore } from "./config/snapshot-store.ts";
import type { PoolList } from "./gossip/member-list.ts";
import { CertificateRenewer } from "./identity/certificate-renewer.ts";
import { PkiCertificateMaker } from "./identity/csr.ts";
import { GatewaySecrets } from "./identity/gateway-secrets.ts";
import { DiskIdentityFiles } from "./identity/identity-files.ts";
import type { RedirectView, StepDeps } from "./pending/step-run.ts";
import { Announcements } from "./session/announcements.ts";
import { EdgeReporter } from "./session/edge-reporter.ts";
import type { QuotaAccess } from "./session/quota-client.ts";
import { RolloutReporter } from "./session/rollout-reporter.ts";
import { ServerSession, type SessionDeps } from "./session/server-session.ts";
import { StorageReporter } from "./session/storage-reporter.ts";
import { WebSocketTransport } from "./session/websocket-transport.ts";
import type { HostRevocations } from "./state/host-revocations.ts";
import {
  type HostState,
  openServerChoice,
  openTrust,
  readHostState,
  recordRemoval,
  storeTrust,
} from "./state/host-state.ts";
import { AGENT_BUILD } from "./state/options.ts";
import type { ThreadKeys } from "./supervisor/thread-messages.ts";

export interface ControlConfig {
  readonly agentVersion: string;
  /** Range of shared-memory slots for clusters and endpoints: [slotFirst, slotCapacity). */
  readonly slotFirst: number;
  readonly slotCapacity: number;
}

export interface ControlDeps {
  readonly files: StateFiles;
  readonly clock: Clock;
  readonly timers: Timers;
  readonly random: Random;
  readonly log: Log;
  hostAddresses(): readonly string[];
  /** Workload ports that another program has bound. See AddressesRequest. */
  portConflicts(): readonly string[];
  /** Zeroes slots that are reassigned. */
  clearSlots(slots: readonly number[]): void;
  /** The metric tables of the data threads. */
  series(): readonly TableView[];
  /** Shared slots that hold the rollout counters. */
  readonly slots: Slots;
  /**
   * Resolves when all data threads serve the snapshot. The ack to the server waits for that. Never
   * rejects.
   */
  onSnapshot(snapshot: Snapshot): Promise<void> | void;
  /** Called at startup if the stored version is lost. See readClosedSnapshot(). */
  onSnapshotLost?(closed: Snapshot): void;
  /** Receives the gossip member list from the server. Undefined if this agent does not gossip. */
  readonly pool?: PoolList | undefined;
  /** Already loaded. */
  readonly revocations?: HostRevocations | undefined;
  /** Explains one of this host's denials to the server. Undefined if unsupported. */
  readonly explain?: ((id: string) => Promise<Result<DecisionResponse, string>>) | undefined;
  /** Absent if this host cannot run steps of `meshctl adopt`. */
  readonly redirect?: RedirectView | undefined;
  readonly onRemoved?: SessionDeps["onRemoved"];
  readonly ownReport?: SessionDeps["ownReport"];
  readonly upgrade?: SessionDeps["upgrade"];
  readonly callRecord?: SessionDeps["callRecord"];
  readonly tap?: SessionDeps["tap"];
  /** Called before the first snapshot. The access stays usable after stop(). */
  onQuotaAccess?(access: QuotaAccess): void;
  /** Receives the complete new set of keys. The host's own identity is first. */
  onKeys(keys: ThreadKeys): void;
}

export interface Control {
  readonly addresses: Pick<OwnAddresses, "check">;
  readonly host: HostState;
  readonly identities: CertificateRenewer;
  readonly applier: ConfigApplier;
  readonly session: ServerSession;
  readonly announcements: Announcements;
  /** For one-off requests to the config server. */
  readonly client: ServerClient;
  readonly trust: TrustBundle;
  /** Resolves after an attempt to store all state. */
  stop(): Promise<void>;
  /** Restarts after stop(), when the successor process failed to take over. */
  resume(): void;
  /** Switches an old process to the serving agent's keys and roots. Call after stop(). */
  useKeys(keys: ThreadKeys): void;
}

/**
 * Throws if this host has not joined or its state is corrupt; the message includes the remedy.
 * Resolves once the last good version, if any, has been delivered. The server session starts
 * afterwards.
 */
export async function startControl(config: ControlConfig, deps: ControlDeps): Promise<Control> {
  const { files } = deps;
  const host = await openHost(files.directory);
  const trust = await openTrust(files);
  const choice = await openServerChoice(files, host, deps);
  const onKeys = (keys: ThreadKeys): void => {
    deps.onKeys(keys);
    // An open session may be with the thief of a removed root.
    const isReplaced = !keys.trustBundle.some((root) => roots.includes(root));
    roots = keys.trustBundle;
    if (isReplaced && session.status.state !== "waiting") session.reconnect();
  };
  let { roots } = trust;
  const identities: CertificateRenewer = makeIdentities({ ...deps, choice, onKeys }, host, trust);
  let successorKeys: ThreadKeys | undefined;
  const tls = (): ServerTlsOptions =>
    serverTls(trust, successorKeys?.identities[0] ?? identities.own);
  const onSnapshot: ControlDeps["onSnapshot"] = (snapshot) => {
    if (!isStopped) {
      // The agent waits for the snapshot's keys, which arrive through onKeys.
      void identities.setIdentities(snapshot.workloads.map(({ identity }) => identity));
      rollouts.start();
    }
    return deps.onSnapshot(snapshot);
  };
  let isStopped = false;
  const client = new HttpsServerClient(choice, { tls });
  deps.onQuotaAccess?.({
    transport: new WebSocketTransport({ ...deps, tls, path: QUOTA_PATH }),
    servers: () => choice.servers,
  });
  const stepDeps: StepDeps = {
    ...deps,
    host: host.host,
    stateDir: files.directory,
    trust,
    client,
    identities: () => identities.identities,
    reportStage: (report) => void session.report(report),
    persist: () => applier.persist(),
    fallBack: async () => {
      if (isStopped) return false;
      if (await applier.fallBack()) session.reconnect(); // report the running version to the server
      return true;
    },
  };
  // Loaded when the server first sends a pending change.
  const pendingSteps = new Lazy(
    async () => new (await import("./pending/steps.ts")).Steps(stepDeps),
  );
  const steps: StepGate = {
    evaluate: async (step) => (await pendingSteps.load()).evaluate(step),
    update: (step) => pendingSteps.value?.update(step),
  };
  const reportStorage = (): void => session.reportStorage();
  const applier: ConfigApplier = makeConfigApplier(
    config,
    { ...deps, onSnapshot, steps, onWritten: reportStorage },
    host,
  );
  const storage = new StorageReporter(hostIdentity(host.trustDomain, host.host), {
    files,
    unstoredFrom: () => applier.unstoredFrom,
    trustSequence: () => identities.trustSequence,
    onChange: reportStorage,
  });
  const credentials = new GatewaySecrets(deps);
  let capabilities: readonly string[] = []; // loaded below, before the session starts
  // Loaded lazily, to keep ASN.1 out of startup.
  const verifySigned: SessionDeps["verifySigned"] = async (signed) =>
    (await import("#agent/pki/server-signature.ts")).verifySigned(
      signed,
      trust,
      deps.clock.wallMs(),
    );
  const updateRoots = (server: string): Promise<void> =>
    import("./identity/root-recovery.ts")
      .then(({ recoverRoots }) =>
        recoverRoots(server, { ...deps, trust, identities, isStopped: () => isStopped }),
      )
      .catch((cause: unknown) =>
        deps.log.error("cannot update the roots", { cause: String(cause) }),
      );
  const session: ServerSession = new ServerSession(
    {
      host: host.host,
      agentVersion: config.agentVersion,
      capabilities: () => capabilities,
      servers: host.servers,
    },
    {
      ...deps,
      transport: new WebSocketTransport({ ...deps, tls }),
      applier,
      credentials,
      storage,
      choice,
      onTrustUpdate: (update) => {
        identities.useTrust(update);
        reportStorage();
      },
      onConnectFailure: (server) => void updateRoots(server),
      onRemoved: () => {
        recordRemoval(files, host);
        deps.onRemoved?.();
      },
      verifySigned,
      onRestorePending: (server) =>
        void import("./session/restore-evidence.ts")
          .then(({ sendEvidence }) => sendEvidence(server, { ...deps, applier, tls }))
          .catch((cause: unknown) =>
            deps.log.warn("cannot send evidence to the restored server; will retry", {
              server,
              cause: String(cause),
            }),
          ),
    },
  );
  const addresses = new OwnAddresses({
    ...deps,
    snapshot: () => applier.snapshot,
    clientFrom: (localAddress) =>
      new HttpsServerClient({ servers: choice.servers, localAddress }, { tls }),
  });
  const reporter = new EdgeReporter({ ...deps, report: (report) => session.report(report) });
  const rollouts = new RolloutReporter({
    ...deps,
    snapshot: () => applier.snapshot,
    report: (report) => session.report(report),
  });
  await Promise.all([identities.boot(), storage.load()]);
  identities.start();
  reporter.start();
  await applier.bootCompiled();
  // Only the hello needs them, and hashing all fields would delay the first request by 5 ms.
  capabilities = (await import("#agent/policy/fail-closed/enforced-fields.ts")).ANNOUNCED;
  // Load the stored sources first, because the server does not resend units that the hello lists.
  applier
    .bootSources()
    .catch((cause: unknown) =>
      deps.log.error("cannot load the stored configuration", { cause: String(cause) }),
    )
    .then(async () => {
      const closed = applier.snapshot === undefined ? await readClosedSnapshot(files) : undefined;
      if (closed !== undefined && !isStopped) deps.onSnapshotLost?.(closed);
    })
    .catch((cause: unknown) =>
      deps.log.error("cannot read the guarded ports", { cause: String(cause) }),
    )
    .finally(() => {
      if (isStopped) return;
      session.start();
      addresses.start();
    });
  return {
    host,
    identities,
    applier,
    session,
    announcements: new Announcements({
      ...deps,
      session,
      choice,
      trust,
      verifySigned,
      updateRoots,
    }),
    client,
    addresses,
    trust,
    stop: async () => {
      isStopped = true;
      pendingSteps.value?.stop();
      addresses.stop();
      reporter.stop();
      rollouts.stop();
      session.stop();
      credentials.stop();
      identities.stop();
      await applier.flush();
      await files.flush();
    },
    resume: () => {
      isStopped = false;
      applier.resume();
      identities.start();
      if (applier.snapshot !== undefined)
        void identities.setIdentities(applier.snapshot.workloads.map(({ identity }) => identity));
      reporter.start();
      rollouts.start();
      session.start();
      addresses.start();
    },
    useKeys: (keys) => {
      successorKeys = keys;
      trust.replace(keys.trustBundle);
      deps.onKeys(keys);
    },
  };
}

function makeIdentities(
  deps: ControlDeps & { readonly choice: ClientConfig },
  host: HostState,
  trust: TrustBundle,
): CertificateRenewer {
  const publishKeys = (): void =>
    deps.onKeys({ identities: renewer.identities, trustBundle: trust.roots });
  const tls = (): ServerTlsOptions => serverTls(trust, renewer.own);
  const renewer: CertificateRenewer = new CertificateRenewer(
    { host: host.host },
    {
      ...deps,
      files: new DiskIdentityFiles(deps),
      client: new HttpsServerClient(deps.choice, { tls }),
      maker: new PkiCertificateMaker({ trustDomain: host.trustDomain }, deps.clock),
      trust,
      onIdentities: publishKeys,
      signWithJoinKey: async (leafPem, csrs) =>
        (await import("./identity/root-recovery.ts")).signWithJoinKey(deps.files, leafPem, csrs),
      onTrust: () => {
        publishKeys();
        storeTrust(deps.files, trust);
      },
    },
  );
  return renewer;
}

function makeConfigApplier(
  config: ControlConfig,
  deps: ControlDeps & { readonly steps: StepGate; onWritten(): void },
  host: HostState,
): ConfigApplier {
  const { slotFirst, slotCapacity } = config;
  return new ConfigApplier(
    { host: host.host, slotFirst, slotCapacity },
    {
      ...deps,
      store: new DiskSnapshotStore({ build: AGENT_BUILD }, deps),
      compile: loadCompiler,
      threadCompiler: new CompilerThreads({ log: deps.log, start: startCompilerThread }),
    },
  );
}

async function openHost(stateDir: string): Promise<HostState> {
  const host = await readHostState(stateDir);
  if (host !== undefined) return host;
  throw new Error(
    `this host has not joined a mesh (no host.json in ${stateDir}): run \`meshctl join - --state-dir ${stateDir}\` first and give it a token; an operator makes that with \`meshctl host token create --host HOST\``,
  );
}
