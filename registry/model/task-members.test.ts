// Tests how a TaskWorkload turns a scheduler's tasks into Workloads with identities.
import { expect, test } from "bun:test";
import type { DiscoveredTask } from "#agent/api/operator/discovered.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import { readWorkload } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { UNKNOWN } from "#agent/api/session/edges.ts";
import {
  LOCATIONS_ANNOTATION,
  readTaskLocations,
  TASK_LABEL,
} from "#agent/contracts/hosts/task-mark.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { dryCompileHost } from "#registry/changes/compile-hosts.ts";
import type { MeshState } from "#registry/store/store.ts";
import { refusalOf } from "#registry/traffic/edge-admission.ts";
import { sample } from "#test/support/server/reporting-mesh.ts";
import { findExportedServices } from "./exported-services.ts";
import { HostCapabilities } from "./host-capabilities.ts";
import { MeshIndex } from "./mesh-index.ts";
import { withTaskMembers } from "./task-members.ts";
import { withHostProblems } from "./task-report.ts";
import { UnitBuilder } from "./units.ts";

const ours = (kind: string, name: string, spec: object): ResourceDocument => ({
  apiVersion: "ironmesh.dev/v1",
  kind,
  spec,
  metadata: { name, namespace: "default", labels: { app: name } },
});
const rule = (name = "api", more: object = {}) =>
  ours("TaskWorkload", name, {
    source: "mesos",
    mesos: { principal: "marathon", name: "api" },
    serviceAccount: "api",
    services: [{ name, ports: [{ port: 80, protocol: "HTTP", taskPort: "http" }] }],
    ...more,
  });
const task = (n: number, more: Partial<DiscoveredTask> = {}): DiscoveredTask => ({
  source: "mesos",
  id: `f/${n}`,
  node: "a",
  address: "10.0.0.1",
  isReady: true,
  facts: { principal: "marathon", name: "api" },
  labels: {},
  cgroups: [`mesos/c${n}`],
  ports: [{ name: "http", port: 31_000 + n }],
  ...more,
});
const host = (name: string, address: string, ...serviceAccounts: string[]) => ({
  name,
  serviceAccounts,
  addresses: [address],
  areAddressesPinned: false,
  joinedAtMs: 0,
  memberSinceMs: 0,
});
const HOSTS = [host("vm1", "10.0.0.1", "default/api"), host("vm2", "10.0.0.2")];

/** Also checks that every host's agent compiles the result: an error would freeze the whole source. */
function meshOf(
  documents: readonly ResourceDocument[],
  tasks: readonly DiscoveredTask[],
  hosts: MeshState["hosts"] = HOSTS,
) {
  const stored: MeshState = {
    epoch: 1,
    version: 1,
    hosts,
    allocations: [],
    discovered: [],
    secrets: [],
    tasks,
    resources: documents.map((document) => ({ document, revision: 1 })),
  };
  const { state, unready, report } = withTaskMembers(stored);
  const resources = state.resources.map(({ document }) => document);
  const view = buildCatalog({
    ...state,
    resources,
    reservations: [],
    unready,
    nowMs: 0,
  });
  if (!view.ok) throw new Error(JSON.stringify(view.error));
  const mesh = {
    trustDomain: "t",
    rootNamespace: "istio-system",
    outboundPolicy: "allow_any",
  } as const;
  const publication = new UnitBuilder(new HostCapabilities()).publish(state, view.value, mesh);
  const { problems } = dryCompileHost({ state, catalog: view.value, publication, mesh }, "vm1");
  expect(problems.filter(({ severity }) => severity === "error")).toEqual([]);
  return {
    exported: findExportedServices(publication.facts),
    sent: publication.documentsFor("vm1"),
    endpoints: view.value.endpoints.get("api.default.mesh"),
    reasons: report.problems.map(({ reason }) => reason),
    unprotected: report.unprotected,
    report,
  };
}

test("each selected task is a Workload on its host, and an endpoint with the task's readiness", () => {
  const starting = { isReady: false, cgroups: [] };
  const docker = { cgroups: [], container: "mesos-c4" };
  const { sent, endpoints, reasons } = meshOf(
    [rule()],
    [task(1), task(2, starting), task(3, starting), task(4, docker)],
  );
  expect(sent.map((one) => readWorkload(one).process)).toEqual([
    ...[{ cgroups: ["mesos/c1"] }, { cgroups: [] }, { cgroups: [] }, { container: "mesos-c4" }],
  ]);
  expect(endpoints?.map(({ isUnready = false }) => isUnready)).toEqual([false, false, true, true]);
  expect(endpoints).toMatchObject(
    [31_001, 31_004, 31_002, 31_003].map((targetPort) => ({
      host: "vm1",
      serviceAccount: "api",
      hasAgent: true,
      ports: [{ port: 80, targetPort }],
    })),
  );
  expect(reasons).toEqual([]);
});

