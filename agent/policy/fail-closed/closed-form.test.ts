// Tests the fail-closed forms of resources with fields that an agent does not support.
import { describe, expect, test } from "bun:test";
import { parseResource } from "#agent/api/parse-resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { isMapping, type Mapping } from "#agent/api/schema/document.ts";
import { hostOf } from "#test/support/policy/guarded-host.ts";
import { failClosedForm } from "./closed-form.ts";
import { Capabilities } from "./document-reader.ts";
import { ENFORCED, PREVIOUS_FIELD_SET } from "./enforced-fields.ts";

const at = (
  kind: string,
  spec: unknown,
  apiVersion = "security.istio.io/v1",
): ResourceDocument => ({
  apiVersion,
  kind,
  metadata: { name: "x", namespace: "default" },
  spec,
});
const policy = (spec: unknown) => failClosedForm(at("AuthorizationPolicy", spec));
const specOf = (closed: ReturnType<typeof failClosedForm>): Mapping => {
  const spec = closed.document?.spec;
  return isMapping(spec) ? spec : {};
};
/** The capabilities of an agent that lacks the matching kinds and fields. */
const lacking = (pattern: RegExp) =>
  new Capabilities(ENFORCED.filter((word) => !pattern.test(word)));
const EVERYBODY = [{}];
const A = { principals: ["lab/ns/default/sa/a"] };

describe("a DENY rule drops its unknown parts, and so matches more", () => {
  const deny = (...rules: unknown[]) => policy({ action: "DENY", rules });
  const from = (...sources: unknown[]) => ({ from: sources.map((source) => ({ source })) });
  const cases: [name: string, rule: unknown, closed: unknown, unknown: string][] = [
    [
      "an unknown source field is dropped and the known one is kept",
      from({ ...A, futurePrincipals: ["*"] }),
      from(A),
      "spec.rules[0].from[0].source.futurePrincipals",
    ],
    [
      "a source with only an unknown field matches any client",
      { ...from({ futurePrincipals: ["*"] }), to: [{ operation: { methods: ["GET"] } }] },
      { to: [{ operation: { methods: ["GET"] } }] },
      "spec.rules[0].from[0].source.futurePrincipals",
    ],
    [
      "one unknown source among several makes the rule match any client",
      from(A, { moods: ["good"] }),
      {},
      "spec.rules[0].from[1].source.moods",
    ],
    [
      "an unknown negated field is dropped",
      from({ ...A, notFuturePrincipals: ["*"] }),
      from(A),
      "spec.rules[0].from[0].source.notFuturePrincipals",
    ],
    [
      "a negated field with an unknown value format is dropped",
      { to: [{ operation: { methods: ["GET"], notPaths: ["/ok", "/public/{id}"] } }] },
      { to: [{ operation: { methods: ["GET"] } }] },
      "spec.rules[0].to[0].operation.notPaths",
    ],
    [
      "one unknown value drops the whole field, because dropping only the value would match less",
      { to: [{ operation: { paths: ["/a", "/{id=*}/b"] } }] },
      {},
      "spec.rules[0].to[0].operation.paths",
    ],
    [
      "a port range is not a valid port",
      { to: [{ operation: { ports: ["8000-9000"] } }] },
      {},
      "spec.rules[0].to[0].operation.ports",
    ],
    [
      "an ipBlocks entry that is not a CIDR block",
      from({ ipBlocks: ["10.0.0.0/8", "country:xx"] }),
      {},
      "spec.rules[0].from[0].source.ipBlocks",
    ],
    [
      "a string instead of a list",
      from({ principals: "lab/ns/default/sa/a" }),
      {},
      "spec.rules[0].from[0].source.principals",
    ],
    [
      "an unknown condition key is not treated as a header",
      { ...from(A), when: [{ key: "request.future[group]", values: ["admin"] }] },
      from(A),
      "spec.rules[0].when[0].key",
    ],
    [
      "a condition value that is invalid for its key",
      { when: [{ key: "source.ip", notValues: ["country:xx"] }] },
      {},
      "spec.rules[0].when[0]",
    ],
    [
      "an unknown field in a condition drops the whole condition",
      { when: [{ key: "source.ip", values: ["10.0.0.1"], via: "proxy" }] },
      {},
      "spec.rules[0].when[0].via",
    ],
    [
      "an unknown field of a rule",
      { ...from(A), during: ["night"] },
      from(A),
      "spec.rules[0].during",
    ],
    ["a rule that is not an object", "everybody", {}, "spec.rules[0]"],
  ];
  for (const [name, rule, closed, unknown] of cases)
    test(name, () => {
      const known = from({ namespaces: ["known"] });
      const found = deny(rule, known);
      expect(specOf(found)).toEqual({ action: "DENY", rules: [closed, known] });
      expect(found.unknown).toEqual([unknown]);
      // An ALLOW policy drops the same rule, and still denies the callers that it does not name.
      const allowed = policy({ rules: [rule, known] });
      expect(specOf(allowed)).toEqual({ rules: [known] });
      expect(specOf(policy({ action: "ALLOW", rules: [rule] }))).toEqual({ rules: [] });
    });
});

