// Tests a staged change whose harm appears only one hop upstream: a web app writes to the primary of
// two databases, and responds with 500 if it has reached the replica.

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("staged changes of roles");
const service = (name: string, role: string) =>
  `{ name: ${name}, ports: [{ port: 4400, protocol: TCP }], closeConnectionsWhenUnready: true,
     probe: { httpGet: { port: 4401, path: /${role} }, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 1 } }`;
const resources = (ofPrimary: string, ofReplicas: string) => `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: db }
spec:
  hosts: [a, b]
  serviceAccount: db
  process: { uid: 4400 }
  services: [${service("db-primary", ofPrimary)}, ${service("db-replicas", ofReplicas)}]
---
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: 4402 }
  services: [{ name: shop, ports: [{ port: 80, targetPort: 4402, protocol: HTTP }] }]
`;
let mesh: Mesh;
let url = "";

async function promote(host: "a" | "b"): Promise<void> {
  writeFileSync(`${mesh.hosts.publicDir.directory}/primary`, host);
  await untilWritten(host);
}
const untilWritten = (host: string) =>
  eventually(
    `writes reach ${host}`,
    async () => (await mesh.curl(url).catch(() => undefined))?.body === `${host} primary`,
    60_000,
  );

async function apply(yaml: string, ...options: string[]) {
  const file = `${mesh.hosts.directory}/staged.yaml`;
  writeFileSync(file, yaml);
  return mesh.operate("apply", "-f", file, ...options);
}

describe.skipIf(!can)("after a switchover", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    const file = `${mesh.hosts.publicDir.directory}/primary`;
    writeFileSync(file, "a");
    for (const host of ["a", "b"] as const) {
      await mesh.meshctl("host", "grant", "add", host, "default/db");
      const db = `const role = () => fs.readFileSync("${file}", "utf8") === "${host}" ? "primary" : "replica";
        net.createServer((s) => s.on("error", () => {}).once("data", () => s.end("${host} " + role()))).listen(4400);
        http.createServer((q, r) => r.writeHead(q.url.startsWith("/" + role()) ? 200 : 503).end()).listen(4401)`;
      mesh.hosts.spawn(host, ["node", "-e", db], { uid: 4400, log: `db-${host}` });
    }
    await mesh.apply(resources("primary", "replica"));
    const shop = `http.createServer((q, r) => {
        let reply = "";
        net.connect(4400, "${(await mesh.vipOf("db-primary.default.mesh")).vip4}")
          .on("data", (data) => { reply += data }).on("error", () => {})
          .on("close", () => r.writeHead(reply.endsWith("primary") ? 200 : 500).end(reply)).write("x");
      }).listen(4402)`;
    mesh.hosts.spawn("b", ["node", "-e", shop], { uid: 4402, log: "shop" });
    url = `http://${(await mesh.vipOf("shop.default.mesh")).vip4}/`;
    await promote("a");
    await promote("b");
    const load = `setInterval(() => http.get("${url}", (r) => r.resume()).on("error", () => {}), 100)`;
    mesh.hosts.spawn("a", ["node", "-e", load], { uid: UID.client, log: "load" });
  }, 180_000);
  afterAll(() => mesh?.down());

  test("swapped probes need a confirmation", async () => {
    const { code, stderr } = await apply(resources("replica", "primary"));
    expect(stderr).toContain("cannot verify endpoints of calls to db-primary.default.mesh");
    expect(code).toBe(1);
  });

  test("the web app's errors roll them back in spite of it", async () => {
    const { code, stderr } = await apply(
      resources("replica", "primary"),
      "--confirm",
      "unverified",
    );
    expect(stderr).toMatch(/default\/client -> shop\.default\.mesh: .* got 500/);
    expect(code).toBe(3);
    await untilWritten("b");
  });

  test("another probe for the same role is stored", async () => {
    const yaml = resources("primary/v2", "replica");
    const { code, stderr } = await apply(yaml, "--confirm", "unverified");
    expect([code, stderr]).toEqual([0, expect.stringContaining("passed on b")]);
  });
});
