// Tests that service discovery from Consul keeps known services when Consul's responses are
// incomplete.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ConsulFailure } from "#agent/io/consul/failure.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { ConsulCatalogApi, type Instance } from "#registry/consul/catalog-api.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { discoverServices, FORGET_AFTER_MS, mergeDiscovered } from "./consul-discovery.ts";
import { DISCOVERED_INSTANCES_MAX, serviceOf } from "./consul-instances.ts";
import { addDiscovered } from "./discovered.ts";
import type { Draft } from "./draft.ts";

const service = (name: string, ...addresses: readonly string[]): DiscoveredService => ({
  name,
  protocol: "",
  endpoints: addresses.map((address) => ({ address, port: 80, weight: 1, labels: {} })),
});
const byName = (...services: readonly DiscoveredService[]) =>
  new Map(services.map((one) => [one.name, one]));

test("a service that Consul stops listing loses its instances at once, and its name and ports after ten minutes", () => {
  const missing = new Map<string, number>();
  const web = service("web", "10.0.0.1");
  const empty = { ...service("web"), ports: [{ port: 80, name: "", protocol: "" }] };
  const poll = (seen: ReadonlyMap<string, DiscoveredService>, nowMs: number) =>
    mergeDiscovered(byName(web), seen, missing, nowMs);
  expect(poll(new Map(), 0)).toEqual([empty]);
  expect(poll(new Map(), FORGET_AFTER_MS - 1)).toEqual([empty]);
  expect(poll(byName(web), FORGET_AFTER_MS - 1)).toEqual([web]);
  expect(poll(new Map(), FORGET_AFTER_MS)).toEqual([empty]);
  expect(poll(new Map(), 2 * FORGET_AFTER_MS)).toEqual([]);
});

const instance = (address: string, changes: Partial<Instance> = {}): Instance => ({
  node: "n",
  id: address,
  address,
  ports: [80],
  meta: {},
  weight: 1,
  status: "passing",
  isInMaintenance: false,
  ...changes,
});

test("a service without a healthy instance keeps only those of its last instances that fail their checks", () => {
  const web = service("web", "10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4");
  const instances = [
    instance("10.0.0.1", { status: "critical" }),
    instance("10.0.0.2", { status: "critical", isInMaintenance: true }),
    instance("10.0.0.5", { status: "critical" }),
  ];
  expect(serviceOf("web", instances, web)).toEqual(service("web", "10.0.0.1"));
  expect(serviceOf("web", instances)).toEqual(service("web"));
  expect(serviceOf("web", [...instances, instance("10.0.0.6")], web)).toEqual(
    service("web", "10.0.0.6"),
  );
});

test("only healthy instances count against a service's limit of instances", () => {
  const instances = (status: Instance["status"], first: number): Instance[] =>
    Array.from({ length: DISCOVERED_INSTANCES_MAX + 1 }, (_, i) =>
      instance("10.0.0.1", { ports: [first + i], status }),
    );
  const { endpoints } = serviceOf("web", [
    ...instances("critical", 10_000),
    ...instances("passing", 20_000),
  ]);
  expect(endpoints).toHaveLength(DISCOVERED_INSTANCES_MAX);
  expect(endpoints[0]?.port).toBe(20_000);
});

test("a host name, weight 0 or a missing port gets traffic only without another healthy instance", () => {
  const addresses = (...all: Instance[]) =>
    serviceOf("db", all).endpoints.map(({ address }) => address);
  for (const standby of [
    instance("db.example."),
    instance("10.0.0.2", { weight: 0 }),
    instance("10.0.0.2", { ports: [] }),
  ]) {
    expect(addresses(standby, instance("10.0.0.1"))).toEqual(["10.0.0.1"]);
    expect(addresses(standby, instance("10.0.0.1", { status: "critical" }))).toEqual([
      standby.address,
    ]);
  }
  expect(addresses(instance("DB.example"))).toEqual(["db.example."]);
  for (const text of [
    "localhost",
    "a.LOCALHOST.",
    "127.1",
    "0x7f000001",
    "127.0.0.1.",
    "*.a",
    "unix:///run/a",
    "[::1]",
    "a..b",
    "a:80",
    "",
  ])
    expect(addresses(instance(text))).toEqual([]);
});

