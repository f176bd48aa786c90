// Tests which workloads a stage watches beside the changed traffic.
import { expect, test } from "bun:test";
import type { PredictedEffect } from "#agent/api/operator/prediction.ts";
import { MeshIndex } from "#registry/model/mesh-index.ts";
import type { SummedEdge } from "#registry/traffic/edge-record.ts";
import { findCallers } from "./recent-traffic.ts";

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
