// Tests client certificates at an Istio gateway on real sockets, including resumed TLS sessions.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { renameSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:http";
import { connect } from "node:http2";
import type { AddressInfo } from "node:net";
import tls from "node:tls";
import { isBun } from "#agent/os/sys/runtime.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import {
  type TestLeaf,
  testCa,
  testIntermediate,
  testLeaf,
  testRevocations,
} from "#test/support/security/test-pki.ts";

const OPEN = "open.example.com";
const INNER = "inner.example.com";
const NAMED = "named.example.com";
const OPTIONAL = "optional.example.com";
const LISTED = "listed.example.com";
const CHANGING = "changing.example.com";
const ADMIN = "admin.example.org";
let edge: RealGateway;
let app: Server;
let port: number;
let ann: TestLeaf;
/** Its certificate is revoked. */
let bob: TestLeaf;

const PARTS = ["ISSUER", "SERIAL", "FINGERPRINT_1", "CERT", "CERT_V_START", "CERT_V_END(%s)"];
const TLS_FIELDS: readonly (readonly [string, string])[] = [
  ["x-session", "%DOWNSTREAM_TLS_VERSION% %DOWNSTREAM_TLS_CIPHER%"],
  ...PARTS.map((part, i) => [`x-${i}`, `%DOWNSTREAM_PEER_${part}%`] as const),
];

const server = (host: string, mode: string, more = "", credential = "shop"): string =>
  `{ port: { number: ${port}, name: ${host.split(".")[0]}, protocol: HTTPS }, hosts: [${host}], tls: { mode: ${mode}, credentialName: ${credential}${more} } }`;

const resources = (): string => `${appAt("web", (app.address() as AddressInfo).port)}
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: { name: public }
spec:
  selector: { istio: ingressgateway }
  servers:
    - ${server(OPEN, "SIMPLE")}
    - ${server(INNER, "MUTUAL")}
    - ${server(NAMED, "MUTUAL", `, subjectAltNames: [${ADMIN}]`)}
    - ${server(OPTIONAL, "OPTIONAL_MUTUAL")}
    - ${server(LISTED, "MUTUAL", `, caCrl: ${edge.directory}/revoked.pem`)}
    - ${server(CHANGING, "MUTUAL", isBun ? `, caCrl: ${edge.directory}/changing/crl.pem` : "", "changing")}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: web }
spec:
  hosts: ["*"]
  gateways: [public]
  http:
    - match: [{ uri: { exact: /tls } }]
      headers: { request: { set: { ${TLS_FIELDS.map(([name, value]) => `${name}: '<${value}>'`).join()} } } }
      route: [{ destination: { host: web.test } }]
    - route: [{ destination: { host: web.test } }]
`;

beforeAll(async () => {
  edge = await RealGateway.start();
  await edge.addCredential("shop", "*.example.com");
  app = createServer(({ headers, url }, response) => {
    const fields = TLS_FIELDS.map(([name]) => `${headers[name]}`.slice(1, -1));
    const seenByApp = url === "/tls" ? JSON.stringify(fields) : headers["x-forwarded-client-cert"];
    response.end(`told: ${seenByApp ?? "nothing"}`);
  });
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  port = await freePort();
  edge.use(resources());
  ann = await testLeaf(edge.ca, ["spiffe://elsewhere/ann"]);
  bob = await testLeaf(edge.ca, ["spiffe://elsewhere/bob"]);
  const revoked = await testRevocations(edge.ca, bob.certificates);
  writeFileSync(`${edge.directory}/revoked.pem`, revoked);
});
afterAll(() => {
  edge.stop();
  app.close();
});

const sessions: Buffer[] = [];

