// Tests how many bytes a change sends to agents, and when a host counts as current.
import { afterEach, beforeEach, expect, test } from "bun:test";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { reportReadiness, setServiceAccounts } from "#registry/changes/host-changes.ts";
import { ACK_TIMEOUT_MS } from "#registry/push/agent-session.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { keyOf } from "#registry/store/store.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { documentOf, fillerOf, PushedAgent, PushedMesh } from "#test/support/server/pushed-mesh.ts";

const HOSTS = ["a", "b", "c", "d"];
let world: PushedMesh;
let agents: PushedAgent[];

const route = (seconds: number) =>
  documentOf("networking.istio.io/v1/VirtualService", "shop/web", {
    hosts: ["web"],
    http: [{ route: [{ destination: { host: "web" } }], timeout: `${seconds}s` }],
  });
const workload = (ref: string, hosts: readonly string[], uid: number, more: object = {}) =>
  documentOf("ironmesh.dev/v1/Workload", ref, {
    hosts,
    serviceAccount: "app",
    process: { uid },
    ...more,
  });
const WEB = workload("shop/web", HOSTS, 1000, {
  services: [{ name: "web", ports: [{ port: 80, protocol: "HTTP" }] }],
  probe: { tcpSocket: { port: 80 } },
});
const DENY = documentOf("security.istio.io/v1/AuthorizationPolicy", "bank/none", {});

async function apply(...documents: readonly unknown[]): Promise<void> {
  expect(await world.apply(documents)).toMatchObject({ ok: true });
  await world.settle();
}
const drainBytes = () => agents.map((agent) => agent.take().join(""));
const updatedHosts = () => HOSTS.filter((_, i) => agents[i]?.take().length);
const acked = () => world.hub.statuses().map((status) => status.acked?.version);
const allCurrent = () => HOSTS.map(() => world.hub.latest?.position.version);

beforeEach(async () => {
  world = new PushedMesh(new SqliteStore({ path: ":memory:", epoch: 1 }));
  await world.mesh.open();
  await apply(fillerOf(300));
  for (const [i, host] of HOSTS.entries())
    await world.join(host, ["shop/app", "bank/app"], `10.0.0.${i + 1}`);
  await apply(WEB, route(1));
  agents = HOSTS.map((host) => new PushedAgent(host));
  for (const agent of agents) agent.connect(world.hub);
  await world.settle();
});

afterEach(() => expect(agents.flatMap(({ faults }) => faults)).toEqual([]));

test("a first version is compressed, and a small change is a small delta under one signature", async () => {
  const [first = ""] = drainBytes();
  const units = world.hub.latest?.viewFor("a").units ?? [];
  expect(units.length).toBeGreaterThan(600);
  expect(first.length).toBeLessThan(JSON.stringify(units).length / 8);
  world.signatures = 0;
  await apply(route(2));
  const [delta = ""] = drainBytes();
  expect(delta.length).toBeLessThan(1_000);
  expect(world.signatures).toBe(1);
  expect(acked()).toEqual(allCurrent());
});

test("a large change reaches many hosts over several iterations of the event loop", async () => {
  const many = Array.from({ length: 40 }, (_, i) => new PushedAgent(`many-${i}`));
  for (const [i, agent] of many.entries()) {
    await world.join(agent.host, [], `10.0.1.${i + 1}`);
    agent.connect(world.hub);
  }
  await world.settle();
  const takeChars = () => many.flatMap((agent) => agent.take()).join("").length;
  takeChars();
  // Random values do not compress.
  const large = Array.from({ length: 400 }, (_, i) =>
    documentOf("networking.istio.io/v1/DestinationRule", `shop/rule-${i}`, {
      host: `host-${i}.example.test`,
      subsets: Array.from({ length: 20 }, (_, n) => ({
        name: `s${n}`,
        labels: { id: sha256Hex(`${i} ${n}`).slice(1) },
      })),
    }),
  );
  expect(await world.apply(large)).toMatchObject({ ok: true });
  const sent: number[] = [];
  while (sent.length < 30) {
    // Together the iterations outlast the time for an acknowledgement.
    if (sent.length > 0) world.clock.pass(ACK_TIMEOUT_MS * 0.4);
    await world.settle(1);
    sent.push(takeChars());
  }
  expect(sent.reduce((sum, chars) => sum + chars)).toBeGreaterThan(12e6);
  expect(Math.max(...sent)).toBeLessThan(6e6);
  expect(many.flatMap(({ faults }) => faults)).toEqual([]);
  expect(new Set(acked())).toEqual(new Set([world.hub.latest?.position.version]));
});

