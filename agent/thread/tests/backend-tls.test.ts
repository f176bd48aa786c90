// Tests BackendTLSPolicy at Gateway API Gateways. Each field changes the result that a client gets
// from a real server.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { type AddressInfo, connect } from "node:net";
import { createServer, type Server } from "node:tls";
import { backendTlsPolicySpec } from "#agent/api/gateway-api/backend-tls-policy.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { fieldsOf } from "#test/support/base/schema-fields.ts";
import { gateway, route } from "#test/support/gateway/gateway-api-yaml.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { tlsClientInfo } from "#test/support/security/tls-client-info.ts";

let edge: RealGateway;
let app: Server;
let port: number;

beforeAll(async () => {
  edge = await RealGateway.start();
  const { ca, directory } = edge;
  await edge.addCredential("known");
  await edge.addCredential("own", "edge.example.com");
  await edge.addCredential("strangers");
  await Bun.write(`${directory}/strangers/ca.crt`, (await testCa("another root")).pem);
  const leaf = await testLeaf(ca, ["a.example.com", "spiffe://example.com/app"]);
  app = createServer(
    {
      cert: leaf.certificates.join("\n"),
      key: leaf.keyPem,
      ca: ca.pem,
      requestCert: true,
      rejectUnauthorized: false,
    },
    (socket) => {
      const body = tlsClientInfo(socket);
      socket.on("error", () => {});
      socket.on("data", () =>
        socket.write(`HTTP/1.1 200 OK\r\ncontent-length: ${body.length}\r\n\r\n${body}`),
      );
    },
  );
  app.on("tlsClientError", () => {});
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  port = await freePort();
});
afterAll(() => {
  expect(edge.bugs).toEqual([]);
  edge.stop();
  app.close();
});

const HOSTNAME = "a.example.com";
const KNOWN = { caCertificateRefs: [{ group: "", kind: "ConfigMap", name: "known" }] };
const TARGET = { group: "networking.istio.io", kind: "ServiceEntry", name: "web" };
const policy = (
  validation: object,
  { name = "web", target = {}, at = "" }: { name?: string; target?: object; at?: string } = {},
): string => `
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: { name: ${name}${at && `, creationTimestamp: "${at}"`} }
spec: ${JSON.stringify({ targetRefs: [{ ...TARGET, ...target }], validation: { hostname: HOSTNAME, ...validation } })}
---
`;

/**
 * Returns the app's description of the TLS connection, or an error status. `more` adds Gateway
 * fields. `declared` is the host of the app's ServiceEntry.
 */
async function responseFor(yaml: string, more = "", declared = "web.test"): Promise<string> {
  const backend = "{ group: networking.istio.io, kind: Hostname, name: web.test, port: 80 }";
  edge.use(
    appAt("web", (app.address() as AddressInfo).port).replace("web.test", declared) +
      gateway(`[{ name: http, port: ${port}, protocol: HTTP }]`, more) +
      route(`{ parentRefs: [{ name: public }], rules: [{ backendRefs: [${backend}] }] }`) +
      yaml,
  );
  const response = await fetch(`http://127.0.0.1:${port}/`);
  return response.ok ? response.text() : String(response.status);
}
const SERVED = `${HOSTNAME} nobody`;
const names = (...all: readonly object[]) => ({ ...KNOWN, subjectAltNames: all });
const uri = (text: string) => ({ type: "URI", uri: text });
const host = (name: string) => ({ type: "Hostname", hostname: name });

test("a backend is dialled with its policy's TLS settings, and is rejected if verification fails", async () => {
  const cases: readonly (readonly [string, string, string])[] = [
    ["its own certificate", policy(KNOWN), SERVED],
    ["hostname", policy({ ...KNOWN, hostname: "b.example.com" }), "503"],
    [
      "caCertificateRefs",
      policy({ caCertificateRefs: [{ group: "", kind: "ConfigMap", name: "strangers" }] }),
      "503",
    ],
    [
      "several authorities",
      policy({
        caCertificateRefs: ["strangers", "known"].map((name) => ({
          group: "",
          kind: "Secret",
          name,
        })),
      }),
      SERVED,
    ],
    [
      "an authority that is not there",
      policy({ caCertificateRefs: [{ group: "", kind: "ConfigMap", name: "nowhere" }] }),
      "503",
    ],
    ["wellKnownCACertificates", policy({ wellKnownCACertificates: "System" }), "503"],
    [
      "subjectAltNames of type URI, for which the hostname does not count",
      policy({ ...names(uri("spiffe://example.com/app")), hostname: "b.example.com" }),
      "b.example.com nobody",
    ],
    ["another URI", policy(names(uri("spiffe://example.com/other"))), "503"],
    ["one of two names", policy(names(host("b.example.com"), host(HOSTNAME))), SERVED],
    ["another name", policy(names(host("b.example.com"))), "503"],
    ["sectionName", policy(KNOWN, { target: { sectionName: "http" } }), SERVED],
  ];
  const got: unknown[] = [];
  for (const [name, yaml] of cases) got.push([name, await responseFor(yaml)]);
  expect(got).toEqual(cases.map(([name, , expected]) => [name, expected]));
});

