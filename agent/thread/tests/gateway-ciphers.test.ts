// Tests lists of cipher suites as operators paste them: the messages, and the suites that real
// clients can then use.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { SUPPORTED_SUITES } from "#agent/api/networking/cipher-suites.ts";
import { checkResource } from "#agent/api/parse-resource.ts";
import { CIPHER_SUITES } from "#agent/api/schema/policy-values.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { requestGatewayAt } from "#test/support/gateway/gateway-client.ts";
import { RealGateway } from "#test/support/gateway/real-gateway.ts";
import { testLeaf } from "#test/support/security/test-pki.ts";

const NAME = "shop.example.com";
// Mozilla's Server Side TLS 5.7.
const INTERMEDIATE =
  "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384:ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-RSA-CHACHA20-POLY1305:DHE-RSA-AES128-GCM-SHA256:DHE-RSA-AES256-GCM-SHA384:DHE-RSA-CHACHA20-POLY1305";
const OLD = `@SECLEVEL=0:${INTERMEDIATE}:ECDHE-ECDSA-AES128-SHA256:ECDHE-RSA-AES128-SHA256:ECDHE-ECDSA-AES128-SHA:ECDHE-RSA-AES128-SHA:ECDHE-ECDSA-AES256-SHA384:ECDHE-RSA-AES256-SHA384:ECDHE-ECDSA-AES256-SHA:ECDHE-RSA-AES256-SHA:DHE-RSA-AES128-SHA256:DHE-RSA-AES256-SHA256:AES128-GCM-SHA256:AES256-GCM-SHA384:AES128-SHA256:AES256-SHA256:AES128-SHA:AES256-SHA:DES-CBC3-SHA`;

let edge: RealGateway;
let number: number;
beforeAll(async () => {
  edge = await RealGateway.start();
  number = await freePort();
  for (const name of ["ecdsa", "rsa"]) await edge.addCredential(name, NAME);
  const { certificates, keyPem } = await testLeaf(edge.ca, [NAME], undefined, "RSA");
  writeFileSync(`${edge.directory}/rsa/tls.crt`, certificates.join("\n"));
  writeFileSync(`${edge.directory}/rsa/tls.key`, keyPem);
});
afterAll(() => edge.stop());

const resource = (group: string, kind: string, spec: object) => ({
  apiVersion: `${group}/v1`,
  kind,
  metadata: { name: "public" },
  spec,
});
const port = () => ({ number, name: "https", protocol: "HTTPS" });

function istioGateway(cipherSuites: readonly string[] | undefined, minProtocolVersion?: string) {
  const tls = {
    mode: "SIMPLE",
    credentialNames: ["ecdsa", "rsa"],
    cipherSuites,
    minProtocolVersion,
  };
  const servers = [{ port: port(), hosts: [NAME], tls }];
  return resource("networking.istio.io", "Gateway", {
    selector: { istio: "ingressgateway" },
    servers,
  });
}

function everyKindWith(list: string): object[] {
  const listenerTls = { certificateRefs: [{ name: "rsa" }], options: { [CIPHER_SUITES]: list } };
  const listeners = [{ name: "https", port: 443, protocol: "HTTPS", tls: listenerTls }];
  const tls = { mode: "SIMPLE", serverCertificate: "/a", privateKey: "/b", cipherSuites: [list] };
  return [
    istioGateway(list.split(":")),
    resource("gateway.networking.k8s.io", "Gateway", { gatewayClassName: "istio", listeners }),
    resource("gateway.networking.k8s.io", "ListenerSet", { parentRef: { name: "a" }, listeners }),
    resource("networking.istio.io", "Sidecar", {
      workloadSelector: { labels: { app: "web" } },
      ingress: [{ port: port(), defaultEndpoint: "127.0.0.1:80", tls }],
    }),
  ];
}

test("every kind warns about unsupported suites, and rejects a list that it cannot enforce", () => {
  const cases: Readonly<Record<string, RegExp>> = {
    [INTERMEDIATE]: /^warning .* skipped: DHE-RSA-AES128-GCM-SHA256, .* other 6; docs/,
    [OLD]: /^warning .* skipped: DHE.*ECDHE-RSA-AES256-SHA384.*DES-CBC3-SHA.* other 16; docs/,
    "DHE-RSA-AES128-GCM-SHA256": /^error names no supported .* docs/,
    "ECDHE-RSA-AES128-GCM-SHA265:TLS_AES_128_GCM_SHA256": /^error names no supported/,
    "HIGH:!aNULL:!MD5": /^error names no supported .* `openssl ciphers/,
    "AES128-SHA:EECDH+AESGCM": /^warning .* skipped: EECDH\+AESGCM.* `openssl ciphers/,
    "AES128-SHA:AES128-GCM-SHA256:!SHA1": /^error has !SHA1, .* `openssl ciphers/,
    "AES128-SHA:AES256-SHA:!AES128-SHA": /^error has !AES128-SHA/,
    "AES128-SHA:!aNULL:!MD5": /^$/,
    "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384": /^warning has no effect.*TLSV1_3/,
    "TLS_AES_128_GCM_SHA256:AES128-SHA": /^warning names suites of TLS 1.3/,
  };
  for (const [list, expected] of Object.entries(cases))
    for (const document of everyKindWith(list)) {
      const { problems } = checkResource(document);
      expect(problems.map(({ severity, reason }) => `${severity} ${reason}`).join()).toMatch(
        expected,
      );
      for (const { path } of problems) expect(path).toMatch(/\[0\]\.tls\..*cipher/);
    }
});

async function usableWith(list?: string): Promise<readonly string[]> {
  edge.use(JSON.stringify(istioGateway(list === undefined ? undefined : [list])));
  const usable: string[] = [];
  for (const ciphers of SUPPORTED_SUITES) {
    const options = { ca: edge.ca.pem, maxVersion: "TLSv1.2", ciphers } as const;
    if ((await requestGatewayAt(number, NAME, options)) !== "refused") usable.push(ciphers);
  }
  return usable;
}

test("clients can use exactly the supported suites of a list", async () => {
  expect(await usableWith(INTERMEDIATE)).toEqual(INTERMEDIATE.split(":").slice(0, 6));
  expect(await usableWith(OLD)).toEqual(SUPPORTED_SUITES);
  expect(await usableWith("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384")).toEqual([
    "ECDHE-RSA-AES256-GCM-SHA384",
  ]);
});

test("the default suites are ECDHE with AEAD, so an older TLS version alone gets a warning", async () => {
  expect(await usableWith()).toEqual(INTERMEDIATE.split(":").slice(0, 6));
  const { problems } = checkResource(istioGateway(undefined, "TLSV1_0"));
  expect(problems).toMatchObject([
    { severity: "warning", path: "spec.servers[0].tls.minProtocolVersion" },
  ]);
});
