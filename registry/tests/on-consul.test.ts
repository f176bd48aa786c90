// Tests two config servers over one real Consul. They act as one logical server to agents and
// operators, also when Consul fails.

import { expect } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { RolloutsResponse, RolloutView } from "#agent/api/ironmesh/rollout-status.ts";
import { SUPPORTED_KINDS } from "#agent/api/kinds.ts";
import type { AuditPage } from "#agent/api/operator/audit.ts";
import type { FinishResponse, StartResponse } from "#agent/api/operator/oidc.ts";
import type {
  ApplyResponse,
  AuditResponse,
  ListResponse,
  MeshStatus,
  OperatorResponse,
} from "#agent/api/operator/operator-api.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { EDGES_FORMAT, type GraphView, UNKNOWN } from "#agent/api/session/edges.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { CertificateResponse, JoinResponse, Manifest } from "#agent/api/session/session.ts";
import { openCheckpoint } from "#agent/audit/checkpoint.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { GROUP_SIZE, latencyIndex } from "#agent/policy/rollout-analysis.ts";
import { publishToConsul } from "#registry/catalog/consul.ts";
import { openCa } from "#registry/main.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { PREFIX_DEFAULT } from "#registry/store/consul.ts";
import { openConsulClient } from "#registry/store/open-consul.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { browse, CLIENT, startLoginIssuer } from "#test/support/security/login-issuer.ts";
import { issuerKey, startIssuer } from "#test/support/security/oidc-issuer.ts";
import {
  apiRequest,
  type Credentials,
  TestAgent,
} from "#test/support/server/config-server-client.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { type StoreConsul, startStoreConsul } from "#test/support/server/consul-cluster.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { serverOptions } from "#test/support/server/server-options.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
const TRUST_DOMAIN = "mesh.test";
const root = mkdtempSync(join(tmpdir(), "ironmesh-on-consul-"));
let consul: StoreConsul;
let first: Registry;
let second: Registry;
let operatorToken: string;

const start = (stateDir: string) =>
  startRegistry(
    {
      stateDir,
      listen: { address: "127.0.0.1", port: 0 },
      advertise: ["127.0.0.1"],
      trustDomain: TRUST_DOMAIN,
      consul: consul.access,
    },
    { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
  );

beforeAll(async () => {
  consul = await startStoreConsul();
  first = await start(join(root, "one"));
  // As an operator would, gives the second server a copy of the CA and nothing else.
  mkdirSync(join(root, "two"), { mode: 0o700 });
  cpSync(join(root, "one/ca"), join(root, "two/ca"), { recursive: true });
  // It then has its own intermediate, and no root key.
  const ca = await openCa(serverOptions({ stateDir: join(root, "two") }));
  await ca.moveRootKey(join(root, "root-key.pem"));
  await ca.renew(join(root, "root-key.pem"));
  second = await start(join(root, "two"));
  operatorToken = readFileSync(first.operatorTokenFile, "utf8").trim();
});
afterAll(async () => {
  await first.close();
  await second.close();
  await consul.stop();
  rmSync(root, { recursive: true });
});

const operate = <T>(server: Registry, method: string, path: string, body?: unknown) =>
  apiRequest<T>(server, method, path, body, { operator: operatorToken });

async function joined(madeBy: Registry, joins: Registry, host: string): Promise<Credentials> {
  const made = await operate<{ token: string }>(madeBy, "POST", "/v1/tokens", {
    host,
    serviceAccounts: ["default/reviews"],
    address: "10.0.0.7",
  });
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, host));
  const { secret } = token.value;
  const request = { secret, host, csr: csrPem, wallMs: Date.now() };
  const response = await apiRequest<JoinResponse>(joins, "POST", "/v1/join", request);
  expect(response.status).toBe(200);
  return { cert: response.body.certificates.join(""), key: keyPem };
}

