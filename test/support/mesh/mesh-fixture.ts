// A small in-memory mesh of two hosts, each with its own data plane. `client` on 10.0.0.1 connects
// through the virtual IP 240.240.0.1:80 to `server` on 10.0.0.2, whose app listens on 8080. Tests
// change the snapshots for anything else.

import {
  MESH_ALPN_DATAGRAMS,
  MESH_ALPN_STREAMS,
  MESH_ALPNS,
} from "#agent/api/session/mesh-wire.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { type LogFields, SILENT_LOG } from "#agent/base/log.ts";
import type {
  MeshPeer,
  Network,
  OriginalDestination,
  Stream,
  StreamHandler,
} from "#agent/base/net/net.ts";
import { standaloneScheduler } from "#agent/base/scheduler.ts";
import { SharedSlots } from "#agent/base/slots.ts";
import { TimerWheel } from "#agent/base/timer-wheel.ts";
import type { HostFirewall } from "#agent/contracts/hosts/firewall-probe.ts";
import { AccessLog, type AccessLogMode } from "#agent/observe/logs/access-log.ts";
import { DenialLog } from "#agent/observe/logs/denial-log.ts";
import { FlightRecorder } from "#agent/observe/logs/flight-recorder.ts";
import { cellsOf, type SeriesAnnouncement, SeriesTable } from "#agent/observe/metrics/series.ts";
import { SIGNATURE_CHECKS } from "#agent/os/sys/runtime.ts";
import { webSocketKeys } from "#agent/os/sys/websocket-keys.ts";
import { signatureVerifier, tokenDigest } from "#agent/pki/token-signature.ts";
import type { Cluster, Endpoint } from "#agent/policy/clusters.ts";
import type { InboundPort, LocalWorkload } from "#agent/policy/local-workload.ts";
import type { HttpRoute } from "#agent/policy/routing.ts";
import type { Service, Snapshot } from "#agent/policy/snapshot.ts";
import { FieldList } from "#agent/protocol/http2/hpack/field-list.ts";
import { AppConnections } from "#agent/protocol/http2/pools/app-connections.ts";
import { HboneDialer } from "#agent/protocol/http2/pools/hbone-dialer.ts";
import { sharedByThread } from "#agent/protocol/http2/thread-state.ts";
import { MuxPool } from "#agent/protocol/mesh/mux/pool.ts";
import { DATA_PLANE_DEFAULTS, type DataPlaneConfig } from "#agent/proxy/connection/config.ts";
import { DataPlane } from "#agent/proxy/data-plane.ts";
import type { FilterList } from "#agent/proxy/filters/chain.ts";
import { RelayMover, type RelayMoverDeps } from "#agent/proxy/handover/relay-mover.ts";
import { serveHbone } from "#agent/proxy/inbound/hbone.ts";
import { ALPN_HBONE, ALPN_HTTP, STREAM_ALPNS } from "#agent/proxy/upstream/mesh-alpn.ts";
import { bucketMemory, KeyedBuckets } from "#agent/resilience/keyed-buckets.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestWindowBudget } from "#test/support/base/window-budget.ts";
import {
  MemoryFabric,
  type MemoryNetwork,
  type MemoryNetworkConfig,
} from "#test/support/network/memory-network.ts";
import { muxDeps } from "#test/support/network/mux-deps.ts";

export const VIP = "240.240.0.1";
export const CLIENT_ID = "spiffe://mesh/ns/default/sa/client";
export const SERVER_ID = "spiffe://mesh/ns/default/sa/server";
export const SERVER_NAME = "8080.server.server.default.ironmesh";
export const NO_HEADERS: HttpRoute["headers"] = {
  request: { set: [], add: [], remove: [] },
  response: { set: [], add: [], remove: [] },
};

export const endpoint = (index: number, changes: Partial<Endpoint> = {}): Endpoint => {
  const address = changes.address ?? `10.0.0.${index + 2}`;
  const slot = 100 + index * 5;
  return {
    id: `${address}:8080`,
    address,
    port: 8080,
    weight: 1,
    mesh: { port: 15008, serverName: SERVER_NAME, identity: SERVER_ID },
    workload: "server",
    namespace: "default",
    labels: { app: "server", version: "v1" },
    slots: {
      active: slot,
      consecutive5xx: slot + 1,
      consecutiveGatewayErrors: slot + 2,
      ejectedUntilMs: slot + 3,
      ejections: slot + 4,
    },
    ...changes,
  };
};

