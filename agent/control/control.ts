// Wires up an agent's control plane client: serves the configuration stored on disk first, then
// connects to the config server. agent.ts supplies kernel access and the callbacks to the data
// threads. Nothing here makes traffic decisions.

import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { QUOTA_PATH, REDIRECTS_ALL } from "#agent/api/session/session.ts";
import type { Random } from "#agent/base/clock.ts";
import { Lazy } from "#agent/base/lazy.ts";
import type { RuntimeDeps } from "#agent/base/runtime-deps.ts";
import type { Slots } from "#agent/base/slots.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { TableView } from "#agent/observe/metrics/prometheus.ts";
import { bridgeAddresses } from "#agent/os/host/container-bridges.ts";
import { startCompilerThread } from "#agent/os/sys/thread.ts";
import type { TrustBundle } from "#agent/pki/trust-bundle.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { OwnAddresses } from "./client/own-addresses.ts";
import { type ClientConfig, HttpsServerClient, type ServerClient } from "./client/server-client.ts";
import { type ServerTlsOptions, serverTls } from "./client/server-tls.ts";
import { ConfigApplier, loadCompiler } from "./config/applier.ts";
import { CompilerThreads } from "./config/compiler-threads.ts";
import { readClosedSnapshot } from "./config/guarded-ports.ts";
import { DiskSnapshotStore } from "./config/snapshot-store.ts";
import type { PoolList } from "./gossip/member-list.ts";
import { CertificateRenewer } from "./identity/certificate-renewer.ts";
import { PkiCertificateMaker } from "./identity/csr.ts";
import { GatewaySecrets } from "./identity/gateway-secrets.ts";
import { DiskIdentityFiles } from "./identity/identity-files.ts";
import type { HostChecks } from "./pending/stage-outages.ts";
import type { RedirectView } from "./pending/step-run.ts";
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
import type { ServerChoice } from "./state/server-choice.ts";
import type { Subsystem } from "./state/subsystem.ts";
import type { ThreadKeys } from "./supervisor/thread-messages.ts";

export interface ControlConfig {
  readonly agentVersion: string;
  /** Range of shared-memory slots for clusters and endpoints: [slotFirst, slotCapacity). */
  readonly slotFirst: number;
  readonly slotCapacity: number;
  /** See REDIRECTS_ALL. */
  readonly redirectsAll?: boolean;
}

export interface ControlDeps extends RuntimeDeps {
  readonly files: StateFiles;
  readonly random: Random;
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
  /** Absent if this host cannot run steps of `meshctl adopt`. */
  readonly redirect?: RedirectView | undefined;
  /** Absent without data threads. */
  readonly hostChecks?: HostChecks | undefined;
  /** See stageFileOf(). */
  readonly stageFile?: string | undefined;
  readonly onRemoved?: SessionDeps["onRemoved"];
  readonly queries?: SessionDeps["queries"];
  /** Called before the first snapshot. The access stays usable after stop(). */
  onQuotaAccess?(access: QuotaAccess): void;
  /** Receives the complete new set of keys. The host's own identity is first. */
  onKeys(keys: ThreadKeys): void;
}

/**
 * Throws if this host has not joined or its state is corrupt; the message includes the remedy.
 * Resolves once the last good version, if any, has been delivered. The server session starts
 * afterwards. `unwind` receives the stop before anything runs.
 */
export async function startControl(
  config: ControlConfig,
  deps: ControlDeps,
  unwind?: AsyncDisposableStack,
): Promise<Control> {
  const host = await openHost(deps.files.directory);
  const trust = await openTrust(deps.files);
  const choice = await openServerChoice(deps.files, host, deps);
  const control = new Control(config, deps, { host, trust, choice });
  unwind?.defer(() => control.stop());
  await control.boot();
  return control;
}

export class Control implements Subsystem {
  readonly addresses: OwnAddresses;
  readonly host: HostState;
  readonly identities: CertificateRenewer;
  readonly applier: ConfigApplier;
  readonly session: ServerSession;
  readonly announcements: Announcements;
  /** For one-off requests to the config server. */
  readonly client: ServerClient;
  readonly trust: TrustBundle;
  readonly #deps: ControlDeps;
  readonly #storage: StorageReporter;
  readonly credentials: GatewaySecrets;
  readonly edges: EdgeReporter;
  readonly #rollouts: RolloutReporter;
  /** Loaded when the server first sends a pending change. */
  readonly #steps = new Lazy(() => this.#loadSteps());
  #roots: TrustBundle["roots"];
  #successorKeys: ThreadKeys | undefined;
  #capabilities: readonly string[] = [];
  #isStopped = false;

