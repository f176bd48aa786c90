// Tests what discovery costs a real Consul, and that it keeps up under Consul's rate limit.
import { describe, expect, onTestFinished, spyOn, test } from "bun:test";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemTimers } from "#agent/os/sys/clock.ts";
import { ConsulCatalogApi } from "#registry/consul/catalog-api.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { lacksConsul, TestConsul } from "#test/support/server/consul.ts";
import { discoverServices } from "./consul-discovery.ts";

const SERVICES = 100;

/** Each service has an instance on node a and one on node b. Service 0 also has one on node c. */
async function discovery(config = {}) {
  const consul = await TestConsul.start({ config });
  // Within seconds of its start, Consul's agent updates its own node, which empties the cache.
  await eventually("Consul has synced its node", async () =>
    JSON.stringify(await consul.request("GET", "/v1/catalog/nodes")).includes("lan_ipv4"),
  );
  const [admin, client] = [new ConsulClient(consul.access), new ConsulClient(consul.access)];
  const put = (path: string, body: object) =>
    admin.request({ action: "", rule: "", endpoint: (api) => api._put({ path, body }) });
  const nodeOf = (Node: string) => ({ Node, Address: `10.0.0.${Node.charCodeAt(0) - 96}` });
  const register = (node: string, what: object) =>
    put("/catalog/register", { ...nodeOf(node), ...what });
  for (const node of ["a", "b"]) {
    await register(node, {});
    const operations = Array.from({ length: SERVICES }, (_, i) => ({
      Service: { Verb: "set", Node: node, Service: { ID: `s${i}`, Service: `s${i}`, Port: 80 } },
    }));
    while (operations.length > 0) await put("/txn", operations.splice(0, 50));
  }
  await register("c", { Service: { Service: "s0", Port: 80 } });
  const api = new ConsulCatalogApi(client);
  const reads = spyOn(api, "instances");
  let known: readonly DiscoveredService[] = [];
  const stop = discoverServices({
    api,
    clock: { nowMs: () => 0, wallMs: Date.now }, // the cache never expires
    timers: systemTimers(),
    random: new SeededRandom(1),
    log: SILENT_LOG,
    known: async () => known,
    discover: async (found) => {
      known = found;
    },
  });
  onTestFinished(() => {
    for (const end of [stop, () => admin.close(), () => client.close()]) end();
    return consul.stop();
  });
  /** Waits for the last digits of a service's addresses. Resolves with the services read meanwhile. */
  const until = async (service: string, digits: string): Promise<string[]> => {
    const endpoints = () => known.find(({ name }) => name === service)?.endpoints ?? [];
    const current = () => endpoints().map(({ address }) => address.at(-1));
    await eventually(`${service} at ${digits}`, () => current().join("") === digits, 60_000);
    const names = reads.mock.calls.flat().filter((name) => name !== "consul");
    reads.mockClear();
    return names;
  };
  await until("s99", "12");
  return { register, until };
}

describe.skipIf(lacksConsul())("discovery from a real Consul", () => {
  test("rereads only the services whose checks have changed", async () => {
    const { register, until } = await discovery();
    const check = (node: string, Status: string, ServiceID = "", Name = "check") =>
      register(node, { Check: { Name, Status, ServiceID } });
    await check("a", "critical", "s7");
    expect(await until("s7", "2")).toEqual(["s7"]);
    await check("a", "passing", "s7");
    expect(await until("s7", "12")).toEqual(["s7"]);
    await check("c", "critical");
    expect(await until("s0", "12")).toEqual(["s0"]);
  }, 120_000);

  test("follows a change although rpc_rate interrupts each read of all services", async () => {
    const { register, until } = await discovery({ limits: { rpc_rate: 50, rpc_max_burst: 40 } });
    await register("c", { Service: { Service: "s99", Port: 80 } });
    expect(await until("s99", "123")).toContain("s99");
  }, 120_000);
});
