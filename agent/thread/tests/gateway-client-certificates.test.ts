// Certificates of clients at Gateways of the Gateway API: each field changes what a real client gets.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { freePort } from "../../../test/support/base/free-port.ts";
import { fieldsOf } from "../../../test/support/base/schema-fields.ts";
import { gateway, route } from "../../../test/support/gateway/gateway-api-yaml.ts";
import { askEdgeAt } from "../../../test/support/gateway/gateway-client.ts";
import { appAt, RealEdge } from "../../../test/support/gateway/real-gateway.ts";
import { type TestLeaf, testAuthority, testLeaf } from "../../../test/support/security/test-pki.ts";
import { gatewayTls } from "../../api/gateway-api/listener-tls.ts";
import { CIPHER_SUITES, TERMINATE_MODE } from "../../api/schema/policy-values.ts";

const NAME = "shop.example.com";
let edge: RealEdge;
let app: Server;
let port: number;
/** Clients: one of the edge's own authority, one of another, and one without a certificate. */
let ann: TestLeaf;
let eve: TestLeaf;

beforeAll(async () => {
  edge = await RealEdge.start();
  await edge.keep("shop", NAME);
  await edge.keep("clients");
  await edge.keep("strangers");
  const stranger = await testAuthority("another root");
  await Bun.write(`${edge.directory}/strangers/ca.crt`, stranger.pem);
  ann = await testLeaf(edge.authority, ["ann.example.com"]);
  eve = await testLeaf(stranger, ["eve.example.com"]);
  app = createServer((request, response) =>
    response.end(request.headers["x-forwarded-client-cert"] === undefined ? "bare" : "shown"),
  );
  await new Promise<void>((resolve) => app.listen(0, "127.0.0.1", resolve));
  port = await freePort();
});
afterAll(() => {
  expect(edge.bugs).toEqual([]);
  edge.stop();
  app.close();
});

interface Wanted {
  /** `tls` of the Gateway, and further fields of its listener's. */
  readonly tls?: object;
  readonly listener?: object;
  readonly protocol?: "HTTPS" | "TLS";
  readonly more?: string;
}

/** What Ann gets, then Eve, then a client without a certificate. */
async function outcome({ tls, listener, protocol = "HTTPS", more = "" }: Wanted): Promise<string> {
  const own = { certificateRefs: [{ name: "shop" }], ...listener };
  const listeners = JSON.stringify([{ name: "https", port, protocol, tls: own }]);
  const backend = `{ group: networking.istio.io, kind: Hostname, name: web.test, port: 80 }`;
  const attached = `{ parentRefs: [{ name: public }], rules: [{ backendRefs: [${backend}] }] }`;
  const leads =
    protocol === "TLS" ? route(attached).replace("HTTPRoute", "TCPRoute") : route(attached);
  const spec = tls === undefined ? "" : `, tls: ${JSON.stringify(tls)}`;
  const { port: at } = app.address() as AddressInfo;
  edge.use(appAt("web", at) + gateway(listeners, spec) + leads + more);
  const ask = (as?: TestLeaf) =>
    askEdgeAt(port, NAME, { ca: edge.authority.pem, ...(as === undefined ? {} : { as }) });
  return [await ask(ann), await ask(eve), await ask()].join(" ");
}

const named = (name: string, more: object = {}) => ({
  validation: { caCertificateRefs: [{ group: "", kind: "ConfigMap", name }], ...more },
});
const NOT_ASKED = "bare bare bare";

test("clients are asked for a certificate as `tls.frontend` says, and at a port as `perPort` does", async () => {
  const strangers = named("strangers");
  const cases: readonly (readonly [string, Wanted, string])[] = [
    ["nothing", {}, NOT_ASKED],
    ["default", { tls: { frontend: { default: named("clients") } } }, "shown refused refused"],
    ["another authority", { tls: { frontend: { default: strangers } } }, "refused shown refused"],
    [
      "mode",
      { tls: { frontend: { default: named("clients", { mode: "AllowInsecureFallback" }) } } },
      "shown shown bare",
    ],
    [
      "perPort",
      { tls: { frontend: { default: named("clients"), perPort: [{ port, tls: strangers }] } } },
      "refused shown refused",
    ],
    [
      "perPort without validation",
      { tls: { frontend: { default: named("clients"), perPort: [{ port, tls: {} }] } } },
      NOT_ASKED,
    ],
    [
      "perPort of another port",
      {
        tls: {
          frontend: { default: named("clients"), perPort: [{ port: port - 1, tls: strangers }] },
        },
      },
      "shown refused refused",
    ],
    [
      "a listener's own word",
      {
        tls: { frontend: { default: strangers } },
        listener: { frontendValidation: named("clients").validation },
      },
      "shown refused refused",
    ],
    [
      "an authority that is not there",
      { tls: { frontend: { default: named("nowhere") } } },
      "refused refused refused",
    ],
  ];
  const got: unknown[] = [];
  for (const [what, wanted] of cases) got.push([what, await outcome(wanted)]);
  expect(got).toEqual(cases.map(([what, , expected]) => [what, expected]));
});