test("an unknown action becomes DENY with the same rules and selector", () => {
  const rules = [{ from: [{ source: A }] }];
  const selector = { matchLabels: { app: "a" } };
  for (const action of ["PONDER", "", 7, null])
    expect(specOf(policy({ action, selector, rules }))).toEqual({
      selector,
      action: "DENY",
      rules,
    });
  const custom = { action: "CUSTOM", provider: { name: "opa", mood: "good" }, rules };
  expect(specOf(policy(custom))).toEqual({ action: "DENY", rules });
});

test("a path template is enforced, and other braces fail closed", () => {
  const deny = (path: string) =>
    policy({ action: "DENY", rules: [{ to: [{ operation: { paths: ["/a", path] } }] }] });
  expect(deny("/b/{*}").unknown).toEqual([]);
  expect(specOf(deny("/b/{id}"))).toEqual({ action: "DENY", rules: EVERYBODY });
});

test("an AUDIT policy is not sent to an agent that would enforce it", () => {
  const document = at("AuthorizationPolicy", {
    action: "AUDIT",
    rules: [{ from: [{ source: A }] }],
  });
  expect(failClosedForm(document)).toEqual({ document, unknown: [] });
  expect(failClosedForm(document, lacking(/action=AUDIT/))).toEqual({
    document: undefined,
    unknown: ["spec.action"],
  });
  const unsure = { action: "AUDIT", rules: [{ from: [{ source: { ...A, mood: ["good"] } }] }] };
  expect(specOf(policy(unsure))).toEqual({ action: "AUDIT", rules: [{ from: [{ source: A }] }] });
});

test("a policy with an unknown target applies to every possible target, and allows nothing", () => {
  const rules = [{ from: [{ source: A }] }];
  for (const target of [
    { targetRef: { kind: "Service", name: "a" } },
    {
      targetRefs: [
        { kind: "Service", name: "a" },
        { kind: "Namespace", name: "b" },
      ],
    },
    { targetRefs: [] },
    { selector: { matchExpressions: [] } },
    { selector: "a" },
    { selector: { matchLabels: { app: "a*" } } },
  ]) {
    expect(specOf(policy({ ...target, rules }))["rules"]).toEqual([]);
    expect(specOf(policy({ ...target, rules }))["selector"] ?? {}).toEqual({});
    expect(specOf(policy({ ...target, action: "DENY", rules }))["rules"]).toEqual(rules);
  }
  const narrower = { selector: { matchLabels: { app: "a" }, matchExpressions: [] }, rules };
  expect(specOf(policy(narrower))).toEqual({ selector: { matchLabels: { app: "a" } }, rules: [] });
});

