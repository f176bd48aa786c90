// A Sidecar's `ingress[].tls`: real clients that speak TLS, and an app that does not.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import {
  type GatewayRequestOptions,
  requestGatewayAt,
} from "../../../test/support/gateway/gateway-client.ts";
import { RealGateway } from "../../../test/support/gateway/real-gateway.ts";
import { type TestLeaf, testLeaf } from "../../../test/support/security/test-pki.ts";

const NAME = "shop.example.com";
const PORT = 8443;
let edge: RealGateway;
let app: Server;
let ann: TestLeaf;

beforeAll(async () => {
  edge = await RealGateway.start();
  await edge.addCredential("shop", NAME);
  ann = await testLeaf(edge.ca, ["ann.example.com"]);
  app = createServer(({ headers }, response) => {
    const certificate = `${headers["x-forwarded-client-cert"] ?? "none"}`;
    const name = /DNS=[^;]*/.exec(certificate) ?? /none|URI/.exec(certificate);
    response.end(`${headers["x-forwarded-proto"]} ${name?.[0]}`);
  });
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
});
afterAll(() => {
  edge.stop();
  app.close();
});

const file = (name: string): string => `${edge.directory}/shop/${name}`;
const certificate = (): object => ({
  serverCertificate: file("tls.crt"),
  privateKey: file("tls.key"),
});

interface Serving {
  readonly mode?: string;
  readonly protocol?: string;
  readonly rules?: string;
  readonly side?: "inbound" | "outbound";
}

/** What a client gets of the port with such `tls`. */
async function responseFor(
  tls: object | undefined,
  options: GatewayRequestOptions = {},
  { mode = "DISABLE", protocol = "HTTPS", rules = "", side = "inbound" }: Serving = {},
): Promise<string> {
  const listener = {
    port: { number: PORT, protocol },
    defaultEndpoint: `127.0.0.1:${(app.address() as AddressInfo).port}`,
    ...(tls === undefined ? {} : { tls }),
  };
  edge.use(`apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop, labels: { app: shop } }
spec: { hosts: [edge], serviceAccount: shop, process: { user: shop } }
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: shop }
spec: { selector: { matchLabels: { app: shop } }, portLevelMtls: { ${PORT}: { mode: ${mode} } } }
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: shop }
spec: ${JSON.stringify({ ingress: [listener] })}
${rules}`);
  const text = await requestGatewayAt(edge.redirectedFrom(PORT, side), NAME, {
    ca: edge.ca.pem,
    ...options,
  });
  expect(edge.bugs).toEqual([]);
  return text;
}

test("the agent ends its callers' TLS, and the app gets what is within", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls)).toBe("https none");
  expect(await responseFor(tls, { isPlain: true })).toBe("refused");
  // The app speaks no TLS.
  expect(await responseFor(undefined)).toBe("refused");
  expect(await responseFor(tls, {}, { protocol: "TLS" })).toBe("undefined none");
});

test("programs of the same host have their TLS ended too", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls, {}, { side: "outbound" })).toBe("https URI");
});

test("as in Istio it is not used where callers may come by mTLS", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls, {}, { mode: "PERMISSIVE" })).toBe("refused");
});

test("MUTUAL: callers must show a certificate, and the app is told which", async () => {
  const tls = { ...certificate(), caCertificates: edge.caFile };
  expect(await responseFor({ mode: "MUTUAL", ...tls })).toBe("refused");
  expect(await responseFor({ mode: "MUTUAL", ...tls }, { as: ann })).toBe(
    "https DNS=ann.example.com",
  );
  expect(await responseFor({ mode: "OPTIONAL_MUTUAL", ...tls })).toBe("https none");
});

test("policies know the name that the caller asked for", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  const rules = (name: string): string => `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: shop }
spec: { rules: [{ when: [{ key: connection.sni, values: [${name}] }] }] }
`;
  expect(await responseFor(tls, {}, { rules: rules(NAME) })).toBe("https none");
  expect(await responseFor(tls, {}, { rules: rules("other.example.com") })).toContain(
    "default/shop",
  );
});
