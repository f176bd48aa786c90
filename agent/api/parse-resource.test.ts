// Tests resource validation: the errors and warnings for each kind, with their field paths.
import { expect, test } from "bun:test";
import { checkResource, parseResource } from "./parse-resource.ts";

type Spec = { [name: string]: unknown };
const NETWORKING = "networking.istio.io/v1";
const SECURITY = "security.istio.io/v1";
const resource = (apiVersion: string, kind: string, spec: Spec) => ({
  apiVersion,
  kind,
  metadata: { name: "x" },
  spec,
});
const problemsIn = (document: unknown): string[] =>
  checkResource(document).problems.map((p) => `${p.path} ${p.reason}`);
const virtualService = (spec: Spec) =>
  problemsIn(resource(NETWORKING, "VirtualService", { hosts: ["reviews"], ...spec }));
const route = (more: Spec) =>
  virtualService({ http: [{ route: [{ destination: { host: "reviews" } }], ...more }] });
const rule = (spec: Spec) =>
  problemsIn(resource(NETWORKING, "DestinationRule", { host: "reviews", ...spec }));
const policy = (spec: Spec) => problemsIn(resource(SECURITY, "AuthorizationPolicy", spec));
const limits = (...some: Spec[]) =>
  problemsIn(
    resource("ironmesh.dev/v1", "RateLimit", {
      limits: some.map((limit) => ({ name: "all", requests: 10, ...limit })),
    }),
  );
const workload = (spec: Spec) =>
  problemsIn(
    resource("ironmesh.dev/v1", "Workload", {
      hosts: ["host-1"],
      serviceAccount: "reviews",
      process: { user: "reviews" },
      ...spec,
    }),
  );
const entry = (spec: Spec) =>
  problemsIn(
    resource(NETWORKING, "ServiceEntry", {
      hosts: ["db.example.com"],
      ports: [{ number: 5432, name: "pg", protocol: "TCP" }],
      resolution: "STATIC",
      endpoints: [{ address: "10.0.0.9" }],
      ...spec,
    }),
  );

test("an accepted resource keeps the shape it was written in, with the namespace filled in", () => {
  const spec = { hosts: ["reviews"], http: [{ route: [{ destination: { host: "reviews" } }] }] };
  const parsed = parseResource(resource("networking.istio.io/v1alpha3", "VirtualService", spec));
  expect(parsed).toEqual({
    ok: true,
    value: {
      apiVersion: "networking.istio.io/v1alpha3",
      kind: "VirtualService",
      metadata: { name: "x", namespace: "default" },
      spec,
    },
  });
});

test("unsupported Istio fields are rejected with their path", () => {
  expect(route({ fault: { delay: { fixedDelay: "1s", exponentialDelay: "1s" } } })).toEqual([
    "spec.http[0].fault.delay.exponentialDelay is not supported yet: write `fixedDelay`; Istio rejects it too",
  ]);
  const tls = { match: [{ sniHosts: ["reviews"], sourceSubnet: "10.0.0.0/8" }], route: [] };
  expect(virtualService({ tls: [tls] })).toEqual([
    "spec.tls[0].match[0].sourceSubnet is not supported yet",
    "spec.tls[0].route must name at least one destination",
  ]);
  const future = { key: "experimental.envoy.filters.a[b]", values: ["b"] };
  expect(policy({ rules: [{ when: [future] }] })).toEqual([
    "spec.rules[0].when[0].key `experimental.envoy.filters.a[b]` is not supported yet",
  ]);
  expect(workload({ process: { mesosTask: "x" } })).toEqual([
    "spec.process.mesosTask is not supported yet: write a TaskWorkload (/usr/share/doc/ironmesh/docs/tasks/schedulers.md)",
  ]);
});

test("a consistent hash has exactly one key, and no other balancer beside it", () => {
  const byHash = (hash: object) => rule({ trafficPolicy: { loadBalancer: hash } });
  const path = "spec.trafficPolicy.loadBalancer";
  for (const key of [
    { useSourceIp: true },
    { httpHeaderName: "X-User" },
    { httpQueryParameterName: "user", ringHash: { minimumRingSize: 1024 } },
  ])
    expect(byHash({ consistentHash: key })).toEqual([]);
  const oneOf = `${path}.consistentHash must have exactly one of httpHeaderName, httpCookie, httpQueryParameterName, useSourceIp`;
  expect(byHash({ consistentHash: {} })).toEqual([oneOf]);
  expect(byHash({ consistentHash: { useSourceIp: true, httpHeaderName: "x" } })).toEqual([oneOf]);
  expect(byHash({ consistentHash: { useSourceIp: false } })).toEqual([
    `${path}.consistentHash.useSourceIp must be true, or left out`,
  ]);
  expect(byHash({ consistentHash: { httpHeaderName: "x y" } })).toEqual([
    `${path}.consistentHash.httpHeaderName must be the name of a header`,
  ]);
  expect(byHash({ consistentHash: { useSourceIp: true, ringHash: {}, maglev: {} } })).toEqual([
    `${path}.consistentHash.maglev must not be set together with ringHash`,
  ]);
  expect(byHash({ simple: "RANDOM", consistentHash: { useSourceIp: true } })).toEqual([
    `${path}.simple must not be set together with consistentHash`,
  ]);
});