export const cluster = (changes: Partial<Cluster> = {}): Cluster => ({
  name: "outbound|80||server.default.mesh",
  service: 0,
  port: 80,
  subset: undefined,
  endpoints: [0],
  balancer: "round_robin",
  limits: {
    maxConnections: 2 ** 31 - 1,
    connectTimeoutMs: 10_000,
    maxPendingRequests: 2 ** 31 - 1,
    maxRequests: 2 ** 31 - 1,
    maxRequestsPerConnection: 0,
    maxRetries: 2 ** 31 - 1,
    retryBudget: { percent: 20, minConcurrency: 3 },
    idleTimeoutMs: 3_600_000,
  },
  outlier: undefined,
  slots: { connections: 10, pending: 11, requests: 12, retries: 13 },
  ...changes,
});

export const forwardRoute = (
  changes: Partial<Extract<HttpRoute["action"], { is: "forward" }>> = {},
): HttpRoute => ({
  name: "default",
  matches: [],
  headers: NO_HEADERS,
  action: {
    is: "forward",
    destinations: [{ cluster: 0, weight: 100, headers: NO_HEADERS }],
    timeoutMs: undefined,
    retry: {
      attempts: 2,
      perTryTimeoutMs: undefined,
      on: ["connect-failure", "refused-stream", "unavailable", "cancelled"],
      statusCodes: [],
      backoffBaseMs: 25,
    },
    rewrite: undefined,
    fault: undefined,
    ...changes,
  },
});

export const service = (changes: Partial<Service> = {}, routes = [forwardRoute()]): Service => ({
  host: "server.default.mesh",
  name: "server",
  namespace: "default",
  names: ["server.default.mesh", "server.default", "server"],
  vip4: VIP,
  vip6: undefined,
  isExternal: false,
  ports: [
    { port: 80, name: "http", protocol: "http", httpRoutes: routes, tcpRoutes: [], cluster: 0 },
  ],
  ...changes,
});

export const workload = (name: string, changes: Partial<LocalWorkload> = {}): LocalWorkload => ({
  name,
  namespace: "default",
  identity: `spiffe://mesh/ns/default/sa/${name}`,
  serviceAccount: name,
  labels: { app: name },
  selector: { is: "user", user: name },
  outboundPort: 14481,
  ports: [],
  authorization: { deny: [], allow: [] },
  ...changes,
});

export const serverWorkload = (changes: Partial<LocalWorkload> = {}): LocalWorkload =>
  workload("server", {
    ports: [
      {
        appAddress: "10.0.0.2",
        appPort: 8080,
        protocol: "http",
        mtls: "permissive",
        services: [{ service: 0, port: 80 }],
      },
    ],
    ...changes,
  });

/** Like serverWorkload, with changes to its port. */
export const serverWith = (
  port: Partial<InboundPort>,
  changes: Partial<LocalWorkload> = {},
): { readonly workloads: LocalWorkload[] } => {
  const ports = serverWorkload().ports.map((one) => ({ ...one, ...port }));
  return { workloads: [serverWorkload({ ports, ...changes })] };
};

export const snapshot = (host: string, changes: Partial<Snapshot> = {}): Snapshot => ({
  epoch: 1,
  version: 1,
  trustDomain: "mesh",
  host: {
    name: host,
    identity: `spiffe://mesh/ns/ironmesh-system/sa/host.${host}`,
    addresses: [host],
  },
  workloads: [],
  services: [service()],
  clusters: [cluster()],
  endpoints: [endpoint(0)],
  outboundPolicy: "allow_any",
  // Without it, only a path that a rule or route reads is validated and normalized.
  pathNormalization: "base",
  ...changes,
});

/** Every second seed defers calls, on the shared sessions that make most of them. */
export const contentionOf = (seed: number): FixtureOptions =>
  seed % 2 === 0 ? {} : { deferMsMax: 8, sharesConnections: true };

