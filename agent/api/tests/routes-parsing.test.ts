// Tests validation of Gateway API routes and of Gateway listeners.
import { expect, test } from "bun:test";
import { readResources } from "#agent/api/read-yaml.ts";

function problemsIn(
  kind: string,
  spec: string,
  apiVersion = "gateway.networking.k8s.io/v1",
): string[] {
  const yaml = `
apiVersion: ${apiVersion}
kind: ${kind}
metadata: { name: one }
spec: ${spec}`;
  return readResources(yaml, "the test").problems.map(({ path, reason }) => `${path} ${reason}`);
}

test("a GRPCRoute matches by gRPC names or by regular expressions", () => {
  const method = (fields: string) =>
    problemsIn("GRPCRoute", `{ rules: [{ matches: [{ method: { ${fields} } }] }] }`);
  const path = "spec.rules[0].matches[0].method";
  expect(method("service: a.B, method: C")).toEqual([]);
  expect(method("type: RegularExpression, service: 'a.*'")).toEqual([]);
  expect(method("type: Exact")).toEqual([`${path} must have service or method`]);
  expect(method("service: a/B")).toEqual([`${path}.service must be a valid gRPC name`]);
  expect(method("type: RegularExpression, method: '('")[0]).toStartWith(
    `${path}.method must be an RE2 regex`,
  );
});

test("TCPRoutes and TLSRoutes have one rule, and TLSRoutes no addresses", () => {
  const rule = "{ backendRefs: [{ name: a, port: 1 }] }";
  for (const kind of ["TCPRoute", "TLSRoute"]) {
    expect(problemsIn(kind, `{ rules: [${rule}] }`)).toEqual([]);
    expect(problemsIn(kind, `{ rules: [${rule}, ${rule}] }`)).toEqual([
      "spec.rules must be exactly one rule: rules cannot match on connections",
    ]);
  }
  expect(problemsIn("TLSRoute", `{ hostnames: [10.0.0.1], rules: [${rule}] }`)).toEqual([
    "spec.hostnames[0] must be a host name: SNI cannot contain an IP address",
  ]);
});

test("UDPRoutes are for Gateways of the Gateway API, with one rule", () => {
  const rule = "{ backendRefs: [{ name: a, port: 1 }] }";
  const udp = (spec: string) => problemsIn("UDPRoute", spec, "gateway.networking.k8s.io/v1alpha2");
  expect(udp(`{ parentRefs: [{ name: a }], rules: [${rule}] }`)).toEqual([]);
  expect(udp(`{ rules: [${rule}, ${rule}] }`)).toEqual([
    "spec.rules must be exactly one rule: rules cannot match on datagrams",
  ]);
  expect(udp(`{ parentRefs: [{ name: a, group: "", kind: Service }], rules: [${rule}] }`)).toEqual([
    "spec.parentRefs[0].kind must be Gateway: clients in the mesh reach a UDP port by its service name",
  ]);
  const listener = (more: string) =>
    problemsIn(
      "Gateway",
      `{ gatewayClassName: a, listeners: [{ name: dns, port: 53, protocol: UDP${more} }] }`,
    );
  expect(listener("")).toEqual([]);
  expect(listener(", hostname: a.b")).toEqual([
    "spec.listeners[0].hostname is not allowed for UDP: its clients send no host name",
  ]);
  const server = "{ port: { number: 53, name: dns, protocol: UDP }, hosts: ['*'] }";
  expect(problemsIn("Gateway", `{ servers: [${server}] }`, "networking.istio.io/v1")).toEqual([
    "spec.servers[0].port.protocol must not be UDP, which Istio's Gateway does not support: write a Gateway of gateway.networking.k8s.io and a UDPRoute",
  ]);
});

test("a listener accepts Istio's TLS `options`, only in mode Terminate", () => {
  const withTls = (tls: string, protocol = "HTTPS"): readonly string[] => {
    const listener = `{ name: a, port: 443, protocol: ${protocol}, tls: { ${tls} } }`;
    return problemsIn(
      "Gateway",
      `{ gatewayClassName: istio, listeners: [${listener}] }`,
      "gateway.networking.k8s.io/v1",
    );
  };
  const mode = "gateway.istio.io/tls-terminate-mode";
  const suites = "gateway.istio.io/tls-cipher-suites";
  const shop = "certificateRefs: [{ name: shop }]";
  const path = "spec.listeners[0].tls";
  expect(withTls(`options: { ${mode}: ISTIO_MUTUAL }`)).toEqual([]);
  expect(withTls(`options: { ${mode}: MUTUAL }`)).toEqual([
    `${path}.certificateRefs is missing: name a certificate`,
  ]);
  expect(withTls(`${shop}, options: { ${suites}: 'ECDHE-RSA-AES128-GCM-SHA256, !AES' }`)).toEqual([
    `${path}.options["${suites}"] has !AES, which could exclude a listed suite: OpenSSL's keywords are not expanded, so paste the output of \`openssl ciphers 'YOUR LIST'\``,
  ]);
  expect(withTls(`mode: Passthrough, options: { ${mode}: SIMPLE }`, "TLS")).toEqual([
    `${path}.options is allowed only for mode Terminate`,
  ]);
  expect(withTls(`${shop}, options: { example.com/any: a }`)).toHaveLength(1);
});

