import { expect, test } from "bun:test";
import type { MeshProblem } from "#agent/api/operator/mesh-problem.ts";
import type { Role } from "#agent/api/operator/roles.ts";
import { LinkedServers } from "#test/support/server/linked-servers.ts";
import { identityOf, RecordedMesh } from "#test/support/server/recorded-mesh.ts";
import { withPaths } from "./recorded-paths.ts";
import type { Recording } from "./recordings.ts";

const end = (namespace: string, workload: string) => ({
  namespace,
  workload,
  identity: identityOf(`${namespace}/${workload}`),
});
const facts = {
  reporter: "destination",
  source: end("shop", "cart"),
  destination: end("bank", "pay"),
  service: "pay.bank.mesh",
};
const edge = { id: "edge", source: "cart", destination: "pay" };
const PROBLEM = { code: "traffic_path_failing", edge, sinceMs: 5 } as MeshProblem;
const mesh = await RecordedMesh.start();

async function pathFor(roles: Role[], paths: string[], atMs = 9): Promise<string | undefined> {
  const calls = paths.map((path) => ({ method: "GET", path, status: 500, flags: "-", atMs }));
  const recording = { id: "1", edge, witnesses: [{ facts, calls }] } as unknown as Recording;
  const [problem] = await withPaths(
    [PROBLEM],
    { roles, latest: mesh.latest, mesh: mesh.mesh.settings },
    { recordings: { all: [recording], isFull: false }, others: new LinkedServers().othersOf("a") },
  );
  return problem?.path;
}

test.each<[Role, string | undefined]>([
  ["admin", "GET /bills/*"],
  ["tap:bank", "GET /bills/*"],
  ["tap:shop", undefined],
  ["write:bank", undefined],
  ["read", undefined],
])("the role %s sees the path %p", async (role, path) => {
  expect(await pathFor([role], ["/bills/1", "/bills/2", "/other"])).toBe(path);
});

test("a path needs most of the failures since the problem began", async () => {
  expect(await pathFor(["admin"], ["/bills/1", "/other"])).toBeUndefined();
  expect(await pathFor(["admin"], ["/bills/1"], 1)).toBeUndefined();
});