test("a fail-closed policy keeps its Gateway target, regardless of the target's other fields", () => {
  const gateway = { kind: "Gateway", group: "gateway.networking.k8s.io", name: "edge" };
  const closed = (targetRefs: unknown, more: Mapping = {}): unknown => {
    const jwtRules = [{ issuer: "a", mood: "good" }];
    const tokens = failClosedForm(at("RequestAuthentication", { targetRefs, jwtRules }));
    expect(specOf(tokens)).toMatchObject({ action: "DENY", rules: EVERYBODY });
    const found = specOf(policy({ targetRefs, rules: [{}], ...more }))["targetRefs"];
    expect(specOf(tokens)["targetRefs"]).toEqual(found);
    return found;
  };
  expect(closed([gateway], { mood: "good" })).toEqual([gateway]);
  expect(closed([{ ...gateway, sectionName: "https" }])).toEqual([gateway]);
  expect(closed([gateway, { kind: "ListenerSet", name: "a" }])).toEqual([gateway, {}]);
  for (const nothing of [[], "edge", [7], [{ name: "edge" }], [{ kind: "Gateway" }]])
    expect(closed(nothing)).toEqual([{}]);
  const old = lacking(/\.targetRef/);
  const spec = { targetRefs: [gateway], rules: [] };
  expect(specOf(failClosedForm(at("AuthorizationPolicy", spec), old))).toEqual({ rules: [] });
});

test("a DENY policy with unreadable rules denies all callers", () => {
  for (const spec of [
    null,
    "x",
    { action: "DENY", rulesFrom: "elsewhere" },
    { action: "DENY", rules: "all" },
  ])
    expect(specOf(policy(spec))).toEqual({ action: "DENY", rules: EVERYBODY });
});

test("a policy with 10,000 known rules passes unchanged", () => {
  const rules = Array.from({ length: 10_000 }, (_, i) => ({
    from: [{ source: { namespaces: [`n${i}`] } }],
  }));
  const large = at("AuthorizationPolicy", { action: "DENY", rules });
  expect(failClosedForm(large)).toEqual({ document: large, unknown: [] });
});

test("an unknown mode of PeerAuthentication is STRICT", () => {
  const selector = { matchLabels: { app: "a" } };
  const closed = failClosedForm(
    at("PeerAuthentication", {
      selector,
      mtls: { mode: "PERMISSIVE" },
      portLevelMtls: { 80: { mode: "SOMETIMES" }, 81: { mode: "DISABLE", except: ["a"] } },
    }),
  );
  const strict = { mode: "STRICT" };
  expect(specOf(closed)).toEqual({
    selector,
    mtls: { mode: "PERMISSIVE" },
    portLevelMtls: { 80: strict, 81: strict },
  });
  expect(closed.unknown).toEqual([
    'spec.portLevelMtls["80"].mode',
    'spec.portLevelMtls["81"].except',
  ]);
});

test("a PeerAuthentication with an unknown target or ports denies callers without an identity", () => {
  const rules = [{ from: [{ source: { notPrincipals: ["*"] } }] }];
  for (const spec of [
    { mtls: { mode: "PERMISSIVE" }, targetRefs: [] },
    { portLevelMtls: { "8000-9000": { mode: "STRICT" } } },
    7,
  ]) {
    const { document } = failClosedForm(at("PeerAuthentication", spec));
    expect([document?.kind, document?.spec]).toEqual([
      "AuthorizationPolicy",
      { action: "DENY", rules },
    ]);
  }
});

test("a RateLimit with unknown parts counts more requests and allows fewer", () => {
  const close = (limit: unknown) =>
    specOf(failClosedForm(at("RateLimit", { limits: [limit] }, "ironmesh.dev/v1")))["limits"];
  const limit = { name: "a", requests: 100, per: "1m" };
  const GET = { methods: ["GET"] };
  expect(close({ ...limit, to: [{ operation: { ...GET, tenants: ["x"] } }] })).toEqual([
    { ...limit, to: [{ operation: GET }] },
  ]);
  expect(close({ ...limit, by: { identity: true, cookie: "id" } })).toEqual([
    { ...limit, by: { identity: true } },
  ]);
  expect(close({ ...limit, by: { cookie: "id" } })).toEqual([limit]);
  const least = { name: "a", requests: 1, per: "24h", burst: 1 };
  for (const odd of [{ ...limit, unit: "DAY" }, { ...limit, requests: "5%" }, { name: "a" }])
    expect(close(odd)).toEqual([least]);
});

test("a Compression with an unknown part disables compression for its workloads", () => {
  const selector = { matchLabels: { app: "a" } };
  const spec = { selector, to: [{ operation: { tenants: ["x"] } }] };
  const closed = failClosedForm(at("Compression", spec, "ironmesh.dev/v1"));
  expect(specOf(closed)).toEqual({ selector, disabled: true });
});

