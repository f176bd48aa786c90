// Tests the load that publishing and discovery put on a real Consul, and how a lost server affects
// its hosts' checks. Time is virtual.
import { expect, spyOn } from "bun:test";
import type { CatalogEndpoint, CatalogService } from "#agent/api/session/session.ts";
import { SeededRandom } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ConsulCatalogApi } from "#registry/consul/catalog-api.ts";
import { ConsulClient } from "#registry/consul/client.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { TestConsul } from "#test/support/server/consul.ts";
import { discoverServices } from "./consul-discovery.ts";
import { CHECK_ID } from "./consul-nodes.ts";
import { ConsulPublisher } from "./consul-publisher.ts";

const SERVICES = Array.from({ length: 12 }, (_, n): CatalogService => {
  const name = `service-${n}`;
  return {
    host: `${name}.default.mesh`,
    name,
    namespace: "default",
    vip4: "",
    vip6: "",
    ports: [],
  };
});
const endpointOf = (host: string): CatalogEndpoint => ({
  host,
  address: `10.0.0.${host.at(-1)}`,
  workload: "app",
  namespace: "default",
  serviceAccount: "app",
  labels: { version: "v1" },
  weight: 1,
  hasAgent: true,
  ports: [{ port: 80, targetPort: 8080 }],
});

/** A server's publisher. The test triggers each of its sync rounds. */
function serverOf(consul: ConsulClient, hosts: string[]) {
  const clock = new VirtualClock();
  const api = new ConsulCatalogApi(consul);
  const writes = spyOn(api, "register");
  let syncEnded = (): void => undefined;
  const after = () => {
    syncEnded();
    return { cancel() {} };
  };
  const publisher = new ConsulPublisher("test", {
    consul,
    api,
    clock,
    timers: { after },
    random: new SeededRandom(1),
    log: SILENT_LOG,
    services: () => SERVICES,
    endpointsOf: () => ["vm-1", "vm-2", "vm-3"].map(endpointOf),
    version: () => "1",
    connectedHosts: () => hosts,
    known: async () => [],
  });
  /** Runs one sync round and returns the number of registrations. */
  const sync = async (afterMs: number): Promise<number> => {
    writes.mockClear();
    clock.pass(afterMs);
    await new Promise<void>((resolve) => {
      syncEnded = resolve;
      publisher.start();
    });
    return writes.mock.calls.length;
  };
  return { sync, stop: () => publisher.stop() };
}

fullTierTest()(
  "servers write only differences, give a lost server's hosts a grace period, and do not read their own services",
  async () => {
    const running = await TestConsul.start();
    const consul = new ConsulClient({ url: running.url });
    const api = new ConsulCatalogApi(consul);
    const statuses = async () => [...(await api.statusesOf(CHECK_ID))].sort().map(([, one]) => one);
    try {
      const [first, second, third] = [
        serverOf(consul, ["vm-1"]),
        serverOf(consul, ["vm-2"]),
        serverOf(consul, ["vm-3"]),
      ];
      expect(await first.sync(0)).toBe(3 + 3 * SERVICES.length);
      for (const server of [second, third, first]) await server.sync(0);
      expect(await first.sync(60_000)).toBe(0);
      await api.deregister("ironmesh-vm-1", (await api.servicesOn("ironmesh-vm-1"))[0]?.id);
      expect(await first.sync(60_000)).toBe(1);

      await third.stop();
      expect(await first.sync(1_000)).toBe(0);
      await first.stop();
      await Bun.sleep(1_200); // Consul's lock delay.
      expect(await second.sync(5_000)).toBe(0);
      expect(await statuses()).toEqual(["passing", "passing", "passing"]);
      expect(await second.sync(15_000)).toBe(2);
      expect(await statuses()).toEqual(["critical", "passing", "critical"]);

      const Service = { Service: "service-3", Port: 80 };
      await running.request("PUT", "/v1/catalog/register", {
        Node: "other",
        Address: "10.0.1.1",
        Service,
      });
      const reads = spyOn(api, "instances");
      const clock = new VirtualClock();
      const found = Promise.withResolvers<readonly { name: string }[]>();
      const stop = discoverServices({
        api,
        clock,
        timers: clock,
        random: new SeededRandom(1),
        log: SILENT_LOG,
        known: async () => [],
        onFailure: found.reject,
        discover: async (services) => found.resolve(services),
      });
      expect(await found.promise).toMatchObject([{ name: "service-3" }]);
      stop();
      expect([...new Set(reads.mock.calls.flat())]).toEqual(["consul", "service-3"]);
    } finally {
      consul.close();
      await running.stop();
    }
  },
  60_000,
);