test("a ServiceEntry without a virtual IP has no endpoints, and fields that Istio ignores give a warning", () => {
  const https = [{ number: 443, name: "https" }];
  const byName = { hosts: ["*.example.com", "a.example.org"], ports: https, endpoints: undefined };
  for (const resolution of ["NONE", undefined])
    expect(entry({ ...byName, resolution })).toEqual([]);
  expect(entry({ resolution: "NONE" })).toEqual([
    "spec.endpoints must not be set with resolution NONE",
  ]);
  const unused = (spec: Spec) =>
    checkResource(resource("networking.istio.io/v1", "ServiceEntry", spec)).problems.map(
      ({ severity, path }) => `${severity} ${path}`,
    );
  const tcp = { number: 5432, name: "PG", protocol: "TCP", targetPort: 5433 };
  const udp = { number: 53, name: "dns", protocol: "UDP" };
  const workloadSelector = { labels: { app: "db" } };
  expect(unused({ hosts: ["a.example"], ports: [tcp, udp], workloadSelector })).toEqual([
    "warning spec.ports[0].targetPort",
    "warning spec.ports[1]",
    "warning spec.workloadSelector",
  ]);
  const wild = { hosts: ["*.example.com"], resolution: "STATIC", ports: [tcp, udp] };
  expect(unused(wild)).toEqual(["warning spec.ports[1]"]);
  expect(unused({ ...wild, ports: [tcp], workloadSelector: {} })).toEqual([
    "warning spec.workloadSelector",
  ]);
  const block = { addresses: ["10.0.0.0/8"] };
  expect([entry(block), entry({ ...block, resolution: "DNS", endpoints: undefined })]).toEqual([
    [],
    ["spec.addresses[0] must be a single address with resolution DNS"],
  ]);
  expect(entry({ hosts: ["*"] })).toEqual(["spec.hosts[0] must not be `*`"]);
});

test("DNS resolution needs host names, and DNS_ROUND_ROBIN allows at most one endpoint", () => {
  const name = { address: "primary.db.example.com" };
  for (const resolution of ["DNS", "DNS_ROUND_ROBIN"]) {
    for (const endpoints of [undefined, [], [name], [{ address: "10.0.0.9" }]])
      expect(entry({ resolution, endpoints })).toEqual([]);
    const https = [{ number: 443, name: "https" }];
    const below = { resolution, hosts: ["*.example.com"], ports: https };
    expect(entry({ ...below, endpoints: [name] })).toEqual([]);
    expect(entry({ ...below, endpoints: undefined })).toEqual([
      `spec.hosts[0] is a wildcard, which resolution ${resolution} cannot resolve; write \`endpoints\``,
    ]);
    expect(entry({ resolution, ports: [{ number: 53, name: "dns", protocol: "UDP" }] })).toEqual(
      [],
    );
    expect(entry({ resolution, endpoints: [{ address: "*.example.com" }] })).toEqual([
      "spec.endpoints[0].address must be an IP address, a host name or unix:///PATH",
    ]);
  }
  const selecting = { endpoints: undefined, workloadSelector: { labels: { app: "db" } } };
  expect(entry({ resolution: "DNS", endpoints: [name, { address: "10.0.0.9" }] })).toEqual([]);
  expect(entry({ resolution: "DNS", ...selecting })).toEqual([]);
  expect(entry({ resolution: "DNS_ROUND_ROBIN", ...selecting })).toEqual([]);
  expect(entry({ resolution: "DNS_ROUND_ROBIN", endpoints: [name, name] })).toEqual([
    "spec.endpoints must have at most one entry with DNS_ROUND_ROBIN",
  ]);
  expect(entry({ endpoints: [name] })).toEqual([
    "spec.endpoints[0].address must be an IP address with resolution STATIC",
  ]);
});

test("a `tls` route needs valid sniHosts", () => {
  const route = [{ destination: { host: "reviews" } }];
  expect(virtualService({ tls: [{ route }] })).toEqual(["spec.tls[0].match is missing"]);
  expect(virtualService({ tls: [{ match: [], route }] })).toEqual([
    "spec.tls[0].match must not be empty: a TLS route needs `sniHosts`",
  ]);
  expect(virtualService({ tls: [{ match: [{ sniHosts: [] }, {}], route }] })).toEqual([
    "spec.tls[0].match[0].sniHosts must not be empty",
    "spec.tls[0].match[1].sniHosts is missing",
  ]);
  expect(
    virtualService({
      hosts: ["*"],
      gateways: ["public"],
      tls: [{ match: [{ sniHosts: ["10.0.0.1", "*"] }], route }],
    }),
  ).toEqual([
    expect.stringContaining("sniHosts[0] is an IP address, which few clients send as SNI"),
  ]);
  expect(
    virtualService({ hosts: ["*.x"], tls: [{ match: [{ sniHosts: ["a.x"] }], route }] }),
  ).toEqual([]);
});

test("an unknown field is an error that suggests a similar field", () => {
  expect(route({ retry: { attempts: 1 } })).toEqual([
    "spec.http[0].retry is not a field here; did you mean `retries`?",
  ]);
  expect(virtualService({ https: [], http: [{ redirect: { uri: "/" } }] })).toEqual([
    "spec.https is not a field here; did you mean `http`?",
  ]);
  expect(
    problemsIn({ ...resource(NETWORKING, "DestinationRule", { host: "a" }), sepc: {} }),
  ).toEqual(["sepc is not a field here; did you mean `spec`?"]);
});

