// Tests that running agents load the compression filter, at a gateway and at a workload.
import { afterAll, expect, test } from "bun:test";
import { curlGateway, GATEWAY_WORKLOAD, gatewayMesh } from "#test/e2e/support/gateway-mesh.ts";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("compression");
const RESOURCES = `${GATEWAY_WORKLOAD}apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers: [{ port: { number: 80, name: http, protocol: HTTP }, hosts: ["*"] }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: shop }
spec:
  hosts: ["*"]
  gateways: [public]
  http: [{ route: [{ destination: { host: web, port: { number: 80 } } }] }]
---
apiVersion: ironmesh.dev/v1
kind: Compression
metadata: { name: edge }
spec: { selector: { matchLabels: { istio: ingressgateway } } }
---
apiVersion: ironmesh.dev/v1
kind: Compression
metadata: { name: web }
spec: { targetRefs: [{ kind: Service, name: web }], encodings: [{ name: gzip }] }
`;

let mesh: Mesh | undefined;
afterAll(() => mesh?.down());

test.skipIf(!can)(
  "of two agents on the path, the first that offers the encoding compresses",
  async () => {
    mesh = await gatewayMesh();
    await mesh.apply(RESOURCES);
    for (const url of ["http://shop/size/3000", "http://shop/chunked/300000"]) {
      const plain = await curlGateway(mesh, url);
      expect(plain).toEndWith(" 200");
      for (const encoding of ["zstd", "br", "gzip"]) {
        const decoded = await curlGateway(
          mesh,
          url,
          "--compressed",
          "-H",
          `accept-encoding: ${encoding}`,
        );
        expect(decoded === plain).toBe(true);
      }
    }
    const series = ["ironmesh_compression_responses_total", 'result="compressed"'] as const;
    expect([await mesh.metric("a", ...series), await mesh.metric("b", ...series)]).toEqual([4, 2]);
  },
);
