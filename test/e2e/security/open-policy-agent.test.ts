// Tests CUSTOM policies with Open Policy Agent as the ext_authz provider, using typical rules
// (open-policy-agent.rego).

import { afterAll, beforeAll, expect, test } from "bun:test";
import type { ChildProcess } from "node:child_process";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { PEERS, UID } from "#test/e2e/support/ports.ts";
import { timed } from "#test/e2e/support/timed.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("Open Policy Agent");

/** Each provider has a policy for the paths below its name. */
const PROVIDERS = {
  text: "includeRequestBodyInCheck: { maxRequestBytes: 64, allowPartialMessage: true }",
  bytes: "includeRequestBodyInCheck: { maxRequestBytes: 64, packAsBytes: true }",
  open: "failOpen: true",
};
const provider = ([name, more]: readonly [string, string]): string => `
    - name: ${name}
      envoyExtAuthzGrpc: { service: opa.default.mesh, port: 9191, timeout: 2s, ${more} }`;
const policy = (name: string): string => `
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${name} }
spec:
  selector: { matchLabels: { app: backend } }
  action: CUSTOM
  provider: { name: ${name} }
  rules: [{ to: [{ operation: { paths: ["/${name}/*"] } }] }]`;
const MESH = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: opa }
spec:
  hosts: [a]
  serviceAccount: client
  process: { uid: ${UID.extAuthz} }
  services:
    - name: opa
      ports: [{ port: 9191, targetPort: ${PEERS.extAuthzGrpc}, protocol: GRPC }]
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec:
  extensionProviders:${Object.entries(PROVIDERS).map(provider).join("")}${Object.keys(PROVIDERS).map(policy).join("")}
`;

let mesh: Mesh;
let agent: ChildProcess;

/** Starts OPA, with its own HTTP API on an unused loopback port. */
async function startAgent(name: string): Promise<void> {
  const { publicDir: files } = mesh.hosts;
  const rules = files.copy(new URL("./open-policy-agent.rego", import.meta.url).pathname, "p.rego");
  const command = [files.copy(process.env["IRONMESH_OPA"] ?? "", name), "run", "--server"];
  const own = ["--skip-version-check", "--addr", `127.0.0.1:${PEERS.extAuthzHttp}`];
  const plugin = { addr: `:${PEERS.extAuthzGrpc}`, path: "mesh/authz/decision" };
  const sets = Object.entries(plugin).map(
    ([key, value]) => `--set=plugins.envoy_ext_authz_grpc.${key}=${value}`,
  );
  const as = { uid: UID.extAuthz, log: name };
  agent = mesh.hosts.spawn("a", [...command, ...own, ...sets, rules], as);
  await eventually(name, () => mesh.log(name).includes("Starting gRPC server"));
}

if (can)
  beforeAll(async () => {
    mesh = await Mesh.up();
    await startAgent("opa");
    await mesh.apply(MESH);
  });
afterAll(() => mesh?.down());

timed(can, "Open Policy Agent", () => {
  const KEY = ["-H", "x-key: sesame"];
  const JSON_BODY = ["-H", "content-type: application/json", "--data"];
  const get = (path: string, ...options: string[]) => mesh.curl(`http://web${path}`, ...options);

  test("a request that OPA allows passes with OPA's header additions and removals", async () => {
    const { code, body } = await get("/text/people?lang=en", "-i", ...KEY, "-H", "x-user: root");
    expect([code, body]).toEqual(["200", expect.stringContaining('"x-user":"client"')]);
    expect(body).toContain('"x-team":"last"'); // the later value replaces the earlier, as in Envoy
    expect(body).not.toContain("sesame");
    expect(body).toContain('"url":"/text/people?by=opa"');
    // OPA sends the headers of one object in any order.
    expect(body).toMatch(/^x-judged-by: opa\r$/m);
    expect(body).toMatch(/^x-version: v3\r$/m);
  });

  test("a request that OPA denies gets OPA's status, headers and body", async () => {
    const { code, body } = await get("/text/people?lang=en", "-i");
    expect(code).toBe("401");
    expect(body).toMatch(/^www-authenticate: Opa\r$/m);
    expect(body.match(/(?<=^set-cookie: ).*(?=\r$)/gm)).toEqual(["a=1", "b=2"]);
    expect(body).toEndWith("GET /text/people?lang=en needs a key\n");
    const elsewhere = await get("/text/people?lang=de", ...KEY);
    expect(elsewhere).toMatchObject({ code: "403", body: "no rule allows it\n" });
    expect((await get("/else")).code).toBe("200");
  });

  test("OPA can parse the request body, and detects a truncated one", async () => {
    for (const name of ["text", "bytes"]) {
      const pay = (body: string) => get(`/${name}/people`, ...KEY, ...JSON_BODY, body);
      expect([name, (await pay('{"salary":999}')).code]).toEqual([name, "200"]);
      expect([name, (await pay('{"salary":1000}')).code]).toEqual([name, "403"]);
      const long = await pay(`{"salary":1,"name":"${"x".repeat(64)}"}`);
      expect([name, long.code]).toEqual([name, "413"]);
      expect(long.body === "it is cut\n").toBe(name === "text"); // the other provider receives only complete bodies
    }
  });

  test("while OPA is down, requests are denied unless failOpen is set, and checks resume when it returns", async () => {
    const codes = async () => [(await get("/text/a")).code, (await get("/open/a")).code];
    expect(await codes()).toEqual(["401", "401"]);
    agent.kill("SIGKILL");
    await eventually(
      "requests fail open while OPA is down",
      async () => (await get("/open/a")).code === "200",
    );
    expect(await codes()).toEqual(["403", "200"]);
    await startAgent("opa-again");
    await eventually(
      "OPA checks requests again",
      async () => (await get("/open/a")).code === "401",
    );
    expect(await codes()).toEqual(["401", "401"]);
  });
});