test("hosts that a change does not concern get nothing and are current; a host that enters a namespace gets its policies", async () => {
  drainBytes();
  await apply(DENY);
  await world.join("new", [], "10.0.0.9");
  await world.settle();
  expect([updatedHosts(), acked()]).toEqual([[], allCurrent()]);
  const before = agents[0]?.running.units.length ?? 0;
  await apply(workload("bank/job", ["a"], 1001));
  expect([updatedHosts(), acked()]).toEqual([["a"], allCurrent()]);
  expect(agents[0]?.running.units).toHaveLength(before + 2);
  await apply(workload("bank/job", ["b"], 1001));
  expect(updatedHosts()).toEqual(["a", "b"]);
  expect(agents[0]?.running.units).toHaveLength(before);
});

test("a host gets a version when its own grants change", async () => {
  drainBytes();
  await world.mesh.changeHosts(
    "ann",
    setServiceAccounts("b", (accounts) => [...accounts, "shop/other"]),
  );
  await world.settle();
  expect(updatedHosts()).toEqual(["b"]);
});

test("a host that sent a NACK does not become current through a change that does not concern it", async () => {
  const [a] = agents as [PushedAgent];
  const good = world.hub.latest?.position.version;
  a.isRefusing = true;
  await apply(route(2));
  await apply(DENY);
  const [newest] = allCurrent();
  expect(world.hub.statuses()[0]).toMatchObject({
    acked: { version: good },
    nack: { version: newest },
  });
  a.isRefusing = false;
  await apply(route(1));
  expect([acked(), world.hub.statuses()[0]?.nack]).toEqual([allCurrent(), undefined]);
});

test("after a restart, current agents get nothing, and one that is behind gets only the chunks that differ", async () => {
  const [first = ""] = drainBytes();
  agents[0]?.disconnect();
  await apply(route(2));
  drainBytes();
  world = new PushedMesh(world.store);
  await world.mesh.open();
  for (const agent of agents) agent.connect(world.hub);
  await world.settle();
  const [behind = "", ...others] = drainBytes();
  expect([others, acked()]).toEqual([["", "", ""], allCurrent()]);
  expect(behind.length).toBeLessThan(first.length / 2);
});

test("reports of several hosts share one version, and an unknown host fails alone", async () => {
  const before = world.hub.latest?.position.version ?? 0;
  const report = (host: string) =>
    world.mesh.report(host, reportReadiness(host, { ready: ["shop/web"], unready: [] }));
  const outcomes = await Promise.all([...HOSTS, "stranger"].map(report));
  expect(outcomes.map(({ ok }) => ok)).toEqual([true, true, true, true, false]);
  expect(world.hub.latest?.position.version).toBe(before + 1);
  expect(world.hub.latest?.facts.endpointsOf("web.shop.mesh")).toHaveLength(HOSTS.length);
  expect((await world.store.audit(1))[0]).toMatchObject({
    user: "several hosts",
    action: "shop/web is ready on host d",
  });
});