test("an unknown kind denies all traffic that it may protect, unless its API group has no security role", () => {
  const selector = { matchLabels: { app: "a" } };
  for (const group of ["security.istio.io", "ironmesh.dev", "extensions.istio.io"]) {
    const { document, unknown } = failClosedForm(
      at("Gadget", { selector, more: 1 }, `${group}/v9`),
    );
    expect(document).toEqual({
      ...at("AuthorizationPolicy", { selector, action: "DENY", rules: EVERYBODY }),
      metadata: {
        name: "gadget.x",
        namespace: "default",
        annotations: { "ironmesh.dev/closed-for": "kind" },
      },
    });
    expect(unknown).toEqual(["kind"]);
  }
  expect(failClosedForm(at("Gadget", {}, "networking.istio.io/v1")).document).toBeUndefined();
});

test("an unknown version of a known kind is read by its known fields, and fails closed", () => {
  const rules = [{ from: [{ source: A }] }];
  const closed = failClosedForm(at("AuthorizationPolicy", { rules }, "security.istio.io/v2"));
  expect([closed.unknown, specOf(closed)]).toEqual([["apiVersion"], { rules: [] }]);
});

test("a MeshConfig with an unknown outbound mode blocks egress, and with an unknown field denies everything", () => {
  const closed = (spec: unknown, apiVersion = "ironmesh.dev/v1") =>
    failClosedForm(at("MeshConfig", spec, apiVersion));
  const way = { outboundTrafficPolicy: { mode: "ALLOW_ANY" } };
  expect(closed(way).unknown).toEqual([]);
  const stricter = closed({ outboundTrafficPolicy: { mode: "ASK" } });
  expect(specOf(stricter)).toEqual({ outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } });
  expect(stricter.unknown).toEqual(["spec.outboundTrafficPolicy.mode"]);
  const guarding = closed({ ...way, pathsAreReadAs: "NEW" });
  expect(guarding.document?.kind).toBe("AuthorizationPolicy");
  expect(specOf(guarding)).toEqual({ action: "DENY", rules: EVERYBODY });
});

test("an agent without MeshConfig support drops one that protects no workload", () => {
  const first = lacking(/MeshConfig/);
  const way = { outboundTrafficPolicy: { mode: "REGISTRY_ONLY" } };
  const closed = (spec: unknown) =>
    failClosedForm(at("MeshConfig", spec, "ironmesh.dev/v1"), first);
  expect(closed(way)).toEqual({ document: undefined, unknown: ["kind"] });
  expect(specOf(closed({ ...way, more: 1 }))).toEqual({ action: "DENY", rules: EVERYBODY });
});

test("a Workload with an unknown process selector gives no process an identity", () => {
  const close = (process: unknown, name = "x") => {
    const document = at(
      "Workload",
      { hosts: ["vm1"], serviceAccount: "a", process },
      "ironmesh.dev/v1",
    );
    return specOf(failClosedForm({ ...document, metadata: { name, namespace: "default" } }))[
      "process"
    ];
  };
  const noProcess = close({ mesosTask: "a" });
  expect(noProcess).toEqual({ user: expect.stringMatching(/^ironmesh-none\.[a-z0-9.]{1,18}$/) });
  expect(close({ user: "a", cgroup: "b" })).toEqual(noProcess);
  expect(close({ mesosTask: "a" }, "y")).not.toEqual(noProcess);
  const spec = { hosts: ["vm1"], serviceAccount: "a", process: { user: "a" } };
  const more = failClosedForm(at("Workload", { ...spec, color: "red" }, "ironmesh.dev/v1"));
  expect([specOf(more), more.unknown]).toEqual([spec, ["spec.color"]]);
});

test("a partly known DestinationRule keeps its scope", () => {
  const scope = { exportTo: ["."], workloadSelector: { matchLabels: { app: "a" } } };
  const rule = at("DestinationRule", { host: "a", ...scope, later: 1 }, "networking.istio.io/v1");
  expect(specOf(failClosedForm(rule))).toMatchObject({
    ...scope,
    trafficPolicy: { tls: { mode: "ISTIO_MUTUAL" } },
  });
});

