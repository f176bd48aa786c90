// Tests that a gateway's outages are reported. Host a is the gateway, b runs the app, and c runs the
// server and curl. The tests build on each other.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import type { GatewaysResponse } from "#agent/api/operator/gateway-view.ts";
import type { EdgeView } from "#agent/api/session/edges.ts";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { RESOURCES } from "#test/e2e/support/resources.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";
import { type TestCa, testCa, testLeaf } from "#test/support/security/test-pki.ts";

const can = await canRun("gateway health");
const GATEWAY = `${GATEWAY_WORKLOAD}apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  servers:
    - { port: { number: 80, name: http, protocol: HTTP }, hosts: [shop.test], tls: { httpsRedirect: true } }
    - { port: { number: 443, name: shop, protocol: HTTPS }, hosts: [shop.test], tls: { mode: SIMPLE, credentialName: shop } }
    - { port: { number: 443, name: blog, protocol: HTTPS }, hosts: [blog.test], tls: { mode: SIMPLE, credentialName: blog } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: sites }
spec:
  hosts: [shop.test, blog.test]
  gateways: [public]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: raw }
spec: { gatewayClassName: ironmesh, listeners: [{ name: tcp, port: 7777, protocol: TCP }] }
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: { name: raw }
spec: { parentRefs: [{ name: raw }], rules: [{ backendRefs: [{ name: web, port: 80 }] }] }
`;
let mesh: Mesh;
let authority: TestCa;
let portOwner: { kill(): void };

beforeAll(async () => {
  if (!can) return;
  mesh = await gatewayMesh();
  authority = await testCa();
  writeFileSync(`${mesh.hosts.directory}/sites-ca.pem`, authority.pem);
  const listen = `require("net").createServer().listen(7777, () => console.log("bound"))`;
  portOwner = mesh.hosts.spawn("a", ["node", "-e", listen], { uid: UID.outside, log: "owner" });
  await eventually("another program has the port", () => mesh.log("owner").includes("bound"));
  await mesh.apply(`${RESOURCES}---${GATEWAY}`);
});
afterAll(() => mesh?.down());

async function writeCertificate(name: string, expiresInMs?: number): Promise<void> {
  const { certificates, keyPem } = await testLeaf(authority, [`${name}.test`], expiresInMs);
  const directory = `${mesh.stateOf("agent-a")}/credentials/${name}`;
  mkdirSync(directory, { recursive: true });
  writeFileSync(`${directory}/tls.crt`, certificates.join("\n"));
  writeFileSync(`${directory}/tls.key`, keyPem);
}
const statusOf = async (origin: string): Promise<string> =>
  (
    await curlGateway(
      mesh,
      `${origin}/status/201`,
      "--cacert",
      `${mesh.hosts.directory}/sites-ca.pem`,
    )
  ).slice(-3);
const untilUnavailable = (...causes: string[]) =>
  eventually(`the agent reports [${causes}]`, async () => {
    const outages = (await mesh.status("a"))?.warnings.filter(({ unavailable }) => unavailable);
    return outages?.map(({ code }) => code.replace("gateway_", "")).join() === causes.join();
  });
const untilCounted = (result: string) =>
  eventually(
    `one handshake has the result ${result}`,
    async () =>
      (await mesh.metric(
        "a",
        "ironmesh_gateway_handshakes_total",
        'gateway="default/edge"',
        `result="${result}"`,
      )) === 1,
  );