test("built-in Kubernetes kinds are skipped with a warning", () => {
  const checked = checkResource(resource("apps/v1", "Deployment", {}));
  expect(checked.resource).toBeUndefined();
  expect(checked.problems).toMatchObject([
    {
      severity: "warning",
      path: "kind",
      reason: "apps/v1 Deployment is a Kubernetes kind and is skipped",
    },
  ]);
  expect(problemsIn(resource("v1", "Service", {}))[0]).toContain("v1 Service");
});

test("Kubernetes-only metadata fields are dropped with a warning", () => {
  const unused = { deletionTimestamp: "2024-01-01T00:00:00Z", finalizers: [], ownerReferences: [] };
  const { problems, resource: accepted } = checkResource({
    ...resource(SECURITY, "PeerAuthentication", {}),
    metadata: { name: "x", ...unused },
  });
  expect(problems.map(({ severity, path }) => [severity, path])).toEqual(
    Object.keys(unused).map((name) => ["warning", `metadata.${name}`]),
  );
  expect(accepted?.metadata).toEqual({ name: "x", namespace: "default" });
});

test("the error for a wrong apiVersion or kind suggests the right one", () => {
  expect(problemsIn(resource("networking.istio.io/v1alpha1", "VirtualService", {}))).toEqual([
    "apiVersion must be networking.istio.io/v1 or networking.istio.io/v1beta1 or networking.istio.io/v1alpha3",
  ]);
  expect(problemsIn(resource("security.istio.io/v1", "VirtualService", {}))[0]).toContain(
    "must be networking.istio.io/v1",
  );
  expect(problemsIn(resource("networkin.istio.io/v1", "Foo", {}))[0]).toContain(
    "did you mean `networking.istio.io`?",
  );
  expect(problemsIn(resource(NETWORKING, "VirtualServise", {}))[0]).toContain(
    "did you mean `VirtualService`?",
  );
});

test("the host `*` is allowed only for gateways", () => {
  const http = [{ directResponse: { status: 200 } }];
  const reason =
    "spec.hosts must not be `*` for clients in the mesh: name the hosts, or `gateways`";
  expect(virtualService({ hosts: ["*"], http })).toEqual([reason]);
  expect(virtualService({ hosts: ["*"], gateways: ["mesh", "public"], http })).toEqual([reason]);
  expect(virtualService({ hosts: ["*"], gateways: ["infra/public"], http })).toEqual([]);
});

test("all errors of a document are reported at once", () => {
  expect(
    virtualService({
      hosts: ["reviews", "reviews", "a b"],
      http: [
        {
          match: [{ uri: { exact: "/a", prefix: "/b" }, headers: { "end-user": { regex: "(" } } }],
          route: [{ destination: { host: "*" } }, { destination: {}, weight: -1 }],
          timeout: "5",
        },
        { redirect: { uri: "/", redirectCode: 200 }, timeout: "5s" },
        {},
      ],
    }),
  ).toEqual([
    "spec.hosts[2] must be a host name, optionally with a leading `*`",
    "spec.hosts[1] is named twice",
    "spec.http[0].match[0].uri must have exactly one of exact, prefix, regex",
    expect.stringContaining('spec.http[0].match[0].headers["end-user"].regex must be an RE2 regex'),
    expect.stringContaining("spec.http[0].route[0].destination.host must be a host name"),
    "spec.http[0].route[1].destination.host is missing",
    "spec.http[0].route[1].weight must be a whole number from 0 to 2147483647",
    'spec.http[0].timeout must be a duration such as "1.5s", "250ms" or "1h30m"',
    "spec.http[1].redirect.redirectCode must be 301, 302, 303, 307 or 308",
    "spec.http[2] must have exactly one of route, redirect, directResponse, delegate",
  ]);
});

test("a weighted route needs at least one weight above 0", () => {
  const two = (a?: number, b?: number) =>
    virtualService({
      http: [
        {
          route: [
            { destination: { host: "a" }, ...(a === undefined ? {} : { weight: a }) },
            { destination: { host: "b" }, ...(b === undefined ? {} : { weight: b }) },
          ],
        },
      ],
    });
  expect(two(90, 10)).toEqual([]);
  expect(two(1, 1)).toEqual([]);
  expect(two(100)).toEqual([]);
  expect(two()[0]).toContain("must give a weight above 0");
  expect(two(0, 0)[0]).toContain("must give a weight above 0");
});

test("a delegate VirtualService cannot delegate further", () => {
  const http = [{ delegate: { name: "a" } }];
  expect(virtualService({ http })).toEqual([]);
  expect(virtualService({ http, hosts: undefined })).toEqual([
    "spec.http[0].delegate must not be set: a delegate VirtualService cannot delegate again",
  ]);
});

test("a rule after a catch-all rule gives a warning", () => {
  const r = { route: [{ destination: { host: "reviews" } }] };
  expect(virtualService({ http: [r, r] })).toEqual([
    "spec.http[1] is never used: rule 0 before it matches everything",
  ]);
});

