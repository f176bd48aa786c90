// Tests that each field of an Istio Gateway changes the result for a real client.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createHash, X509Certificate } from "node:crypto";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { gatewaySpec } from "#agent/api/networking/gateway.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { fieldsOf } from "#test/support/base/schema-fields.ts";
import {
  type GatewayRequestOptions,
  requestGatewayAt,
} from "#test/support/gateway/gateway-client.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import {
  type TestLeaf,
  testCa,
  testLeaf,
  testRevocations,
} from "#test/support/security/test-pki.ts";

const NAME = "shop.example.com";
let edge: RealGateway;
let app: Server;
let ann: TestLeaf;
let bob: TestLeaf;
/** Issued by a CA that the gateway does not trust. */
let eve: TestLeaf;

beforeAll(async () => {
  edge = await RealGateway.start();
  const { ca, directory } = edge;
  await edge.addCredential("shop", NAME);
  await edge.addCredential("other", NAME, "other.example.com");
  await edge.addCredential("rsa", NAME);
  const rsa = await testLeaf(ca, [NAME], 3_600_000, "RSA");
  await Bun.write(`${directory}/rsa/tls.crt`, rsa.certificates.join("\n"));
  await Bun.write(`${directory}/rsa/tls.key`, rsa.keyPem);
  await edge.addCredential("server-only", NAME);
  await Bun.file(`${directory}/server-only/ca.crt`).delete();
  ann = await testLeaf(ca, ["ann.example.com"]);
  bob = await testLeaf(ca, ["bob.example.com"]);
  const foreignCa = await testCa("another root");
  eve = await testLeaf(foreignCa, ["eve.example.com"]);
  await edge.addCredential("stranger", NAME);
  await Bun.write(`${directory}/stranger/ca.crt`, foreignCa.pem);
  await Bun.write(
    `${directory}/revoked.pem`,
    await testRevocations(ca, [bob.certificates[0] ?? ""]),
  );
  app = createServer((_, response) => response.end("served"));
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
});
afterAll(() => {
  edge.stop();
  app.close();
});

interface ServerFields {
  readonly protocol?: string;
  readonly [field: string]: unknown;
}

/** Starts a gateway with one such server. Returns a client for it. */
async function serverWith(
  fields: ServerFields,
): Promise<(options?: GatewayRequestOptions) => Promise<string>> {
  const { protocol = "HTTPS", ...others } = fields;
  const port = await freePort();
  const server = { hosts: ["*"], port: { number: port, name: "it", protocol }, ...others };
  const rule = {
    hosts: ["*"],
    gateways: ["public"],
    http: [{ route: [{ destination: { host: "web.test" } }] }],
  };
  edge.use(`${appAt("web", (app.address() as AddressInfo).port)}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec: { servers: [${JSON.stringify(server)}] }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec: ${JSON.stringify(rule)}
`);
  return (options) => requestGatewayAt(port, NAME, { ca: edge.ca.pem, ...options });
}

const SIMPLE = { mode: "SIMPLE", credentialName: "shop" };
const MUTUAL = { mode: "MUTUAL", credentialName: "shop" };
const pem = (leaf: TestLeaf) => new X509Certificate(leaf.certificates[0] ?? "");

/**
 * The field, a server with it, the same server without it, the client's options, and the results
 * with and without the field.
 */
