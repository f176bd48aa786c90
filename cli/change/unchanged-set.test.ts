// Tests `meshctl apply` of a large set that the server already stores.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { ServerClient } from "#cli/client/server-client.ts";
import { from, getting, RECORDING_HELLO, recordOf } from "#test/support/replay/records.ts";
import { app, input, openRepository } from "#test/support/server/resource-repository.ts";
import { LARGE_SET } from "./unchanged-set.ts";

const limit = (requests: number) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "RateLimit",
  metadata: { name: "hello", namespace: "default" },
  spec: { limits: [{ name: "all", requests }] },
});
const entry = (i: number) => ({
  apiVersion: "networking.istio.io/v1",
  kind: "WorkloadEntry",
  metadata: { name: `entry-${i}`, namespace: "default" },
  spec: { address: `192.0.2.${i + 1}` },
});
const SET = [
  app("hello"),
  app("shop"),
  limit(100),
  ...Array.from({ length: LARGE_SET }, (_, i) => entry(i)),
];
const requests = spyOn(ServerClient.prototype, "request");

let repo: Awaited<ReturnType<typeof openRepository>>;
beforeAll(async () => {
  repo = await openRepository();
  await repo.mesh.joinAs("hello", "10.0.0.2", RECORDING_HELLO, "hello");
  await repo.mesh.apply(SET);
  repo.mesh.callRecords.set("hello", recordOf(getting(from("shop"), "/")));
});
afterAll(() => {
  requests.mockRestore();
  return repo.close();
});

test("an unchanged set is sent once, and the output is that of its commit", async () => {
  requests.mockClear();
  const { exitCode, out } = await repo.admin("apply -f - -o json", input(...SET));
  expect(requests.mock.calls.filter(([, , body]) => body?.includes("RateLimit"))).toHaveLength(1);
  const committed = await repo.mesh.request("POST", "/v1/apply", { documents: SET });
  expect([exitCode, JSON.parse(out)]).toEqual([0, committed.body]);
});

test("a reader cannot apply an unchanged set", async () => {
  const reader = await repo.logInReader();
  const { exitCode, err } = await reader("apply -f -", input(...SET));
  expect([exitCode, err]).toEqual([1, expect.stringContaining("is read-only")]);
});

test("a large set with one changed resource is committed", async () => {
  await repo.mesh.apply([limit(5)]);
  const { out } = await repo.admin("apply -f - --now", input(...SET));
  expect(out).toMatch(/RateLimit +default +hello +configured/);
});

test("an urgent apply of the unchanged set undoes a staged change of one of its resources", async () => {
  await repo.mesh.request("POST", "/v1/apply", { documents: [limit(20)] });
  const { out } = await repo.admin("apply -f - --now", input(...SET));
  expect(out).toMatch(/RateLimit +default +hello +unchanged/);
  expect((await repo.admin("rollout stage status")).out).toMatch(/rolled.back/);
});