describe.skipIf(!can)("a gateway", () => {
  test("is not ready while it can only redirect, and the commands name each cause", async () => {
    await untilUnavailable("certificate_missing", "certificate_missing", "port_unavailable");
    expect(await statusOf("https://shop.test")).toBe("000");
    expect(await mesh.isReady("a")).toBe(false);
    const [view, check] = await Promise.all([
      mesh.operate("status", "--gateways"),
      mesh.check("a"),
    ]);
    expect(view.code).toBe(1);
    await eventually("the mesh's status names the cause", async () => {
      const { code, stdout, stderr } = await mesh.operate("status");
      return code === 1 && (stdout + stderr).includes("certificate shop is missing");
    });
    expect(view.stdout).toMatch(
      /default\/edge +a +NO +HTTPS 443 +shop.test .* certificate missing/,
    );
    for (const { stdout } of [view, check]) {
      expect(stdout).toContain("certificate shop is missing");
      expect(stdout).toContain("EADDRINUSE");
    }
  });

  test("is ready for the challenge while an ACME order is pending", async () => {
    const server = ["--acme-server", "https://127.0.0.1:1/", "--agree-to-terms"];
    await mesh.operate("resource", "secret", "order", "shop", ...server);
    await untilUnavailable("certificate_missing", "port_unavailable");
    expect(await mesh.isReady("a")).toBe(true);
    await mesh.meshctl("resource", "secret", "delete", "shop", "--yes");
    await eventually("the gateway is not ready", async () => !(await mesh.isReady("a")));
  });

  test("is ready with one working site, and counts each handshake by its cause", async () => {
    await writeCertificate("shop");
    await writeCertificate("blog", -60_000);
    await untilUnavailable("certificate_expired", "port_unavailable");
    expect(await mesh.isReady("a")).toBe(true);
    await eventually(
      "the site responds",
      async () => (await statusOf("https://shop.test")) === "201",
    );
    await curlGateway(mesh, "https://shop.test/"); // without our CA
    for (const origin of [
      "https://blog.test",
      "https://scanner.test",
      "http://shop.test:443",
      "https://shop.test:80",
    ])
      expect(await statusOf(origin)).toBe("000");
    for (const result of [
      "ok",
      "rejected_by_client",
      "certificate_expired",
      "unknown_server_name",
      "not_tls",
      "unexpected_tls",
    ])
      await untilCounted(result);
  });

  test("has no problem once the causes are gone", async () => {
    portOwner.kill();
    await writeCertificate("blog");
    await untilUnavailable();
    const view: GatewaysResponse = JSON.parse(
      await mesh.meshctl("status", "--gateways", "-o", "json"),
    );
    expect(view.gateways[0]?.listeners[1]).toMatchObject({
      routes: ["default/sites:0"],
      certificates: [{ source: "shop", names: ["shop.test"] }],
    });
    expect(view.conditions.map(({ resource }) => resource)).toContain(
      "TCPRoute default/raw parent raw",
    );
  });

  test("has ingress edges, with its own responses and the failed handshakes", async () => {
    expect(await statusOf("http://shop.test")).toBe("301");
    expect(await statusOf("http://scanner.test")).toBe("404");
    expect(await statusOf("http://shop.test:7777")).toBe("201");
    let edges: EdgeView[] = [];
    const ingress = (protocol: string) =>
      edges.find(({ id }) => id === `external/ingress>workload/default/edge>${protocol}`);
    await eventually(
      "the graph has the ingress edges",
      async () => {
        ({ edges } = JSON.parse((await mesh.operate("edges", "-o", "json")).stdout));
        return ingress("tcp")?.health === "ok" && (ingress("http")?.figures.requests ?? 0) >= 5;
      },
      40_000,
    );
    expect(ingress("http")).toMatchObject({
      health: "failing",
      problem: expect.stringContaining("TLS"),
    });
    expect(ingress("http")?.figures.failedHandshakes).toBeGreaterThanOrEqual(3);
    expect(edges.filter(({ id }) => id.includes("edge>external/elsewhere"))).toEqual([]);
  });

  test("is not ready after its identity is revoked", async () => {
    await mesh.meshctl("ca", "revoke", "a", "default/edge");
    await untilUnavailable("identity_invalid");
    expect(await statusOf("https://shop.test")).not.toBe("201");
    expect(await mesh.isReady("a")).toBe(false);
    expect((await mesh.operate("status", "--gateways")).stdout).toContain("missing or revoked");
  });
});