const workload = (name: string) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name, namespace: "default", labels: { app: name } },
  spec: {
    hosts: ["vm-1"],
    serviceAccount: "reviews",
    process: { user: name },
    // A service concerns every host.
    services: [{ name, ports: [{ port: 80, protocol: "HTTP" }] }],
  },
});

/** Acknowledges every version until one reaches `version`. */
async function upTo(agent: TestAgent, version: number): Promise<Manifest> {
  for (;;) {
    const { manifest } = await agent.manifest();
    agent.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
    if (manifest.version >= version) return manifest;
  }
}

async function connected(
  server: Registry,
  host: string,
  as: Credentials,
  version = 0,
): Promise<TestAgent> {
  // The host may have joined at the other server, and this server may not have seen the change yet.
  const agent = await eventually(`a session of ${host}`, async () => {
    const one = new TestAgent(server, as);
    return one.opened().then(
      () => one,
      () => undefined,
    );
  });
  agent.hello(host);
  await upTo(agent, version);
  return agent;
}

test("a server with the mesh secret but another root does not start", async () => {
  for (const name of ["mesh-secret", "endorsement-key.pem"])
    cpSync(join(root, "one/ca", name), join(root, "other-root/ca", name));
  await expect(start(join(root, "other-root"))).rejects.toThrow(`Consul uses ${first.caSha256}`);
});

test("a host joins at one server with the other's token, and both servers push the same version", async () => {
  const credentials = await joined(first, second, "vm-1");
  const other = await joined(second, first, "vm-2");
  const agents = [
    await connected(first, "vm-1", credentials),
    await connected(second, "vm-2", other),
  ];
  const applied = await operate<ApplyResponse>(first, "POST", "/v1/apply?now=1", {
    documents: [workload("reviews")],
  });
  expect(applied.status).toBe(200);
  const manifests = await Promise.all(agents.map((a) => upTo(a, applied.body.version)));
  expect(manifests.map((m) => [m.epoch, m.version])).toEqual([
    [applied.body.epoch, applied.body.version],
    [applied.body.epoch, applied.body.version],
  ]);
  const listed = await operate<ListResponse>(second, "GET", "/v1/resources");
  expect(listed.body.resources.map((r) => r.metadata.name)).toEqual(["reviews"]);
  for (const agent of agents) agent.socket.close();
});

test("a server reports the other's agent in its status, and checks that agent's version", async () => {
  const credentials = await joined(second, second, "vm-old");
  const agent = new TestAgent(second, credentials);
  await agent.opened();
  agent.hello("vm-old", {
    capabilities: [...SUPPORTED_KINDS, "RateLimit.limits.name", "RateLimit.limits.requests"],
  });
  const { version } = await upTo(agent, 0);
  await eventually(
    "the ack at the other server",
    async () => {
      const { hosts, missing } = (await operate<MeshStatus>(first, "GET", "/v1/status")).body;
      const { isConnected, ackedVersion } = hosts.find(({ name }) => name === "vm-old") ?? {};
      return (isConnected && ackedVersion === version && missing === undefined) || undefined;
    },
    30_000,
  );
  const limit = {
    apiVersion: "ironmesh.dev/v1",
    kind: "RateLimit",
    metadata: { name: "all", namespace: "default" },
    spec: { limits: [{ name: "all", requests: 5, burst: 9 }] },
  };
  const refusal = await eventually("a response of the other server", async () => {
    const response = await operate(first, "POST", "/v1/apply?dryRun=1", { documents: [limit] });
    return JSON.stringify(response.body).includes("is missing") ? undefined : response;
  });
  expect([refusal.status, JSON.stringify(refusal.body)]).toEqual([
    409,
    expect.stringContaining("cannot be enforced by the agents of vm-old"),
  ]);
  agent.socket.close();
});