test("a waypoint Gateway is rejected with an explanation", () => {
  const spec =
    "{ gatewayClassName: istio-waypoint, listeners: [{ name: mesh, port: 15008, protocol: HBONE }] }";
  expect(problemsIn("Gateway", spec)).toContainEqual(
    expect.stringContaining(
      "spec.listeners[0].protocol is HBONE, the protocol of Istio's ambient waypoints",
    ),
  );
  expect(problemsIn("Gateway", spec.replace("HBONE", "http"))).toContainEqual(
    'spec.listeners[0].protocol must be HTTP or HTTPS or TLS or TCP or UDP, not "http"',
  );
});

test("a plaintext server of an Istio Gateway rejects settings that terminate TLS", () => {
  const withTls = (protocol: string, tls: string): readonly string[] => {
    const server = `{ port: { number: 8443, name: a, protocol: ${protocol} }, hosts: ['*'], tls: { ${tls} } }`;
    return problemsIn("Gateway", `{ servers: [${server}] }`, "networking.istio.io/v1");
  };
  const path = "spec.servers[0].tls";
  expect(withTls("HTTP", "mode: PASSTHROUGH")).toEqual([]);
  expect(withTls("HTTP", "mode: SIMPLE, credentialName: a")).toEqual([
    `${path}.mode is allowed only for protocols HTTPS and TLS`,
  ]);
  // Clients would connect in plaintext.
  expect(withTls("HTTP", "serverCertificate: /a, privateKey: /b")).toHaveLength(2);
  expect(withTls("TCP", "credentialName: a")).toEqual([
    `${path} must not be set for TCP: write protocol TLS`,
  ]);
});

test("a path or host outside ASCII is rejected, because no request could match it", () => {
  const problems = [
    ...problemsIn("HTTPRoute", "{ rules: [{ matches: [{ path: { value: /café } }] }] }"),
    ...problemsIn(
      "VirtualService",
      "{ hosts: [a], http: [{ match: [{ uri: { prefix: /café } }], directResponse: { status: 200 } }] }",
      "networking.istio.io/v1",
    ),
    ...problemsIn(
      "AuthorizationPolicy",
      "{ action: DENY, rules: [{ to: [{ operation: { hosts: [café.example], paths: [/café] } }] }] }",
      "security.istio.io/v1",
    ),
  ];
  expect(problems.map((problem) => problem.split(" must be ASCII")[0])).toEqual([
    "spec.rules[0].matches[0].path.value",
    "spec.http[0].match[0].uri.prefix",
    "spec.rules[0].to[0].operation.hosts[0]",
    "spec.rules[0].to[0].operation.paths[0]",
  ]);
});

test("every regex field counts towards the size of a resource's regexes", () => {
  const many = (text: string): string => Array(33).fill(text.replace("RE", "'a{1000}'")).join(", ");
  const istio = (route: string) =>
    problemsIn(
      "VirtualService",
      `{ hosts: [a], http: [${many(route)}] }`,
      "networking.istio.io/v1",
    );
  const api = (kind: string, match: string) =>
    problemsIn(kind, `{ rules: [{ matches: [${many(match)}] }] }`);
  for (const problems of [
    istio("{ match: [{ headers: { a: { regex: RE } } }] }"),
    istio("{ corsPolicy: { allowOrigins: [{ regex: RE }] } }"),
    istio("{ rewrite: { uriRegexRewrite: { match: RE } } }"),
    api("HTTPRoute", "{ path: { type: RegularExpression, value: RE } }"),
    api("GRPCRoute", "{ method: { type: RegularExpression, service: RE } }"),
    api("GRPCRoute", "{ method: { type: RegularExpression, method: RE } }"),
  ])
    expect(problems).toEqual([expect.stringContaining("more than 32768 instructions in total")]);
});
