// Tests that service discovery from Consul keeps known services when Consul's responses are
// incomplete.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { DiscoveredService } from "../../agent/api/operator/discovered.ts";
import { SeededRandom } from "../../agent/base/clock.ts";
import { SILENT_LOG } from "../../agent/base/log.ts";
import { systemClock, systemTimers } from "../../agent/os/sys/clock.ts";
import { TestConsul } from "../../test/support/server/consul.ts";
import { ConsulCatalogApi, type Instance } from "../consul/catalog-api.ts";
import { ConsulClient } from "../consul/client.ts";
import {
  DISCOVERED_INSTANCES_MAX,
  discoverServices,
  FORGET_AFTER_MS,
  mergeDiscovered,
  serviceOf,
} from "./consul-discovery.ts";

const service = (name: string, ...addresses: readonly string[]): DiscoveredService => ({
  name,
  protocol: "",
  endpoints: addresses.map((address) => ({ address, port: 80, weight: 1, labels: {} })),
});
const byName = (...services: readonly DiscoveredService[]) =>
  new Map(services.map((one) => [one.name, one]));

test("a service that Consul stops listing is kept for ten minutes, restarted each time it reappears", () => {
  const missing = new Map<string, number>();
  const web = service("web", "10.0.0.1");
  const poll = (seen: ReadonlyMap<string, DiscoveredService>, nowMs: number) =>
    mergeDiscovered(byName(web), seen, missing, nowMs);
  expect(poll(new Map(), 0)).toEqual([web]);
  expect(poll(new Map(), FORGET_AFTER_MS - 1)).toEqual([web]);
  expect(poll(byName(web), FORGET_AFTER_MS - 1)).toEqual([web]);
  expect(poll(new Map(), FORGET_AFTER_MS)).toEqual([web]);
  expect(poll(new Map(), 2 * FORGET_AFTER_MS)).toEqual([]);
});

test("a service without a healthy instance keeps those it had, and a new one begins with none", () => {
  const [web, none] = [service("web", "10.0.0.1"), service("web")];
  expect(mergeDiscovered(byName(web), byName(none), new Map(), 0)).toEqual([web]);
  expect(mergeDiscovered(new Map(), byName(none), new Map(), 0)).toEqual([none]);
  const other = service("web", "10.0.0.2");
  expect(mergeDiscovered(byName(web), byName(other), new Map(), 0)).toEqual([other]);
});

test("only healthy instances count against a service's limit of instances", () => {
  const instances = (status: Instance["status"], first: number): Instance[] =>
    Array.from({ length: DISCOVERED_INSTANCES_MAX + 1 }, (_, i) => ({
      node: "node",
      nodeAddress: "10.0.0.1",
      id: `${first + i}`,
      address: "",
      port: first + i,
      tags: [],
      meta: {},
      weight: 1,
      status,
    }));
  const { endpoints } = serviceOf("web", [
    ...instances("critical", 10_000),
    ...instances("passing", 20_000),
  ]);
  expect(endpoints).toHaveLength(DISCOVERED_INSTANCES_MAX);
  expect(endpoints[0]?.port).toBe(20_000);
});

const RULES = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }';
let consul: TestConsul;
beforeAll(async () => {
  consul = await TestConsul.start({ hasAcl: true });
});
afterAll(() => consul.stop());

test("a token that loses its read permission gets an empty list, which removes no service", async () => {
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
    discover: (found) => {
      known = found;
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
  await change(RULES);
  await until("db", () => names() === "db,web");
  stop();
  client.close();
});