// It precedes the tests that stop a server, after which the graph may report missing data.
test("a server shows the traffic of the other's agent, and hosts and operators cannot use the peer routes", async () => {
  const credentials = await joined(first, first, "vm-teller");
  const agent = await connected(first, "vm-teller", credentials);
  const identity = hostIdentity(TRUST_DOMAIN, "vm-teller");
  const source = { workload: UNKNOWN, namespace: UNKNOWN, identity };
  const edges = [sample(UNKNOWN, UNKNOWN, { source, service: UNKNOWN })];
  agent.send({ type: "edges", format: EDGES_FORMAT, overMs: 60_000, edges, omitted: 0 });
  const graph = await eventually(
    "the edge at the other server",
    async () => {
      const { body } = await operate<GraphView>(second, "GET", "/v1/graph");
      return body.edges.length > 0 ? body : undefined;
    },
    30_000,
  );
  expect([graph.edges[0]?.source, graph.notes.missing]).toEqual(["host/vm-teller", undefined]);
  const paths = first.routes.flatMap((route) => /^POST (\/servers\/.*)/.exec(route)?.[1] ?? []);
  expect(paths).toContain("/servers/traffic");
  for (const path of paths)
    for (const as of [{ host: credentials }, { operator: operatorToken }])
      expect((await apiRequest(first, "POST", path, {}, as)).status).toBe(403);
  agent.socket.close();
});

async function untilTwoServers(): Promise<void> {
  for (const server of [first, second])
    await eventually("the stopped server leaves the list", async () => {
      await Bun.sleep(100);
      return (
        (await operate<{ servers: unknown[] }>(server, "GET", "/v1/servers")).body.servers
          .length === 2
      );
    });
}

test("the CLI lists all servers, and fails over from the one that it has just logged in to", async () => {
  cpSync(join(root, "one/ca"), join(root, "brief/ca"), { recursive: true });
  const brief = await start(join(root, "brief"));
  const cli = (context: string, ...args: string[]) =>
    meshctl(args, { env: { IRONMESH_CONFIG: join(root, context) } });
  for (const context of ["used", "unused"])
    await cli(
      context,
      "auth",
      "login",
      brief.url,
      "--ca-sha256",
      first.caSha256,
      "--token-file",
      first.operatorTokenFile,
    );
  const readyUrls = async (context: string) => {
    const { out, exitCode } = await cli(context, "server", "list");
    await Bun.sleep(100);
    return exitCode === 0 && out.match(/^https:\S+(?= +ready)/gm)?.toSorted();
  };
  expect(await eventually("the list", () => readyUrls("used"))).toEqual(
    [first.url, second.url, brief.url].sort(),
  );
  await brief.close();
  expect(await cli("unused", "get", "workloads")).toMatchObject({
    exitCode: 0,
    err: expect.stringMatching(/cannot reach the config server .*; using/),
  });
  await untilTwoServers();
});