test("retries, faults, redirects and rewrites are validated as in Istio", () => {
  expect(route({ retries: { attempts: 3, perTryTimeout: "2s", retryOn: "5xx, 503" } })).toEqual([]);
  expect(route({ retries: { attempts: 1, retryOn: "5xx,retriable-headers" } })).toEqual([
    "spec.http[0].retries.retryOn has `retriable-headers`, which never triggers a retry, as in Istio",
  ]);
  expect(route({ retries: {} })).toEqual([]);
  for (const attempts of [0, undefined])
    for (const more of [
      { retryOn: "5xx" },
      { perTryTimeout: "1s" },
      { retryRemoteLocalities: false },
    ])
      expect(route({ retries: { attempts, ...more } })[0]).toContain("when attempts is 0");
  expect(route({ retries: { backoff: "1s" } })).toEqual([]);
  expect(route({ retries: { attempts: 1, retryOn: "5xxx" } })[0]).toContain(
    "not a retry condition",
  );
  expect(route({ fault: {} })[0]).toContain("must have delay or abort");
  expect(route({ fault: { abort: { httpStatus: 700 } } })[0]).toContain("from 200 to 599");
  expect(route({ fault: { abort: { httpStatus: 500, percentage: { value: 101 } } } })).toEqual([
    "spec.http[0].fault.abort.percentage.value must be from 0 to 100",
  ]);
  expect(route({ rewrite: { uri: "/", uriRegexRewrite: { match: "a", rewrite: "b" } } })).toEqual([
    "spec.http[0].rewrite must have only one of uri, uriRegexRewrite",
  ]);
  expect(route({ headers: { request: { set: { Host: "x y" } } } })).toEqual([
    "spec.http[0].headers.request.set.Host must be a host with an optional port",
  ]);
  expect(route({ headers: { response: { set: { Host: "x" } } } })[0]).toContain("cannot be edited");
  expect(route({ headers: { request: { add: { "x-a": "a\r\nb" } } } })[0]).toContain(
    "no line ends",
  );
});

test("unknown or misplaced format operators in header values are rejected", () => {
  const inRequest = (value: string) => route({ headers: { request: { add: { a: value } } } })[0];
  const inResponse = (value: string) => route({ headers: { response: { set: { a: value } } } })[0];
  expect(inRequest("%REQ(a?:path):9% 100%%")).toBeUndefined();
  expect(inResponse("%RESP(a)% %START_TIME(%s.%3f)%")).toBeUndefined();
  expect(inRequest("100%")).toContain("write `%%`");
  expect(inRequest("%RESPONSE_CODE%")).toContain("write it in headers.response");
  expect(inResponse("%DYNAMIC_METADATA(a)%")).toContain("`%DYNAMIC_METADATA%`, which is not");
  expect(inRequest("%PATH(PQ)%")).toContain("is not supported: write %REQ(:path)%");
  expect(inRequest("%NOTHING%")).toContain("is not supported yet; known are REQ, ");
  expect(inRequest("%QUERY_PARAM%")).toContain("write %QUERY_PARAM(NAME)%");
  expect(inRequest("%DOWNSTREAM_PEER_CERT_V_END(%q)%")).toContain("`%q`");
  expect(inRequest("%REQ%")).toContain("write %REQ(NAME)%");
  expect(inRequest("%START_TIME(%q)%")).toContain("`%q`");
  expect(inRequest("%PROTOCOL(a)%")).toContain("`a`");
});

test("a direct response or redirect rejects a fault and warns about unused forwarding fields", () => {
  const directResponse = (over: object) =>
    virtualService({ http: [{ directResponse: { status: 200 }, ...over }] });
  const edits = { request: { set: { "x-a": "1" } }, response: { remove: ["x-b"] } };
  const unused = "is not used: this route forwards no request";
  expect(directResponse({ headers: edits, timeout: "1s", retries: { attempts: 1 } })).toEqual([
    `spec.http[0].timeout ${unused}`,
    `spec.http[0].retries ${unused}`,
    `spec.http[0].headers.request ${unused}`,
    `spec.http[0].headers.response.remove ${unused}`,
  ]);
  const fault = { delay: { fixedDelay: "1s", percentage: { value: 1 } } };
  expect(virtualService({ http: [{ redirect: { uri: "/" }, fault }] })).toEqual([
    "spec.http[0].fault is allowed only for a route that forwards requests",
  ]);
});

test("header edits beyond the size limit are rejected", () => {
  const set = { "x-a": "a".repeat(2_000), "x-b": "b".repeat(2_000) };
  expect(route({ headers: { request: { set } } })[0]).toContain("at most 3500");
});

test("a rewritten authority must be a valid host", () => {
  for (const authority of ["a b", "a/b", "u@a", "a:b", "a\tb", "\u010a"])
    expect(route({ rewrite: { authority } })[0]).toContain("must be a host");
  for (const authority of ["a", "a.b:80", "[::1]:8080"])
    expect(route({ rewrite: { authority } })).toEqual([]);
});

test("TLS fields that the mode ignores are reported as unused", () => {
  const tls = { mode: "ISTIO_MUTUAL", sni: "a.example" };
  expect(rule({ trafficPolicy: { portLevelSettings: [{ port: { number: 443 }, tls }] } })).toEqual([
    "spec.trafficPolicy.portLevelSettings[0].tls.sni is not used with ISTIO_MUTUAL",
  ]);
});