  constructor(
    config: ControlConfig,
    deps: ControlDeps,
    { host, trust, choice }: { host: HostState; trust: TrustBundle; choice: ServerChoice },
  ) {
    const tls = this.#tls;
    this.#deps = deps;
    this.host = host;
    this.trust = trust;
    this.#roots = trust.roots;
    this.identities = makeIdentities({ ...deps, choice, onKeys: this.#onKeys }, host, trust);
    this.client = new HttpsServerClient(choice, { tls });
    deps.onQuotaAccess?.({
      transport: new WebSocketTransport({ ...deps, tls, path: QUOTA_PATH }),
      servers: () => choice.servers,
    });
    this.applier = this.#makeApplier(config);
    this.#storage = new StorageReporter(hostIdentity(host.trustDomain, host.host), {
      files: deps.files,
      unstoredFrom: () => this.applier.unstoredFrom,
      trustSequence: () => this.identities.trustSequence,
      firstExpiryMs: () => this.identities.firstExpiryMs,
      onChange: () => this.session.reportStorage(),
    });
    this.credentials = new GatewaySecrets(deps);
    this.session = this.#makeSession(config, choice);
    const snapshot = () => this.applier.snapshot;
    const report = this.session.report.bind(this.session);
    this.addresses = new OwnAddresses({
      ...deps,
      snapshot,
      bridgeAddresses,
      clientFrom: (localAddress) =>
        new HttpsServerClient({ servers: choice.servers, localAddress }, { tls }),
    });
    this.edges = new EdgeReporter({ ...deps, report });
    this.#rollouts = new RolloutReporter({ ...deps, snapshot, report });
    this.announcements = new Announcements({
      ...deps,
      session: this.session,
      choice,
      trust,
      verifySigned: this.#verifySigned,
      updateRoots: this.#updateRoots,
    });
  }

  get warnings() {
    return [this.session.warning, this.addresses.warning];
  }