test("without tasks the service stays declared", () => {
  expect(meshOf([rule()], [])).toMatchObject({
    sent: [],
    endpoints: [],
    reasons: ["selects no task at present"],
    unprotected: 0,
  });
});

test("a task gets no identity from its own name or labels, or from another source", () => {
  const claims = { labels: { principal: "marathon" }, facts: { principal: "spark", name: "api" } };
  expect(meshOf([rule()], [task(1, claims), task(2, { source: "staging" })]).sent).toEqual([]);
  const byName = checkResource(rule("api", { mesos: { name: "api" } }));
  expect(byName.problems[0]?.reason).toContain("principal or frameworkId");
});

test("a task on a host without the grant, or without an agent, is not an endpoint", () => {
  const { endpoints, reasons } = meshOf(
    [rule()],
    [task(1, { address: "10.0.0.2" }), task(2, { address: "10.0.0.3" })],
  );
  expect(endpoints).toEqual([]);
  expect(reasons).toEqual([
    "task f/1 has no identity: host vm2 is not granted default/api: run `meshctl host grant add vm2 default/api`",
    "task f/2 has no identity: no joined host has the address 10.0.0.3",
  ]);
});

test("a task keeps an unready endpoint after its host has lost the grant, so members send no plaintext", () => {
  const revoked = { ...host("vm1", "10.0.0.1"), withdrawnAtMs: { "default/api": 1 } };
  expect(meshOf([rule()], [task(1)], [revoked]).endpoints).toMatchObject([
    { host: "vm1", isUnready: true, ports: [{ targetPort: 31_001 }] },
  ]);
});

test("policies see only the task labels that copyLabels allows", () => {
  const labels = { version: "v2", app: "admin", debug: "yes" };
  const { sent } = meshOf([rule("api", { copyLabels: ["version", "app"] })], [task(1, { labels })]);
  expect(sent[0]?.metadata.labels).toEqual({ app: "api", version: "v2", [TASK_LABEL]: "api" });
});

test("a task cannot direct its clients to another workload's port", () => {
  const db = ours("Workload", "db", {
    hosts: ["vm1"],
    serviceAccount: "db",
    process: { user: "db" },
    services: [{ name: "db", ports: [{ port: 5432, targetPort: 31_001 }] }],
  });
  const { endpoints, reasons } = meshOf([rule(), db], [task(1)]);
  expect(endpoints).toEqual([]);
  expect(reasons).toEqual([
    "task f/1 has no identity: port 31001 of host vm1 belongs to Workload default/db",
  ]);
});

test("tasks that share a container share an identity, and never have two", () => {
  const other = rule("other", { mesos: { principal: "marathon", name: "other" } });
  const shared = { cgroups: ["mesos/c1"] };
  const facts = { principal: "marathon", name: "other" };
  const { endpoints, reasons } = meshOf(
    [other, rule()],
    [task(1), task(2, shared), task(3, { ...shared, facts })],
  );
  expect(endpoints).toHaveLength(2);
  expect(reasons).toEqual([
    "task f/3 has no identity: its container belongs to TaskWorkload default/api",
  ]);
});

test("a host accepts 512 workloads; further tasks are an error and break nothing", () => {
  const { sent, reasons } = meshOf(
    [rule()],
    Array.from({ length: 513 }, (_, i) => task(i)),
  );
  expect(sent).toHaveLength(512);
  expect(reasons).toEqual(["task f/512 has no identity: host vm1 has 512 workloads already"]);
});

test("each unprotected task counts once, also beyond the listed errors", () => {
  const { unprotected, reasons } = meshOf(
    [rule()],
    [
      task(1),
      task(2, { ports: [], problem: "its executor is hidden" }),
      task(3, { ports: [{ name: "http", port: 15_008 }] }),
      ...Array.from({ length: 20 }, (_, i) => task(10 + i, { address: "10.0.0.2" })),
    ],
  );
  expect([unprotected, reasons.at(-1)]).toEqual([22, "has 13 more errors"]);
});

test("a port that no service declares is one warning for all tasks", () => {
  const tasks = [1, 2].map((n) =>
    task(n, { ports: [...task(n).ports, { name: "jmx", port: 2_000 + n }] }),
  );
  expect(meshOf([rule()], tasks)).toMatchObject({
    unprotected: 0,
    reasons: ["the tasks' port jmx is closed: add it to `services`"],
  });
});

test("a pending task does not take the static port of its predecessor", () => {
  const { sent, reasons } = meshOf(
    [rule()],
    [task(1, { isPending: true, ports: task(2).ports }), task(2)],
  );
  expect(sent.map(readWorkload)).toMatchObject([{ process: { cgroups: ["mesos/c2"] } }]);
  expect(reasons).toEqual([]);
});

test("a selector takes one absolute Marathon id", () => {
  const reasonOf = (more: object) =>
    checkResource(rule("api", { mesos: { principal: "marathon", ...more } })).problems[0]?.reason;
  expect(reasonOf({ pod: "api.shop" })).toContain("absolute Marathon id");
  expect(reasonOf({ pod: "/api", name: "api" })).toContain("at most one");
});

