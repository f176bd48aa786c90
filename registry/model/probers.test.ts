// Tests the choice of the hosts that may probe for a HealthCheck.
import { expect, test } from "bun:test";
import { NETWORK } from "#agent/api/networks.ts";
import { specOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { WHOLE_HOST } from "#agent/api/session/drain.ts";
import { CANDIDATES_MAX, withProbers } from "./probers.ts";

const document = (kind: string, name: string, spec: object, metadata = {}): ResourceDocument => ({
  apiVersion: "ironmesh.dev/v1",
  kind,
  metadata: { name, namespace: "default", ...metadata },
  spec: { ...spec },
});
const check = (spec = {}, name = "out") =>
  document("HealthCheck", name, {
    serviceEntry: "out",
    probe: { tcpSocket: { port: 1 } },
    ...spec,
  });
const namesOf = (count: number): string[] => Array.from({ length: count }, (_, at) => `h${at}`);

/** Resolves the first document. Hosts whose number ends in 7 have the label `role: edge`. */
function resolve(documents: readonly ResourceDocument[], names = namesOf(500), drained = "") {
  const { state, warnings } = withProbers({
    resources: documents.map((one) => ({ document: one, revision: 1 })),
    hosts: names.map((name) => ({
      name,
      labels: { role: name.endsWith("7") ? "edge" : "app" },
      ...(name === drained && { drained: [WHOLE_HOST] }),
      serviceAccounts: [],
      addresses: [],
      areAddressesPinned: false,
      joinedAtMs: 0,
      memberSinceMs: 0,
    })),
  });
  const { hosts = [] } = specOf(state.resources[0]?.document as ResourceDocument, "HealthCheck");
  return { hosts, warnings };
}

test("the order of the hosts changes nothing, and a host that leaves or is drained is replaced alone", () => {
  const { hosts } = resolve([check()]);
  const [first, ...others] = hosts;
  expect(hosts).toHaveLength(CANDIDATES_MAX);
  expect(resolve([check()], namesOf(500).reverse()).hosts).toEqual(hosts);
  const without = resolve(
    [check()],
    namesOf(500).filter((name) => name !== first),
  ).hosts;
  expect(without.slice(0, -1)).toEqual(others);
  expect(resolve([check()], undefined, first).hosts).toEqual(without);
});

test("checks spread over the hosts", () => {
  const firsts = namesOf(20).map((name) => resolve([check({}, name)]).hosts[0]);
  expect(new Set(firsts).size).toBeGreaterThan(15);
});

test("`hosts` and `hostSelector` add up, and fewer than three get a warning", () => {
  const hostSelector = { matchLabels: { role: "edge" } };
  const both = resolve([check({ hosts: ["h1", "unknown"], hostSelector })], namesOf(20));
  expect([both.hosts.toSorted(), both.warnings]).toEqual([["h1", "h17", "h7"], []]);
  expect(resolve([check({ hostSelector })], namesOf(20)).warnings).toMatchObject([
    { path: "spec.hostSelector", reason: expect.stringContaining("matches 2 of the joined hosts") },
  ]);
});

test("by default, only hosts of the namespaces in `exportTo` probe", () => {
  const documents = [
    check(),
    document("ServiceEntry", "out", { exportTo: [".", "shop"] }),
    document("Workload", "a", { hosts: ["h1"] }),
    document("Workload", "b", { hosts: ["h2"] }, { namespace: "shop" }),
    document("Workload", "c", { hosts: ["h3"] }, { namespace: "other" }),
  ];
  expect(resolve(documents).hosts.toSorted()).toEqual(["h1", "h2"]);
});

test("each network has its own candidates", () => {
  const hosts = ["h1", "h2", "h3"];
  const site = document("Workload", "a", { hosts }, { labels: { [NETWORK]: "small" } });
  const all = resolve([check(), site]).hosts;
  expect(all).toEqual(expect.arrayContaining(hosts));
  expect(all).toHaveLength(CANDIDATES_MAX + 3);
});
