// `meshctl explain --from A --to B` against a real server.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { ExplainResponse } from "#agent/api/messages/decision.ts";
import { meshctl as runMeshctl } from "#test/support/base/cli-terminal.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const directory = mkdtempSync(join(tmpdir(), "ironmesh-explain-"));
const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
const explain = (...words: string[]) => runMeshctl(["explain", ...words], { env });
let mesh: ReportingMesh;

const policy = (name: string, spec: object, namespace = "default") => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name, namespace },
  spec,
});

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const { url, caSha256, operatorTokenFile } = mesh.registry;
  const known = ["--ca-sha256", caSha256, "--token-file", operatorTokenFile];
  await runMeshctl(["auth", "login", url, ...known], { env });
  await mesh.declare("vm1", "web", "batch");
  await mesh.declare("vm2", "shop");
  await mesh.join("vm1", "10.0.0.1", "web", "batch");
  await mesh.join("vm2", "10.0.0.2", "shop");
  const readers = {
    selector: { matchLabels: { app: "shop" } },
    rules: [
      {
        from: [{ source: { principals: ["*/ns/default/sa/web"] } }],
        to: [{ operation: { methods: ["GET"] } }],
      },
    ],
  };
  await mesh.apply([policy("shop-readers", readers)]);
});
afterAll(async () => {
  await mesh.close();
  rmSync(directory, { recursive: true });
});

describe("explain of a denied request", () => {
  test("names the policy, rule, clause and the line that would allow it, and exits with 1", async () => {
    const { exitCode, out } = await explain("--from", "batch", "--to", "shop");
    expect(exitCode).toBe(1);
    expect(out.split("\n")).toEqual([
      "DENIED  spiffe://mesh.test/ns/default/sa/batch -> default/shop port 20002: GET / (shop)",
      "AuthorizationPolicy default/shop-readers does not allow it: no rule matches",
      "",
      "  PeerAuthentication (none: the default) PERMISSIVE: passes",
      "  AuthorizationPolicy default/shop-readers ALLOW: does not match",
      "    spec.rules[0].from[0].source.principals: the policy lists */ns/default/sa/web; the call has mesh.test/ns/default/sa/batch",
      "",
      "to admit it:",
      "  in AuthorizationPolicy default/shop-readers, at spec.rules[0].from[0].source.principals, add",
      "    - mesh.test/ns/default/sa/batch",
      "    this admits this client, to everything that spec.rules[0] allows",
    ]);
  });

  test("prints the same result as JSON", async () => {
    const words = ["--from", "web", "--to", "shop", "--method", "DELETE", "--path", "/a/1"];
    const { exitCode, out } = await explain(...words, "-o", "json");
    expect(exitCode).toBe(1);
    const response = JSON.parse(out) as ExplainResponse;
    expect(response.results[0]).toMatchObject({
      hosts: ["vm2"],
      explanation: {
        verdict: "denied",
        query: { request: { method: "DELETE", path: "/a/1", host: "shop" } },
        admit: [{ name: "default/shop-readers", path: "spec.rules[0].to[0].operation.methods" }],
      },
    });
  });

  test("prints DENIED in red when colour is enabled", async () => {
    const coloured = await runMeshctl(["explain", "--from", "batch", "--to", "shop"], {
      env,
      isColour: true,
    });
    expect(coloured.out).toContain("\x1b[31mDENIED\x1b[39m");
  });
});

test("explain of an allowed request exits with 0 and names the rule", async () => {
  for (const from of [
    "web",
    "default/web",
    "web.default.mesh",
    "spiffe://mesh.test/ns/default/sa/web",
    "mesh.test/ns/default/sa/web",
  ]) {
    const { exitCode, out } = await explain("--from", from, "--to", "shop.default");
    expect({ from, exitCode }).toEqual({ from, exitCode: 0 });
    expect(out).toContain("allows it: spec.rules[0] matches");
  }
});

test("--from HOST uses the host's identity, and --from plaintext uses none", async () => {
  const host = await explain("--from", "vm1", "--to", "shop");
  expect(host.out).toContain("the call has mesh.test/ns/ironmesh-system/sa/host.vm1");
  expect(host.out).toContain("every process there that no Workload selects");
  const plaintext = await explain("--from", "plaintext", "--to", "shop", "--address", "10.9.9.9");
  expect(plaintext.out).toContain("plaintext from 10.9.9.9");
  expect(plaintext.out).toContain("the call has no identity");
  expect(plaintext.out).toContain("        ipBlocks:\n          - 10.9.9.9");
});

