// Tests that a TLS connection releases the snapshot of its handshake. The runtime keeps a socket's
// callbacks until it closes, so this needs real sockets.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import tls from "node:tls";
import { Loop } from "#agent/os/loop/loop.ts";
import type { DataPlane } from "#agent/proxy/data-plane.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { countSurvivors, SURVIVORS_MAX } from "#test/support/base/survivors.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import { SERVER_ID, serverWith } from "#test/support/mesh/mesh-fixture.ts";
import { realPlane } from "#test/support/mesh/real-proxy.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";

const VERSIONS = 20;
const app = createServer((socket) => {
  socket.on("error", () => {});
  socket.on("data", () => socket.write("HTTP/1.1 204 No Content\r\n\r\n"));
});
const appPort = (): number => (app.address() as AddressInfo).port;
beforeAll(() => once(app.listen(0, "127.0.0.1"), "listening"));
afterAll(() => app.close());

/** Opens one connection under each of several snapshots, and counts the snapshots that remain. */
async function countRetained(plane: DataPlane, options: tls.ConnectionOptions): Promise<number> {
  const clients: tls.TLSSocket[] = [];
  const references: WeakRef<object>[] = [];
  for (let version = 0; version < VERSIONS; version++) {
    const client = tls.connect({ host: "127.0.0.1", rejectUnauthorized: false, ...options });
    clients.push(client);
    client.write("GET / HTTP/1.1\r\nhost: a.example\r\n\r\n");
    expect(String(await once(client, "data"))).toStartWith("HTTP/1.1 204");
    const { view } = plane;
    references.push(new WeakRef(view ?? {}));
    if (view !== undefined) plane.swap({ ...view.snapshot });
  }
  const survivors = await countSurvivors(references);
  expect(plane.openConnections).toBe(VERSIONS);
  for (const client of clients) client.destroy();
  return survivors;
}

test.each(["tcp", "http"] as const)(
  "a sidecar's %s connection retains no snapshot",
  async (protocol) => {
    const root = await testCa();
    const pod = await testLeaf(root, ["spiffe://mesh/ns/shop/sa/cart"]);
    const loop = new Loop();
    await loop.start();
    const port = {
      isExported: true,
      protocol,
      appAddress: "127.0.0.1",
      appPort: appPort(),
    } as const;
    const host = realPlane(loop, "127.0.0.1", serverWith(port), loop.onBug);
    host.listenMesh({
      identities: [await testLeaf(root, [SERVER_ID])],
      trustBundle: [root.anchor],
    });
    const retained = await countRetained(host.plane, {
      port: host.listen("inbound", { address: "127.0.0.1", port: appPort() }),
      ALPNProtocols: ["istio"],
      key: pod.keyPem,
      cert: pod.certificates.join("\n"),
    });
    loop.stop();
    expect(retained).toBeLessThanOrEqual(SURVIVORS_MAX);
  },
);

test("a gateway's HTTPS connection retains no snapshot", async () => {
  const edge = await RealGateway.start();
  await edge.addCredential("site", "a.example");
  const port = await freePort();
  edge.use(`${appAt("web", appPort())}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: ${port}, name: https, protocol: HTTPS }
      hosts: [a.example]
      tls: { mode: SIMPLE, credentialName: site }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ route: [{ destination: { host: web.test } }] }] }
`);
  const retained = await countRetained(edge.plane, { port, servername: "a.example" });
  edge.stop();
  expect(retained).toBeLessThanOrEqual(SURVIVORS_MAX);
});
