// Tests mapping container addresses and names to workloads.
import { expect, test } from "bun:test";
import { ContainerNetworks } from "./container-networks.ts";

test("a container belongs to the workload with the narrowest matching network", () => {
  const networks = ["172.18.0.0/16", "172.18.7.0/24", "172.18.7.9", "fd18::/64", "0.0.0.0/0"];
  const known = new ContainerNetworks(
    networks.map((network) => ({ selector: { is: "network", network } })),
  );
  const addresses = ["172.18.1.1", "172.18.7.1", "172.18.7.9", "fd18::5", "10.0.0.1", "fd19::5"];
  expect(addresses.map((address) => known.workloadOf(address))).toEqual([0, 1, 2, 3, 4, undefined]);
  expect(known.hasNames).toBe(false);
});

test("a match by container name takes precedence over networks", () => {
  const known = new ContainerNetworks([
    { selector: { is: "network", network: "172.18.7.9" } },
    { selector: { is: "container", container: "jobs" } },
  ]);
  expect(known.hasNames).toBe(true);
  expect(known.workloadOf("172.18.7.9", ["pod", "jobs"])).toBe(1);
  expect(known.workloadOf("172.18.7.9", ["other"])).toBe(0);
  expect(known.workloadOf("172.18.7.8")).toBeUndefined();
});
