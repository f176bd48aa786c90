// Tests operators' changes through a server whose replica lacks another server's last write.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { RowStore } from "#registry/store/row-store.ts";
import { StoreUnavailable } from "#registry/store/store.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
});
afterAll(() => mesh.close());

test.each([
  ["POST", "/v1/hosts/new/drain", 503, { isForced: true }],
  ["POST", "/v1/hosts/new/undrain", 503, { isForced: true }],
  ["POST", "/v1/hosts/new/grants", 503, { change: "add", serviceAccounts: ["default/a"] }],
  ["POST", "/v1/hosts/new/settings", 503, { labels: {}, isDryRun: false }],
  ["POST", "/v1/rollouts/default/new", 503, { action: "abort" }],
  ["DELETE", "/v1/host-addresses/10.0.0.9", 503, undefined],
  ["DELETE", "/v1/hosts/new", 503, undefined],
  ["GET", "/v1/hosts/new/drain", 404, undefined],
])("if the replica cannot catch up, %s %s responds with %d", async (method, path, status, body) => {
  expect((await mesh.request(method, path, body)).status).toBe(404);
  using catchUp = spyOn(RowStore.prototype, "confirmedPosition");
  catchUp.mockImplementation(() => Promise.reject(new StoreUnavailable("no leader", "wait")));
  expect((await mesh.request(method, path, body)).status).toBe(status);
});

test("an undrain ends a drain that the replica gets only by catching up", async () => {
  await mesh.join("a", "10.0.0.1");
  const post = (action: string) =>
    mesh.request("POST", `/v1/hosts/a/${action}`, { isForced: true });
  using catchUp = spyOn(RowStore.prototype, "confirmedPosition");
  catchUp.mockImplementationOnce(() => post("drain").then(() => ({ epoch: 0, version: 0 })));
  expect((await post("undrain")).body).toMatchObject({ isChanged: true, drained: [] });
});
