// Tests policies that a newer server stored, with fields that this version does not know. They fail
// closed: requests that they might cover are denied, other requests pass, and `meshctl status`
// reports them.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { chownSync, readdirSync } from "node:fs";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { SqliteStore } from "#registry/store/sqlite.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("policies of a newer server");
let mesh: Mesh;

const policy = (name: string, spec: unknown): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name, namespace: "default" },
  spec,
});
const at = (path: string) => [{ operation: { paths: [path] } }];

/** Writes to the store directly, as a newer server would. */
async function store(documents: readonly ResourceDocument[]): Promise<void> {
  await mesh.kill("server");
  const opened = new SqliteStore({ path: `${mesh.stateOf("server")}/store.sqlite`, epoch: 1 });
  const { version } = await opened.state();
  const committed = await opened.commit({
    expectVersion: version,
    put: documents,
    remove: [],
    putHosts: [],
    removeHosts: [],
    putDiscovered: [],
    removeDiscovered: [],
    putAllocations: [],
    user: "a newer server",
    actions: ["apply"],
    atMs: 0,
  });
  expect(committed.ok).toBe(true);
  await opened.close();
  for (const name of readdirSync(mesh.stateOf("server")))
    chownSync(`${mesh.stateOf("server")}/${name}`, UID.server, UID.server);
  mesh.startServer();
}

const codeOf = async (path: string): Promise<string> => (await mesh.curl(`http://web${path}`)).code;

beforeAll(async () => {
  if (can) mesh = await Mesh.up();
});
afterAll(() => mesh?.down());

describe.skipIf(!can)("policies with unknown fields", () => {
  test("deny only the requests that they may cover, and appear in status", async () => {
    expect([await codeOf("/ext"), await codeOf("/claims"), await codeOf("/")]).toEqual([
      "200",
      "200",
      "200",
    ]);
    await store([
      policy("ext", { action: "CONFIRM", by: { name: "ann" }, rules: [{ to: at("/ext") }] }),
      policy("claims", {
        action: "DENY",
        rules: [
          { to: at("/claims"), when: [{ key: "request.future[group]", values: ["guests"] }] },
        ],
      }),
    ]);
    await eventually("the policies are enforced", async () => (await codeOf("/ext")) === "403");
    expect([await codeOf("/claims"), await codeOf("/")]).toEqual(["403", "200"]);
    const closed = [
      ["AuthorizationPolicy default/claims", ["spec.rules[0].when[0].key"]],
      ["AuthorizationPolicy default/ext", ["spec.action", "spec.by"]],
    ];
    const there = (await mesh.status("b"))?.failClosed ?? [];
    expect(there.map(({ document, unknown }) => [document, unknown])).toEqual(closed);
    const output = await mesh.meshctl("status");
    expect(output).toContain("AuthorizationPolicy default/ext (spec.action, spec.by)");
  });
});