test("taps and upgrade orders reach the other server's agent, within the operator's roles", async () => {
  const agent = await connected(first, "vm-far", await joined(first, first, "vm-far"));
  const received: unknown[] = [];
  const report = { running: "1", installed: "2" };
  const lines = ["default/tapped", "other/secret"].map((workload) => JSON.stringify({ workload }));
  const tapped = { lines, skipped: 0, isNew: true, isLogged: true, unseenConnections: 0 };
  agent.serve("tap", ({ workloads }) => {
    received.push(workloads);
    return { result: tapped };
  });
  agent.serve("upgrade", (order) => {
    received.push(order);
    return { result: report };
  });
  const declared = workload("tapped");
  const documents = [{ ...declared, spec: { ...declared.spec, hosts: ["vm-far"] } }];
  expect((await operate(second, "POST", "/v1/apply?now=1", { documents })).status).toBe(200);
  const tara = { name: "tara", roles: ["tap:default"] };
  const { token } = (await operate<{ token: string }>(second, "POST", "/v1/operators", tara)).body;
  const post = (path: string, body: object) =>
    apiRequest<{ ticket: string }>(second, "POST", path, body, { operator: token });

  const request = { kind: "tap", target: "tapped", nonce: "n", rate: 1, tail: 0 };
  const { ticket } = (await post("/v1/taps", request)).body;
  expect((await post("/v1/taps/calls", { ticket })).body).toMatchObject({
    hosts: [{ host: "vm-far", calls: [{ workload: "default/tapped" }] }],
    missing: [],
  });
  await operate(second, "PUT", "/v1/operators/tara/roles", { roles: ["tap:other"] });
  expect((await post("/v1/taps/calls", { ticket })).status).toBe(403);

  const orders = [{ host: "vm-far", order: { action: "abort" } }];
  expect((await post("/v1/upgrades", { orders })).status).toBe(403);
  expect((await operate(second, "POST", "/v1/upgrades", { orders })).body).toMatchObject({
    hosts: [{ report }],
  });
  expect(received).toEqual([["default/tapped"], { action: "abort" }]);
  const traffic = await operate(second, "POST", "/v1/upgrades/traffic", {
    hosts: [],
    windowSeconds: 5,
  });
  expect(traffic.body).toMatchObject({ otherServers: 1 });

  // The command continues at another server if its own one stops.
  cpSync(join(root, "one/ca"), join(root, "tapping/ca"), { recursive: true });
  const brief = await start(join(root, "tapping"));
  const how = { env: { IRONMESH_CONFIG: join(root, "tapping.json") } };
  const trust = ["--ca-sha256", first.caSha256, "--token-file", first.operatorTokenFile];
  await meshctl(["auth", "login", brief.url, ...trust], how);
  tapped.lines = [];
  const tapping = meshctl(["tap", "tapped", "--count", "1"], how);
  await eventually("a poll", () => received.length > 2);
  await brief.close();
  tapped.lines = lines;
  expect(await tapping).toMatchObject({ exitCode: 0, out: expect.stringContaining("vm-far") });
  await untilTwoServers();
  agent.socket.close();
});

test("an OIDC login begins at one server and ends at another, and both see the session and its revocation", async () => {
  const issuer = await startLoginIssuer([first.url], { ann: { groups: ["staff"] } });
  try {
    await operate(first, "PUT", "/v1/oidc", issuer.settings);
    await operate(first, "PUT", "/v1/oidc/bindings", { subject: "group:staff", roles: ["read"] });
    await eventually(
      "the provider",
      async () => (await operate(second, "GET", "/v1/oidc")).status === 200,
    );
    const started = await apiRequest<StartResponse>(first, "POST", "/v1/oidc/start", {
      isPasted: true,
    });
    const finish = {
      handle: started.body.handle,
      redirectUrl: await browse(started.body.url, "ann"),
    };
    const { body } = await apiRequest<FinishResponse>(second, "POST", "/v1/oidc/finish", finish);
    if (body.is !== "done") throw new Error(JSON.stringify(body));
    const hasStatus = async (status: number) =>
      (await apiRequest(first, "GET", "/v1/status", undefined, { operator: body.token })).status ===
      status;
    await eventually("the session", () => hasStatus(200));
    const stored = await consul.request<{ Value: string | null }[]>("GET", "/v1/kv/?recurse");
    const text = stored.map(({ Value }) => atob(Value ?? "")).join();
    expect([CLIENT.secret, body.token].filter((secret) => text.includes(secret))).toEqual([]);
    await operate(second, "DELETE", `/v1/oidc/sessions/${body.operator}`);
    await eventually("its end", () => hasStatus(401));
    const path = "/v1/audit/records?log=access";
    const exported = (await operate<AuditPage>(first, "GET", path)).body;
    expect(exported).toEqual((await operate<AuditPage>(second, "GET", path)).body);
    expect(exported.lines.at(-1)).toContain(`"user":"${body.operator}"`);
  } finally {
    await issuer.stop();
  }
});