test("DestinationRule subsets have unique names and label values without wildcards", () => {
  expect(rule({ subsets: [{ name: "v1", labels: { version: "v1" } }, { name: "v1" }] })).toEqual([
    "spec.subsets[1].name is named twice: `v1`",
  ]);
  expect(rule({ subsets: [{ name: "v1", labels: { version: "v*" } }] })[0]).toContain(
    "no wildcards",
  );
  expect(rule({ subsets: [{ name: "v1", labels: { version: 1 } }] })[0]).toBe(
    "spec.subsets[0].labels.version must be text, not the number 1: put the value in quotes",
  );
});

test("retryBudget overrides maxRetries, with a warning", () => {
  const both = { retryBudget: {}, connectionPool: { http: { maxRetries: 3 } } };
  const at =
    "trafficPolicy.connectionPool.http.maxRetries is not used: retryBudget takes precedence";
  expect(rule({ trafficPolicy: both })).toEqual([`spec.${at}`]);
  expect(rule({ subsets: [{ name: "v1", trafficPolicy: both }] })).toEqual([
    `spec.subsets[0].${at}`,
  ]);
  expect(rule({ trafficPolicy: { retryBudget: { budgetInterval: "0s" } } })).toEqual([]);
  expect(rule({ trafficPolicy: { retryBudget: { percent: 101, budgetInterval: "1" } } })).toEqual([
    "spec.trafficPolicy.retryBudget.percent must be from 0 to 100",
    expect.stringContaining("budgetInterval must be a duration"),
  ]);
});

test("PeerAuthentication by port needs a selector and real ports", () => {
  const authentication = (spec: Spec) => problemsIn(resource(SECURITY, "PeerAuthentication", spec));
  expect(authentication({ mtls: { mode: "STRICT" } })).toEqual([]);
  expect(authentication({ portLevelMtls: { "80": { mode: "DISABLE" } } })).toEqual([
    "spec.portLevelMtls needs a selector with matchLabels",
  ]);
  const selector = { matchLabels: { app: "a" } };
  expect(authentication({ selector, portLevelMtls: { "80": { mode: "DISABLE" } } })).toEqual([]);
  expect(authentication({ selector, portLevelMtls: { http: {} } })).toEqual([
    "spec.portLevelMtls.http must be a port from 1 to 65535",
  ]);
  expect(authentication({ mtls: { mode: "strict" } })).toEqual([
    'spec.mtls.mode must be UNSET or DISABLE or PERMISSIVE or STRICT, not "strict"',
  ]);
});

test("RateLimit: a bucket holds at most a million and refills within a day", () => {
  expect(limits({}, { name: "b", per: "24h", by: { identity: true } })).toEqual([]);
  expect(limits({ requests: 1_000, burst: 1_000_001 })).toEqual([
    "spec.limits[0].burst must be at most 1000000",
  ]);
  expect(limits({ requests: 1, per: "1h", burst: 25 })).toEqual([
    "spec.limits[0] must refill within 24h: raise requests, lower per or burst, or set `scope: MESH`",
  ]);
});

test("RateLimit: empty or invalid limits are rejected", () => {
  expect(problemsIn(resource("ironmesh.dev/v1", "RateLimit", { limits: [] }))).toEqual([
    "spec.limits must not be empty: name something or remove it",
  ]);
  expect(limits({ requests: 0 })[0]).toStartWith("spec.limits[0].requests must be a whole number");
  expect(limits({ by: {} })[0]).toStartWith(
    "spec.limits[0].by must name identity, address, claim or header",
  );
  expect(limits({ by: { header: "a b" } })).toEqual([
    "spec.limits[0].by.header must be the name of a header",
  ]);
  expect(limits({}, {})).toEqual(["spec.limits[1].name is named twice: `all`"]);
  expect(limits({ by: { headers: "x" } })[0]).toContain("did you mean `header`?");
});

test("ConcurrencyLimit: a zero limit, empty principals and excessive weights are rejected", () => {
  const limit = (spec: Spec) => problemsIn(resource("ironmesh.dev/v1", "ConcurrencyLimit", spec));
  expect(limit({})).toEqual([]);
  expect(limit({ maxRequests: 0 })[0]).toStartWith("spec.maxRequests must be a whole number");
  expect(limit({ queue: { timeout: "1" } })[0]).toStartWith("spec.queue.timeout must");
  expect(limit({ weights: [{ principals: [], weight: 2 }] })[0]).toStartWith(
    "spec.weights[0].principals must not be empty",
  );
  expect(limit({ weights: [{ principals: ["*"], weight: 1_001 }] })).toEqual([
    "spec.weights[0].weight must be at most 1000",
  ]);
});

test("MeshConfig: only one may exist, and unsupported fields are rejected by name", () => {
  const config = (spec: Spec, metadata: Spec = { name: "mesh", namespace: "istio-system" }) =>
    problemsIn({ apiVersion: "ironmesh.dev/v1", kind: "MeshConfig", metadata, spec });
  expect(config({ outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } })).toEqual([]);
  expect(config({}, { name: "other" })).toEqual([
    "metadata.name must be mesh: the mesh has one MeshConfig",
    "metadata.namespace must be istio-system: the mesh has one MeshConfig",
  ]);
  expect(config({ rootNamespace: "other" })).toEqual([
    "spec.rootNamespace is not supported yet: it is istio-system",
  ]);
});