test("a backend without a matching policy is dialled in plaintext", async () => {
  const plain = await responseFor("");
  expect(plain).not.toBe(SERVED);
  for (const target of [{ sectionName: "other" }, { name: "other" }])
    expect(await responseFor(policy(KNOWN, { target }))).toBe(plain);
  const elsewhere = policy(KNOWN).replace("{ name: web }", "{ name: web, namespace: other }");
  expect(await responseFor(elsewhere)).toBe(plain);
});

test("a policy for a wildcard entry applies to a name under it that has its own rules", async () => {
  const rule = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web.test, trafficPolicy: { loadBalancer: { simple: RANDOM } } }
---
`;
  expect(await responseFor(policy(KNOWN) + rule, "", "'*.test'")).toBe(SERVED);
});

test("of two policies the first wins, and one for the port overrides one for the service", async () => {
  const wrong = { ...KNOWN, hostname: "b.example.com" };
  expect(await responseFor(policy(KNOWN, { name: "a" }) + policy(wrong, { name: "b" }))).toBe(
    SERVED,
  );
  expect(await responseFor(policy(wrong, { name: "a" }) + policy(KNOWN, { name: "b" }))).toBe(
    "503",
  );
  const exact = policy(KNOWN, { name: "b", target: { sectionName: "http" } });
  expect(await responseFor(policy(wrong, { name: "a" }) + exact)).toBe(SERVED);
});

test("a DestinationRule with `tls` overrides the policy", async () => {
  const rule = (trafficPolicy: string): string => `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web.test, trafficPolicy: ${trafficPolicy} }
---
`;
  const skips = "{ tls: { mode: SIMPLE, sni: c.example.com, insecureSkipVerify: true } }";
  expect(await responseFor(policy(KNOWN) + rule(skips))).toBe("c.example.com nobody");
  expect(await responseFor(policy(KNOWN) + rule("{ loadBalancer: { simple: RANDOM } }"))).toBe(
    SERVED,
  );
});

test("backends get the Gateway's client certificate, and are not dialled without a grant for it", async () => {
  const ref = (more = "") => `{ clientCertificateRef: { name: own${more} } }`;
  const withCertificate = `${HOSTNAME} DNS:edge.example.com`;
  expect(await responseFor(policy(KNOWN), `, tls: { backend: ${ref()} }`)).toBe(withCertificate);
  expect(await responseFor(policy(KNOWN), `, backendTLS: ${ref()}`)).toBe(withCertificate);
  const crossNamespace = `, tls: { backend: ${ref(", namespace: certs")} }`;
  expect(await responseFor(policy(KNOWN), crossNamespace)).toBe("500");
  const grant = `
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: { name: allow, namespace: certs }
spec:
  from: [{ group: gateway.networking.k8s.io, kind: Gateway, namespace: default }]
  to: [{ group: "", kind: Secret }]
---
`;
  expect(await responseFor(policy(KNOWN) + grant, crossNamespace)).toBe(withCertificate);
});

test("connections of a TCPRoute use backend TLS too", async () => {
  const backend = "{ group: networking.istio.io, kind: Hostname, name: web.test, port: 80 }";
  const attached = `{ parentRefs: [{ name: public }], rules: [{ backendRefs: [${backend}] }] }`;
  const received = async (yaml: string): Promise<string> => {
    edge.use(
      appAt("web", (app.address() as AddressInfo).port) +
        gateway(`[{ name: raw, port: ${port}, protocol: TCP }]`) +
        route(attached).replace("HTTPRoute", "TCPRoute") +
        yaml,
    );
    const client = connect(port, "127.0.0.1");
    client.on("error", () => {});
    client.write("hello");
    return new Promise((resolve) => {
      client.once("data", (bytes) => {
        client.destroy();
        resolve(bytes.toString().split("\r\n\r\n")[1] ?? "");
      });
      client.once("close", () => resolve("closed"));
    });
  };
  expect(await received(policy(KNOWN))).toBe(SERVED);
  expect(await received(policy({ ...KNOWN, hostname: "b.example.com" }))).toBe("closed");
});

test("every optional field of BackendTLSPolicy has a test case", () => {
  expect(fieldsOf(backendTlsPolicySpec).map((path) => path.join("."))).toEqual([
    "targetRefs.sectionName",
    "validation.caCertificateRefs.group",
    "validation.wellKnownCACertificates",
    "validation.subjectAltNames.hostname",
    "validation.subjectAltNames.uri",
  ]);
});
