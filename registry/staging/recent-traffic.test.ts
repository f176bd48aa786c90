// Tests which workloads a stage watches beside the changed traffic, and the check of timeouts.
import { expect, test } from "bun:test";
import type { EdgeSample } from "#agent/api/messages/edge-report.ts";
import type { PredictedEffect } from "#agent/api/operator/prediction.ts";
import { LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import { EdgeRecord, MINUTE_MS, type SummedEdge } from "#registry/traffic/edge-record.ts";
import { findCallers, findSlowerCalls } from "./recent-traffic.ts";

const NAMES = ["db", "pooler", "api", "web", "blog", "cache"];
const resources = [...NAMES, "cron"].map((name) => ({
  document: {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace: "default" },
    spec: {
      hosts: [],
      serviceAccount: name,
      services: NAMES.includes(name) ? [{ name, ports: [{ port: 80 }] }] : [],
    },
  },
}));
const facts = new MeshIndex(
  { resources, hosts: [] } as never,
  { services: [], endpoints: new Map() },
  "mesh.test",
);
const identity = (name: string) => `spiffe://mesh.test/ns/default/sa/${name}`;
const records = [
  "pooler db",
  "cron db",
  "api pooler",
  "web api",
  "api web",
  "web cache",
  "blog cache",
]
  .map((edge) => edge.split(" "))
  .map(([client = "", service]) => ({
    facts: { source: { identity: identity(client) }, service: `${service}.default.mesh` },
  })) as unknown as SummedEdge[];

function callers(...effects: Partial<PredictedEffect>[]): string[] {
  const scope = { services: ["db.default.mesh"], clients: [], destinations: [], backed: [] };
  const change = { scope, checked: [], effects: effects as PredictedEffect[] };
  return findCallers(change, { records }, facts).map(({ name }) => name);
}

test("a stage watches each server that depends on a service, also through others or a cycle", () => {
  expect(callers()).toEqual(["pooler", "api", "web"]);
});

test("a stage does not watch the callers whose failure the operator has confirmed", () => {
  expect(callers({ kind: "refused", caller: identity("api") })).toEqual(["pooler"]);
  expect(callers({ kind: "moved", caller: identity("api") })).toHaveLength(3);
});

test.each([
  [
    1_000,
    "default/web",
    "3 of its clients' requests to that service took over 1 s in the last hour",
  ],
  [5_000, "default/web", undefined],
  [1_000, "default/blog", undefined],
])(
  "a timeout of %d ms for %s is compared with the slowest recent requests",
  (timeoutMs, workload, reason) => {
    const sample = {
      reporter: "source",
      protocol: "http",
      service: "api",
      source: { namespace: "default", workload: "web" },
      failedResponses: [],
      latencies: [
        [LATENCY_BOUNDS.indexOf(1_000), 900],
        [LATENCY_BOUNDS.indexOf(5_000), 3],
      ],
    } as unknown as EdgeSample;
    const record = new EdgeRecord("a", sample);
    record.add(sample, 0, 5_000);
    const edges = [{ reporter: "source", workload, service: "api", share: 1 }] as const;
    const settings = {
      title: "",
      evidence: "calls",
      edges,
      idleMs: 0,
      bounds: { timeoutMs },
    } as const;
    const window = { slotMs: MINUTE_MS, firstSlot: 0, endSlot: 60 };
    expect(findSlowerCalls(settings, { records: [record], window })).toBe(reason);
  },
);