  /** See startControl(). */
  async boot(): Promise<void> {
    const deps = this.#deps;
    const { applier, identities } = this;
    await Promise.all([identities.boot(), this.#storage.load()]);
    if (this.#isStopped) return;
    identities.start();
    this.edges.start();
    await applier.bootCompiled();
    // Only the hello needs them, and hashing all fields would delay the first request by 5 ms.
    this.#capabilities = (await import("#agent/policy/fail-closed/enforced-fields.ts")).ANNOUNCED;
    // Load the stored sources first, because the server does not resend units that the hello lists.
    applier
      .bootSources()
      .catch((cause: unknown) =>
        deps.log.error("cannot load the stored configuration", { cause: String(cause) }),
      )
      .then(async () => {
        const closed =
          applier.snapshot === undefined ? await readClosedSnapshot(deps.files) : undefined;
        if (closed !== undefined && !this.#isStopped) deps.onSnapshotLost?.(closed);
      })
      .catch((cause: unknown) =>
        deps.log.error("cannot read the guarded ports", { cause: String(cause) }),
      )
      .finally(() => {
        if (this.#isStopped) return;
        this.session.start();
        this.addresses.start();
      });
  }

  /** Resolves after an attempt to store all state. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#steps.value?.stop();
    this.addresses.stop();
    this.edges.stop();
    this.#rollouts.stop();
    this.session.stop();
    this.credentials.stop();
    this.identities.stop();
    await this.applier.flush();
    await this.#deps.files.flush();
  }
  readonly pause = this.stop;

  resume(): void {
    this.#isStopped = false;
    this.applier.resume();
    this.identities.start();
    if (this.applier.snapshot !== undefined) this.#follow(this.applier.snapshot);
    this.edges.start();
    this.session.start();
    this.addresses.start();
  }

  /** Switches an old process to the serving agent's keys and roots. Call after stop(). */
  useKeys(keys: ThreadKeys): void {
    this.#successorKeys = keys;
    this.trust.replace(keys.trustBundle);
    this.#deps.onKeys(keys);
  }

  #follow(snapshot: Snapshot): void {
    // The agent waits for the snapshot's keys, which arrive through onKeys.
    this.identities.addIdentities(identitiesOf(snapshot));
    this.#rollouts.start();
  }

  readonly #tls = (): ServerTlsOptions =>
    serverTls(this.trust, this.#successorKeys?.identities[0] ?? this.identities.own);

  readonly #onKeys = (keys: ThreadKeys): void => {
    this.#deps.onKeys(keys);
    // An open session may be with the thief of a removed root.
    const isReplaced = !keys.trustBundle.some((root) => this.#roots.includes(root));
    this.#roots = keys.trustBundle;
    if (isReplaced && this.session.status.state !== "waiting") this.session.reconnect();
  };

  /** Loaded lazily, to keep ASN.1 out of startup. */
  readonly #verifySigned: SessionDeps["verifySigned"] = async (signed) => {
    const { verifySigned } = await import("#agent/pki/server-signature.ts");
    return verifySigned(signed, this.trust, this.#deps.clock.wallMs());
  };

  readonly #updateRoots = (server: string): Promise<void> => {
    const { trust, identities } = this;
    const deps = { ...this.#deps, trust, identities, isStopped: () => this.#isStopped };
    return import("./identity/root-recovery.ts")
      .then(({ recoverRoots }) => recoverRoots(server, deps))
      .catch((cause) => deps.log.error("cannot update the roots", { cause: String(cause) }));
  };

  #makeApplier({ slotFirst, slotCapacity }: ControlConfig): ConfigApplier {
    const deps = this.#deps;
    return new ConfigApplier(
      { host: this.host.host, slotFirst, slotCapacity },
      {
        ...deps,
        store: new DiskSnapshotStore({ build: AGENT_BUILD }, deps),
        compile: loadCompiler,
        threadCompiler: new CompilerThreads({ log: deps.log, start: startCompilerThread }),
        steps: {
          evaluate: async (steps) => (await this.#steps.load()).evaluate(steps),
          // A version can become active after stop(). Its steps then belong to the next process.
          update: (steps) => this.#steps.value?.update(this.#isStopped ? [] : steps),
        },
        onWritten: () => this.session.reportStorage(),
        onSnapshot: async (snapshot) => {
          if (!this.#isStopped) this.#follow(snapshot);
          await deps.onSnapshot(snapshot);
          // The previous version needed its keys until now.
          if (!this.#isStopped) void this.identities.setIdentities(identitiesOf(snapshot));
        },
      },
    );
  }

  #makeSession(config: ControlConfig, choice: ServerChoice): ServerSession {
    const deps = this.#deps;
    const tls = this.#tls;
    const { host, applier, identities } = this;
    return new ServerSession(
      {
        host: host.host,
        agentVersion: config.agentVersion,
        capabilities: () => this.#capabilities.concat(config.redirectsAll ? REDIRECTS_ALL : []),
        servers: host.servers,
      },
      {
        ...deps,
        transport: new WebSocketTransport({ ...deps, tls }),
        applier,
        credentials: this.credentials,
        storage: this.#storage,
        choice,
        onTrustUpdate: (update) => {
          identities.useTrust(update);
          this.session.reportStorage();
        },
        onConnectFailure: (server) => void this.#updateRoots(server),
        onRemoved: () => {
          recordRemoval(deps.files, host);
          deps.onRemoved?.();
        },
        verifySigned: this.#verifySigned,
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
  }

  async #loadSteps() {
    const { PendingRunner } = await import("#agent/control/pending/pending-changes.ts");
    const { applier, session } = this;
    return new PendingRunner({
      ...this.#deps,
      host: this.host.host,
      stateDir: this.#deps.files.directory,
      trust: this.trust,
      client: this.client,
      identities: () => this.identities.identities,
      snapshot: () => applier.snapshot,
      reportStage: (report) => void session.report(report),
      persist: () => applier.persist(),
      fallBack: async () => {
        if (this.#isStopped) return false;
        if (await applier.fallBack()) session.reconnect(); // report the running version to the server
        return true;
      },
    });
  }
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

async function openHost(stateDir: string): Promise<HostState> {
  const host = await readHostState(stateDir);
  if (host !== undefined) return host;
  throw new Error(
    `this host has not joined a mesh (no host.json in ${stateDir}): run \`meshctl join - --state-dir ${stateDir}\` first and give it a token; an operator makes that with \`meshctl host token create --host HOST\``,
  );
}

const identitiesOf = ({ workloads }: Snapshot): readonly string[] =>
  workloads.map(({ identity }) => identity);