test("two Workloads with the same processes are rejected, even on the last of many hosts", async () => {
  const many = Array.from({ length: 40 }, (_, i) => `far-${i}`);
  await apply(...many.map((host, i) => workload(`shop/own-${i}`, [host], 2000 + i)));
  const refused = await world.apply([workload("shop/wide", many, 2039)]);
  expect(JSON.stringify(refused)).toMatch(/selects the same processes as [^"]* on host far-39/);
});

test("a change is rejected if it activates an invalid stored rule", async () => {
  const tls = [
    { match: [{ sniHosts: ["vault.example"] }], route: [{ destination: { host: "vault" } }] },
  ];
  await apply(
    documentOf("networking.istio.io/v1/VirtualService", "shop/x", { hosts: ["vault"], tls }),
  );
  const services = [{ name: "vault", ports: [{ port: 443, protocol: "TLS" }] }];
  const refused = await world.apply([workload("shop/vault", ["a"], 1002, { services })]);
  expect(JSON.stringify(refused)).toContain("which none of this resource's hosts covers");
});

test("a rule gets a warning that another rule has its host, even if that host is not a service", async () => {
  const http = [{ route: [{ destination: { host: "web" } }] }];
  const rule = (ref: string, more: object) =>
    documentOf("networking.istio.io/v1/VirtualService", ref, {
      hosts: ["none.example.org"],
      ...more,
    });
  await apply(rule("shop/first", { http }));
  const applied = await world.apply([
    rule("shop/second", { http: [{ directResponse: { status: 404 } }] }),
  ]);
  expect(JSON.stringify(applied)).toContain("VirtualService shop/first");
});

test("a second policy for the whole mesh gets its warning while no host runs a Workload", async () => {
  const policy = (name: string) =>
    documentOf("security.istio.io/v1/PeerAuthentication", `istio-system/${name}`, {});
  expect(
    await world.mesh.apply({
      documents: [],
      delete: [keyOf(WEB as ResourceDocument)],
      user: "ann",
      isDryRun: false,
    }),
  ).toMatchObject({
    ok: true,
  });
  await apply(policy("first"));
  const applied = await world.apply([policy("second")]);
  expect(JSON.stringify(applied)).toContain(
    "is ignored where PeerAuthentication istio-system/first applies",
  );
});

test("a Telemetry of the root namespace warns if it selects only workloads of other namespaces", async () => {
  const job = workload("shop/job", ["a"], 1001) as ResourceDocument;
  const labels = { app: "job" };
  const applied = await world.apply([
    { ...job, metadata: { ...job.metadata, labels } },
    documentOf("telemetry.istio.io/v1/Telemetry", "istio-system/job", {
      selector: { matchLabels: labels },
    }),
  ]);
  expect(JSON.stringify(applied)).toContain("no Workload of namespace istio-system");
});

test("a new service warns of a delegate's route to it, but not of a route that the delegate hides", async () => {
  const rule = (ref: string, spec: object) =>
    documentOf("networking.istio.io/v1/VirtualService", ref, spec);
  const to = (subset: string) => [
    { route: [{ destination: { host: "vault.bank.mesh", subset } }] },
  ];
  const services = [{ name: "vault", ports: [{ port: 80, protocol: "HTTP" }] }];
  const addVault = async () =>
    JSON.stringify(await world.apply([workload("bank/vault", ["a"], 1002, { services })], true));
  await apply(
    rule("shop/web", { hosts: ["web"], http: [{ delegate: { name: "child" } }] }),
    rule("shop/child", { http: to("delegated") }),
  );
  expect(await addVault()).toContain("is delegated, which no DestinationRule");
  await apply(
    rule("shop/child", { http: [{ directResponse: { status: 404 } }] }),
    rule("shop/younger", { hosts: ["web"], http: to("hidden") }),
  );
  const applied = await addVault();
  expect(applied).toContain('"ok":true');
  expect(applied).not.toContain("is hidden");
});

fullTierTest()(
  "a writer cannot take more than half of the shared counters in small steps",
  async () => {
    const many = <T>(length: number, one: (i: number) => T): T[] =>
      Array.from({ length }, (_, i) => one(i));
    const accepted: boolean[] = [];
    // Each step needs 5 counters for each of 250 endpoints and 64 subsets: 80,000 of the writers' 524,288.
    for (let step = 0; step < 7; step++) {
      const host = `db-${step}.example.com`;
      const made = (kind: string, spec: object) =>
        documentOf(`networking.istio.io/v1/${kind}`, `shop/db-${step}`, spec);
      const documents = [
        made("ServiceEntry", {
          hosts: [host],
          resolution: "STATIC",
          ports: [{ number: 80, name: "http", protocol: "HTTP" }],
          endpoints: many(250, (i) => ({ address: `10.1.${step}.${i + 1}` })),
        }),
        made("DestinationRule", {
          host,
          subsets: many(64, (i) => ({
            name: `s${i}`,
            trafficPolicy: { outlierDetection: { consecutive5xxErrors: i + 1 } },
          })),
        }),
        made("VirtualService", {
          hosts: [host],
          http: many(64, (i) => ({
            match: [{ uri: { exact: `/${i}` } }],
            route: [{ destination: { host, subset: `s${i}` } }],
          })),
        }),
      ];
      const applied = await world.mesh.apply({
        documents,
        user: "bob",
        isDryRun: false,
        isByWriter: true,
      });
      if (!applied.ok)
        expect(JSON.stringify(applied)).toContain("half of an agent's shared counters");
      accepted.push(applied.ok);
    }
    expect(accepted).toEqual([true, true, true, true, true, true, false]);
  },
  120_000,
);
