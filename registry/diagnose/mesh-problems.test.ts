import { expect, test } from "bun:test";
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { MemberReport } from "#agent/api/session/gossip.ts";
import type { WorkloadFacts } from "#registry/model/mesh-index.ts";
import type { HostRecord } from "#registry/store/store.ts";
import type { Incident } from "#registry/traffic/incidents.ts";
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

const list = (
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
  ).map(({ severity, code }) => `${severity} ${code}`);

test("an absent host is an error, unless it still runs or its absence is expected", () => {
  expect(list("dead")).toEqual(["error host_down"]);
  expect(list("alive")).toEqual(["warning host_disconnected"]);
  expect(list("dead", { drained: ["*"] })).toEqual([]);
  expect(list("dead", { drained: ["default/web"] })).toEqual(["error host_down"]);
  expect(list("dead", { removeAfterMs: 60_000 })).toEqual([]);
  expect(list("unknown", {}, { missing: ["b"] })).toEqual(["warning server_missing"]);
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
    return list("dead", {}, {}, [], [{ node, problem, findings: [] }]);
  };
  expect(listFor("vm1", 900_000)).toEqual(["error host_down"]);
  expect(listFor("vm1 vm2", 9_000)).toEqual(["error host_down"]);
  expect(listFor("vm1 vm2", 900_000)).toEqual(["error host_down", "error new_code"]);
  expect(listFor("vm2", 9_000)).toEqual(["error host_down", "error new_code"]);
});

test("the errors of a few hosts do not displace those of another", () => {
  const host = { ...ABSENT, isConnected: true, warnings: Array(16).fill(OUTAGE) };
  const hosts = [host, host, host, { ...host, warnings: [{ ...OUTAGE, code: "last" }] }];
  expect(list("alive", {}, { hosts })).toContain("error last");
});

test("the warnings of many hosts do not displace other problems", () => {
  const noisy = Array(500).fill({ name: "vm2", isConnected: true, warnings: [OUTAGE] });
  const problems = list("dead", {}, { hosts: [...noisy, ABSENT] });
  expect(problems.length).toBeLessThanOrEqual(PROBLEMS_MAX);
  expect([problems[0], problems.at(-1)]).toEqual(["error host_down", "error list_truncated"]);
});