export interface FixtureOptions {
  /** The owner of every listener. */
  readonly listenerUid?: number;
  readonly seed?: number;
  /**
   * Deferred calls wait up to this long and overtake each other, and the scheduler runs no work at
   * once, as on a contended thread. Default: 0.
   */
  readonly deferMsMax?: number;
  readonly network?: Partial<MemoryNetworkConfig>;
  readonly config?: Partial<DataPlaneConfig>;
  readonly accessLog?: AccessLogMode;
  /** Default: the filters that the agent ships. */
  readonly filters?: FilterList | undefined;
  /** Addresses of the server's host that no snapshot names. Default: none. */
  readonly localAddresses?: readonly string[];
  /** Default: none, as without a redirect. */
  readonly firewall?: HostFirewall;
  /** Shared with other data planes, to simulate the threads of one agent. */
  readonly slots?: SharedSlots;
  /** Called to make those other threads drop idle connections. */
  readonly shedElsewhere?: () => void;
  readonly buckets?: KeyedBuckets;
  /** The uid that owns a local program's connection. Default: unknown. */
  readonly userOf?: (from: OriginalDestination) => number | undefined;
  /**
   * Multiplexes HTTP streams between agents over shared connections, as the real agent does.
   * Default: a connection for each.
   */
  readonly sharesConnections?: boolean;
  /**
   * The process in which the data plane is a thread. Default: a process whose relays cannot move.
   */
  readonly process?: Omit<RelayMoverDeps, "streams"> & {
    /** The host's network as this process sees it. */
    readonly network: Network;
    onResumed(): void;
  };
}

const STAYING: Omit<RelayMoverDeps, "streams" | "claim"> = {
  openSocket: () => fail("a relay came to a process that parks none"),
  park: () => fail("a relay was parked without a process"),
  onLost: () => {},
};
const fail = (message: string): never => {
  throw new Error(message);
};

const fieldLists = new Map<number, FieldList>();

/** A list has 240 KiB, and holds nothing between events, so all hosts share it. */
function fieldListOf(headersMax: number): FieldList {
  const list = fieldLists.get(headersMax) ?? new FieldList(headersMax);
  fieldLists.set(headersMax, list);
  return list;
}