test("a partly known DestinationRule never causes plaintext connections", () => {
  const close = (spec: Mapping) =>
    specOf(failClosedForm(at("DestinationRule", { host: "a", ...spec }, "networking.istio.io/v1")));
  const plain = { tls: { mode: "DISABLE" } };
  const mutual = { tls: { mode: "ISTIO_MUTUAL" } };
  for (const spec of [
    { trafficPolicy: plain, callers: { app: "a" } },
    { trafficPolicy: { tls: { mode: "QUIC" } } },
    { trafficPolicy: { tls: { mode: "SIMPLE", maxProtocolVersion: "TLSV1_3" } } },
    { trafficPolicy: { ...plain, portLevelSettings: [{ port: { name: "web" }, ...mutual }] } },
  ])
    expect(close(spec)["trafficPolicy"]).toEqual(mutual);
  const first = lacking(/mode=SIMPLE/);
  const simple = { host: "a", trafficPolicy: { tls: { mode: "SIMPLE", sni: "a.example" } } };
  const sent = failClosedForm(at("DestinationRule", simple, "networking.istio.io/v1"), first);
  expect(specOf(sent)["trafficPolicy"]).toEqual(mutual);
  const subsets = [{ name: "v1", labels: { version: "v1" }, trafficPolicy: plain, zone: "b" }];
  expect(close({ subsets })["subsets"]).toEqual([
    { name: "v1", labels: { version: "v1" }, trafficPolicy: mutual },
  ]);
});

test("a match with an unknown clause forwards no request, but matches more for a direct response", () => {
  const close = (spec: Mapping) =>
    specOf(
      failClosedForm(at("VirtualService", { hosts: ["a"], ...spec }, "networking.istio.io/v1")),
    );
  const match = [{ uri: { prefix: "/a" }, cookies: { a: "b" } }, { uri: { suffix: "x" } }];
  const route = [{ destination: { host: "a" } }];
  expect(close({ http: [{ match, route }, { route }] })["http"]).toEqual([
    { match: [{ uri: { prefix: "/a" }, method: { exact: "" } }, { method: { exact: "" } }], route },
    { route },
  ]);
  const directResponse = { status: 403 };
  expect(close({ http: [{ match, directResponse }] })["http"]).toEqual([
    { match: [{ uri: { prefix: "/a" } }, {}], directResponse },
  ]);
  expect(close({ tls: [{ match: [{ alpn: ["h2"], sniHosts: ["a"] }], route }] })["tls"]).toEqual([
    { match: [{ sniHosts: [] }], route },
  ]);
});

test("fail-closed forms pass schema validation", () => {
  const rules = [{ from: [{ source: { ...A, x: 1 } }], to: [{ operation: { x: 1 } }], when: [{}] }];
  for (const document of [
    at("AuthorizationPolicy", { action: "DENY", rules }),
    at("AuthorizationPolicy", { rules }),
    at("PeerAuthentication", { targetRef: 1 }),
    at("RateLimit", { limits: [{ x: 1 }] }, "ironmesh.dev/v1"),
    at("Gadget", {}, "ironmesh.dev/v1"),
  ])
    expect(parseResource(failClosedForm(document).document)).toMatchObject({ ok: true });
});

test("a match still applies on an agent that lacks statPrefix", () => {
  const route = [{ destination: { host: "a" } }];
  const spec = { hosts: ["a"], http: [{ match: [{ statPrefix: "a" }], route }] };
  const document = at("VirtualService", spec, "networking.istio.io/v1");
  expect(failClosedForm(document).unknown).toEqual([]);
  const closed = failClosedForm(document, lacking(/statPrefix$/));
  expect(closed.unknown).toEqual(["spec.http[0].match[0].statPrefix"]);
  expect(specOf(closed)["http"]).toEqual([{ match: [{}], route }]);
});

test("a VirtualService is dropped if an agent would apply it to all clients", () => {
  const closed = (spec: object, field: RegExp) => {
    const http = [{ route: [{ destination: { host: "a" } }] }];
    const document = at("VirtualService", { ...spec, http }, "networking.istio.io/v1");
    expect(failClosedForm(document).unknown).toEqual([]);
    return failClosedForm(document, lacking(field));
  };
  const own = closed({ hosts: ["a"], exportTo: ["."] }, /\.exportTo$/);
  expect(own).toEqual({ document: undefined, unknown: ["spec.exportTo"] });
  const part = closed({}, /\.delegate$/);
  expect(part).toEqual({ document: undefined, unknown: ["spec.hosts"] });
});