test("a host's findings count once, and only for its own started tasks", () => {
  const { sent, report } = meshOf([rule()], [task(1), task(2, { isPending: true })]);
  const taskProblems = [...sent, ...sent].map(({ metadata }) => ({
    workload: `default/${metadata.name}`,
    reason: "no cgroup",
  }));
  expect(withHostProblems(report, [{ name: "vm2", taskProblems }])).toEqual(report);
  expect(withHostProblems(report, [{ name: "vm1", taskProblems }])).toMatchObject({
    unprotected: 1,
    problems: [{ severity: "error", reason: "task f/1 is not protected on host vm1: no cgroup" }],
  });
});

const DB = rule("db", { mesos: { principal: "marathon", name: "db" } });
const dbTask = task(900, { facts: { principal: "marathon", name: "db" } });
const dbOn = (sent: readonly ResourceDocument[]) =>
  sent.filter(({ metadata }) => metadata.labels?.["app"] === "db").map(readWorkload);

test("a task's ports keep their policies when another executor claims its container", () => {
  const { sent } = meshOf([rule(), DB], [task(1, { cgroups: dbTask.cgroups }), dbTask]);
  expect(dbOn(sent)).toMatchObject([
    { process: { cgroups: [] }, services: [{ ports: [{ targetPort: 31_900 }] }] },
  ]);
});

test("the tasks of an older TaskWorkload cannot push those of another off a host", () => {
  const flood = Array.from({ length: 600 }, (_, i) => task(i));
  const { sent } = meshOf([rule(), DB], [...flood, dbTask]);
  expect([sent.length, dbOn(sent).length]).toEqual([512, 1]);
});

test("an agent accepts a version that replaces most of its tasks at once", () => {
  const allocator = new PortAllocator();
  for (const first of [0, 250, 1_000, 1_050]) {
    const tasks = Array.from({ length: 500 }, (_, i) => task(first + i));
    const ports = allocator.draft();
    const { snapshot } = compile({
      epoch: 1,
      version: 1,
      services: [],
      endpoints: new Map(),
      ports,
      mesh: { trustDomain: "t", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
      host: { name: "vm1", addresses: ["10.0.0.1"] },
      resources: meshOf([rule()], tasks).sent,
      slots: new SlotAllocator(0, 10_000).draft(),
    });
    expect(new Set(snapshot.workloads.map((one) => one.outboundPort)).size).toBe(500);
    allocator.adopt(ports.change());
  }
});

test("agents read a task's additional cgroups and containers, but never another Workload's or invalid ones", () => {
  const moreLocations = { cgroups: ["nomad/a.t"], containers: ["t-a"], networkNamespace: "a" };
  const { metadata } = meshOf([rule()], [task(1, { moreSelectors: moreLocations })])
    .sent[0] as ResourceDocument;
  const marked = { ...metadata, labels: metadata.labels ?? {} };
  expect(readTaskLocations(marked)).toEqual(moreLocations);
  expect(readTaskLocations({ ...marked, name: "api-v2" })).toBeUndefined();
  const hostile = {
    cgroups: ["../x", 1],
    containers: "t-a",
    networkNamespace: "../../proc/1/ns/net",
  };
  for (const text of [JSON.stringify(hostile), "null", "{"])
    expect(readTaskLocations({ ...marked, annotations: { [LOCATIONS_ANNOTATION]: text } })).toEqual(
      {
        cgroups: [],
        containers: [],
      },
    );
});

test("only a host that runs one of its tasks may report traffic under a TaskWorkload's name", () => {
  const hosts = [host("vm1", "10.0.0.1", "default/api"), host("vm2", "10.0.0.2", "default/api")];
  const { state } = withTaskMembers({
    epoch: 1,
    version: 1,
    hosts,
    allocations: [],
    discovered: [],
    secrets: [],
    tasks: [task(1)],
    resources: [{ document: rule(), revision: 1 }],
  });
  const facts = new MeshIndex(state, { services: [], endpoints: new Map() }, "mesh.test");
  const unknown = { workload: UNKNOWN, namespace: UNKNOWN, identity: UNKNOWN };
  const reported = { ...sample("api", "api"), service: UNKNOWN, destination: unknown };
  expect(hosts.map(({ name }) => refusalOf(reported, name, facts))).toEqual([
    undefined,
    "not_its_workload",
  ]);
});

test("an exported service has its tasks' ports, and stays exported without tasks", () => {
  const exporting = rule("api", {
    services: [{ name: "api", export: true, ports: [{ port: 80 }] }],
  });
  expect(meshOf([exporting], [task(1)]).exported).toMatchObject([
    { endpoints: [{ ports: [{ port: 80, targetPort: 31_001 }] }] },
  ]);
  expect(meshOf([exporting], []).exported).toMatchObject([
    { ports: [{ port: 80 }], endpoints: [] },
  ]);
});
