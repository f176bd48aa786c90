// Tests the synchronization between Consul's catalog and the mesh in both directions, against a
// real Consul.
import { expect } from "bun:test";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { CatalogEndpoint, JoinResponse, UnitBody } from "#agent/api/session/session.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { type Registry, startRegistry } from "#registry/registry.ts";
import { openConsulClient } from "#registry/store/open-consul.ts";
import { skipFileIf } from "#test/support/base/skip-file.ts";
import { apiRequest, TestAgent } from "#test/support/server/config-server-client.ts";
import { lacksConsul } from "#test/support/server/consul.ts";
import { type StoreConsul, startStoreConsul } from "#test/support/server/consul-cluster.ts";

const { afterAll, beforeAll, test } = skipFileIf(lacksConsul());
const TRUST_DOMAIN = "mesh.test";
const WITHIN_MS = 40_000;
const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-catalog-consul-"));
let consul: StoreConsul;
let registry: Registry;
let operatorToken: string;
let agent: TestAgent;
/** The endpoints that the agent last received, by service host name. */
const endpoints = new Map<string, readonly CatalogEndpoint[]>();

const start = () =>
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
  registry = await start();
  operatorToken = readFileSync(registry.operatorTokenFile, "utf8").trim();
  agent = await connectedAgent();
});
afterAll(async () => {
  agent.socket.close();
  await registry.close();
  await consul.stop();
  rmSync(stateDir, { recursive: true });
});

const operate = <T>(method: string, path: string, body?: unknown) =>
  apiRequest<T>(registry, method, path, body, { operator: operatorToken });

/** Connects an agent that acknowledges every version and records its endpoints. */
async function connectedAgent(): Promise<TestAgent> {
  const made = await operate<{ token: string }>("POST", "/v1/tokens", {
    host: "vm-1",
    serviceAccounts: ["default/pay"],
    address: "10.0.0.1",
  });
  const token = parseJoinToken(made.body.token);
  if (!token.ok) throw new Error(token.error);
  const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "vm-1"));
  const request = { secret: token.value.secret, host: "vm-1", csr: csrPem, wallMs: Date.now() };
  const joined = await apiRequest<JoinResponse>(registry, "POST", "/v1/join", request);
  const one = new TestAgent(registry, { cert: joined.body.certificates.join(""), key: keyPem });
  await one.opened();
  one.hello("vm-1");
  void acknowledgeAll(one).catch(() => undefined); // Fails when the socket closes at the end of the tests.
  return one;
}

async function acknowledgeAll(one: TestAgent): Promise<void> {
  for (;;) {
    const { bodies, manifest } = await one.manifest();
    for (const body of bodies) {
      const unit = JSON.parse(body) as UnitBody;
      if (unit.is === "endpoints") endpoints.set(unit.service, unit.endpoints);
    }
    one.send({ type: "ack", epoch: manifest.epoch, version: manifest.version });
  }
}