test("the duration suggested for a bare number is valid", () => {
  const problemFor = (timeout: unknown) => route({ timeout })[0];
  expect(problemFor(5)).toBe("spec.http[0].timeout must be text, not the number 5: write 5s");
  expect(problemFor("5s")).toBeUndefined();
  expect(problemFor(0)).toEndWith("not the number 0: must be at least 1ms");
  expect(problemFor(true)).toContain("must be a duration such as");
});

test("AuthorizationPolicy: no rules or an empty rule is valid, but empty lists inside a rule are not", () => {
  expect(policy({})).toEqual([]);
  expect(policy({ rules: [{}] })).toEqual([]);
  expect(policy({ rules: [{ from: [] }] })[0]).toContain("must not be empty");
  expect(policy({ rules: [{ from: [{ source: {} }] }] })[0]).toContain("match everything");
  expect(policy({ rules: [{ from: [{ source: { principals: [] } }] }] })[0]).toContain(
    "spec.rules[0].from[0].source.principals must not be empty",
  );
  expect(policy({ rules: [{ to: [{ operation: { ports: [80] } }] }] })[0]).toContain(
    "put the value in quotes",
  );
  expect(policy({ rules: [{ to: [{ operation: { ports: ["http"] } }] }] })[0]).toContain("a port");
  expect(policy({ rules: [{ from: [{ source: { ipBlocks: ["10.0.0.0/33"] } }] }] })[0]).toContain(
    "must be an IP address or a CIDR block",
  );
  expect(policy({ rules: null })).toEqual(["spec.rules is empty: write a list or remove it"]);
  expect(policy({ action: "DENY" })).toEqual([
    "spec.rules is empty, so this DENY policy matches nothing: write `[{}]` to match everything",
  ]);
});

test("null fields count as omitted, as in Kubernetes, unless they restrict access", () => {
  const problemsOf = (kind: string, spec: object, group = "networking.istio.io") =>
    checkResource({ apiVersion: `${group}/v1`, kind, metadata: { name: "a" }, spec }).problems.map(
      ({ severity, path }) => `${severity} ${path}`,
    );
  const route = [{ destination: { host: "a" }, weight: null }];
  const http = [
    { match: [{ uri: { exact: "/" } }], route: null, redirect: { uri: "/a" } },
    { match: null, route },
  ];
  expect(problemsOf("VirtualService", { hosts: ["a"], gateways: null, http })).toEqual([
    "warning spec.gateways",
    "warning spec.http[0].route",
    "warning spec.http[1].match",
    "warning spec.http[1].route[0].weight",
  ]);
  // A header match without a pattern would match every request.
  const match = [{ headers: { x: null } }];
  expect(problemsOf("VirtualService", { hosts: ["a"], http: [{ match, route }] })).toContain(
    "error spec.http[0].match[0].headers.x",
  );
  // Protocol buffers use zero values for unset fields.
  const zeros = { host: "a", subset: "" };
  expect(
    problemsOf("VirtualService", { hosts: ["a"], http: [{ route: [{ destination: zeros }] }] }),
  ).toEqual(["warning spec.http[0].route[0].destination.subset"]);
  const ports = [{ number: 80, name: "http", protocol: "HTTP", targetPort: 0 }];
  expect(problemsOf("ServiceEntry", { hosts: ["a.example"], ports })).toEqual([
    "warning spec.ports[0].targetPort",
  ]);
  const port = { number: 443, name: "https", protocol: "HTTPS" };
  const tls = { mode: "MUTUAL", credentialName: "a", subjectAltNames: null };
  expect(problemsOf("Gateway", { servers: [{ port, hosts: ["*"], tls }] })).toEqual([
    "error spec.servers[0].tls.subjectAltNames",
  ]);
  const grant = {
    from: [{ group: "gateway.networking.k8s.io", kind: "HTTPRoute", namespace: "b" }],
    to: [{ group: "", kind: "Service", name: null }],
  };
  expect(problemsOf("ReferenceGrant", grant, "gateway.networking.k8s.io")).toEqual([
    "error spec.to[0].name",
  ]);
});

test("AuthorizationPolicy: service account wildcards, invalid addresses and `:method` as a header are rejected", () => {
  const from = (source: object) => policy({ rules: [{ from: [{ source }] }] });
  const when = (key: string, ...values: string[]) =>
    policy({ rules: [{ when: [{ key, values }] }] });
  const account = "must be ACCOUNT or NAMESPACE/ACCOUNT, without `*`";
  for (const wrong of ["*", "shop/*", "a/b/c", "", "/a"])
    expect(from({ serviceAccounts: [wrong] })).toEqual([
      `spec.rules[0].from[0].source.serviceAccounts[0] ${account}`,
    ]);
  expect(from({ notServiceAccounts: ["a", "shop/a"], trustDomains: ["*"] })).toEqual([]);
  expect(from({ remoteIpBlocks: ["10.0.0.0/33"] })).toHaveLength(1);
  expect(when("source.serviceAccount", "a*")).toHaveLength(1);
  expect(when("remote.ip", "x")).toHaveLength(1);
  expect(when("destination.ip", "10.0.0.0/8")).toEqual([]);
  expect(when("request.headers[:authority]", "a")).toEqual([]);
  expect(when("request.headers[:method]", "GET")).toEqual([
    "spec.rules[0].when[0].key is a pseudo-header: match methods or paths in an operation",
  ]);
});

