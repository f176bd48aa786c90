// Tests mesh-wide rate limits with real agents of four threads and a server with the embedded store.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import type { QuotasResponse } from "#agent/api/operator/quotas.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const API_KEY = "secret-api-key";
const policy = (requests: number, vendor = "web") => `
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: quota }
spec:
  limits:
    - { name: monthly, scope: MESH, requests: ${requests}, per: 30d, by: { header: x-api-key }, timeout: 3s,
        responseHeaders: true, to: [{ operation: { paths: [/monthly] } }] }
    - { name: open, scope: MESH, requests: 1, per: 1h, failureMode: ALLOW, to: [{ operation: { paths: [/open] } }] }
    - { name: vendor, scope: MESH, requests: 2, per: 1h, timeout: 10s, outbound: { hosts: [${vendor}] },
        to: [{ operation: { paths: [/vendor] } }] }
`;
const can = await canRun("mesh-wide rate limits");
let mesh: Mesh;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await mesh.apply(policy(4));
});
afterAll(() => mesh?.down());

const get = (path: string, key = API_KEY) =>
  mesh.curl("-i", "-H", `x-api-key: ${key}`, `http://web.default.mesh${path}`);
async function codes(count: number, path: string): Promise<string> {
  const seen: string[] = [];
  while (seen.length < count) seen.push((await get(path)).code);
  return seen.join(" ");
}
const untilServed = () =>
  eventually(
    "a server grants tokens",
    async () => (await get("/monthly", "probe")).code !== "503",
    60_000,
  );
const explained = async (response: string): Promise<string> =>
  (await mesh.operate("explain", /x-ironmesh-decision: (\S+)/.exec(response)?.[1] ?? "")).stdout;

test.if(can)(
  "an outbound limit stops requests at the client's agent, and `explain` names it",
  async () => {
    expect(await codes(3, "/vendor")).toBe("200 200 429");
    expect(await mesh.metric("a", "ironmesh_rate_limited_total", "quota:vendor")).toBe(1);
    expect(await explained((await get("/vendor")).body)).toContain("default/quota:vendor");
  },
);

test.if(can)("`apply` warns about the calls that an outbound limit cannot see", async () => {
  const file = `${mesh.hosts.directory}/opaque.yaml`;
  writeFileSync(file, policy(4, "raw, slow.test"));
  const { stdout, stderr } = await mesh.operate("apply", "--dry-run", "-f", file);
  expect(stdout + stderr).toContain("cannot limit TLS, TCP or UDP calls to raw.default.mesh:9000");
  expect(stdout + stderr).toContain("no config server is reachable, requests get 503 after 3s");
  expect(stdout + stderr).not.toContain("which is not a service");
});

test.if(can)(
  "a monthly budget survives kill -9 of the server and an edit, and its key stays secret",
  async () => {
    await untilServed();
    expect((await get("/monthly")).body).toContain("x-ratelimit-remaining: 3");
    const http2 = ["--http2-prior-knowledge", "-i", "-H", `x-api-key: ${API_KEY}`];
    expect((await mesh.curl(...http2, "http://web.default.mesh/monthly")).body).toMatch(
      /^HTTP\/2 200.*x-ratelimit-remaining: 2/s,
    );
    await mesh.kill("server");
    expect(await codes(2, "/monthly")).toBe("503 503");
    expect(await codes(2, "/open")).toBe("200 200");
    mesh.startServer();
    await untilServed();
    await mesh.apply(policy(5));
    expect(await codes(4, "/monthly")).toBe("200 200 200 429");
    const consumer = sha256Hex(API_KEY).slice(0, 12);
    const { rows }: QuotasResponse = JSON.parse(
      await mesh.meshctl("policy", "quota", "--consumer", consumer, "-o", "json"),
    );
    expect(rows).toMatchObject([{ limit: "default/quota:monthly", used: 5, remaining: 0 }]);
    expect(await mesh.meshctl("policy", "quota")).toMatch(
      /quota:monthly +5\/30d +header=sha256:\w+ +5 +0 /,
    );
    const stored = (text: string) =>
      spawnSync("grep", ["-rq", text, mesh.stateOf("server")]).status === 0;
    expect([stored(consumer), stored(API_KEY)]).toEqual([true, false]);
    expect(await mesh.metric("b", "ironmesh_internal_errors_total")).toBe(0);
  },
);

test.if(can)("an agent that upgrades or stops returns its lease", async () => {
  await mesh.apply(policy(1_000).replace("name: monthly", "name: leased"));
  const used = async (): Promise<number | undefined> => {
    const { rows }: QuotasResponse = JSON.parse(
      await mesh.meshctl("policy", "quota", "leased", "-o", "json"),
    );
    return rows[0]?.used;
  };
  expect(await codes(2, "/monthly")).toBe("200 200");
  expect(await mesh.upgrade("b")).toMatchObject({ code: 0 });
  expect(await codes(2, "/monthly")).toBe("200 200");
  process.kill((await mesh.untilServing("b")).pid, "SIGTERM");
  await eventually("the agent stops", async () => (await mesh.status("b")) === undefined);
  // A new leader counts every lease that was not returned as used.
  await mesh.kill("server", "SIGTERM");
  mesh.startServer();
  expect(await eventually("the server leads", () => used().catch(() => undefined), 30_000)).toBe(4);
});