test("a pipeline's token logs in at one of two servers, and both see its session until the removal", async () => {
  const issuer = await startIssuer([await issuerKey("login")]);
  try {
    const binding = { issuer: issuer.url, audience: "mesh", claims: { sub: ["batch"] } };
    await operate(first, "PUT", "/v1/pipelines/shop", {
      ...binding,
      roles: ["read"],
      sessionSeconds: 60,
    });
    await eventually("the binding", async () =>
      JSON.stringify((await operate(second, "GET", "/v1/pipelines")).body).includes("shop"),
    );
    const login = { pipeline: "shop", token: await issuer.token("batch", "mesh") };
    const logins = await Promise.all(
      [first, second].map((one) =>
        apiRequest<{ token: string }>(one, "POST", "/v1/pipeline-login", login),
      ),
    );
    expect(logins.map(({ status }) => status).sort()).toEqual([200, 403]);
    const operator = logins.find(({ status }) => status === 200)?.body.token ?? "";
    const haveStatus = async (status: number) => {
      const responses = [first, second].map((one) =>
        apiRequest(one, "GET", "/v1/status", undefined, { operator }),
      );
      return (await Promise.all(responses)).every((one) => one.status === status);
    };
    await eventually("the session", () => haveStatus(200));
    await operate(second, "DELETE", "/v1/pipelines/shop");
    await eventually("its end", () => haveStatus(401));
  } finally {
    await issuer.stop();
  }
});

test("two servers share a session's lock and its logout, and only with hosts of its policy", async () => {
  const host = await joined(first, first, "vm-wiki");
  const stranger = await joined(first, first, "vm-stranger");
  const wiki = workload("wiki");
  const spec = {
    selector: { matchLabels: { app: "wiki" } },
    issuer: "https://id.test",
    clientId: "wiki",
    credentialName: "wiki",
  };
  await operate(first, "PUT", "/v1/secrets/wiki", { clientSecret: "secret" });
  await operate(first, "POST", "/v1/apply?now=1", {
    documents: [
      { ...wiki, spec: { ...wiki.spec, hosts: ["vm-wiki"] } },
      { ...wiki, kind: "OIDCAuthentication", spec },
    ],
  });
  const update = (server: Registry, fields: object = {}, as = host) =>
    apiRequest<{ is: string }>(
      server,
      "POST",
      "/v1/oidc-sessions",
      { policy: "default/wiki", id: "a", generation: 0, ...fields },
      { host: as },
    );
  for (const server of [first, second])
    await eventually(
      "the policy",
      async () => (await update(server, { sealed: "old" })).status === 200,
    );
  const replies = await Promise.all([first, second, first, second].map((server) => update(server)));
  expect(replies.map(({ body }) => body.is).sort()).toEqual(["locked", "locked", "locked", "ok"]);
  const sealed = "x".repeat(32_000);
  await update(first, { generation: 1, sealed });
  expect((await update(second)).body).toMatchObject({ is: "outdated", sealed });
  expect((await update(first, {}, stranger)).status).toBe(403);
  const sync = async (server: Registry, id: string, as = host) => {
    const deltas = [{ policy: "default/wiki", epoch: "", serial: 0, added: [[id, 1]] }];
    return (await apiRequest(server, "POST", "/v1/oidc-revocations", { deltas }, { host: as }))
      .body;
  };
  expect(await sync(first, "", stranger)).toMatchObject({ deltas: [] });
  await sync(first, "a");
  expect(await sync(second, "b")).toMatchObject({
    deltas: [
      {
        added: [
          ["a", 1],
          ["b", 1],
        ],
      },
    ],
  });
});

test("both servers sign the same audit checkpoints, also if both create the key at once", async () => {
  const signed = [first, second].map(async (server) => {
    const { body } = await operate<AuditResponse>(server, "GET", "/v1/audit/checkpoints");
    return body.records[0] && openCheckpoint(body.records[0]);
  });
  const [one, other] = await Promise.all(signed);
  expect(one?.tree.size).toBeGreaterThan(0);
  expect(one).toEqual(other);
});