// No Consul 1.22 runs here. The fields are those of its documentation of /agent/service/register.
test("each of an instance's Ports is a service port, and port 80 leads to the default one", async () => {
  const routes = async (Port: number, first: number) => {
    const Ports = [
      { Name: "admin", Port: first, Default: false },
      { Name: "http", Port: 8080, Default: true },
    ];
    const Service = { ID: "api", Address: "", Meta: { protocol: "http" }, Port, Ports };
    const client = new ConsulClient({ url: "http://consul.test" });
    client.request = async () => ({
      value: [{ Node: { Node: "n", Address: "10.0.0.1" }, Service, Checks: [] }],
      index: 1,
    });
    const found = serviceOf("api", await new ConsulCatalogApi(client).instances("api"));
    const drafts = new Map<string, Draft>();
    const resolve = addDiscovered(
      { drafts, errors: [], warnings: [], unready: new Set(), networks: new Map() },
      { discovered: [found], hosts: [], resources: [], reservations: [], nowMs: 0 },
    );
    return [...drafts.values()].flatMap(({ ports }) =>
      resolve(found, [])
        .flatMap((endpoint) => endpoint.ports)
        .map(({ port, targetPort }) => `${port}>${targetPort} ${ports.get(port)?.protocol}`.trim()),
    );
  };
  for (const port of [0, 8080])
    expect(await routes(port, 9090)).toEqual(["80>8080 HTTP", "8080>8080 HTTP", "9090>9090"]);
  expect(await routes(0, 80)).toEqual(["80>80 HTTP", "8080>8080"]);
});

const RULES = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }';
let consul: TestConsul;
describe.skipIf(lacksConsul())("on a real Consul", () => {
  beforeAll(async () => {
    consul = await TestConsul.start({ hasAcl: true });
  });
  afterAll(() => consul.stop());

  test("a service that cannot be read keeps its instances, is named, and blocks no other one", async () => {
    const client = new ConsulClient({ url: consul.url, credentials: () => ({ token: undefined }) });
    const api = new ConsulCatalogApi(client);
    api.services = async () => ({ value: ["bad", "consul", "good"], index: 1 });
    api.instances = async (name) => {
      if (name === "bad") throw new ConsulFailure("unexpected", "the response is too large", "");
      return [instance("10.0.0.2")];
    };
    const { promise, resolve } = Promise.withResolvers<unknown>();
    const clock = new VirtualClock();
    const stop = discoverServices({
      api,
      clock,
      timers: clock,
      random: new SeededRandom(1),
      log: SILENT_LOG,
      known: async () => [service("bad", "10.0.0.1")],
      discover: async (found, notes) => resolve([found, notes]),
    });
    expect(await promise).toEqual([
      [service("bad", "10.0.0.1"), service("good", "10.0.0.2")],
      [expect.stringContaining("service bad keeps its last instances")],
    ]);
    stop();
    client.close();
  });

  test("a token that loses its permission to read services or nodes removes no instance", async () => {
    const token = await consul.tokenFor("mesh", RULES);
    const client = new ConsulClient({ url: consul.url, credentials: () => ({ token }) });
    const api = new ConsulCatalogApi(client);
    let known: readonly DiscoveredService[] = [];
    let warnings: string[] = [];
    const stop = discoverServices({
      api,
      clock: systemClock(),
      timers: systemTimers(),
      random: new SeededRandom(1),
      log: { ...SILENT_LOG, warn: (_, fields) => void warnings.push(String(fields?.["cause"])) },
      known: () => Promise.resolve(known),
      discover: (found, notes) => {
        known = found;
        warnings.push(...notes);
        return Promise.resolve();
      },
    });
    const until = async (what: string, holds: () => boolean): Promise<void> => {
      const deadline = performance.now() + 20_000;
      while (!holds()) {
        if (performance.now() > deadline) throw new Error(`${what} did not come`);
        await new Promise((resolve) => setTimeout(resolve, 50));
      }
    };
    const register = (name: string, address: string) =>
      consul.request("PUT", "/v1/catalog/register", {
        Node: "elsewhere",
        Address: address,
        Service: { Service: name, Address: address, Port: 80 },
      });
    const names = () => known.map(({ name }) => name).join();
    await register("localhost", "10.6.6.6");
    await register("web", "10.0.0.1");
    await until("web", () => names() === "web");
    const [policy] = (
      await consul.request<{ ID: string; Name: string }[]>("GET", "/v1/acl/policies")
    ).filter(({ Name }) => Name === "mesh");
    const change = (rules: string) =>
      consul.request("PUT", `/v1/acl/policy/${policy?.ID}`, { Name: "mesh", Rules: rules });
    warnings = [];
    await change('key_prefix "" { policy = "read" }');
    await register("db", "10.0.0.2");
    await until("blindness", () =>
      warnings.some((one) => one.includes("cannot read services: the catalog omits")),
    );
    expect((await api.services()).value).toEqual([]);
    expect(names()).toBe("web");
    await change('service_prefix "" { policy = "read" }');
    await register("cache", "10.0.0.3");
    await until("a note", () => warnings.some((one) => one.includes("Consul's own nodes")));
    expect(known).toEqual([service("web", "10.0.0.1")]);
    await change(RULES);
    await register("db", "10.0.0.4");
    await until("db", () => names() === "cache,db,web");
    stop();
    client.close();
  });
});