/** The certificate field that the app receives for a client with this certificate, or `refused`. */
async function seenByApp(
  host: string,
  leaf?: TestLeaf,
  options: tls.ConnectionOptions = {},
  path = "/",
): Promise<string> {
  const own = leaf && { cert: leaf.certificates.join("\n"), key: leaf.keyPem };
  const to = { host: "127.0.0.1", port, servername: host, ca: edge.ca.pem };
  const client = tls.connect({ ...to, ...own, ...options });
  client.on("session", (session) => sessions.push(session));
  client.write(`GET ${path} HTTP/1.1\r\nhost: ${host}\r\nconnection: close\r\n\r\n`);
  let text = "";
  try {
    for await (const chunk of client) text += chunk;
  } catch {
    return "refused";
  }
  return /told: (.*)/.exec(text)?.[1] ?? "refused";
}

test("a client of the trusted CA is admitted, and the app gets its certificate if one was requested", async () => {
  expect(await seenByApp(INNER, ann)).toMatch(/^Hash=[0-9a-f]{64};Cert="-----BEGIN/);
  expect(await seenByApp(OPTIONAL, ann)).toStartWith("Hash=");
  expect(await seenByApp(OPTIONAL)).toBe("nothing");
  expect(await seenByApp(OPEN, ann)).toBe("nothing");
});

test("a client with no certificate, a foreign one or an expired one is rejected", async () => {
  const other = await testCa();
  const wrong = [
    undefined,
    await testLeaf(other, ["spiffe://elsewhere/ann"]),
    await testLeaf(edge.ca, ["spiffe://elsewhere/ann"], -60_000),
  ];
  for (const leaf of wrong) expect(await seenByApp(INNER, leaf)).toBe("refused");
  for (const leaf of wrong.slice(1)) expect(await seenByApp(OPTIONAL, leaf)).toBe("refused");
});

test("a revoked certificate is rejected", async () => {
  expect(await seenByApp(INNER, bob)).toStartWith("Hash=");
  expect(await seenByApp(LISTED, bob)).toBe("refused");
  // Deno does not support CRLs, so that server admits no client there.
  expect((await seenByApp(LISTED, ann)) === "refused").toBe(!isBun);
});

test("subjectAltNames matches only a whole SAN entry", async () => {
  expect(await seenByApp(NAMED, await testLeaf(edge.ca, [ADMIN]))).toStartWith("Hash=");
  expect(await seenByApp(NAMED, ann)).toBe("refused");
  const forged = await testLeaf(edge.ca, [`http://a, DNS:${ADMIN}, DNS:b`]);
  expect(await seenByApp(NAMED, forged)).toBe("refused");
});

test("a resumed session grants no more than its original connection", async () => {
  for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
    sessions.length = 0;
    await seenByApp(OPEN, undefined, { maxVersion });
    await seenByApp(OPTIONAL, undefined, { maxVersion });
    for (const session of [...sessions])
      expect(await seenByApp(INNER, undefined, { maxVersion, session })).toBe("refused");
    sessions.length = 0;
    expect(await seenByApp(INNER, ann, { maxVersion })).toStartWith("Hash=");
    for (const session of [...sessions]) {
      expect(await seenByApp(NAMED, undefined, { maxVersion, session })).toBe("refused");
      expect(await seenByApp(INNER, ann, { maxVersion, session })).toStartWith("Hash=");
    }
  }
  expect(edge.bugs).toEqual([]);
});

test("a session does not outlive its original certificate", async () => {
  const short = await testLeaf(edge.ca, ["spiffe://elsewhere/ann"], 5_000);
  sessions.length = 0;
  const isOver = async (session?: Buffer): Promise<boolean> =>
    (await seenByApp(INNER, short, session === undefined ? {} : { session })) === "refused";
  expect(await isOver()).toBe(false);
  const [session] = sessions;
  expect(session === undefined).toBe(isBun); // only Deno issues tickets to such clients
  if (session === undefined) return;
  while (!(await isOver())) await new Promise((resolve) => setTimeout(resolve, 100));
  expect(await isOver(session)).toBe(true);
});