test("a RequestAuthentication with an unknown part denies all callers of its workloads", () => {
  const selector = { matchLabels: { app: "orders" } };
  const of = (jwtRule: object) =>
    failClosedForm({
      apiVersion: "security.istio.io/v1",
      kind: "RequestAuthentication",
      metadata: { name: "users", namespace: "default" },
      spec: { selector, jwtRules: [{ issuer: "https://a.example", ...jwtRule }] },
    });
  expect(of({ fromHeaders: [{ name: "x-jwt" }] }).unknown).toEqual([]);
  for (const [rule, path] of [
    [{ presence: "SOMETIMES" }, "spec.jwtRules[0].presence"],
    [{ fromHeaders: [{ name: "a", encoding: "x" }] }, "spec.jwtRules[0].fromHeaders[0].encoding"],
  ] as const) {
    const { document, unknown } = of(rule);
    expect([document?.kind, document?.spec, unknown]).toEqual([
      "AuthorizationPolicy",
      { selector, action: "DENY", rules: [{}] },
      [path],
    ]);
  }
});

const networking = (kind: string, spec: unknown) => at(kind, spec, "networking.istio.io/v1");

describe("a ServiceEntry or WorkloadEntry with an unknown field leads to no endpoint", () => {
  const entry = { hosts: ["db.example"], ports: [{ number: 5432, name: "tcp" }] };
  const selecting = { ...entry, resolution: "STATIC", workloadSelector: { labels: { app: "db" } } };
  const machine = { address: "10.9.0.1", labels: { app: "db" } };
  /** The clusters of the entry that can reach something. */
  const reachable = (spec: object, workloadEntry: object = machine): string[] => {
    const host = hostOf([
      networking("ServiceEntry", spec),
      networking("WorkloadEntry", workloadEntry),
    ]);
    const clusters = host.clusters.filter(({ name }) => name.includes("db.example"));
    expect(clusters).not.toEqual([]);
    return clusters
      .filter((one) => one.endpoints.length > 0 || one.isOriginalDst)
      .map((one) => one.name);
  };

  test.each([
    ["the original destination", entry],
    ["its own name", { ...entry, resolution: "DNS" }],
    ["listed endpoints", { ...entry, resolution: "STATIC", endpoints: [machine] }],
    ["selected machines", selecting],
  ])("%s", (_, spec) => {
    expect(reachable(spec)).not.toEqual([]);
    expect(reachable({ ...spec, clients: ["a"] })).toEqual([]);
  });

  test("the machine's own field", () => {
    expect(reachable(selecting, { ...machine, requiresTls: true })).toEqual([]);
  });

  test("the ports of the selected workloads stay guarded", () => {
    const workloadSelector = { labels: { app: "reviews" }, expressions: [] };
    const { workloads } = hostOf([networking("ServiceEntry", { ...selecting, workloadSelector })]);
    const guarded = workloads.filter(({ ports }) => ports.some((one) => one.appPort === 5432));
    expect(guarded.map(({ name }) => name)).toEqual(["reviews"]);
  });
});

test("a Sidecar closes the direction that has an unknown field, or both", () => {
  const close = (spec: object) => {
    const closed = failClosedForm(networking("Sidecar", spec));
    expect(parseResource(closed.document)).toMatchObject({ ok: true });
    return specOf(closed);
  };
  const listener = { port: { number: 443, protocol: "HTTPS" }, defaultEndpoint: "127.0.0.1:80" };
  const [ingress, egress] = [[listener], [{ hosts: ["./*"] }]];
  const noIngress = { ingress: [{ port: { number: 443 }, defaultEndpoint: "unix:///dev/null" }] };
  const noEgress = {
    egress: [{ hosts: ["~/*"] }],
    outboundTrafficPolicy: { mode: "REGISTRY_ONLY" },
  };
  const tls = { mode: "MUTUAL", clientIssuers: ["a"] };
  expect(close({ ingress: [{ ...listener, tls }], egress })).toEqual({ ...noIngress, egress });
  expect(close({ ingress, egress: [{ hosts: ["*/*"], notHosts: ["a/*"] }] })).toEqual({
    ingress,
    ...noEgress,
  });
  expect(close({ ingress, outboundTrafficPolicy: { mode: "ASK" } })).toEqual({
    ingress,
    ...noEgress,
  });
  expect(close({ ingress, egress, during: "night" })).toEqual({ ...noIngress, ...noEgress });
  const labels = { app: "a" };
  expect(close({ ingress, workloadSelector: { labels, expressions: [] } })).toEqual({
    workloadSelector: { labels },
    ...noIngress,
    ...noEgress,
  });
});

