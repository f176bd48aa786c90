// Tests `stat` against a real server, after a change has sent 10 % of a service's requests to a slow version.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import type { EdgeView, GraphView } from "#agent/api/session/edges.ts";
import { slowLines } from "#cli/output/traffic-tables.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { type Showcase, slowCanary } from "#test/support/telemetry/showcase.ts";

let showcase: Showcase;
const meshctl = (...words: string[]) =>
  runMeshctl(words, { env: { IRONMESH_CONFIG: join(showcase.mesh.stateDir, "contexts.json") } });

beforeAll(async () => {
  showcase = await slowCanary();
  const { url, caSha256, operatorTokenFile } = showcase.mesh.registry;
  await meshctl("auth", "login", url, "--ca-sha256", caSha256, "--token-file", operatorTokenFile);
});
afterAll(() => showcase.close());

test("stat shows both versions", async () => {
  const { out } = await meshctl("stat");
  expect(out).toMatch(/^reviews +v1 +90\.0 % .* 14 ms .*\nreviews +v2 +10\.0 % .* 885 ms /m);
});

test("stat has a line for each slow edge", () => {
  const nodes = ["cart", "reviews"].map((name) => ({ id: name, name, namespace: "default" }));
  const edge = { source: "cart", destination: "reviews", problem: "responses are slow" };
  expect(slowLines({ nodes } as unknown as GraphView, [edge as EdgeView])).toEqual([
    "slow: cart → reviews: responses are slow",
  ]);
});

test("stat shows one service's endpoints and routes, and rejects an unknown service", async () => {
  const { out } = await meshctl("stat", "reviews");
  expect(out).toMatch(/^reviews +10\.0\.0\.1:8003 +shop-1 +v2 +10\.0 % .* 885 ms /m);
  expect(out).toMatch(/^reviews +default +100 % /m);
  const json = JSON.parse((await meshctl("stat", "reviews.default", "-o", "json")).out);
  expect([json.nodes.length, json.breakdown.length]).toEqual([1, 5]);
  expect((await meshctl("stat", "reviews", "-n", "other")).exitCode).toBe(1);
});
