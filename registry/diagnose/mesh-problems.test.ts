import { describe, expect, test } from "bun:test";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { WorkloadFacts } from "#registry/model/mesh-index.ts";
import type { HostRecord } from "#registry/store/store.ts";
import type { DatedFinding, Incident } from "#registry/traffic/outages/incidents.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";
import { listProblems, PROBLEMS_MAX } from "./mesh-problems.ts";

const OUTAGE = { code: "new_code", unavailable: "Gateway default/edge", message: "m", hint: "h" };

test("an agent's warnings are problems of the mesh until the agent withdraws them", async () => {
  const mesh = await ReportingMesh.start();
  await mesh.join("vm1", "10.0.0.1");
  const report = async (...warnings: object[]) => {
    mesh.agent("vm1").socket.send(JSON.stringify({ type: "warnings", warnings }));
    await mesh.flush("vm1");
    return (await mesh.request<MeshStatus>("GET", "/v1/status")).body.problems;
  };
  const outage = { ...OUTAGE, message: "Gateway default/edge: no route" };
  const message = "cannot fetch https://ann:secret@example.com/keys";
  expect(await report({ code: "jwks_fetch_failed", message, hint: "h" }, outage)).toMatchObject([
    { severity: "error", place: "Gateway default/edge on host vm1", message: "no route" },
    { severity: "warning", place: "host vm1", message: expect.not.stringContaining("secret") },
  ]);
  const metrics = await fetch(`https://127.0.0.1:${mesh.registry.port}/metrics`, {
    headers: { authorization: `Bearer ${mesh.operatorToken}` },
    tls: { rejectUnauthorized: false },
  });
  expect(await metrics.text()).toMatch(/^ironmesh_server_problems\{.*edge on host vm1.*\} 1$/m);
  expect(await report()).toEqual([]);
  await expect(report(...Array(17).fill(OUTAGE))).rejects.toThrow("ended");
  await mesh.close();
});

const ABSENT: HostStatus = { name: "vm1", address: undefined, isConnected: false };

const problemsFor = (
  status: MemberReport["status"],
  record: Partial<HostRecord> = {},
  facts: Partial<MeshStatus> = {},
  gateways: WorkloadFacts[] = [],
  incidents: Incident[] = [],
) =>
  listProblems(
    { epoch: 0, version: 1, hosts: [ABSENT], ...facts },
    {
      nowMs: 60_000,
      incidents,
      silences: [],
      monitor: {
        hasCarriedTraffic: () => true,
        hostsOf: (node) => node.split(" "),
        isAbsent: () => true,
        isIncomplete: false,
        gateways,
      },
      members: [{ name: "vm1", status, sinceMs: 0 } as MemberReport],
      recordOf: () => record as HostRecord,
    },
  );
const list = (...inputs: Parameters<typeof problemsFor>) =>
  problemsFor(...inputs).map(({ severity, code }) => `${severity} ${code}`);

test("an absent host is an error, unless it still runs or its absence is expected", () => {
  expect(list("dead")).toEqual(["error host_down"]);
  expect(list("alive")).toEqual(["warning host_disconnected"]);
  expect(list("dead", { drained: ["*"] })).toEqual([]);
  expect(list("dead", { drained: ["default/web"] })).toEqual(["error host_down"]);
  expect(list("dead", { removeAfterMs: 60_000 })).toEqual([]);
  expect(list("unknown", {}, { missing: ["b"] })).toEqual(["warning server_missing"]);
});

test("an agent that lacks a Workload's field is an error, and one that fails closed a warning", () => {
  const listFor = (document: string) => {
    const host = { ...ABSENT, isConnected: true, failClosed: [{ document, unknown: ["spec.x"] }] };
    return list("alive", {}, { hosts: [host] });
  };
  expect(listFor("Workload shop/db")).toEqual(["error workload_unsupported"]);
  expect(listFor("AuthorizationPolicy shop/db")).toEqual(["warning fail_closed"]);
});

test("a gateway without a running host is an error, also in a scaling group", () => {
  const listFor = (status: MemberReport["status"], ...names: string[]) => {
    const hosts: ReadonlySet<string> = new Set(names);
    return list(status, { removeAfterMs: 60_000 }, {}, [{ hosts } as WorkloadFacts]);
  };
  expect(listFor("dead", "vm1")).toEqual(["error gateway_down"]);
  expect(listFor("dead")).toEqual(["error gateway_down"]);
  expect(listFor("dead", "vm1", "vm2")).toEqual([]);
  expect(listFor("alive", "vm1")).toEqual([]);
});