test("a policy has either targetRefs in its own namespace or a selector", () => {
  const at = (...targetRefs: object[]) => policy({ targetRefs });
  const service = { kind: "Service", name: "reviews" };
  expect(at(service, { ...service, group: "" })).toEqual([]);
  expect(at({ kind: "ServiceEntry", group: "networking.istio.io", name: "x" })).toEqual([]);
  expect(at({ kind: "ServiceEntry", name: "x" })).toEqual([
    "spec.targetRefs[0].group must be `networking.istio.io` for a ServiceEntry",
  ]);
  const group = "gateway.networking.k8s.io";
  expect(
    at({ kind: "Gateway", group, name: "x" }, { kind: "GatewayClass", group, name: "x" }),
  ).toEqual([]);
  expect(at({ kind: "Gateway", group: "networking.istio.io", name: "x" })).toEqual([
    `spec.targetRefs[0].group must be \`${group}\` for a Gateway: for a Gateway of Istio, write the labels of its Workload as selector`,
  ]);
  expect(at({ ...service, namespace: "shop" })[0]).toContain("its own namespace");
  expect(policy({ targetRefs: [service], selector: {} })).toHaveLength(1);
});

test("the dry-run annotation must be a boolean and applies only to an AuthorizationPolicy", () => {
  const dryRun = (kind: string, text: string) => {
    const { metadata, ...rest } = resource(SECURITY, kind, {});
    const annotations = { "istio.io/dry-run": text };
    return checkResource({ ...rest, metadata: { ...metadata, annotations } }).problems;
  };
  const path = 'metadata.annotations["istio.io/dry-run"]';
  expect(dryRun("AuthorizationPolicy", "true")).toEqual([]);
  expect(dryRun("AuthorizationPolicy", "yes")).toMatchObject([{ path, severity: "error" }]);
  expect(dryRun("PeerAuthentication", "true")).toMatchObject([{ path, severity: "warning" }]);
});

test("a Workload selects its processes in exactly one way, and not by systemd unit", () => {
  expect(workload({})).toEqual([]);
  expect(workload({ process: {} })[0]).toContain("exactly one of user, uid, gid, slice");
  expect(workload({ process: { user: "a", uid: 1 } })[0]).toContain("exactly one of");
  expect(workload({ process: { slice: "reviews.slice" } })).toEqual([]);
  expect(workload({ process: { systemdUnit: "a.service" } })[0]).toContain(
    "spec.process.systemdUnit is not supported yet: systemd recreates a unit's cgroup",
  );
  expect(workload({ services: [{ name: "a", ports: [] }] })[0]).toContain("must not be empty");
  for (const protocol of ["GRPC", "GRPC-WEB", "http2", "UDP", "udp"])
    expect(workload({ services: [{ name: "a", ports: [{ port: 80, protocol }] }] })).toEqual([]);
});

test("resources in the reserved mesh namespace are rejected", () => {
  expect(
    problemsIn({
      ...resource(SECURITY, "PeerAuthentication", {}),
      metadata: { name: "x", namespace: "ironmesh-system" },
    }),
  ).toEqual([
    "metadata.namespace must not be ironmesh-system: that namespace is reserved for the mesh",
  ]);
});

test("garbage of any type is rejected without throwing", () => {
  for (const document of [
    undefined,
    null,
    1,
    "x",
    [],
    {},
    { kind: 1 },
    { apiVersion: "", kind: "" },
  ])
    expect(parseResource(document).ok).toBe(false);
  for (const metadata of [
    undefined,
    null,
    1,
    [],
    { name: 1 },
    { name: "x", labels: [] },
    { name: "A" },
  ])
    expect(parseResource({ ...resource(SECURITY, "PeerAuthentication", {}), metadata }).ok).toBe(
      false,
    );
  for (const spec of [undefined, null, 1, "x", []])
    expect(
      parseResource({
        apiVersion: SECURITY,
        kind: "PeerAuthentication",
        metadata: { name: "x" },
        spec,
      }).ok,
    ).toBe(false);
});

test("a probe has exactly one handler", () => {
  const group = (probe: Spec) =>
    problemsIn(resource("networking.istio.io/v1", "WorkloadGroup", { template: {}, probe }));
  expect(group({ tcpSocket: { port: 1 } })).toEqual([]);
  for (const probe of [{}, { periodSeconds: 1 }, { tcpSocket: { port: 1 }, grpc: { port: 1 } }])
    expect(group(probe)).toEqual([
      "spec.probe must have exactly one of httpGet, tcpSocket, grpc, exec",
    ]);
  expect(group({ exec: { command: [] } })[0]).toContain("must not be empty");
});

