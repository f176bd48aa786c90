// A real config server with member hosts that report traffic over real sessions, for tests of
// operators' views. A test can advance its clock, so it need not wait for a window to fill.

import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { BreakdownSample, EdgeReport, EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { HostReport } from "#agent/api/messages/host-report.ts";
import type { DiscoveredService, DiscoveredTask } from "#agent/api/operator/discovered.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { EDGES_FORMAT, LATENCY_BOUNDS, UNKNOWN } from "#agent/api/session/edges.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { bucketIndex } from "#agent/base/quantile.ts";
import { classifyCall } from "#agent/contracts/health/call-outcome.ts";
import type { Query } from "#agent/contracts/mesh/pending-queries.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { embeddedFile } from "#registry/store/open-embedded.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { RECORDING_HELLO } from "#test/support/replay/records.ts";
import { apiRequest, type Credentials, TestAgent } from "./config-server-client.ts";

export const TRUST_DOMAIN = "mesh.test";
const identityOf = (workload: string): string =>
  `spiffe://${TRUST_DOMAIN}/ns/default/sa/${workload}`;

interface Offsets {
  aheadMs: number;
  jumpedMs: number;
  /** While set, only pass() advances the clock. The value is the real monotonic time of the stop. */
  stoppedAtMs?: number | undefined;
}

export class ReportingMesh {
  readonly #directory: string;
  readonly #agents = new Map<string, TestAgent>();
  readonly #credentials = new Map<string, Credentials>();
  readonly #decisionWaiters = new Map<string, (nextDecisionQuery: Query) => void>();
  readonly #clock: Offsets;
  #nextUid = 20_000;
  /** Each host's reply to the server's request for a report. */
  readonly reports = new Map<string, HostReport>();
  /** The same for its call record. Default: an empty one. */
  readonly callRecords = new Map<string, unknown>();
  registry: Registry;
  readonly operatorToken: string;

  private constructor(directory: string, registry: Registry, clock: Offsets) {
    this.#directory = directory;
    this.#clock = clock;
    this.registry = registry;
    this.operatorToken = readFileSync(registry.operatorTokenFile, "utf8").trim();
  }

  /**
   * Clients use the real clock, and reject a certificate that is renewed while the server's clock is
   * ahead. So pass() less than 12 hours.
   */
  static async start(): Promise<ReportingMesh> {
    const directory = mkdtempSync(join(tmpdir(), "ironmesh-reporting-"));
    const ahead = { aheadMs: 0, jumpedMs: 0 };
    const registry = await serve(directory, 0, ahead);
    return new ReportingMesh(directory, registry, ahead);
  }

  /** Call after `registry.close()`. Starts the same server on the same port. */
  async restart(isNewEpoch = false): Promise<void> {
    this.registry = await serve(this.#directory, this.registry.port, this.#clock, isNewEpoch);
  }

  get stateDir(): string {
    return join(this.#directory, "server");
  }

  /**
   * Call after `registry.close()`. Writes versions with these audit lines directly into the store.
   */
  async changeStore(
    versions: number,
    linesOf: (i: number) => readonly string[],
    user = "test",
    putDiscovered: readonly DiscoveredService[] = [],
    put: readonly ResourceDocument[] = [],
    putTasks: readonly DiscoveredTask[] = [],
  ): Promise<void> {
    const store = new SqliteStore({
      path: embeddedFile(join(this.#directory, "server")),
      epoch: 0,
    });
    const { version } = await store.position();
    for (let i = 0; i < versions; i++)
      await store.commit({
        put,
        remove: [],
        putHosts: [],
        removeHosts: [],
        putAllocations: [],
        user,
        actions: linesOf(i),
        atMs: Date.now(),
        putDiscovered,
        putTasks,
        removeDiscovered: [],
        expectVersion: version + i,
      });
    await store.close();
  }

  async close(): Promise<void> {
    for (const agent of this.#agents.values()) agent.socket.terminate();
    await this.registry.close();
    rmSync(this.#directory, { recursive: true });
  }

  request<T>(method: string, path: string, body?: unknown) {
    return apiRequest<T>(this.registry, method, path, body, { operator: this.operatorToken });
  }

  /** Sends a request with a joined host's certificate. */
  requestAs<T>(host: string, method: string, path: string, body?: unknown) {
    const credentials = this.#credentials.get(host);
    return apiRequest<T>(this.registry, method, path, body, credentials && { host: credentials });
  }

  /** Declares for each name a Workload on `host` that backs a service of that name. */
  async declare(host: string, ...names: readonly string[]): Promise<void> {
    const documents = names.map((name) => ({
      apiVersion: "ironmesh.dev/v1",
      kind: "Workload",
      metadata: { name, namespace: "default", labels: { app: name, version: "v1" } },
      spec: {
        hosts: [host],
        serviceAccount: name,
        process: { uid: this.#nextUid },
        services: [{ name, ports: [{ port: 80, targetPort: this.#nextUid++, protocol: "HTTP" }] }],
      },
    }));
    await this.apply(documents);
  }

  async apply(documents: readonly object[]): Promise<void> {
    const applied = await this.request("POST", "/v1/apply?now=1", { documents });
    if (applied.status !== 200) throw new Error(JSON.stringify(applied.body));
  }

  /** Joins the host with grants for these accounts (NAMESPACE/NAME, or a name in `default`) and opens its session. */
  join(host: string, address: string, ...accounts: readonly string[]): Promise<void> {
    return this.joinAs(host, address, {}, ...accounts);
  }

  /** Like `join`. `hello` adds fields to the agent's hello message. */
  async joinAs(
    host: string,
    address: string,
    hello: object,
    ...accounts: readonly string[]
  ): Promise<void> {
    const serviceAccounts = accounts.map((one) => (one.includes("/") ? one : `default/${one}`));
    const grant = { host, serviceAccounts, ttlSeconds: 600, address };
    const made = await this.request<{ token: string }>("POST", "/v1/tokens", grant);
    const token = parseJoinToken(made.body.token);
    if (!token.ok) throw new Error(token.error);
    const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, host));
    const body = { secret: token.value.secret, host, csr: csrPem, wallMs: Date.now() };
    const joined = await apiRequest<JoinResponse>(this.registry, "POST", "/v1/join", body);
    if (joined.status !== 200) throw new Error(JSON.stringify(joined.body));
    const credentials = { cert: joined.body.certificates.join(""), key: keyPem };
    this.#credentials.set(host, credentials);
    await this.connect(host, hello);
  }

  /** Opens a session of a host that has joined. */
  async connect(host: string, hello: object): Promise<void> {
    const agent = new TestAgent(this.registry, this.#credentials.get(host) as Credentials);
    await agent.opened();
    agent.hello(host, { ...RECORDING_HELLO, ...hello });
    this.#agents.set(host, agent);
    void this.#acknowledge(host, agent);
  }

  credentialsOf(host: string): Credentials | undefined {
    return this.#credentials.get(host);
  }

  /** Sends a traffic report, and resolves when the server has read it. */
  async report(
    host: string,
    edges: readonly EdgeSample[],
    overMs = 60_000,
    breakdown: readonly BreakdownSample[] = [],
  ): Promise<void> {
    const report: EdgeReport = {
      type: "edges",
      format: EDGES_FORMAT,
      overMs,
      edges,
      breakdown,
      omitted: 0,
    };
    this.agent(host).send(report);
    await this.flush(host);
  }

  /** Reports 5 s without edges. */
  async reportBusy(host: string, busy: EdgeReport["busy"]): Promise<void> {
    this.agent(host).send({
      type: "edges",
      format: EDGES_FORMAT,
      overMs: 5_000,
      edges: [],
      omitted: 0,
      busy,
    });
    await this.flush(host);
  }

  /**
   * Reports the same samples for three minutes, which fills every window of up to a minute with
   * steady traffic. The clock is stopped meanwhile, so a slow machine leaves no gaps between them.
   */
  async steady(samples: { readonly [host: string]: readonly EdgeSample[] }): Promise<void> {
    this.#clock.stoppedAtMs = performance.now();
    for (let minute = 0; minute < 3; minute++) {
      this.pass(60_000);
      for (const [host, edges] of Object.entries(samples)) await this.report(host, edges);
    }
    this.#clock.aheadMs = aheadMsOf(this.#clock);
    this.#clock.stoppedAtMs = undefined;
  }

  /**
   * Resolves when the server has read all messages of this host. It relies on the server responding
   * to pings in order.
   */
  flush(host: string): Promise<void> {
    const { socket } = this.agent(host);
    return new Promise((resolve, reject) => {
      const onClose = (): void => reject(new Error(`the session of ${host} ended`));
      if (socket.readyState !== socket.OPEN) onClose();
      socket.once("close", onClose);
      socket.once("pong", () => {
        socket.off("close", onClose);
        resolve();
      });
      socket.ping();
    });
  }

  /**
   * Acknowledges every version, so that the session stays open, and handles the server's requests.
   */
  async #acknowledge(host: string, agent: TestAgent): Promise<void> {
    agent.serve("report", () => ({ result: this.reports.get(host) }));
    agent.serve("calls", () => ({
      result: this.callRecords.get(host) ?? { groups: [], dropped: 0, overMs: 0 },
    }));
    while (agent.closed === undefined) {
      const message = await agent.next();
      if (message?.type === "query" && message.name === "decision")
        this.#decisionWaiters.get(host)?.(message);
      if (message?.type !== "delta") continue;
      const { epoch, version } = message;
      agent.send({ type: "ack", epoch, version });
    }
  }

  /** Resolves to the server's next decision query to this host. */
  nextDecisionQuery(host: string): Promise<Query> {
    return new Promise((resolve) => this.#decisionWaiters.set(host, resolve));
  }

  agent(host: string): TestAgent {
    const agent = this.#agents.get(host);
    if (agent === undefined) throw new Error(`${host} has not joined`);
    return agent;
  }

  pass(ms: number): void {
    this.#clock.aheadMs += ms;
  }

  /** Sets the wall clock only. */
  jump(ms: number): void {
    this.#clock.jumpedMs += ms;
  }
}

const aheadMsOf = ({ aheadMs, stoppedAtMs }: Offsets): number =>
  stoppedAtMs === undefined ? aheadMs : aheadMs - Math.floor(performance.now() - stoppedAtMs);

function serve(
  directory: string,
  port: number,
  ahead: Offsets,
  isNewEpoch = false,
): Promise<Registry> {
  const real = systemClock();
  const clock = {
    nowMs: () => real.nowMs() + aheadMsOf(ahead),
    wallMs: () => real.wallMs() + aheadMsOf(ahead) + ahead.jumpedMs,
  };
  return startRegistry(
    {
      stateDir: join(directory, "server"),
      listen: { address: "127.0.0.1", port },
      advertise: ["127.0.0.1"],
      isNewEpoch,
      trustDomain: TRUST_DOMAIN,
    },
    { clock, timers: systemTimers(), log: SILENT_LOG },
  );
}

/**
 * A minute of `requests` from one workload to another, as the source's agent reports it. All
 * succeed within 10 ms.
 */
export function sample(
  source: string,
  destination: string,
  parts: Partial<EdgeSample> = {},
): EdgeSample {
  const end = (workload: string) => ({
    workload,
    namespace: workload === UNKNOWN ? UNKNOWN : "default",
    identity: workload === UNKNOWN ? UNKNOWN : identityOf(workload),
  });
  const requests = parts.requests ?? 600;
  const outcomes: Record<string, number> = {};
  for (const { status, flags, count } of parts.failedResponses ?? []) {
    const outcome = classifyCall(status, flags);
    outcomes[outcome] = (outcomes[outcome] ?? 0) + count;
  }
  return {
    reporter: "source",
    source: end(source),
    destination: end(destination),
    service: `${destination}.default.mesh`,
    protocol: "http",
    security: "mutual_tls",
    requests,
    ...outcomes,
    failedResponses: [],
    latencies: requests === 0 ? [] : [[bucketOf(7), requests]],
    opened: 0,
    broken: 0,
    sentBytes: 0,
    receivedBytes: 0,
    ...parts,
  };
}

export const bucketOf = (ms: number): number => bucketIndex(LATENCY_BOUNDS, ms);

/** The traffic of `edge` as one row of its service's breakdown. */
export function rowSample(
  edge: EdgeSample,
  by: BreakdownSample["by"],
  name: string,
): BreakdownSample {
  const { reporter, source, destination, protocol, security, ...counts } = edge;
  return { ...counts, by, name };
}
