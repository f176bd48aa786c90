// Tests client certificate validation at Gateway API Gateways. Each field changes the result for a
// real client.
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { connect } from "node:tls";
import { gatewayTls } from "#agent/api/gateway-api/listener-tls.ts";
import { CIPHER_SUITES, TERMINATE_MODE } from "#agent/api/schema/policy-values.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { fieldsOf } from "#test/support/base/schema-fields.ts";
import { gateway, route } from "#test/support/gateway/gateway-api-yaml.ts";
import { requestGatewayAt } from "#test/support/gateway/gateway-client.ts";
import { appAt, RealGateway } from "#test/support/gateway/real-gateway.ts";
import {
  type TestLeaf,
  testCa,
  testIntermediate,
  testLeaf,
} from "#test/support/security/test-pki.ts";

const NAME = "shop.example.com";
let edge: RealGateway;
let app: Server;
let port: number;
/** Ann's certificate is from the gateway's CA, and Eve's from another. A third client has none. */
let ann: TestLeaf;
let eve: TestLeaf;

beforeAll(async () => {
  edge = await RealGateway.start();
  await edge.addCredential("shop", NAME);
  await edge.addCredential("clients");
  await edge.addCredential("strangers");
  const foreignCa = await testCa("another root");
  await Bun.write(`${edge.directory}/strangers/ca.crt`, foreignCa.pem);
  ann = await testLeaf(edge.ca, ["ann.example.com"]);
  eve = await testLeaf(foreignCa, ["eve.example.com"]);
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
  /** The Gateway's `tls`, and extra fields for its listener's `tls`. */
  readonly tls?: object;
  readonly listener?: object;
  readonly protocol?: "HTTPS" | "TLS";
  readonly more?: string;
}

/** Returns the results for Ann, Eve, and a client without a certificate. */
async function outcome({ tls, listener, protocol = "HTTPS", more = "" }: Wanted): Promise<string> {
  const own = { certificateRefs: [{ name: "shop" }], ...listener };
  const listeners = JSON.stringify([{ name: "https", port, protocol, tls: own }]);
  const backend = `{ group: networking.istio.io, kind: Hostname, name: web.test, port: 80 }`;
  const attached = `{ parentRefs: [{ name: public }], rules: [{ backendRefs: [${backend}] }] }`;
  const routes =
    protocol === "TLS" ? route(attached).replace("HTTPRoute", "TCPRoute") : route(attached);
  const spec = tls === undefined ? "" : `, tls: ${JSON.stringify(tls)}`;
  const { port: at } = app.address() as AddressInfo;
  edge.use(appAt("web", at) + gateway(listeners, spec) + routes + more);
  const connectWith = (as?: TestLeaf) =>
    requestGatewayAt(port, NAME, { ca: edge.ca.pem, ...(as === undefined ? {} : { as }) });
  return [await connectWith(ann), await connectWith(eve), await connectWith()].join(" ");
}

const named = (name: string, more: object = {}) => ({
  validation: { caCertificateRefs: [{ group: "", kind: "ConfigMap", name }], ...more },
});
const NOT_REQUESTED = "bare bare bare";

test("client certificates are validated by `tls.frontend`, with `perPort` overrides", async () => {
  const foreign = named("strangers");
  const cases: readonly (readonly [string, Wanted, string])[] = [
    ["nothing", {}, NOT_REQUESTED],
    ["default", { tls: { frontend: { default: named("clients") } } }, "shown refused refused"],
    ["another authority", { tls: { frontend: { default: foreign } } }, "refused shown refused"],
    [
      "mode",
      { tls: { frontend: { default: named("clients", { mode: "AllowInsecureFallback" }) } } },
      "shown shown bare",
    ],
    [
      "perPort",
      { tls: { frontend: { default: named("clients"), perPort: [{ port, tls: foreign }] } } },
      "refused shown refused",
    ],
    [
      "perPort without validation",
      { tls: { frontend: { default: named("clients"), perPort: [{ port, tls: {} }] } } },
      NOT_REQUESTED,
    ],
    [
      "perPort of another port",
      {
        tls: {
          frontend: { default: named("clients"), perPort: [{ port: port - 1, tls: foreign }] },
        },
      },
      "shown refused refused",
    ],
    [
      "a listener's own word",
      {
        tls: { frontend: { default: foreign } },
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
  for (const [name, wanted] of cases) got.push([name, await outcome(wanted)]);
  expect(got).toEqual(cases.map(([name, , expected]) => [name, expected]));
});

test("Istio's listener `options` request client certificates and select ciphers", async () => {
  const mode = (wanted: string, more: object = {}): Wanted => ({
    listener: { options: { [TERMINATE_MODE]: wanted }, ...more },
  });
  expect(await outcome(mode("SIMPLE"))).toBe(NOT_REQUESTED);
  expect(await outcome(mode("MUTUAL"))).toBe("shown refused refused");
  expect(await outcome(mode("OPTIONAL_MUTUAL"))).toBe("shown refused bare");
  expect(await outcome(mode("ISTIO_MUTUAL"))).toBe("refused refused refused");
  const { validation: frontendValidation } = named("strangers");
  expect(await outcome(mode("MUTUAL", { frontendValidation }))).toBe("refused shown refused");
  expect(await outcome(mode("SIMPLE", { frontendValidation }))).toBe("refused shown refused");
  const [first, second] = ["ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-AES256-GCM-SHA384"];
  const connectWith = (ciphers: string) =>
    requestGatewayAt(port, NAME, { ca: edge.ca.pem, maxVersion: "TLSv1.2", ciphers });
  await outcome({
    listener: { options: { [CIPHER_SUITES]: `${second}, TLS_AES_128_GCM_SHA256` } },
  });
  expect([await connectWith(first), await connectWith(second)]).toEqual(["refused", "bare"]);
  await outcome({});
  expect([await connectWith(first), await connectWith(second)]).toEqual(["bare", "bare"]);
});

test("`tls.frontend` applies only to HTTPS", async () => {
  const tls = { frontend: { default: named("clients") } };
  expect(await outcome({ tls, protocol: "TLS" })).toBe(NOT_REQUESTED);
});

test("a CA in another namespace needs a ReferenceGrant, and the port is closed without one", async () => {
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

test("a client gets the certificate that matches its server name", async () => {
  const names = ["*.example.com", "*.test.example.com", "other.example.com"];
  for (const [i, name] of names.entries()) await edge.addCredential(`c${i}`, name);
  await outcome({ listener: { certificateRefs: names.map((_, i) => ({ name: `c${i}` })) } });
  const served = (host: string) => requestGatewayAt(port, host, { ca: edge.ca.pem });
  for (const host of ["a.example.com", "a.test.example.com", "other.example.com"])
    expect([host, await served(host)]).toEqual([host, "bare"]);
  expect(await served("a.b.example.com")).toBe("refused"); // No certificate matches this name.
});

test("every optional field of `tls.frontend` has a test case", () => {
  const all = fieldsOf(gatewayTls).map((path) => path.join("."));
  const fields = all.filter((field) => !field.startsWith("backend.")); // Tested in backend-tls.test.ts.
  const validation = ["caCertificateRefs.group", "caCertificateRefs.namespace", "mode"];
  expect(fields.toSorted()).toEqual(
    [
      ...validation.map((one) => `frontend.default.validation.${one}`),
      ...validation.map((one) => `frontend.perPort.tls.validation.${one}`),
    ].toSorted(),
  );
});

test("an open connection gets no further response from the app once its client's intermediate has ended", async () => {
  await outcome({ tls: { frontend: { default: named("clients") } } });
  const issuer = await testIntermediate(edge.ca, 600_000);
  const { certificates, keyPem: key } = await testLeaf(issuer, ["ann.example.com"]);
  const cert = [...certificates, issuer.pem].join("\n");
  const client = connect({ port, host: "127.0.0.1", servername: NAME, ca: edge.ca.pem, cert, key });
  const status = async (): Promise<string> => {
    client.write(`GET / HTTP/1.1\r\nhost: ${NAME}\r\n\r\n`);
    let text = "";
    while (!/shown|expired/.test(text)) text += await once(client, "data");
    return text.slice(9, 12);
  };
  expect(await status()).toBe("200");
  const now = spyOn(Date, "now").mockReturnValue(Date.now() + 600_000);
  expect(await status().finally(() => now.mockRestore())).toBe("503");
  client.destroy();
});