test("an invalid explain query fails with a suggestion", async () => {
  const cases: [words: string[], message: string][] = [
    [["--from", "bacth", "--to", "shop"], "did you mean batch?"],
    [["--from", "web", "--to", "shpo"], "did you mean shop?"],
    [["--from", "web", "--to", "shop:80"], "--to shop --port 80"],
    [["--from", "web", "--to", "shop", "--port", "81"], "its ports: 80; choose one with --port"],
    [["--from", "web", "--to", "shop", "--tcp"], "port 20002 speaks HTTP"],
    [["--from", "web", "--to", "shop", "--sni", "shop"], "port 20002 is not a TLS port"],
    [["--from", "web", "--to", "shop", "--sni", "a/b"], '"a/b" is not a server name'],
    [["--from", "web", "--to", "shop", "--path", "a"], "400 target_invalid"],
    [["nonsense"], "x-ironmesh-decision or the agent's log"],
    [["000000-00000-1"], "no host of this mesh has made that decision"],
    [["000000-00000-1", "--from", "web"], "cannot be combined with --from or --to"],
    [["--from", "web"], "give a decision id, or both"],
    [
      ["--from", "web", "--to", "shop", "--port", "many"],
      "--port must be a whole number from 1 to 65535",
    ],
    [["--from", "web", "--to", "shop", "--header", "x"], "write NAME=VALUE"],
  ];
  for (const [words, message] of cases) {
    const ran = await explain(...words);
    expect({ words, ...ran }).toEqual({
      words,
      exitCode: 2,
      out: "",
      err: expect.stringContaining(message),
    });
  }
});

test("the explain API requires an operator and rejects unknown or invalid fields", async () => {
  const body = { from: "web", to: "shop" };
  const { registry } = mesh;
  expect((await apiRequest(registry, "POST", "/v1/explain", body)).status).toBe(401);
  expect((await apiRequest(registry, "POST", "/v1/explain", body, { operator: "x" })).status).toBe(
    401,
  );
  expect((await mesh.request("POST", "/v1/explain", { ...body, extra: 1 })).status).toBe(400);
  expect((await mesh.request("POST", "/v1/explain", { ...body, port: 0 })).status).toBe(400);
  expect((await mesh.request("POST", "/v1/explain", body)).status).toBe(200);
});

test("workloads of one service with the same policies are shown as one", async () => {
  const second = (name: string, uid: number) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name, namespace: "twin", labels: { app: "shop", version: name } },
    spec: {
      hosts: ["vm3"],
      serviceAccount: "shop",
      process: { uid },
      services: [{ name: "shop", ports: [{ port: 80, targetPort: 9000, protocol: "HTTP" }] }],
    },
  });
  await mesh.apply([second("a", 30_001), second("b", 30_002)]);
  const ambiguous = await explain("--from", "web", "--to", "shop");
  expect(ambiguous.err).toContain('"shop" may mean default/shop, twin/shop');
  const both = await explain("--from", "web", "--to", "twin/shop");
  expect(both.exitCode).toBe(0);
  expect(both.out.split("\n")[0]).toContain("-> twin/a, twin/b port 9000");
});

test("explain evaluates a TLS client by its SNI", async () => {
  const vault = {
    apiVersion: "ironmesh.dev/v1",
    kind: "Workload",
    metadata: { name: "vault", namespace: "default", labels: { app: "vault" } },
    spec: {
      hosts: ["vm3"],
      serviceAccount: "shop",
      process: { uid: 30_003 },
      services: [{ name: "vault", ports: [{ port: 443, targetPort: 9443, protocol: "TLS" }] }],
    },
  };
  const named = {
    selector: { matchLabels: { app: "vault" } },
    rules: [{ when: [{ key: "connection.sni", values: ["*.vault.test"] }] }],
  };
  await mesh.apply([vault, policy("vault-names", named)]);
  const args = ["--from", "web", "--to", "vault"];
  const allowed = await explain(...args, "--sni", "A.vault.test");
  expect([allowed.exitCode, allowed.out.split("\n")[0]]).toEqual([
    0,
    "ALLOWED  spiffe://mesh.test/ns/default/sa/web -> default/vault port 9443: TLS for a.vault.test",
  ]);
  const denied = await explain(...args);
  expect(denied.exitCode).toBe(1);
  expect(denied.out).toContain(
    "when[0].values of connection.sni: the policy lists *.vault.test; the call has no server name",
  );
});
