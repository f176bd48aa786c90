// Tests `status silence` against a real server, on which an agent reports an error.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { OperatorResponse } from "#agent/api/operator/operator-api.ts";
import { SILENCES_MAX } from "#registry/diagnose/silence-routes.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const PLACE = "Gateway default/edge on host vm1";
let mesh: ReportingMesh;
const meshctl = (...words: string[]) =>
  runMeshctl(words, { env: { IRONMESH_CONFIG: join(mesh.stateDir, "contexts.json") } });
const silence = (...words: string[]) => meshctl("status", "silence", ...words);
const listed = async () => JSON.parse((await silence("list", "-o", "json")).out);

async function isAlerting(): Promise<boolean> {
  const metrics = await fetch(`https://127.0.0.1:${mesh.registry.port}/metrics`, {
    headers: { authorization: `Bearer ${mesh.operatorToken}` },
    tls: { rejectUnauthorized: false },
  });
  const hasSeries = (await metrics.text()).includes(PLACE);
  expect((await meshctl("status")).exitCode).toBe(Number(hasSeries));
  return hasSeries;
}

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
  await mesh.join("vm1", "10.0.0.1");
  const warning = { code: "broken", unavailable: "Gateway default/edge", message: "m", hint: "h" };
  mesh.agent("vm1").socket.send(JSON.stringify({ type: "warnings", warnings: [warning] }));
  await mesh.flush("vm1");
});
afterAll(() => mesh.close());

test("a silence mutes a problem of its place and code until it ends or expires, and is audited", async () => {
  const other = await silence(
    "add",
    PLACE,
    "--code",
    "other",
    "--comment",
    "c",
    "--duration",
    "1s",
  );
  expect(other.err).toContain("matches no current problem");
  expect(await isAlerting()).toBe(true);
  expect((await silence("add", PLACE, "--duration", "10m", "--comment", "new key")).err).toBe("");
  expect(await isAlerting()).toBe(false);
  expect((await meshctl("status")).err).toMatch(/^silenced: Gateway .* for another \d+m: new key$/);
  mesh.pass(600_000);
  expect([await isAlerting(), await listed()]).toEqual([true, []]);
  await silence("add", PLACE, "--code", "broken", "--comment", "again");
  expect(await isAlerting()).toBe(false);
  await silence("expire", PLACE);
  expect(await isAlerting()).toBe(true);
  expect((await silence("expire", PLACE)).err).toContain("there is no silence at");
  const { out } = await meshctl("auth", "audit");
  expect(out).toMatch(/expire the silence of broken at .*silence all problems at .*: new key/s);
});

test("a writer silences only its namespace, within a limit, and silences outlast a restart", async () => {
  const writer = { name: "writer", roles: ["write:shop"] };
  const { token } = (await mesh.request<OperatorResponse>("POST", "/v1/operators", writer)).body;
  const send = async (method: string, query: string, body?: object) =>
    (await apiRequest(mesh.registry, method, `/v1/silences${query}`, body, { operator: token }))
      .status;
  const add = (place: string, more = {}) =>
    send("POST", "", { place, comment: "c", durationSeconds: 600, ...more });
  for (const place of ["bank/pay", "host vm1", "shop/edge on host vm1", "Gateway shop/edge"])
    expect(await add(place)).toBe(403);
  for (const more of [{ comment: "a\nb" }, { durationSeconds: 31 * 86_400 }, { endsAtMs: 1 }])
    expect(await add("shop/cart", more)).toBe(400);
  for (let i = 0; i < SILENCES_MAX; i++) expect(await add(`shop/${i}`)).toBe(200);
  expect([await add("shop/more"), await add("shop/0")]).toEqual([409, 200]);
  expect((await silence("add", "bank/pay", "--comment", "c")).exitCode).toBe(0);
  expect(await send("DELETE", "?place=bank/pay")).toBe(403);
  expect(await send("DELETE", "?place=shop/0")).toBe(200);
  await mesh.registry.close();
  mesh.jump(-600_000); // or its new certificate would not be valid yet
  await mesh.restart();
  expect(await send("DELETE", "?place=shop/1")).toBe(200);
}, 60_000);