test("an operator that is revoked at one server is denied at the other", async () => {
  const made = await operate<OperatorResponse>(first, "POST", "/v1/operators", {
    name: "ann",
    roles: ["admin"],
  });
  const ann = { operator: made.body.token };
  const login = async () => (await apiRequest(second, "POST", "/v1/login", {}, ann)).status;
  await eventually("the other server knows ann", async () => (await login()) === 200);
  expect((await operate(first, "DELETE", "/v1/operators/ann")).status).toBe(200);
  await eventually("the other server refuses ann", async () => (await login()) === 401);
  // A second server has no token file of its own, which does not count as a removed file.
  await second.close();
  second = await start(join(root, "two"));
  expect((await operate(second, "POST", "/v1/login", {})).status).toBe(200);
});

test("both servers see a rollout's requests of all agents, and one of them takes the step", async () => {
  const agents = [
    await connected(first, "vm-1", await joined(first, first, "vm-1")),
    await connected(second, "vm-new", await joined(first, second, "vm-new")),
  ];
  const spec = { from: { host: "old.example" }, to: { host: "new.example" }, steps: [10, 50] };
  const rollout = {
    apiVersion: "ironmesh.dev/v1",
    kind: "Rollout",
    metadata: { name: "shop" },
    spec: { ...spec, stepDuration: "1s" },
  };
  await operate(first, "POST", "/v1/apply?now=1&force=1", { documents: [rollout] });
  const seenAt = async (server: Registry): Promise<RolloutView | undefined> =>
    (await operate<RolloutsResponse>(server, "GET", "/v1/rollouts")).body.rollouts[0];
  const { sinceMs = 0 } = (await seenAt(first)) ?? {};
  await eventually("the other server knows it", async () => (await seenAt(second)) !== undefined);
  const counts = Array.from({ length: GROUP_SIZE }, (_, i) => (i === latencyIndex(20) ? 60 : 0));
  const figures = { name: "default/shop", sinceMs, isStopped: false, before: counts, now: counts };
  for (const agent of agents) agent.send({ type: "rollouts", rollouts: [figures] });
  for (const server of [first, second])
    await eventually("the sum of both", async () => {
      const seen = await seenAt(server);
      return seen?.now.requests === 120 || seen?.weight === 50;
    });
  for (const server of [first, second])
    await eventually("the step", async () => (await seenAt(server))?.weight === 50, 25_000);
  const { body } = await operate<AuditResponse>(second, "GET", "/v1/audit");
  expect(body.records.filter(({ user }) => user === "rollout")).toHaveLength(1);
  for (const agent of agents) agent.socket.close();
});