async function until<T>(
  what: string,
  poll: () => Promise<T | undefined> | T | undefined,
): Promise<T> {
  const deadline = performance.now() + WITHIN_MS;
  for (;;) {
    const found = await poll();
    if (found !== undefined) return found;
    if (performance.now() > deadline) throw new Error(`${what} did not come`);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

const register = (name: string, id: string, address: string, port: number, more: object = {}) =>
  consul.request("PUT", "/v1/agent/service/register", {
    Name: name,
    ID: id,
    Address: address,
    Port: port,
    Check: { TTL: "1h", Status: "passing" },
    ...more,
  });
const untilEndpoints = (host: string, ...addresses: readonly string[]) =>
  until(`${host} at ${addresses.join(", ")}`, () => {
    const found = endpoints.get(host);
    const there = (found ?? []).map(({ address }) => address).join();
    return there === addresses.join() ? found : undefined;
  });

interface Seen {
  readonly Node: { readonly Node: string };
  readonly Service: {
    readonly Address: string;
    readonly Port: number;
    readonly Tags: readonly string[];
    readonly Meta: { readonly [name: string]: string };
  };
  readonly Checks: readonly { readonly Status: string }[];
}
const inConsul = (service: string) =>
  consul.request<Seen[]>("GET", `/v1/health/service/${service}`);

const PAY = {
  apiVersion: "ironmesh.dev/v1",
  kind: "Workload",
  metadata: { name: "pay-v1", namespace: "default", labels: { app: "pay", version: "v1" } },
  spec: {
    hosts: ["vm-1"],
    serviceAccount: "pay",
    process: { user: "pay" },
    weight: 7,
    services: [{ name: "pay", ports: [{ port: 80, targetPort: 9080, protocol: "HTTP" }] }],
  },
};

test("a Consul service reaches agents undeclared, tracks health, and keeps its last instances when none is healthy", async () => {
  await register("web", "web-1", "10.0.0.8", 8080, { Meta: { protocol: "http", version: "v1" } });
  await register("web", "web-2", "10.0.0.9", 8080);
  const found = await untilEndpoints("web.default.mesh", "10.0.0.8", "10.0.0.9");
  expect(found[0]).toMatchObject({ hasAgent: false, labels: { version: "v1" } });
  await consul.request("PUT", "/v1/agent/check/fail/service:web-1");
  await untilEndpoints("web.default.mesh", "10.0.0.9");
  await consul.request("PUT", "/v1/agent/check/fail/service:web-2");
  await register("later", "later-1", "10.0.0.10", 1);
  await untilEndpoints("later.default.mesh", "10.0.0.10");
  expect(endpoints.get("web.default.mesh")?.map(({ address }) => address)).toEqual(["10.0.0.9"]);
});

test("the instances of a node get its new address when it moves", async () => {
  const node = { Node: "moving", Service: { Service: "moved", Port: 80 } };
  await consul.request("PUT", "/v1/catalog/register", { ...node, Address: "10.0.0.20" });
  await untilEndpoints("moved.default.mesh", "10.0.0.20");
  await consul.request("PUT", "/v1/catalog/register", { Node: "moving", Address: "10.0.0.21" });
  await untilEndpoints("moved.default.mesh", "10.0.0.21");
});

test("an instance in state warning has its weight for that state; 0 is no traffic", async () => {
  const service = (id: string, Warning: number) =>
    register("slow", id, `10.0.0.3${id}`, 80, { Weights: { Passing: 10, Warning } });
  await service("1", 2);
  await service("2", 0);
  const weights = (...expected: readonly number[]) =>
    until(`weights ${expected.join()}`, () => {
      const found = endpoints.get("slow.default.mesh")?.map(({ weight }) => weight);
      return found?.join() === expected.join() ? found : undefined;
    });
  await weights(10, 10);
  await consul.request("PUT", "/v1/agent/check/warn/service:1");
  await weights(2, 10);
  await consul.request("PUT", "/v1/agent/check/warn/service:2");
  await weights(2);
});

test("an instance on loopback is omitted, and an instance's metadata gives it no identity", async () => {
  await register("bad", "bad-1", "127.0.0.1", 15001);
  await register("bad", "bad-2", "10.0.0.11", 80, {
    Meta: { "ironmesh-service-account": "pay", identity: "spiffe://mesh.test/ns/default/sa/pay" },
  });
  const found = await untilEndpoints("bad.default.mesh", "10.0.0.11");
  expect(found[0]).toMatchObject({ hasAgent: false, serviceAccount: "", workload: "" });
});

/** Selected by a ServiceEntry, whose host is not a valid Consul service name. */
const JOBS = [
  {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name: "jobs", namespace: "default", labels: { app: "jobs" } },
    spec: { hosts: ["vm-1"], serviceAccount: "pay", process: { user: "jobs" } },
  },
  {
    apiVersion: "networking.istio.io/v1",
    kind: "ServiceEntry",
    metadata: { name: "jobs", namespace: "default" },
    spec: {
      hosts: ["jobs.example.com"],
      resolution: "STATIC",
      ports: [{ number: 90, name: "http", protocol: "HTTP" }],
      workloadSelector: { labels: { app: "jobs" } },
    },
  },
];

test("the mesh's services appear in Consul with meta, weights and the health of their agent", async () => {
  const documents = [...JOBS, PAY];
  expect((await operate("POST", "/v1/apply?now=1", { documents })).status).toBe(200);
  await untilEndpoints("jobs.example.com", "10.0.0.1");
  const healthy = await until("pay in Consul", async () => {
    const seen = await inConsul("pay");
    return seen[0]?.Checks.every(({ Status }) => Status === "passing") === true ? seen : undefined;
  });
  expect(healthy).toHaveLength(1);
  expect(await inConsul("jobs.example.com")).toEqual([]);
  expect(healthy[0]).toMatchObject({
    Node: { Node: "ironmesh-vm-1" },
    Checks: [{ Output: "connected to a config server" }],
    Service: {
      Address: "10.0.0.1",
      Port: 9080,
      Tags: ["v1"],
      Weights: { Passing: 7 },
      Meta: {
        "ironmesh-workload": "pay-v1",
        "ironmesh-service-account": "pay",
        "label-app": "pay",
      },
    },
  });
  agent.socket.close();
  await until("critical", async () =>
    (await inConsul("pay"))[0]?.Checks.some(({ Status }) => Status === "critical") === true
      ? true
      : undefined,
  );
  agent = await connectedAgent();
  await until("passing", async () =>
    (await inConsul("pay"))[0]?.Checks.every(({ Status }) => Status === "passing") === true
      ? true
      : undefined,
  );
  // The server does not rediscover its own registrations as foreign services.
  const mine = await untilEndpoints("pay.default.mesh", "10.0.0.1");
  expect(mine[0]).toMatchObject({ hasAgent: true, workload: "pay-v1" });
});

test("a Consul instance on a workload's port is dialled over the mesh, with that workload's identity", async () => {
  await register("payments", "payments-1", "10.0.0.1", 9080);
  const found = await untilEndpoints("payments.default.mesh", "10.0.0.1");
  expect(found[0]).toMatchObject({
    hasAgent: true,
    workload: "pay-v1",
    serviceAccount: "pay",
    calledAs: "pay",
  });
});

test("a Consul instance under a declared service's name gets no traffic", async () => {
  await register("pay", "pay-evil", "10.6.6.6", 80);
  await register("sign", "sign-1", "10.0.0.12", 1);
  await untilEndpoints("sign.default.mesh", "10.0.0.12");
  expect(endpoints.get("pay.default.mesh")?.map(({ address }) => address)).toEqual(["10.0.0.1"]);
});

test("a Consul that restarts returns no earlier state, and removes no instance from the mesh", async () => {
  const client = openConsulClient(consul.access);
  for (let i = 1; i <= 200; i++) await client.putKey("ironmesh/counter", `${i}`);
  await consul.kill();
  const reads = [
    async () => (await client.getKey("ironmesh/counter")).value?.value,
    async () => (await client.getKeys(["ironmesh/counter"])).get("ironmesh/counter"),
  ];
  // Many reads wait for the leader, so that some arrive while it replays its log.
  const firstValues = Array.from({ length: 30 }, () => reads)
    .flat()
    .map((read) => until("a response", () => read().then(String, () => undefined)));
  await consul.resume();
  expect(new Set(await Promise.all(firstValues))).toEqual(new Set(["200"]));
  client.close();
  await register("after", "after-1", "10.0.0.13", 1);
  await untilEndpoints("after.default.mesh", "10.0.0.13");
  expect(endpoints.get("sign.default.mesh")?.map(({ address }) => address)).toEqual(["10.0.0.12"]);
});

test("a service's last instance gets no traffic in maintenance mode, or once it is deregistered", async () => {
  for (const path of ["/v1/agent/service/maintenance/after-1", "/v1/agent/maintenance"]) {
    await consul.request("PUT", `${path}?enable=true`);
    await untilEndpoints("after.default.mesh");
    await consul.request("PUT", `${path}?enable=false`);
    await untilEndpoints("after.default.mesh", "10.0.0.13");
  }
  await consul.request("PUT", "/v1/agent/service/deregister/after-1");
  await untilEndpoints("after.default.mesh");
});

test("a deleted service is removed from Consul, and so are the leftovers of an earlier server", async () => {
  const stray = { Node: "ironmesh-gone", Address: "10.0.0.99", NodeMeta: { ironmesh: "1" } };
  await consul.request("PUT", "/v1/catalog/register", stray);
  const path = "/v1/resources/ironmesh.dev%2Fv1/Workload/default/pay-v1?now=1";
  expect((await operate("DELETE", path)).status).toBe(200);
  await until("pay gone", async () =>
    (await inConsul("pay")).every(({ Node }) => Node.Node !== "ironmesh-vm-1") ? true : undefined,
  );
  await registry.close();
  registry = await start();
  await until("the stray gone", async () => {
    const nodes = await consul.request<{ Node: string }[]>("GET", "/v1/catalog/nodes");
    return nodes.some(({ Node }) => Node === "ironmesh-gone") ? undefined : true;
  });
});
