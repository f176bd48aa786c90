// Tests a Sidecar's `ingress[].tls` with real TLS clients and a plaintext app.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import {
  type GatewayRequestOptions,
  requestGatewayAt,
} from "#test/support/gateway/gateway-client.ts";
import { RealGateway } from "#test/support/gateway/real-gateway.ts";
import { type TestLeaf, testLeaf } from "#test/support/security/test-pki.ts";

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

/** Returns the result for a client of a port with these `tls` settings. */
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

test("the agent terminates its callers' TLS, and the app gets plaintext", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls)).toBe("https none");
  expect(await responseFor(tls, { isPlain: true })).toBe("refused");
  // The app does not speak TLS.
  expect(await responseFor(undefined)).toBe("refused");
  expect(await responseFor(tls, {}, { protocol: "TLS" })).toBe("undefined none");
});

test("TLS from programs of the same host is terminated too", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls, {}, { side: "outbound" })).toBe("https URI");
});

test("as in Istio, ingress TLS is not used if callers may use mTLS", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  expect(await responseFor(tls, {}, { mode: "PERMISSIVE" })).toBe("refused");
});

test("MUTUAL: callers must present a certificate, and the app gets it", async () => {
  const tls = { ...certificate(), caCertificates: edge.caFile };
  expect(await responseFor({ mode: "MUTUAL", ...tls })).toBe("refused");
  expect(await responseFor({ mode: "MUTUAL", ...tls }, { as: ann })).toBe(
    "https DNS=ann.example.com",
  );
  expect(await responseFor({ mode: "OPTIONAL_MUTUAL", ...tls })).toBe("https none");
});

test("policies see the caller's server name", async () => {
  const tls = { mode: "SIMPLE", ...certificate() };
  const rules = (name: string): string => `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: shop }
spec: { rules: [{ when: [{ key: connection.sni, values: [${name}] }] }] }
`;
  expect(await responseFor(tls, {}, { rules: rules(NAME) })).toBe("https none");
  expect(await responseFor(tls, {}, { rules: rules("other.example.com") })).toContain(
    "RBAC: access denied",
  );
});