test("a lost host explains a service without other hosts, or one that fails at the same time", () => {
  const listFor = (node: string, sinceMs: number) => {
    const problem = { ...OUTAGE, severity: "error", place: node, sinceMs } as const;
    return list("dead", {}, {}, [], [{ node, problem, causes: [], findings: [] }]);
  };
  expect(listFor("vm1", 900_000)).toEqual(["error host_down"]);
  expect(listFor("vm1 vm2", 9_000)).toEqual(["error host_down"]);
  expect(listFor("vm1 vm2", 900_000)).toEqual(["error host_down", "error new_code"]);
  expect(listFor("vm2", 9_000)).toEqual(["error host_down", "error new_code"]);
});

const hostWith = (name: string, ...warnings: NonNullable<HostStatus["warnings"]>): HostStatus => ({
  ...ABSENT,
  name,
  isConnected: true,
  warnings,
});
const distinct = (host: number, count: number) =>
  Array.from({ length: count }, (_, i) => ({ ...OUTAGE, message: `${host} ${i}` }));

describe("an agent's error", () => {
  const hosts = [
    hostWith("vm1", { ...OUTAGE, sinceMs: 9_000 }),
    hostWith("vm2", { ...OUTAGE, sinceMs: 8_000 }),
  ];
  /** Each edge is a pair of nodes, which have the names of their hosts. */
  const listFor = (sinceMs: number, ...edges: [string, string][]) => {
    const causes = edges.map((ends) => {
      const [source, destination] = ends.map((id) => ({ id, name: id }));
      return { edge: { source, destination, protocol: "http" }, message: "fail" } as DatedFinding;
    });
    const problem = {
      ...OUTAGE,
      severity: "error",
      place: "traffic",
      sinceMs,
      change: "c",
    } as const;
    const incident = { node: undefined, problem, causes, findings: causes };
    return problemsFor("alive", {}, { hosts }, [], [incident]);
  };

  test("is one entry for all of its hosts, with the traffic that fails at the same time", () => {
    expect(listFor(5_000, ["clients", "vm1"], ["vm2", "db"])).toMatchObject([
      {
        place: "Gateway default/edge on host vm2",
        message: "m; also on vm1",
        sinceMs: 8_000,
        change: "c",
        affected: [{ place: "clients → vm1 (http)" }, { place: "vm2 → db (http)" }],
      },
    ]);
  });

  test("hides neither a later incident, nor one that other hosts have too", () => {
    expect(listFor(90_000, ["clients", "vm1"])).toHaveLength(2);
    expect(listFor(5_000, ["vm1", "db"], ["vm3", "db"])).toHaveLength(2);
  });

  test("does not begin in the future", () => {
    const hosts = [hostWith("vm1", { ...OUTAGE, sinceMs: Number.MAX_SAFE_INTEGER })];
    expect(problemsFor("alive", {}, { hosts })).toMatchObject([{ sinceMs: 60_000 }]);
  });
});

test("the errors of a few hosts do not displace those of another", () => {
  const noisy = [1, 2, 3].map((i) => hostWith(`vm${i}`, ...distinct(i, 16)));
  const hosts = [...noisy, hostWith("vm4", { ...OUTAGE, code: "last" })];
  expect(list("alive", {}, { hosts })).toContain("error last");
});

test("the warnings of many hosts do not displace other problems", () => {
  const noisy = Array.from({ length: 500 }, (_, i) => hostWith("vm2", ...distinct(i, 1)));
  const problems = list("dead", {}, { hosts: [...noisy, ABSENT] });
  expect(problems.length).toBeLessThanOrEqual(PROBLEMS_MAX);
  expect([problems[0], problems.at(-1)]).toEqual(["error host_down", "error list_truncated"]);
});

test("a blocked mesh port is placed at the host that the blocked paths share", () => {
  const cannotReach = (name: string, ...hosts: string[]) =>
    hostWith(name, {
      ...{ code: "peer_unreachable", message: "m", hint: "h" },
      peers: hosts.map((host) => ({ host, error: "ETIMEDOUT" })),
    });
  const messagesFor = (...hosts: HostStatus[]) =>
    problemsFor("alive", {}, { hosts }).map(({ place, message }) => `${place}: ${message}`);
  expect(messagesFor(cannotReach("a", "c"), cannotReach("b", "c", "gone"), hostWith("c"))).toEqual([
    "host c: its agent runs, but its mesh port, TCP 15008, is unreachable from a (ETIMEDOUT), b (ETIMEDOUT)",
  ]);
  expect(messagesFor(cannotReach("a", "b", "c"), hostWith("b"), hostWith("c"))).toEqual([
    "host a: it cannot reach the mesh port, TCP 15008, of b (ETIMEDOUT), c (ETIMEDOUT)",
  ]);
});
