// Tests a gateway that serves ACME HTTP-01 challenges alongside ordinary clients.
import { expect, spyOn, test } from "bun:test";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";

const TOKEN = "evaGxfADs6pSRb2LAv9IZf17Dt3juxGJ-PCt92wr-oA";
const MESH = `
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - port: { number: 80, name: http, protocol: HTTP }
      hosts: [shop.example.com]
      tls: { httpsRedirect: true }
    - port: { number: 81, name: open, protocol: HTTP }
      hosts: ["*"]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: { hosts: ["*"], gateways: [public], http: [{ route: [{ destination: { host: web } }] }] }
---
`;
const NOBODY = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: nobody, namespace: istio-system }
spec: {}
`;

function worldOf(yaml: string): GatewayMesh {
  const world = new GatewayMesh(yaml);
  const challengeResponse = (token: string) => (token === TOKEN ? `${TOKEN}.proof` : undefined);
  Object.assign(world.mesh.client.plane.deps, { challengeResponse });
  return world;
}
const challengeRequest = (token: string, host: string): string =>
  `GET /.well-known/acme-challenge/${token}; host: ${host}`;

test("a challenge is served before redirects and policies, for any host", () => {
  const world = worldOf(MESH + NOBODY);
  for (const port of [80, 81])
    for (const host of ["shop.example.com", "other.example.com"])
      expect(world.response(challengeRequest(TOKEN, host), port)).toBe(`200 ${TOKEN}.proof`);
  expect(world.response("GET /; host: shop.example.com", 81)).toBe("403");
});

test("a challenge path with an unknown token is an ordinary request", () => {
  const world = worldOf(MESH);
  expect(world.response(challengeRequest("another-token-of-someone", "shop.example.com"), 81)).toBe(
    "200 web",
  );
  expect(
    world.response(challengeRequest("another-token-of-someone", "shop.example.com")),
  ).toStartWith("301 ");
  expect(world.response(`GET /x/${TOKEN}; host: shop.example.com`, 81)).toBe("200 web");
});

test("a challenge behind a proxy is not attributed to a forwarded client, whose share may be used up", () => {
  const world = worldOf(MESH);
  const isAgent = '"process":{"agent":true}';
  const behindProxy = JSON.stringify(world.resources).replace(
    isAgent,
    `${isAgent},"numTrustedProxies":1`,
  );
  world.use(JSON.parse(behindProxy));
  const { context } = world.mesh.client.plane;
  const attributed = spyOn(context, "attribute");
  const from = (client: string) => `host: shop.example.com; x-forwarded-for: ${client}`;
  expect(world.response(`GET /; ${from("192.0.2.1")}`, 81)).toBe("200 web");
  const path = `/.well-known/acme-challenge/${TOKEN}`;
  expect(world.response(`GET ${path}; ${from("192.0.2.2")}`, 81)).toBe(`200 ${TOKEN}.proof`);
  expect(attributed.mock.calls.map(([, client]) => client)).toEqual(["192.0.2.1"]);
});
