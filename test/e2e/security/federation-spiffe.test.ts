// A mesh federates with a trust domain that go-spiffe alone implements: its bundle endpoint, its
// federation client, and the mTLS of its apps.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import {
  PARTNER_ACCOUNTS as accounts,
  allowing,
  Site,
  shopOn,
} from "#test/e2e/support/partners.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const ORDERS = "spiffe://acme.example/orders";
let mesh: Site;
/** Only its router is used, on which the partner runs. */
let acme: Site;

async function order(name: string, fields: Record<string, string> = {}): Promise<string> {
  const url = `http://127.0.0.1:7000/${name}?${new URLSearchParams(fields)}`;
  return (await acme.run("server", ["curl", "-s", "-m", "20", url], { uid: 0 })).stdout;
}
const getAs = (as: string, h2 = "") =>
  order("get", { as, h2, url: `https://${mesh.addressOf("one")}:8080/` });

const ledger = () => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ledger, namespace: shop }
spec:
  hosts: [ledger.acme.example]
  resolution: STATIC
  endpoints: [{ address: ${acme.address} }]
  ports:
    - { number: 80, targetPort: 9443, name: http, protocol: HTTP }
    - { number: 81, targetPort: 9443, name: http2, protocol: HTTP2 }
  subjectAltNames: [spiffe://acme.example/ledger]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: ledger, namespace: shop }
spec:
  host: ledger.acme.example
  trafficPolicy: { tls: { mode: ISTIO_MUTUAL } }
`;
const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: shop }
spec: { mtls: { mode: STRICT } }
`;

describe.if(await canRun("federation with go-spiffe"))("a SPIFFE trust domain", () => {
  beforeAll(async () => {
    const built = Bun.spawnSync(["bash", "test/peers/spiffe-partner"], { stderr: "inherit" });
    [mesh, acme] = await Site.pair(
      { subnet: "10.82.1", accounts, hosts: ["one"] },
      { subnet: "10.82.2", accounts, hosts: [] },
    );
    const [program, bundle] = [
      acme.link(`${built.stdout}`.trim(), "partner"),
      `${acme.directory}/bundle`,
    ];
    acme.spawn("server", [program, bundle], { uid: 0, log: "partner" });
    mesh.spawn("one", ["node", await mesh.program("backend")], { uid: UID.backend, log: "app" });
    await mesh.apply(`${shopOn(["one"])}---${STRICT}`);
    const root = `${mesh.directory}/root.pem`;
    const state = readFileSync(`${mesh.directory}/server/ca/root-private.pem`, "utf8");
    writeFileSync(
      root,
      new X509Certificate(state.slice(state.indexOf("-----BEGIN CERT"))).toString(),
    );
    expect(await order("trust", { root, url: `${mesh.url}/spiffe/bundle` })).toBe("1");
    const endpoint = [
      "--bundle-endpoint",
      `https://${acme.address}:8443/`,
      "--bundle-file",
      bundle,
    ];
    const more = ["--spiffe-id", "spiffe://acme.example/spire/server", "--export", "billing.shop"];
    await mesh.meshctl(
      "cluster",
      "partner",
      "connect",
      "acme.example",
      ...endpoint,
      ...more,
      "--wait",
    );
  }, 600_000);
  afterAll(() => Promise.all([mesh?.down(), acme?.down()]));

  test("calls an exported service once a policy names it", async () => {
    await eventually("the call arrives", async () => (await getAs(ORDERS)).includes(" 403 "));
    await mesh.apply(allowing({ principals: [ORDERS, "mesh.local/ns/shop/sa/web"] }));
    expect(await getAs(ORDERS)).toMatch(/^HTTP\/1.1 200 .*URI=spiffe:\/\/acme.example\/orders"/);
    expect(await getAs(ORDERS, "yes")).toStartWith("HTTP/2.0 200 ");
    const echo = (port: number) =>
      order("echo", { as: ORDERS, address: `${mesh.addressOf("one")}:${port}` });
    expect(await echo(9000)).toBe("hello");
    expect(await echo(9020)).toStartWith("failed");
    expect(await getAs("spiffe://acme.example/other")).toContain(" 403 ");
    expect(await getAs("spiffe://mesh.local/ns/shop/sa/web")).toStartWith("failed");
  });

  test("receives the mesh's calls with their identity", async () => {
    await mesh.apply(ledger());
    const call = async (port: number) =>
      (await mesh.run("one", ["curl", "-s", `ledger.acme.example:${port}`], { uid: UID.client }))
        .stdout;
    expect(await call(80)).toBe("HTTP/1.1 spiffe://mesh.local/ns/shop/sa/web");
    expect(await call(81)).toBe("HTTP/2.0 spiffe://mesh.local/ns/shop/sa/web");
  });

  test("rotates its root", async () => {
    const untilRoots = (count: number) =>
      eventually(`the mesh has ${count} roots`, async () => {
        const listed = JSON.parse(await mesh.meshctl("cluster", "partner", "list", "-o", "json"));
        return listed.partners[0].roots.length === count;
      });
    await order("prepare");
    await untilRoots(2);
    await mesh.apply(STRICT); // waits for the agent
    await order("activate");
    expect(await getAs(ORDERS)).toContain(" 200 ");
    await untilRoots(1);
    expect(await getAs(ORDERS)).toContain(" 200 ");
  });
});
