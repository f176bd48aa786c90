// Tests the quotas on the services, endpoints, tasks and virtual addresses of discovery sources.
import { expect, test } from "bun:test";
import type { DiscoveredService } from "#agent/api/operator/discovered.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { REUSE_AFTER_MS, type Reservation } from "#registry/catalog/virtual-addresses.ts";
import {
  ALL_SERVICES_MAX,
  changeOfPart,
  SOURCE_ENDPOINTS_MAX,
  SOURCE_HOST_NAMES_MAX,
  TASKS_MAX,
} from "./part-change.ts";

const EMPTY = { discovered: [], allocations: [], resources: [] };
const times = <T>(length: number, make: (i: number) => T): T[] =>
  Array.from({ length }, (_, i) => make(i));
const service = (name: string, count: number): DiscoveredService => ({
  name,
  protocol: "",
  endpoints: times(count, (i) => ({ address: "10.0.0.1", port: i + 1, weight: 1, labels: {} })),
});
const partOf = (...services: DiscoveredService[]) => ({ services, tasks: [], notes: [] });

test("a source with too many endpoints loses some of its largest services, and none of the small ones", () => {
  const part = partOf(...times(11, (i) => service(`large-${i}`, 2_000)), service("small", 3));
  const { change, notes } = changeOfPart("k8s", part, EMPTY, 0);
  expect(change.putDiscovered.flatMap((one) => one.endpoints)).toHaveLength(SOURCE_ENDPOINTS_MAX);
  expect(change.putDiscovered.at(-1)?.endpoints).toHaveLength(3);
  expect(notes).toHaveLength(11);
});

test("an owner of many small services takes no endpoints from another owner", () => {
  const flood = times(1_000, (i) => ({ ...service(`s${i}`, 21), owner: "evil" }));
  const part = partOf({ ...service("api", 500), owner: "shop" }, ...flood);
  const { putDiscovered } = changeOfPart("k8s", part, EMPTY, 0).change;
  expect(putDiscovered[0]?.endpoints.length).toBe(500);
  expect(putDiscovered.flatMap(({ endpoints }) => endpoints).length).toBe(SOURCE_ENDPOINTS_MAX);
});

test("a truncated service keeps its ready endpoints, such as its waypoint", () => {
  const endpoints = service("api", 2_000).endpoints.map((pod) => ({
    ...pod,
    isUnready: true as const,
  }));
  const shards = times(10, (shard) => ({ ...service("api", 0), shard, endpoints }));
  const part = partOf(service("api", 0), ...shards, { ...service("api", 2), shard: 10 });
  const kept = changeOfPart("k8s", part, EMPTY, 0).change.putDiscovered.flatMap(
    (row) => row.endpoints,
  );
  expect([kept.length, kept.filter(({ isUnready }) => !isUnready).length]).toEqual([
    SOURCE_ENDPOINTS_MAX,
    2,
  ]);
});

test("endpoints with host names have a lower limit, also in the registry's Consul", () => {
  const named = (name: string, count: number): DiscoveredService => ({
    name,
    protocol: "",
    endpoints: service(name, count).endpoints.map((endpoint) => ({
      ...endpoint,
      address: "db.example.",
      isHostName: true,
    })),
  });
  const part = partOf(named("large", SOURCE_HOST_NAMES_MAX), named("small", 3), service("ip", 5));
  const { change, notes } = changeOfPart("consul", part, EMPTY, 0);
  expect(change.putDiscovered.map(({ endpoints }) => endpoints.length)).toEqual([
    SOURCE_HOST_NAMES_MAX - 3,
    3,
    5,
  ]);
  expect(notes).toHaveLength(1);
});

test("sources share one service quota, which does not apply to the registry's Consul", () => {
  const discovered = times(ALL_SERVICES_MAX, (i) => ({
    ...service(`s${i}`, 0),
    source: `${i % 2}`,
  }));
  const added = (source: string) =>
    changeOfPart(source, partOf(service("new", 1)), { ...EMPTY, discovered }, 0).change
      .putDiscovered.length;
  expect([added("third"), added("consul")]).toEqual([0, 1]);
});

test("a flood of tasks does not push out a task that has an identity", () => {
  const task = (id: string, principal: string) => ({
    id,
    node: "n",
    address: "10.0.0.1",
    facts: { principal },
    labels: {},
    isReady: true,
    ports: [],
    cgroups: [],
  });
  const tasks = [...times(TASKS_MAX, (i) => task(`a/${i}`, "spark")), task("b/api", "marathon")];
  const document = {
    apiVersion: "ironmesh.dev/v1",
    kind: "TaskWorkload",
    metadata: { name: "api", namespace: "default" },
    spec: { source: "mesos", mesos: { principal: "marathon" }, serviceAccount: "api" },
  };
  const state = { ...EMPTY, resources: [{ document, revision: 1 }] };
  const { putTasks = [] } = changeOfPart("mesos", { ...partOf(), tasks }, state, 0).change;
  expect([putTasks.length, putTasks.some(({ id }) => id === "b/api")]).toEqual([TASKS_MAX, true]);
});

test("a source that churns its names exhausts only its own virtual addresses, for a day", () => {
  const reserved = new Map<string, Reservation>();
  const admit = (source: string, names: readonly string[], nowMs = 0): number => {
    const allocations = [...reserved.values()];
    const part = partOf(...names.map((name) => service(name, 0)));
    const { putDiscovered } = changeOfPart(source, part, { ...EMPTY, allocations }, nowMs).change;
    const mesh = { resources: [], hosts: [], reservations: allocations, nowMs };
    const view = buildCatalog({ ...mesh, discovered: putDiscovered });
    for (const one of view.ok ? view.value.reservationsChanged : []) reserved.set(one.service, one);
    return putDiscovered.length;
  };
  const rounds = times(10, (round) =>
    admit(
      "ci",
      times(2_000, (i) => `job-${round}-${i}`),
    ),
  );
  expect(rounds.slice(-3)).toEqual([2_000, 383, 0]);
  expect(
    admit(
      "k8s",
      times(100, (i) => `app-${i}`),
    ),
  ).toBe(100);
  // This name still has its address, so its return costs none.
  expect(admit("ci", ["job-0-0"])).toBe(1);
  expect(admit("ci", ["later"], REUSE_AFTER_MS)).toBe(1);
});