describe("a Sidecar that may not select a workload also closes the one that it would replace", () => {
  const sidecar = (name: string, spec: object): ResourceDocument => ({
    ...networking("Sidecar", spec),
    metadata: { name, namespace: "default" },
  });
  const labels = { app: "reviews" };
  const ingress = (number: number) => [{ port: { number }, defaultEndpoint: "127.0.0.1:80" }];
  const own = { ingress: ingress(7_000), inboundConnectionPool: { tcp: { maxConnections: 3 } } };
  /** The ports that no service declares, with their endpoint and whether they have limits. */
  const portsWith = (first: object, second: object): string[] => {
    const { workloads } = hostOf([sidecar("a", first), sidecar("b", second)]);
    return (workloads.find(({ name }) => name === "reviews")?.ports ?? [])
      .filter(({ services }) => services.length === 0)
      .map((one) => `${one.appPort} ${one.defaultEndpoint?.address} ${one.pool !== undefined}`);
  };
  const selecting = { workloadSelector: { labels }, ingress: ingress(6_000) };
  const partial = { ...selecting, workloadSelector: { labels, expressions: [] } };
  const closed = ["6000 unix:///dev/null true", "7000 unix:///dev/null true"];

  test.each([
    ["another that selects it", partial, { ...own, workloadSelector: { labels } }],
    ["the namespace's default", partial, own],
    ["after an unknown field beside the selector", { ...selecting, during: "night" }, own],
  ])("%s", (_, first, second) => expect(portsWith(first, second)).toEqual(closed));

  test("a Sidecar that certainly selects it still replaces the others", () => {
    const unknownEgress = { ...selecting, outboundTrafficPolicy: { mode: "ASK" } };
    expect(portsWith(unknownEgress, own)).toEqual(["6000 127.0.0.1 false"]);
    expect(portsWith({ ...own, workloadSelector: { labels } }, partial)).toEqual([
      "7000 127.0.0.1 true",
    ]);
  });
});

test("a GatewayClass with an unknown field gets a controller that no host is", () => {
  const spec = { controllerName: "ironmesh.dev/gateway-controller", parametersRef: { name: "a" } };
  const closed = failClosedForm(at("GatewayClass", spec, "gateway.networking.k8s.io/v1"));
  expect(specOf(closed)).toEqual({ controllerName: "ironmesh.dev/unsupported" });
});

test("a RateLimit whose external service an agent cannot call allows one request a day", () => {
  const external = {
    provider: { name: "a" },
    domain: "b",
    descriptors: [{ entries: [{ key: "c", claim: "d" }] }],
  };
  const document = {
    apiVersion: "ironmesh.dev/v1",
    kind: "RateLimit",
    metadata: { name: "a", namespace: "shop" },
    spec: { external },
  };
  for (const fields of [/^RateLimit\.external/, /entries\.claim/])
    expect(failClosedForm(document, lacking(fields))?.document?.spec).toEqual({
      limits: [{ name: "unknown-external", requests: 1, per: "24h", burst: 1 }],
    });
});

test("an agent of the previous release denies everything instead of ignoring a required token", () => {
  const older = new Capabilities([
    ...ENFORCED.filter((one) => one.includes("/")),
    PREVIOUS_FIELD_SET,
  ]);
  const selector = { matchLabels: { app: "a" } };
  const spec = { selector, jwtRules: [{ issuer: "https://id.example", presence: "REQUIRED" }] };
  expect(failClosedForm(at("RequestAuthentication", spec), older)).toMatchObject({
    document: { kind: "AuthorizationPolicy", spec: { selector, action: "DENY", rules: EVERYBODY } },
    unknown: ["spec.jwtRules[0].presence"],
  });
});