/** One host with its agent's data plane. */
export class Host {
  readonly network: MemoryNetwork;
  readonly plane: DataPlane;
  /** The clock of its scheduler. By default no work takes time, so none waits. */
  cpuMs = (): number => 0;
  readonly slots: SharedSlots;
  readonly decisions: DenialLog;
  readonly recorder: FlightRecorder;
  /** The log fields of each denial. */
  readonly refusals: LogFields[] = [];
  readonly log: Record<string, unknown>[] = [];
  readonly warnings: LogFields[] = [];
  readonly #agentLog = {
    ...SILENT_LOG,
    warn: (text: string, fields?: LogFields) => void this.warnings.push({ text, ...fields }),
  };
  /** Stands in for the event loop's message counter. */
  readonly arrivals = { messages: 0 };
  /** Host names that the data plane marked as used by a connection. */
  readonly usedNames: string[] = [];
  /** JWKS URLs that the data plane requested for a token. */
  readonly wantedKeys: string[] = [];
  readonly announced: SeriesAnnouncement[] = [];
  readonly #metrics: SeriesTable;
  readonly #accessLog: AccessLog;
  readonly #verifications: Promise<boolean>[] = [];
  readonly muxBudget = new TestWindowBudget();
  /** The budget of HTTP/2 and of the send buffers. */
  readonly proxyBudget = new TestWindowBudget();
  readonly streams: MuxPool;
  readonly tunnels: HboneDialer;
  readonly mover: RelayMover;

  constructor(fabric: MemoryFabric, address: string, options: FixtureOptions, bugs: unknown[]) {
    this.network = fabric.host(address);
    this.slots = options.slots ?? new SharedSlots(new ArrayBuffer(4096));
    const wheel = new TimerWheel(() => fabric.clock.nowMs());
    fabric.clock.drive(wheel);
    this.#metrics = new SeriesTable({ cells: 4_096 }, (s) => this.announced.push(s));
    this.decisions = new DenialLog(
      { nonce: 1, hashSeed: 2 },
      {
        wallMs: () => fabric.clock.wallMs(),
        log: { ...SILENT_LOG, info: (_, fields) => void this.refusals.push(fields ?? {}) },
      },
    );
    this.#accessLog = new AccessLog(options.accessLog ?? "off", {
      write: (line) => this.log.push(JSON.parse(line.toString())),
      writeAudit: (_, lines) => {
        for (const line of lines.trim().split("\n")) this.log.push(JSON.parse(line));
      },
    });
    this.recorder = new FlightRecorder(fabric.clock);
    this.#accessLog.recorder = this.recorder;
    const headersMax = options.config?.headersMax ?? DATA_PLANE_DEFAULTS.headersMax;
    const { deferMsMax = 0 } = options;
    const soon = (task: () => void): void =>
      void fabric.clock.after(deferMsMax && fabric.random.unit() * deferMsMax, task);
    const http2 = sharedByThread(
      headersMax,
      {
        budget: this.proxyBudget,
        soon,
        now: () => fabric.clock.nowMs(),
        arrivals: this.arrivals,
        timers: fabric.clock,
        stage: this.network.stage,
        webSocketKeys,
        bug: (error) => bugs.push(error),
        count: (reason) => this.#metrics.counter("ironmesh_http2_refused_total", { reason }).add(),
      },
      fieldListOf(headersMax),
    );
    const { process, sharesConnections } = options;
    const alpns = sharesConnections ? STREAM_ALPNS : { ...STREAM_ALPNS, http: "", http2: "" };
    this.streams = new MuxPool(
      { alpns, sessionAlpn: MESH_ALPN_STREAMS, meshPort: 15_008 },
      {
        ...muxDeps(process?.network ?? this.network, fabric.clock),
        soon,
        budget: this.muxBudget,
        bug: (error) => bugs.push(error),
        refuse: (stream) => this.plane.refuse(stream, "connection_limit", {}),
        onStream: (stream) => this.plane.accept.mesh(stream),
        onRetiring: () => this.plane.closeRetiring(),
        onTruncated: () => this.#metrics.counter("ironmesh_mesh_tcp_truncated_total").add(),
        onResumeRequest: (request, resume) => this.mover.accept(request, resume),
        onResumed: () => process?.onResumed(),
        onNotResumed: (reason) => process?.onLost(reason),
      },
    );
    this.tunnels = new HboneDialer(this.streams, http2);
    const scheduler = standaloneScheduler({
      nowMs: () => this.cpuMs(),
      defer: (task) => void fabric.clock.after(1, task),
    });
    if (deferMsMax > 0) Object.defineProperty(scheduler, "mayRun", { value: false });
    this.plane = new DataPlane(
      { ...DATA_PLANE_DEFAULTS, poisonsBuffers: true, ...options.config },
      {
        network: new AppConnections(this.tunnels, http2),
        http2,
        clock: fabric.clock,
        wheel,
        scheduler,
        random: new SeededRandom(options.seed ?? 1),
        slots: this.slots,
        buckets: options.buckets ?? new KeyedBuckets([1, 2], bucketMemory(64)),
        metrics: this.#metrics,
        accessLog: this.#accessLog,
        decisions: this.decisions,
        log: this.#agentLog,
        tokens: {
          digest: tokenDigest,
          verify: signatureVerifier(SIGNATURE_CHECKS === "sync", {
            waitFor: (verdict) => {
              this.#verifications.push(verdict);
              return verdict;
            },
          }),
          requestKeys: (url) => void this.wantedKeys.push(url),
        },
        hasUnaccepted: () => false,
        listenerUidAt: () => options.listenerUid,
        terminateMeshTls: (_stream, _hello, _settings, client) => client.refused("tls_error"),
        firewall: options.firewall,
        defaultSourceTo: () => undefined,
        isLocalAddress: (one) => options.localAddresses?.includes(one) ?? false,
        ownerOf: (from) => {
          const uid = options.userOf?.(from);
          return uid === undefined ? undefined : { uid };
        },
        useName: (name) => this.usedNames.push(name),
        shedElsewhere: () => options.shedElsewhere?.(),
        bug: (error) => bugs.push(error),
      },
      options.filters,
    );
    this.mover = new RelayMover(this.plane, {
      claim: (_, done) => void fabric.clock.after(0, () => done("none")),
      ...(process ?? STAYING),
      streams: this.streams,
    });
  }

  /** Some signatures are verified on another thread, in real time. Resolves when the data plane has all pending verdicts. */
  async tokensVerified(): Promise<void> {
    do {
      await Promise.all(this.#verifications.splice(0));
      await new Promise((resolve) => setImmediate(resolve)); // A verdict may start the next verification.
    } while (this.#verifications.length > 0);
  }

  /** The ALPN protocols that its mesh listener offers. */
  get alpns(): readonly string[] {
    return [...MESH_ALPNS.filter((alpn) => alpn !== MESH_ALPN_DATAGRAMS), ALPN_HTTP];
  }

  acceptMesh(stream: Stream): void {
    if (stream.mesh?.alpn === ALPN_HBONE)
      this.plane.accept.tunnels(stream, (peer) => serveHbone(this.plane, stream, peer));
    else if (!this.streams.accept(stream)) this.plane.accept.mesh(stream);
  }

  /**
   * Listens as the agent's mesh listener does: looks up the identity for a server name in its own
   * snapshot.
   */
  listenMesh(): void {
    this.network.listenMesh(15008, {
      alpns: this.alpns,
      accept: (stream) => this.acceptMesh(stream),
      identityOf: (serverName) => {
        const view = this.plane.view;
        if (serverName === "") return view?.defaultIdentity;
        const at = view?.tables.inboundByServerName(serverName);
        return at === undefined ? undefined : view?.snapshot.workloads[at.workload]?.identity;
      },
    });
  }

  /** Opens an outbound connection from a local process. Returns the process's end. */
  dialOut(to: OriginalDestination, handler: StreamHandler, workload: number | "none" = 0): Stream {
    const [agentEnd, clientEnd] = this.network.accept(handler, { address: "127.0.0.1" });
    this.plane.accept.outbound(agentEnd, to, workload === "none" ? undefined : workload);
    return clientEnd;
  }

  /**
   * Opens an inbound connection from another host, in plaintext or over the mesh. Returns the
   * client's end.
   */
  arrive(
    handler: StreamHandler,
    from: { address: string; mesh?: MeshPeer; to?: OriginalDestination },
  ): Stream {
    const [agentEnd, clientEnd] = this.network.accept(handler, from);
    if (from.mesh === undefined) this.plane.accept.inbound(agentEnd, from.to);
    else this.plane.accept.mesh(agentEnd);
    return clientEnd;
  }

  records(): Record<string, unknown>[] {
    this.#accessLog.flushAudits();
    return this.log;
  }

  /** Sum over the series of that name whose labels include these. Of a histogram, its sum. */
  count(name: string, labels: Record<string, string> = {}): number {
    const cells = new Float64Array(this.#metrics.memory);
    return this.announced
      .filter((s) => s.name === name)
      .filter((s) => Object.entries(labels).every(([key, value]) => s.labels[key] === value))
      .reduce((sum, s) => sum + (cells[s.index + cellsOf(s) - 1] ?? 0), 0);
  }
}

export class MeshFixture {
  readonly clock = new VirtualClock();
  readonly fabric: MemoryFabric;
  readonly client: Host;
  readonly server: Host;
  readonly bugs: unknown[] = [];

  constructor(options: FixtureOptions = {}) {
    const random = new SeededRandom(options.seed ?? 1);
    this.fabric = new MemoryFabric(options.network ?? {}, { clock: this.clock, random });
    for (const one of options.localAddresses ?? []) this.fabric.others.set(one, "10.0.0.2");
    this.client = new Host(this.fabric, "10.0.0.1", options, this.bugs);
    this.server = new Host(this.fabric, "10.0.0.2", options, this.bugs);
    this.server.listenMesh();
    this.swapClient({});
    this.swapServer({});
  }

  swapClient(changes: Partial<Snapshot>): void {
    this.client.plane.swap(snapshot("10.0.0.1", { workloads: [workload("client")], ...changes }));
  }

  swapServer(changes: Partial<Snapshot>): void {
    this.server.plane.swap(snapshot("10.0.0.2", { workloads: [serverWorkload()], ...changes }));
  }
}