test("`options` ask for certificates and choose ciphers, as Istio reads them", async () => {
  const mode = (wanted: string, more: object = {}): Wanted => ({
    listener: { options: { [TERMINATE_MODE]: wanted }, ...more },
  });
  expect(await outcome(mode("SIMPLE"))).toBe(NOT_ASKED);
  expect(await outcome(mode("MUTUAL"))).toBe("shown refused refused");
  expect(await outcome(mode("OPTIONAL_MUTUAL"))).toBe("shown refused bare");
  expect(await outcome(mode("ISTIO_MUTUAL"))).toBe("refused refused refused");
  const { validation: frontendValidation } = named("strangers");
  expect(await outcome(mode("MUTUAL", { frontendValidation }))).toBe("refused shown refused");
  expect(await outcome(mode("SIMPLE", { frontendValidation }))).toBe("refused shown refused");
  const [first, second] = ["ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"];
  const ask = (ciphers: string) =>
    askEdgeAt(port, NAME, { ca: edge.authority.pem, maxVersion: "TLSv1.2", ciphers });
  await outcome({
    listener: { options: { [CIPHER_SUITES]: `${second}, TLS_AES_128_GCM_SHA256` } },
  });
  expect([await ask(first), await ask(second)]).toEqual(["refused", "bare"]);
  await outcome({});
  expect([await ask(first), await ask(second)]).toEqual(["bare", "bare"]);
});

test("`tls.frontend` holds for HTTPS alone", async () => {
  const tls = { frontend: { default: named("clients") } };
  expect(await outcome({ tls, protocol: "TLS" })).toBe(NOT_ASKED);
});

test("authorities of another namespace need a ReferenceGrant: without it the port is closed", async () => {
  const ref = { kind: "ConfigMap", name: "clients", namespace: "certs" };
  const tls = { frontend: { default: { validation: { caCertificateRefs: [ref] } } } };
  const grant = (kind: string) => `
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: { name: allow, namespace: certs }
spec:
  from: [{ group: gateway.networking.k8s.io, kind: Gateway, namespace: default }]
  to: [{ group: "", kind: ${kind} }]
---
`;
  expect(await outcome({ tls })).toBe("refused refused refused");
  expect(await outcome({ tls, more: grant("Secret") })).toBe("refused refused refused");
  expect(await outcome({ tls, more: grant("ConfigMap") })).toBe("shown refused refused");
});

test("of several certificates a client is shown the one for the name that it asks for", async () => {
  const names = ["*.example.com", "*.test.example.com", "other.example.com"];
  for (const [i, name] of names.entries()) await edge.keep(`c${i}`, name);
  await outcome({ listener: { certificateRefs: names.map((_, i) => ({ name: `c${i}` })) } });
  const served = (host: string) => askEdgeAt(port, host, { ca: edge.authority.pem });
  for (const host of ["a.example.com", "a.test.example.com", "other.example.com"])
    expect([host, await served(host)]).toEqual([host, "bare"]);
  expect(await served("a.b.example.com")).toBe("refused"); // no certificate is for it
});

test("every optional field of `tls.frontend` has a case", () => {
  const all = fieldsOf(gatewayTls).map((path) => path.join("."));
  const fields = all.filter((field) => !field.startsWith("backend.")); // backend-tls.test.ts
  const validation = ["caCertificateRefs.group", "caCertificateRefs.namespace", "mode"];
  expect(fields.toSorted()).toEqual(
    [
      ...validation.map((one) => `frontend.default.validation.${one}`),
      ...validation.map((one) => `frontend.perPort.tls.validation.${one}`),
    ].toSorted(),
  );
});