type Case = readonly [string, ServerFields, ServerFields, GatewayRequestOptions, string, string];
function cases(): readonly Case[] {
  const files = edge.directory;
  const own = { serverCertificate: `${files}/shop/tls.crt`, privateKey: `${files}/shop/tls.key` };
  const rsa = { serverCertificate: `${files}/rsa/tls.crt`, privateKey: `${files}/rsa/tls.key` };
  const other = { mode: "SIMPLE", credentialName: "server-only" };
  const hash = pem(ann).fingerprint256;
  const key = createHash("sha256")
    .update(pem(ann).publicKey.export({ type: "spki", format: "der" }))
    .digest("base64");
  const only12 = { maxVersion: "TLSv1.2" } as const;
  const only13 = { minVersion: "TLSv1.3" } as const;
  const byRsa = { sigalgs: "RSA-PSS+SHA256" };
  const otherName = { servername: "other.example.com" };
  const tlsCase = (
    field: string,
    having: object,
    lacking: object,
    ...rest: readonly [GatewayRequestOptions, string, string]
  ): Case => [`servers.tls.${field}`, { tls: having }, { tls: lacking }, ...rest];
  return [
    ["servers.bind", { tls: SIMPLE, bind: "127.0.0.3" }, { tls: SIMPLE }, {}, "refused", "served"],
    tlsCase("mode", MUTUAL, SIMPLE, {}, "refused", "served"),
    tlsCase(
      "credentialName",
      { ...SIMPLE, credentialName: "other" },
      SIMPLE,
      otherName,
      "served",
      "refused",
    ),
    tlsCase(
      "credentialNames",
      { mode: "SIMPLE", credentialNames: ["shop", "rsa"] },
      SIMPLE,
      byRsa,
      "served",
      "refused",
    ),
    tlsCase(
      "serverCertificate",
      { mode: "SIMPLE", ...own },
      { mode: "SIMPLE", ...own, serverCertificate: `${files}/rsa/tls.crt` },
      {},
      "served",
      "refused",
    ),
    tlsCase(
      "privateKey",
      { mode: "SIMPLE", ...own },
      { mode: "SIMPLE", ...own, privateKey: `${files}/rsa/tls.key` },
      {},
      "served",
      "refused",
    ),
    tlsCase(
      "caCertificates",
      { ...other, mode: "MUTUAL", caCertificates: edge.caFile },
      { ...other, mode: "MUTUAL" },
      { as: ann },
      "served",
      "refused",
    ),
    tlsCase(
      "caCertCredentialName",
      { ...other, mode: "MUTUAL", caCertCredentialName: "shop" },
      { ...other, mode: "MUTUAL" },
      { as: ann },
      "served",
      "refused",
    ),
    tlsCase(
      "caCertCredentialNames",
      { ...other, mode: "MUTUAL", caCertCredentialNames: ["shop", "stranger"] },
      { ...other, mode: "MUTUAL", caCertCredentialName: "shop" },
      { as: eve },
      "served",
      "refused",
    ),
    tlsCase(
      "insecureSkipVerify",
      { ...MUTUAL, insecureSkipVerify: true },
      MUTUAL,
      { as: eve },
      "served",
      "refused",
    ),
    tlsCase(
      "tlsCertificates",
      { mode: "SIMPLE", tlsCertificates: [own, rsa] },
      { mode: "SIMPLE", tlsCertificates: [own] },
      byRsa,
      "served",
      "refused",
    ),
    tlsCase(
      "caCrl",
      { ...MUTUAL, caCrl: `${files}/revoked.pem` },
      MUTUAL,
      { as: bob },
      "refused",
      "served",
    ),
    tlsCase(
      "subjectAltNames",
      { ...MUTUAL, subjectAltNames: ["ann.example.com"] },
      MUTUAL,
      { as: bob },
      "refused",
      "served",
    ),
    tlsCase(
      "verifyCertificateHash",
      { ...MUTUAL, verifyCertificateHash: [hash] },
      MUTUAL,
      { as: bob },
      "refused",
      "served",
    ),
    tlsCase(
      "verifyCertificateSpki",
      { ...MUTUAL, verifyCertificateSpki: [key] },
      MUTUAL,
      { as: bob },
      "refused",
      "served",
    ),
    tlsCase(
      "minProtocolVersion",
      { ...SIMPLE, minProtocolVersion: "TLSV1_3" },
      SIMPLE,
      only12,
      "refused",
      "served",
    ),
    tlsCase(
      "maxProtocolVersion",
      { ...SIMPLE, maxProtocolVersion: "TLSV1_2" },
      SIMPLE,
      only13,
      "refused",
      "served",
    ),
    tlsCase(
      "cipherSuites",
      { ...SIMPLE, cipherSuites: ["ECDHE-ECDSA-AES128-GCM-SHA256"] },
      SIMPLE,
      { ...only12, ciphers: "ECDHE-ECDSA-AES256-GCM-SHA384" },
      "refused",
      "served",
    ),
    [
      "servers.tls.httpsRedirect",
      { protocol: "HTTP", tls: { httpsRedirect: true } },
      { protocol: "HTTP" },
      { isPlain: true },
      `https://${NAME}/`,
      "served",
    ],
  ];
}

/** Fields that only appear in logs, or that agent/proxy/gateway/gateway.test.ts covers. */
const ELSEWHERE = [
  ...["selector", "servers.name", "servers.port.targetPort", "servers.tls.alpnProtocols"],
  "servers.defaultEndpoint", // Not used.
];

test("every Gateway field has a test case", () => {
  const tried = [...ELSEWHERE, ...cases().map(([field]) => field)];
  const fields = fieldsOf(gatewaySpec).map((path) => path.join("."));
  expect(fields.filter((field) => !tried.includes(field))).toEqual([]);
});

test("every Gateway field changes the result for a client", async () => {
  for (const [field, having, lacking, options, withIt, without] of cases()) {
    const got = [
      await (await serverWith(having))(options),
      await (await serverWith(lacking))(options),
    ];
    expect([field, ...got]).toEqual([field, withIt, without]);
  }
  expect(edge.bugs).toEqual([]);
});

test("a client that meets the certificate restrictions is admitted", async () => {
  for (const [field, having] of cases()) {
    if (!/caCrl|caCertCredentialNames|subjectAltNames|verify/.test(field)) continue;
    expect([field, await (await serverWith(having))({ as: ann })]).toEqual([field, "served"]);
  }
});