test("a route can copy details of the client certificate and TLS session into headers", async () => {
  const leaf = new X509Certificate(ann.certificates[0] ?? "");
  const seen = JSON.parse(await seenByApp(INNER, ann, { maxVersion: "TLSv1.2" }, "/tls"));
  const [session, issuer, serial, sha1, pem, from, until] = seen;
  expect(session).toMatch(/^TLSv1.2 ECDHE-ECDSA-\S+$/);
  expect(issuer).toBe(leaf.issuer);
  expect([serial, sha1]).toEqual([
    leaf.serialNumber.toLowerCase(),
    leaf.fingerprint.replaceAll(":", "").toLowerCase(),
  ]);
  expect(new X509Certificate(decodeURIComponent(pem)).fingerprint256).toBe(leaf.fingerprint256);
  expect(from).toBe(new Date(leaf.validFrom).toISOString());
  expect(until).toBe(`${Date.parse(leaf.validTo) / 1_000}`);
  const [other, ...none] = JSON.parse(await seenByApp(OPEN, undefined, {}, "/tls"));
  expect(other).toStartWith("TLSv1.3 TLS_");
  expect(none.join("")).toBe("");
});

test("a route can copy TLS details into headers for an HTTP/2 client too", async () => {
  const client = connect(`https://127.0.0.1:${port}`, {
    servername: INNER,
    ca: edge.ca.pem,
    ALPNProtocols: ["h2"],
    cert: ann.certificates.join("\n"),
    key: ann.keyPem,
  });
  const request = client.request({ ":path": "/tls", ":authority": INNER });
  let text = "";
  for await (const chunk of request) text += chunk;
  client.close();
  const [session, issuer] = JSON.parse(text.replace("told: ", ""));
  expect(session).toStartWith("TLSv1.3 TLS_");
  expect(issuer).toBe(new X509Certificate(ann.certificates[0] ?? "").issuer);
});

test("open connections and sessions end if their client is revoked or their CA is removed", async () => {
  await edge.addCredential("changing", CHANGING);
  const replace = (name: string, texts: readonly string[]): void => {
    writeFileSync(`${edge.directory}/new`, texts.join("\n"));
    renameSync(`${edge.directory}/new`, `${edge.directory}/changing/${name}`);
  };
  const oldCa = await testCa("old root");
  const issuer = await testIntermediate(oldCa, 3_600_000);
  const issued = await testLeaf(issuer, ["spiffe://elsewhere/cid"]);
  const cid = { ...issued, certificates: [...issued.certificates, issuer.pem] };
  const otherCrls = [await testRevocations(oldCa, []), await testRevocations(issuer, [])];
  replace("ca.crt", [edge.ca.pem, oldCa.pem]);
  replace("crl.pem", [await testRevocations(edge.ca, []), ...otherCrls]);
  const open = async ({ certificates, keyPem: key }: TestLeaf) => {
    const to = { host: "127.0.0.1", port, servername: CHANGING, ca: edge.ca.pem };
    const client = tls.connect({ ...to, cert: certificates.join("\n"), key });
    const own: Buffer[] = [];
    client.on("error", () => {}).on("session", (session) => own.push(session));
    const closed = new Promise((resolve) => client.once("close", resolve));
    const get = async (): Promise<void> => {
      client.write(`GET / HTTP/1.1\r\nhost: ${CHANGING}\r\n\r\n`);
      for (let text = ""; !text.includes("told: "); ) text += await once(client, "data");
    };
    await get();
    const expectRejected = async (): Promise<void> => {
      await closed;
      for (const session of own)
        expect(await seenByApp(CHANGING, undefined, { session })).toBe("refused");
    };
    return { get, expectRejected };
  };
  const [ofAnn, ofBob, ofCid] = [await open(ann), await open(bob), await open(cid)];
  replace("crl.pem", [await testRevocations(edge.ca, bob.certificates), ...otherCrls]);
  replace("ca.crt", [edge.ca.pem]);
  if (isBun) await ofBob.expectRejected();
  await ofCid.expectRejected();
  await ofAnn.get();
  renameSync(`${edge.directory}/changing/ca.crt`, `${edge.directory}/new`);
  await ofAnn.expectRejected();
  expect(edge.bugs).toEqual([]);
});