test("a probe's path and headers must be valid in an HTTP request", () => {
  const get = (more: Spec) =>
    problemsIn(
      resource("networking.istio.io/v1", "WorkloadGroup", {
        template: {},
        probe: { httpGet: { port: 1, ...more } },
      }),
    );
  const httpHeaders = (value: string) => [{ name: "x", value }];
  expect(get({ path: "/a%20b?c=d", httpHeaders: httpHeaders("Basic a=") })).toEqual([]);
  for (const path of ["/a b", "/a\n", "/€"]) expect(get({ path })[0]).toContain("percent-encode");
  expect(get({ httpHeaders: httpHeaders("€") })[0]).toContain("one line of ASCII");
});

test("DYNAMIC_DNS needs wildcard hosts and a protocol that carries a host name", () => {
  const dynamic = (hosts: string[], protocol: string, more: Spec = {}) =>
    problemsIn(
      resource("networking.istio.io/v1", "ServiceEntry", {
        hosts,
        resolution: "DYNAMIC_DNS",
        ports: [{ number: 1, name: "x", protocol }],
        ...more,
      }),
    );
  for (const protocol of ["HTTP", "http2", "GRPC", "TLS", "HTTPS"])
    expect(dynamic(["*.example.com"], protocol)).toEqual([]);
  expect(dynamic(["a.example.com"], "HTTP")).toEqual([
    "spec.hosts[0] must be `*.x` with DYNAMIC_DNS; write resolution DNS for one name",
  ]);
  expect(dynamic(["*.example.com"], "TCP")).toEqual([
    "spec.ports[0].protocol must be HTTP, HTTP2, GRPC, TLS or HTTPS with DYNAMIC_DNS",
  ]);
  expect(dynamic(["*.example.com"], "HTTP", { endpoints: [{ address: "10.0.0.1" }] })).toEqual([
    "spec.endpoints must not be set with resolution DYNAMIC_DNS",
  ]);
});

test("`targetRef` is stored as a list of one, and its problems have the written path", () => {
  const targetRef = { kind: "Gateway", group: "gateway.networking.k8s.io", name: "public" };
  for (const [apiVersion, kind] of [
    [SECURITY, "AuthorizationPolicy"],
    [SECURITY, "RequestAuthentication"],
    ["telemetry.istio.io/v1", "Telemetry"],
  ] as const) {
    const problems = (spec: Spec) => problemsIn(resource(apiVersion, kind, spec));
    const parsed = parseResource(resource(apiVersion, kind, { targetRef }));
    expect(parsed.ok && parsed.value.spec).toEqual({ targetRefs: [targetRef] });
    expect(problems({ targetRef: { ...targetRef, name: "" } })).toEqual([
      "spec.targetRef.name must not be empty",
    ]);
    expect(problems({ targetRef, selector: { matchLabels: { a: "b" } } })[0]).toStartWith(
      "spec.targetRef must not be set together",
    );
    expect(problems({ targetRef, targetRefs: [targetRef] })[0]).toStartWith(
      "spec.targetRef is not",
    );
    expect(problems({ targetRef: null })[0]).toStartWith("spec.targetRef is empty");
  }
});

test.each([
  ["X-Envoy-External-Address", "remoteIpBlocks"],
  ["x-envoy-internal", "remoteIpBlocks"],
  ["x-forwarded-client-cert", "principals"],
])("a condition on %s is rejected in favour of %s", (name, field) => {
  const when = ["x-forwarded-for", name].map((one) => ({
    key: `request.headers[${one}]`,
    values: ["a"],
  }));
  const descriptors = [{ when, entries: [{ key: "a", value: "b" }] }];
  const external = { provider: { name: "rls" }, domain: "shop", descriptors };
  for (const problems of [
    policy({ action: "DENY", rules: [{ when }] }),
    limits({ when }),
    problemsIn(resource("ironmesh.dev/v1", "RateLimit", { external })),
  ])
    expect(problems).toEqual([
      expect.stringMatching(new RegExp(`when\\[1\\].key is a header that .*${field}`)),
    ]);
});

test("a condition on one of Istio's mesh server names is rejected", () => {
  const values = [
    "www.example.com",
    "outbound.example.com",
    "outbound_.9080_._.reviews.default.svc.cluster.local",
    "outbound_.9080*",
    "*_.v1_.reviews.default.mesh",
  ];
  const when = [
    { key: "connection.sni", values },
    { key: "request.headers[a]", values },
  ];
  expect(policy({ rules: [{ when }] })).toEqual(
    [2, 3, 4].map((i) =>
      expect.stringContaining(`when[0].values[${i}] is a server name of Istio's own mTLS`),
    ),
  );
});

test("an unknown annotation of the mesh is an error that names the nearest known one", () => {
  const annotated = (key: string) =>
    problemsIn({
      ...resource("security.istio.io/v1", "AuthorizationPolicy", {}),
      metadata: { name: "x", annotations: { [key]: "2030-01-31T18:00:00Z" } },
    });
  expect(annotated("ironmesh.dev/expiry")).toEqual([
    'metadata.annotations["ironmesh.dev/expiry"] is an unknown annotation; did you mean `ironmesh.dev/expires`?',
  ]);
  expect(annotated("ironmesh.dev/owner")[0]).toContain(
    "known are ironmesh.dev/expected-statuses, ironmesh.dev/expires",
  );
  expect(annotated("ironmesh.dev/expires")).toEqual([]);
  expect(annotated("example.com/expiry")).toEqual([]);
});
