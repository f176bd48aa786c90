// Tests commits that wait in the server's queue behind the revocation of their author.
import { expect, test } from "bun:test";
import { Hono } from "hono";
import { SILENT_LOG } from "#agent/base/log.ts";
import { ok } from "#agent/base/result.ts";
import { createOperator, revokeOperator } from "#registry/auth/operator-access.ts";
import { hashOfSecret } from "#registry/ca/secrets.ts";
import type { Mesh } from "#registry/changes/mesh.ts";
import { type OperatorAuthDeps, onlyOperators } from "#registry/http/require-operator.ts";
import { runAsRequest } from "#registry/peers/request-context.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { PushedMesh } from "#test/support/server/pushed-mesh.ts";

test.each<[string, number, (mesh: Mesh) => Promise<unknown>]>([
  ["a removal by the revoked operator", 401, (mesh) => mesh.removeHost("vm1", "ann")],
  [
    "a change of access by that operator",
    401,
    (mesh) => mesh.changeAccess(() => ok({ user: "ann", atMs: 0, actions: ["a change"] })),
  ],
  ["a controller's commit", 200, (mesh) => mesh.removeHost("vm1", "server")],
])("behind a revocation, %s gets %d", async (_, status, commit) => {
  const store = new SqliteStore({ path: ":memory:", epoch: 1 });
  const server = new PushedMesh(store);
  const { mesh, clock } = server;
  await mesh.open();
  await server.join("vm1", [], "10.0.0.1");
  const by = { user: "root", atMs: clock.wallMs() };
  const ann = { name: "ann", ttlMs: 60_000, replaces: false, secretSha256: hashOfSecret("secret") };
  await mesh.changeAccess(createOperator(ann, by));
  const { version } = await store.state();
  const deps = { store, clock, log: SILENT_LOG, userSessions: { rolesOf: async () => [] } };
  const app = new Hono()
    .use(onlyOperators(deps as unknown as OperatorAuthDeps))
    .all("*", async (c) => {
      await Promise.all([mesh.changeAccess(revokeOperator("ann", by)), commit(mesh)]);
      return c.text("ok");
    });
  const headers = { authorization: "Bearer secret" };
  expect((await runAsRequest(() => app.request("/", { headers }))).status).toBe(status);
  expect((await store.state()).version - version).toBe(status === 200 ? 2 : 1);
});
