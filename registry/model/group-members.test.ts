// Tests how a WorkloadGroup becomes a Workload on the hosts that hold its service account.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";
import { readWorkload } from "#agent/api/resource.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import type { HostRecord, MeshState } from "#registry/store/store.ts";
import { withGroupMembers } from "./group-members.ts";

const GROUP = `
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: { name: vms }
spec:
  metadata: { labels: { app: web } }
  template:
    serviceAccount: web
    labels: { version: v1, app: other }
    ports: { http: 8080 }
    weight: 3
    locality: west/a
    network: far
PROBE---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: web }
spec:
  hosts: [web.example]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }, { number: 90, name: admin, protocol: HTTP }]
  workloadSelector: { labels: { app: web, version: v1, topology.istio.io/network: far } }
`;
const PROBE = "  probe: { tcpSocket: { port: 8080 } }\n";

const host = (name: string, account: string, ready: readonly string[] = []): HostRecord => ({
  name,
  serviceAccounts: [account],
  addresses: [`10.0.0.${name.charCodeAt(0) - 96}`],
  areAddressesPinned: false,
  joinedAtMs: 0,
  memberSinceMs: 0,
  ready,
});

function meshOf(yaml: string, ...hosts: readonly HostRecord[]) {
  const { resources, problems } = readResources(yaml, "test");
  expect(problems).toEqual([]);
  const stored = resources.map((document) => ({ document, revision: 1 }));
  const state = withGroupMembers({ resources: stored, hosts } as unknown as MeshState);
  const all = state.resources.map(({ document }) => document);
  const input = { resources: all, hosts, reservations: [], discovered: [], nowMs: 0 };
  const view = buildCatalog(input);
  if (!view.ok) throw new Error(JSON.stringify(view.error));
  return {
    workloads: all.filter(({ kind }) => kind === "Workload"),
    endpoints: view.value.endpoints.get("web.example") ?? [],
  };
}

test("each host with the group's account is an endpoint of services that select the group's labels", () => {
  const hosts = [host("b", "default/web"), host("a", "default/web"), host("c", "other/web")];
  const { workloads, endpoints } = meshOf(GROUP.replace("PROBE", ""), ...hosts);
  expect(workloads.map(readWorkload)).toMatchObject([
    { hosts: ["a", "b"], serviceAccount: "web", process: { others: true } },
  ]);
  const ports = [
    { port: 80, targetPort: 8080 },
    { port: 90, targetPort: 90 },
  ];
  const both = { workload: "vms", serviceAccount: "web", weight: 3, hasAgent: true, ports };
  expect(endpoints).toMatchObject([
    { ...both, address: "10.0.0.1", labels: { "topology.kubernetes.io/region": "west" } },
    { ...both, address: "10.0.0.2" },
  ]);
});

test("a Workload with the group's account or name takes precedence over the group", () => {
  const workload = (name: string, account: string): string => `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: ${name} }
spec: { hosts: [a], serviceAccount: ${account}, process: { user: x } }
`;
  const group = GROUP.replace("PROBE", "");
  const hosts = [host("a", "default/web"), host("b", "default/web")];
  const members = (more: string) =>
    meshOf(group + more, ...hosts).endpoints.map(({ address }) => address);
  expect(members(workload("own", "web"))).toEqual(["10.0.0.2"]);
  expect(members(workload("vms", "other"))).toEqual([]);
});

test("with a probe, only hosts whose app is ready are ready endpoints", () => {
  const hosts = [host("a", "default/web"), host("b", "default/web", ["default/vms"])];
  const { endpoints } = meshOf(GROUP.replace("PROBE", PROBE), ...hosts);
  expect(endpoints.filter(({ isUnready }) => !isUnready).map(({ address }) => address)).toEqual([
    "10.0.0.2",
  ]);
});

test("a host is in at most one group, and in none if a Workload covers all its other processes", () => {
  const group = (name: string): string => `---
apiVersion: networking.istio.io/v1
kind: WorkloadGroup
metadata: { name: ${name} }
spec: { template: { serviceAccount: ${name} } }
`;
  const both = { ...host("a", ""), serviceAccounts: ["default/x", "default/y"] };
  const namesOf = (yaml: string) =>
    meshOf(yaml, both).workloads.map(({ metadata }) => metadata.name);
  expect(namesOf(group("y") + group("x"))).toEqual(["x"]);
  const all = `---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: all }
spec: { hosts: [a], serviceAccount: z, process: { others: true } }
`;
  expect(namesOf(group("y") + group("x") + all)).toEqual(["all"]);
});

test("a member whose grant is withdrawn keeps the group's Workload, and an endpoint that is never ready", () => {
  const former = { ...host("a", "default/other"), withdrawnAtMs: { "default/web": 5_000 } };
  const { workloads, endpoints } = meshOf(GROUP.replace("PROBE", ""), former);
  expect(workloads.map(readWorkload)).toMatchObject([{ hosts: ["a"], serviceAccount: "web" }]);
  expect(endpoints).toMatchObject([{ host: "a", isUnready: true }]);
});