test("with Consul stopped, changes fail and name it, certificates renew, and changes flow again after its return", async () => {
  const credentials = await joined(first, second, "vm-3");
  const otherCredentials = await joined(first, first, "vm-1");
  const [here, there] = [
    await connected(first, "vm-3", credentials),
    await connected(second, "vm-1", otherCredentials),
  ];
  await consul.kill();
  const refused = await operate(first, "POST", "/v1/apply?now=1", {
    documents: [workload("late")],
  });
  expect([refused.status, refused.body.error.code]).toEqual([503, "store_unavailable"]);
  expect(refused.body.error.message).toContain(`Consul at ${consul.access.url}`);
  expect(refused.body.error.message).toContain("nothing was stored");
  expect(refused.body.error.hint).toContain("traffic is unaffected");
  const { csrPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-3"));
  const renewed = await apiRequest<CertificateResponse>(
    first,
    "POST",
    "/v1/certificates",
    { csrs: [csrPem] },
    { host: credentials },
  );
  expect(renewed.status).toBe(200);
  expect((await operate<ListResponse>(second, "GET", "/v1/resources")).status).toBe(200);
  await consul.resume();
  const applied = await operate<ApplyResponse>(second, "POST", "/v1/apply?now=1", {
    documents: [workload("late")],
  });
  expect(applied.status).toBe(200);
  const { version } = applied.body;
  // A server that reaches Consul later than the other may hand its agent over.
  for (const [agent, other, host, as] of [
    [here, second, "vm-3", credentials],
    [there, first, "vm-1", otherCredentials],
  ] as const) {
    const manifest = await upTo(agent, version).catch(() => undefined);
    if (agent.closed?.reason === "this server cannot reach Consul")
      (await connected(other, host, as, version)).socket.close();
    else expect(manifest?.version).toBe(version);
    agent.socket.close();
  }
});

test("a server learns which hosts have sessions with other servers, excluding its own", async () => {
  const agent = await connected(second, "vm-5", await joined(first, second, "vm-5"));
  const client = openConsulClient(consul.access);
  const [clock, timers] = [systemClock(), systemTimers()];
  const link = publishToConsul(PREFIX_DEFAULT, {
    consul: client,
    clock,
    timers,
    random: new SeededRandom(1),
    log: SILENT_LOG,
    services: () => [],
    endpointsOf: () => [],
    version: () => "1",
    connectedHosts: () => ["vm-own"],
    known: () => Promise.resolve([]),
  });
  let seen = await link.seenByOthers();
  for (const deadlineMs = performance.now() + 10_000; !seen.has("vm-5"); ) {
    if (performance.now() > deadlineMs) throw new Error(`only ${[...seen].join()} is seen`);
    await new Promise((resolve) => setTimeout(resolve, 50));
    seen = await link.seenByOthers();
  }
  await eventually("this server publishes its own hosts", async () => {
    const { value: entries } = await client.getBelow(`${PREFIX_DEFAULT}/server/`);
    return entries.some(({ value }) => value === JSON.stringify(["vm-own"]));
  });
  expect((await link.seenByOthers()).has("vm-own")).toBe(false);
  await link.end();
  client.close();
  agent.socket.close();
});

test("with a hung Consul, changes fail and do not hang", async () => {
  consul.pause();
  const refused = await operate(first, "POST", "/v1/apply?now=1", {
    documents: [workload("frozen")],
  });
  consul.unpause();
  expect([refused.status, refused.body.error.code]).toEqual([503, "store_unavailable"]);
  const after = await operate(first, "POST", "/v1/apply?now=1", {
    documents: [workload("thawed")],
  });
  expect(after.status).toBe(200);
});

test("a server with an existing mesh does not start on a Consul that lost it", async () => {
  const forgetful = await TestConsul.start();
  const config = {
    stateDir: join(root, "three"),
    listen: { address: "127.0.0.1", port: 0 },
    advertise: ["127.0.0.1"],
    trustDomain: TRUST_DOMAIN,
    consul: { url: forgetful.url },
  };
  const deps = { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG };
  await (await startRegistry(config, deps)).close();
  await forgetful.wipe();
  await expect(startRegistry(config, deps)).rejects.toThrow("holds no mesh under ironmesh/head");
  await (await startRegistry({ ...config, isNewEpoch: true }, deps)).close();
  await forgetful.stop();
});

test("a Consul token file that other users can read, or that holds no token, is rejected", async () => {
  const tokenFile = join(root, "consul-token");
  const starting = () =>
    startRegistry(
      {
        stateDir: join(root, "four"),
        listen: { address: "127.0.0.1", port: 0 },
        advertise: ["127.0.0.1"],
        trustDomain: TRUST_DOMAIN,
        consul: { ...consul.access, tokenFile },
      },
      { clock: systemClock(), timers: systemTimers(), log: SILENT_LOG },
    );
  writeFileSync(tokenFile, "secret-id\n", { mode: 0o644 });
  await expect(starting()).rejects.toThrow(`chmod 600 ${tokenFile}`);
  rmSync(tokenFile);
  writeFileSync(tokenFile, "two words\n", { mode: 0o600 });
  await expect(starting()).rejects.toThrow("must contain exactly one token");
});
