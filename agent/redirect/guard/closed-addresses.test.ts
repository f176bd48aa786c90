// Tests which containers' own addresses the guard closes. test/e2e/hosts/containers.test.ts calls them.
import { expect, test } from "bun:test";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { closedAddresses } from "./closed-addresses.ts";

const workload = (name: string, mtls: string, more: object = {}) =>
  ({
    namespace: "default",
    name,
    selector: { is: "container", container: name },
    ports: [{ mtls }],
    authorization: { allow: [], deny: [] },
    ...more,
  }) as unknown as LocalWorkload;

test("only the containers of workloads with ports and something to enforce are closed", () => {
  const workloads = [
    workload("strict", "strict"),
    workload("open", "permissive"),
    workload("client", "strict", { ports: [] }),
    workload("listed", "permissive", { authorization: { allow: [{}], deny: [] } }),
    workload("task", "strict", { selector: { is: "cgroups", cgroups: [] }, task: {} }),
    workload("net", "strict", { selector: { is: "network", network: "10.1.0.0/24" } }),
  ];
  const names = ["strict", "open", "client", "listed", "default/task", "unselected"];
  const containers = names.map((name, i) => [name, `10.0.0.${i}`] as const);
  expect(closedAddresses(workloads, containers, []).closed).toEqual([
    "10.0.0.0",
    "10.0.0.3",
    "10.0.0.4",
    "10.1.0.0/24",
  ]);
});

test("a container that is selected by name puts its runtime's unreported addresses in doubt", () => {
  const bridges = ["docker0", "lxcbr0"].map((name, i) => ({ name, networks: [`10.${i}.0.1/24`] }));
  const addressesWith = (mtls: string) =>
    closedAddresses([workload("web", mtls)], [["other", "10.0.0.2"]], bridges);
  expect(addressesWith("strict")).toEqual({
    closed: [],
    doubtful: ["10.0.0.1/24"],
    open: ["10.0.0.2"],
  });
  expect(addressesWith("permissive")).toEqual({ closed: [], doubtful: [], open: [] });
});
