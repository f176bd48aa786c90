// A writer of the namespace `shop` tries every kind, and the ways in which a resource could reach hosts or other namespaces.
import { describe, expect, test } from "bun:test";
import { KIND_NAMES, type Kind, typeOf } from "#agent/api/kinds.ts";
import { readResources } from "#agent/api/read-yaml.ts";
import { refOf, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { compile } from "#agent/policy/compile/compile.ts";
import { PortAllocator, SlotAllocator } from "#agent/policy/compile/inputs/allocators.ts";
import { buildCatalog } from "#registry/catalog/embedded.ts";
import { escalationCheck } from "./escalation-check.ts";
import { NAMESPACE_RESOURCES_MAX, writerCheck } from "./writer-rules.ts";

/** Throws unless the server would accept the document from an admin. */
function resource(kind: Kind, spec: string, ref = "shop/x", labels = "{}"): ResourceDocument {
  const [namespace, name] = ref.split("/");
  const type = typeOf(kind);
  const text = `{apiVersion: ${type.apiVersion}, kind: ${type.kind}, metadata: {name: ${name}, namespace: ${namespace}, labels: ${labels}}, spec: ${spec}}`;
  const { resources, problems } = readResources(text, "test.yaml");
  if (resources[0] === undefined) throw new Error(`${text}: ${JSON.stringify(problems)}`);
  return resources[0];
}

const WEB = "hosts: [vm-1], serviceAccount: web, process: {user: web}";
const SERVICES = "services: [{name: web, ports: [{port: 80, targetPort: 8080}]}]";
const EDGE = "{hosts: [vm-3], serviceAccount: edge, process: {agent: true}}";
const entry = (host: string, more = ""): string =>
  `{hosts: ["${host}"], ports: [{number: 80, name: http}] ${more}}`;
const listener = (name: string, port: number, namespaces: string): string =>
  `{name: ${name}, port: ${port}, protocol: HTTP, allowedRoutes: {namespaces: ${namespaces}}}`;
const MESH = [
  resource("Workload", `{${WEB}, ${SERVICES}}`, "shop/web"),
  resource("Workload", EDGE, "shop/edge"),
  resource(
    "Workload",
    "{hosts: [vm-2], serviceAccount: pay, process: {user: pay}, services: [{name: pay, ports: [{port: 80}]}]}",
    "bank/pay",
  ),
  resource("ServiceEntry", entry("api.example.com"), "shop/api"),
  resource("ServiceEntry", entry("vault"), "bank/vault"),
  resource("ServiceEntry", entry("hidden.example.com", ', exportTo: ["."]'), "bank/hidden"),
  resource(
    "Gateway",
    `{servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop/shop.example.com, bank.example.com]},
      {port: {number: 5432, name: tcp, protocol: TCP}, hosts: ["*"]}]}`,
    "edge/public",
  ),
  resource(
    "KubernetesGateway",
    `{gatewayClassName: istio, listeners: [${listener("all", 80, "{from: All}")}, ${listener("open", 81, "{from: Selector, selector: {}}")},
      ${listener("shop", 82, "{from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: shop}}}")}]}`,
    "edge/api",
  ),
  resource(
    "Gateway",
    `{servers: [{port: {number: 81, name: http, protocol: HTTP}, hosts: ["shop/*.example.com", bank/bank.example.com, old.example.com, "*.org"]},
      {port: {number: 5433, name: tcp, protocol: TCP}, hosts: ["shop/*"]}]}`,
    "edge/wide",
  ),
  resource("RequestAuthentication", "{jwtRules: [{issuer: https://id.example.com}]}", "bank/users"),
  resource("DestinationRule", "{host: pay.bank.mesh}", "shop/by-admin"),
];

const check = writerCheck(["write:shop"]);
function refusedPaths(after: ResourceDocument): string[] {
  const before = MESH.find((one) => refOf(one) === refOf(after));
  return (check?.([{ before, after, subject: after }], MESH) ?? []).map(({ path }) => path);
}

const to = (host: string): string => `route: [{destination: {host: "${host}"}}]`;
const vs = (host: string, destination: string, more = ""): string =>
  `{hosts: ["${host}"], http: [{${to(destination)}}] ${more}}`;
const PRIVATE = ', exportTo: ["."]';
const AT_GATEWAY = ", gateways: [edge/public]";
const AT_WIDE = ", gateways: [edge/wide]";
const passed = (host: string, name: string, more: string): string =>
  `{hosts: ["${host}"], tls: [{match: [{sniHosts: [${name}]}], ${to("web")}}] ${more}}`;
const DESTINATION = "spec.http[0].route[0].destination.host";
const OWN_PARENT = '{group: "", kind: Service, name: web}';
const route = (parent: string, backend = "{name: web, port: 80}"): string =>
  `{parentRefs: [${parent}], rules: [{backendRefs: [${backend}]}]}`;
const tls = (host: string, settings: string, more = ""): string =>
  `{host: ${host}, trafficPolicy: {tls: ${settings}} ${more}}`;
const backendTls = (kind: string, name: string, group = '""'): string =>
  `{targetRefs: [{group: ${group}, kind: ${kind}, name: ${name}}], validation: {hostname: a.example.com, wellKnownCACertificates: System}}`;

/** A Telemetry with `copies` overrides, each of `count` tags. */
const overriding = (count: number, how: object, copies = 1): string => {
  const tags = Array.from({ length: count }, (_, i) => [`tag${i}`, how]);
  const overrides = Array.from({ length: copies }, () => ({
    tagOverrides: Object.fromEntries(tags),
  }));
  return JSON.stringify({ metrics: [{ overrides }] });
};

/** Kind, spec, and the denied field path. Without a path, the writer may apply the resource. */
const CASES: readonly (readonly [Kind, string, string?])[] = [
  ["AuthorizationPolicy", "{}"],
  ["PeerAuthentication", "{mtls: {mode: STRICT}}"],
  ["BodyLimit", "{}"],
  ["ListenerPolicy", "{}"],
  ["ErrorPage", "{pages: [{body: sorry}]}"],
  ["Compression", "{}"],
  ["RateLimit", "{limits: [{name: a, requests: 5, per: 1s}]}"],
  ["ConcurrencyLimit", "{maxRequests: 5}"],
  ["Telemetry", "{tracing: [{customTags: {a: {header: {name: a}}}}]}"],
  [
    "Telemetry",
    "{tracing: [{customTags: {a: {environment: {name: A}}}}]}",
    "spec.tracing[0].customTags",
  ],
  ["Telemetry", "{metrics: [{reportingInterval: 1s}]}", "spec.metrics[0].reportingInterval"],
  ["Telemetry", overriding(8, { value: "'a'" }, 2)],
  ["Telemetry", overriding(9, { value: "'a'" }), "spec.metrics"],
  ["Telemetry", overriding(32, { operation: "REMOVE" }, 2)],
  ["Telemetry", overriding(32, { operation: "REMOVE" }, 3), "spec.metrics"],
  ["PolicyTest", "{cases: [{from: bank/web, to: api, expect: DENY}]}"],
  [
    "ReferenceGrant",
    '{from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: bank}], to: [{group: "", kind: Service}]}',
  ],
  ...["web", "web.shop", "WEB.shop.mesh.", "new.shop.svc.cluster.local", "*.shop.mesh"].map(
    (host) => ["VirtualService", vs(host, "web")] as const,
  ),
  ...[
    ...["pay.bank", "pay.bank.mesh", "pay.bank.svc.cluster.local", "pay.service.consul"],
    ...[
      "*.com",
      "*.local",
      "*.mesh",
      "*shop.mesh",
      "api.example.com",
      "vault",
      "future",
      "www.shop",
    ],
  ].map((host) => ["VirtualService", vs(host, "web"), "spec.hosts[0]"] as const),
  ["VirtualService", vs("pay.bank.mesh", "web", ', exportTo: [".", bank]'), "spec.hosts[0]"],
  ["VirtualService", vs("pay.bank.mesh", "pay.bank.mesh", PRIVATE)],
  ["VirtualService", vs("api.example.com", "api.example.com", PRIVATE)],
  ["VirtualService", vs("web", "hidden.example.com", PRIVATE), DESTINATION],
  ["VirtualService", vs("web", "pay.bank.mesh"), DESTINATION],
  ["VirtualService", `{http: [{${to("pay.bank.mesh")}}] ${PRIVATE}}`, DESTINATION],
  [
    "VirtualService",
    `{hosts: [web], http: [{${to("web")}, mirror: {host: pay.bank.mesh}}]}`,
    "spec.http[0].mirror.host",
  ],
  [
    "VirtualService",
    `{hosts: [web], tcp: [{${to("pay.bank.mesh")}}]}`,
    "spec.tcp[0].route[0].destination.host",
  ],
  ["VirtualService", "{hosts: [web], http: [{delegate: {name: a}}]}", "spec.http[0].delegate"],
  ["VirtualService", vs("shop.example.com", "web", AT_GATEWAY)],
  ["VirtualService", vs("bank.example.com", "web", AT_GATEWAY), "spec.hosts[0]"],
  ["VirtualService", vs("*", "web", AT_GATEWAY), "spec.hosts[0]"],
  ["VirtualService", vs("shop.example.com", "web", ", gateways: [edge/future]"), "spec.hosts[0]"],
  ["VirtualService", vs("shop.example.com", "pay.bank.mesh", AT_GATEWAY + PRIVATE), DESTINATION],
  [
    "VirtualService",
    `{hosts: [shop.example.com], tcp: [{${to("web")}}] ${AT_GATEWAY}}`,
    "spec.tcp[0].match",
  ],
  ["VirtualService", vs("shop.example.com", "web", AT_WIDE)],
  ["VirtualService", `{hosts: ["*"], tcp: [{match: [{port: 5433}], ${to("web")}}] ${AT_WIDE}}`],
  ...["bank.org", "*", "bank.example.com", "old.example.com", "*.example.com"].map(
    (host) => ["VirtualService", vs(host, "web", AT_WIDE), "spec.hosts[0]"] as const,
  ),
  ["VirtualService", passed("web", "web.shop.mesh", "")],
  ["VirtualService", passed("*.example.com", "a.example.com", PRIVATE)],
  ...[
    passed("shop.example.com", "shop.bank.example.com", AT_GATEWAY),
    passed("future.example.com", "future.other.example.com", PRIVATE),
  ].map((spec) => ["VirtualService", spec, "spec.tls[0].match[0].sniHosts[0]"] as const),
  ["DestinationRule", tls("web", "{mode: DISABLE}")],
  ["DestinationRule", `{host: pay.bank.mesh ${PRIVATE}}`],
  ["DestinationRule", tls("pay.bank.mesh", "{mode: ISTIO_MUTUAL}", PRIVATE)],
  ["DestinationRule", '{host: "*"}', "spec.host"],
  ["DestinationRule", "{host: api.example.com}", "spec.host"],
  [
    "DestinationRule",
    tls("pay.bank.mesh", "{mode: DISABLE}", PRIVATE),
    "spec.trafficPolicy.tls.mode",
  ],
  [
    "DestinationRule",
    tls("web", "{mode: MUTUAL, credentialName: bank}"),
    "spec.trafficPolicy.tls.credentialName",
  ],
  [
    "DestinationRule",
    "{host: web, subsets: [{name: a, trafficPolicy: {portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE, caCertificates: /etc/a}}]}}]}",
    "spec.subsets[0].trafficPolicy.portLevelSettings[0].tls.caCertificates",
  ],
  ...(["HTTPRoute", "GRPCRoute", "TCPRoute", "TLSRoute"] as const).flatMap((kind) => [
    [kind, route(OWN_PARENT)] as const,
    [kind, route('{group: "", kind: Service, name: pay, namespace: bank}')] as const,
    // These would be producer routes for the writer's own entry and service.
    ...["api.example.com", "web.shop.mesh"].map(
      (name) =>
        [
          kind,
          route(`{group: "", kind: Service, name: ${name}, namespace: bank}`),
          "spec.parentRefs[0]",
        ] as const,
    ),
    [kind, route('{group: "", kind: Service, name: pay.bank}'), "spec.parentRefs[0]"] as const,
    [
      kind,
      route(OWN_PARENT, "{name: pay.bank, port: 80}"),
      "spec.rules[0].backendRefs[0]",
    ] as const,
  ]),
  ["UDPRoute", route("{name: api, namespace: edge}"), "spec.parentRefs[0]"],
  ["HTTPRoute", route("{name: api, namespace: edge, sectionName: shop}")],
  ["HTTPRoute", route("{name: api, namespace: edge}"), "spec.parentRefs[0]"],
  ["HTTPRoute", route("{name: api, namespace: edge, sectionName: all}"), "spec.parentRefs[0]"],
  ["HTTPRoute", route("{name: api, namespace: edge, sectionName: open}"), "spec.parentRefs[0]"],
  [
    "HTTPRoute",
    route("{group: networking.istio.io, kind: ServiceEntry, name: api}"),
    "spec.parentRefs[0]",
  ],
  [
    "HTTPRoute",
    route(
      OWN_PARENT,
      "{group: networking.istio.io, kind: Hostname, name: pay.bank.mesh, port: 80}",
    ),
    "spec.rules[0].backendRefs[0]",
  ],
  [
    "HTTPRoute",
    `{parentRefs: [${OWN_PARENT}], rules: [{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: pay.bank, port: 80}}}]}]}`,
    "spec.rules[0].filters[0].requestMirror.backendRef",
  ],
  [
    "HTTPRoute",
    `{rules: [{filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: pay.bank, port: 80}}}]}]}`,
    "spec.rules[0].filters[0].externalAuth.backendRef",
  ],
  ["Rollout", "{from: {host: web, subset: a}, to: {host: web, subset: b}}"],
  ["Rollout", "{from: {host: pay.bank.mesh}, to: {host: web}}", "spec.from.host"],
  ["Rollout", "{from: {host: web}, to: {host: pay.bank.mesh}}", "spec.to.host"],
  ["BackendTLSPolicy", backendTls("Service", "web")],
  [
    "BackendTLSPolicy",
    backendTls("ServiceEntry", "api", "networking.istio.io"),
    "spec.targetRefs[0]",
  ],
  ["RequestAuthentication", "{jwtRules: [{issuer: https://id.example.com}]}"],
  ["RequestAuthentication", "{jwtRules: [{issuer: http://169.254.169.254}]}", "spec.jwtRules"],
  ["RequestAuthentication", "{jwtRules: [{jwksUri: http://127.0.0.1:8500/v1}]}", "spec.jwtRules"],
  [
    "RateLimit",
    "{external: {provider: {name: a}, domain: b, descriptors: [{entries: [{key: c, value: d}]}]}}",
    "spec.external",
  ],
  ["Sidecar", '{egress: [{hosts: ["./*"]}]}'],
  ["Sidecar", "{ingress: [{port: {number: 22}}]}", "spec.ingress"],
  [
    "Sidecar",
    '{egress: [{port: {number: 53}, bind: 127.0.0.1, hosts: ["./*"]}]}',
    "spec.egress[0]",
  ],
  ["Workload", "{hosts: [vm-1], serviceAccount: web, process: {uid: 0}}", "kind"],
  ["ServiceEntry", entry("pay.bank.mesh", PRIVATE), "kind"],
  ["WorkloadEntry", "{address: 127.0.0.1}", "kind"],
  ["WorkloadGroup", "{template: {serviceAccount: web}}", "kind"],
  ["ProxyConfig", "{concurrency: 1}", "kind"],
  ["Gateway", '{servers: [{port: {number: 22, name: a, protocol: TCP}, hosts: ["*"]}]}', "kind"],
  [
    "KubernetesGateway",
    `{gatewayClassName: istio, listeners: [${listener("a", 80, "{}")}]}`,
    "kind",
  ],
  ["ListenerSet", `{parentRef: {name: api}, listeners: [${listener("a", 80, "{}")}]}`, "kind"],
  ["GatewayClass", "{controllerName: example.com/other}", "kind"],
];

test("a writer may apply resources that stay within its namespace, and each denial names the field", () => {
  const found = CASES.map(([kind, spec]) => [kind, spec, ...refusedPaths(resource(kind, spec))]);
  expect(found).toEqual(CASES.map((one) => [...one] as string[]));
});

test("a kind without a case in this test is denied to writers", () => {
  for (const kind of KIND_NAMES.filter((one) => !CASES.some(([k]) => k === one))) {
    const document = { ...typeOf(kind), metadata: { name: "x", namespace: "shop" }, spec: {} };
    expect([kind, refusedPaths(document)]).toEqual([kind, ["kind"]]);
  }
});

test("a writer changes nothing in other namespaces, also with a similar name", () => {
  for (const namespace of ["bank", "shop-2", "istio-system", "default"])
    expect(refusedPaths(resource("AuthorizationPolicy", "{}", `${namespace}/x`))).toEqual([
      "metadata.namespace",
    ]);
});

test("a writer can tune a Workload, but cannot move it to another process, host, port or name", () => {
  const edited = (spec: string, labels?: string): string[] =>
    refusedPaths(resource("Workload", `{${spec}}`, "shop/web", labels));
  const whole = `${WEB}, ${SERVICES}`;
  expect(edited(`${whole}, weight: 3, probe: {httpGet: {port: 8080}}`, "{version: v2}")).toEqual(
    [],
  );
  expect(edited(whole.replace("port: 80,", "port: 81, protocol: HTTP,"))).toEqual([]);
  for (const [from, by, path] of [
    ["{user: web}", "{uid: 0}", "spec.process"],
    ["{user: web}", "{others: true}", "spec.process"],
    ["vm-1", "vm-2", "spec.hosts"],
    ["services:", "hostSelector: {matchLabels: {a: b}}, services:", "spec.hostSelector"],
    ["serviceAccount: web", "serviceAccount: other", "spec.serviceAccount"],
    ["services:", "workloadApi: JWT, services:", "spec.workloadApi"],
    ["8080", "22", "spec.services"],
    ["8080", "8080, protocol: UDP", "spec.services"],
    ["name: web", "name: pay", "spec.services"],
    ["services:", "probe: {exec: {command: [id]}}, services:", "spec.probe.exec"],
    ["services:", "probe: {httpGet: {port: 8500}}, services:", "spec.probe"],
    ["services:", "probe: {httpGet: {port: 8080, host: 10.0.0.9}}, services:", "spec.probe"],
    ["name: web", "name: web, probe: {exec: {command: [id]}}", "spec.services[0].probe.exec"],
    ["name: web", "name: web, probe: {httpGet: {port: 8500}}", "spec.services[0].probe"],
    ["services:", "ports: {http: 22}, services:", "spec.ports"],
  ] as const)
    expect([by, edited(whole.replace(from, by))]).toEqual([by, [path]]);
  expect(edited(whole, "{topology.istio.io/network: far}")).toHaveLength(1);
  expect(edited(whole, "{ironmesh.dev/task-workload: web}")).toHaveLength(1);
  expect(refusedPaths(resource("Workload", EDGE, "shop/edge", "{istio: ingress}"))).toHaveLength(1);
});

test("a writer routes the services of the namespace's TaskWorkloads, and cannot write one", () => {
  const tasks = resource(
    "TaskWorkload",
    "{source: nomad, nomad: {namespace: a, job: b}, serviceAccount: api, services: [{name: api, ports: [{port: 80}]}]}",
  );
  expect(refusedPaths(tasks)).toEqual(["kind"]);
  const after = resource("HTTPRoute", route('{group: "", kind: Service, name: api}'));
  expect(check?.([{ before: undefined, after, subject: after }], [...MESH, tasks])).toEqual([]);
  expect(refusedPaths(after)).toEqual(["spec.parentRefs[0]"]);
});

test("only an admin labels a namespace, and so opens a listener to its writers", () => {
  const selector = "{from: Selector, selector: {matchLabels: {public: granted}}}";
  const spec = `{gatewayClassName: istio, listeners: [${listener("teams", 80, selector)}]}`;
  const mesh = [...MESH, resource("KubernetesGateway", spec, "edge/shared")];
  const labelled = (name: string) =>
    resource("Namespace", "{}", `${name}/${name}`, "{public: granted}");
  const after = resource("HTTPRoute", route("{name: shared, namespace: edge, sectionName: teams}"));
  const refused = (...more: ResourceDocument[]) =>
    check?.([{ before: undefined, after, subject: after }], [...mesh, ...more]).map(
      ({ path }) => path,
    );
  expect(refused(labelled("bank"))).toEqual(["spec.parentRefs[0]"]);
  expect(refused(labelled("shop"))).toEqual([]);
  expect(refusedPaths(labelled("shop"))).toEqual(["kind"]);
  expect(() => resource("Namespace", "{}", "shop/bank")).toThrow("the Namespace's own name");
  // Withdrawing the label needs no --force, although the writer's route is stored.
  const removal = { before: labelled("shop"), after: undefined, subject: labelled("shop") };
  expect(check?.([removal], [...mesh, labelled("shop")])).toHaveLength(1);
  expect(escalationCheck(new Set(["shop"]))([removal], [...mesh, after, labelled("shop")])).toEqual(
    [],
  );
});

test("a writer neither replaces nor deletes a resource that only an admin could write", () => {
  expect(refusedPaths(resource("DestinationRule", "{host: web}", "shop/by-admin"))).toEqual([
    "spec.host",
  ]);
  for (const before of MESH)
    expect(check?.([{ before, after: undefined, subject: before }], MESH)).toHaveLength(1);
});

test("a namespace that is full accepts no more resources from a writer, but may shrink", () => {
  const one = resource("AuthorizationPolicy", "{}");
  const full = Array.from({ length: NAMESPACE_RESOURCES_MAX }, () => one);
  const created = [{ before: undefined, after: one, subject: one }];
  expect(check?.(created, full.slice(1))).toEqual([]);
  expect(check?.(created, full)[0]?.reason).toContain("more than 500 resources");
  expect(check?.([{ before: one, after: undefined, subject: one }], [...full, one])).toEqual([]);
  const large = { ...one, metadata: { ...one.metadata, annotations: { a: "a".repeat(2 ** 20) } } };
  expect(refusedPaths(large)).toEqual([""]);
});

test("a writer's routes, ports and labels are bounded, because every agent compiles them", () => {
  const many = (count: number, one: (i: number) => string): string =>
    Array.from({ length: count }, (_, i) => one(i)).join(", ");
  const routes = (count: number): string =>
    `{hosts: [web], http: [{match: [${many(count, (i) => `{port: ${i + 1}}`)}], route: [${many(50, () => "{destination: {host: web}, weight: 2}")}]}]}`;
  expect(refusedPaths(resource("VirtualService", routes(30)))).toEqual([]);
  expect(refusedPaths(resource("VirtualService", routes(50)))).toEqual([""]);
  const ports = many(33, (i) => `{port: ${i + 1}, targetPort: 8080}`);
  const wide = `{${WEB}, services: [{name: web, ports: [${ports}]}]}`;
  expect(refusedPaths(resource("Workload", wide, "shop/web"))).toEqual(["spec.services"]);
  const labels = `{${many(200, (i) => `label-${i}: a`)}}`;
  expect(refusedPaths(resource("Workload", `{${WEB}, ${SERVICES}}`, "shop/web", labels))).toEqual([
    "metadata.labels",
  ]);
});

test("a writer cannot make a service headless, which adds a name for each host", () => {
  const spec = `{${WEB}, services: [{name: web, headless: true, ports: [{port: 8080}]}]}`;
  expect(refusedPaths(resource("Workload", spec, "shop/web"))).toEqual(["spec.services"]);
});

test("a writer cannot export a service, which affects the whole host", () => {
  const spec = `{${WEB}, services: [{name: web, export: true, ports: [{port: 8080}]}]}`;
  expect(refusedPaths(resource("Workload", spec, "shop/web"))).toEqual(["spec.services"]);
});

test("the regexes of a namespace are bounded by their compiled size", () => {
  const matches = Array(20).fill("{uri: {regex: 'a{1000}'}}").join(", ");
  const one = resource(
    "VirtualService",
    `{hosts: [web], http: [{match: [${matches}], directResponse: {status: 200}}]}`,
  );
  const created = [{ before: undefined, after: one, subject: one }];
  expect(refusedPaths(one)).toEqual([]);
  expect(check?.(created, [one])[0]?.reason).toContain("more than 32768 instructions in regexes");
});

test("the expressions of a namespace are bounded, because data threads compile them", () => {
  const expression = Array(35).fill("request.id.matches('a')").join("||");
  const one = resource("Telemetry", `{accessLogging: [{filter: {expression: "${expression}"}}]}`);
  const created = [{ before: undefined, after: one, subject: one }];
  expect(refusedPaths(one)).toEqual([]);
  expect(check?.(created, [one])[0]?.reason).toContain("more than 16384 characters in expressions");
});

test("the values in a namespace's policies are bounded, because a request may visit each", () => {
  const paths = Array.from({ length: 9_000 }, (_, i) => `/${i}`);
  const one = {
    ...resource("AuthorizationPolicy", "{}"),
    spec: { rules: [{ to: [{ operation: { paths } }] }] },
  };
  const created = [{ before: undefined, after: one, subject: one }];
  expect(check?.(created, [])).toEqual([]);
  expect(check?.(created, [one])[0]?.reason).toContain("more than 16384 values in policies");
});

test("a wildcard or many hosts do not multiply a writer's routes past the quota", () => {
  const matches = (count: number): string =>
    Array.from({ length: count }, (_, i) => `{uri: {exact: /${i}}}`).join();
  const refused = (hosts: string, count: number, more = PRIVATE): string[] => {
    const spec = `{hosts: [${hosts}], http: [{match: [${matches(count)}], ${to("web")}}] ${more}}`;
    return refusedPaths(resource("VirtualService", spec));
  };
  expect([refused('"*.mesh"', 20), refused('"*.mesh"', 21)]).toEqual([[], [""]]);
  const hosts = Array.from({ length: 50 }, (_, i) => `s${i}.shop.mesh`).join();
  expect([refused(hosts, 40), refused(hosts, 41)]).toEqual([[], [""]]);
  expect(refused('"*.a.example.com"', 41, AT_WIDE)).toEqual([]);
});

test("an admin's change cannot give a writer's stored route another namespace's traffic", () => {
  const named = (title: string) => MESH.find((one) => titleOf(one) === title) as ResourceDocument;
  const stored = [
    resource("VirtualService", vs("web", "web"), "shop/short"),
    resource("VirtualService", vs("a.example.com", "web.shop.mesh", AT_WIDE), "shop/outside"),
  ];
  const affected = (
    subject: ResourceDocument,
    isDeleted = false,
    mesh = MESH,
    written = "shop",
  ) => {
    const before = mesh.find((one) => refOf(one) === refOf(subject));
    const edit = { before, after: isDeleted ? undefined : subject, subject };
    const harmless = resource("AuthorizationPolicy", "{}");
    const edits = [edit, { before: undefined, after: harmless, subject: harmless }];
    const problems = escalationCheck(new Set([written]))(edits, [...mesh, ...stored]);
    return problems.map(({ document }) => document);
  };
  const server = `{port: {number: 81, name: http, protocol: HTTP}, hosts: ["shop/*.example.com", a.example.com]}`;
  const narrowed = resource("Gateway", `{servers: [${server}]}`, "edge/wide");
  expect(affected(narrowed)).toEqual(["VirtualService shop/outside"]);
  expect(affected(narrowed, false, MESH, "bank")).toEqual([]);
  // A deleted service does no harm until another resource takes its name.
  const web = named("Workload shop/web");
  expect(affected(web, true)).toEqual([]);
  const taken = resource("ServiceEntry", entry("web"), "bank/web");
  expect(affected(taken)).toEqual([]);
  const without = MESH.filter((one) => one !== web);
  expect(affected(taken, false, without)).toEqual(["VirtualService shop/short"]);
});

/**
 * The snapshot that the agent's compiler produces for the bank's host, without the routes of the
 * shop's services.
 */
function bankSnapshot(...more: readonly ResourceDocument[]): unknown {
  const resources = [...MESH, ...more];
  const hosts = ["shop/web", "bank/pay"].map((account, i) => ({
    name: `vm-${i + 1}`,
    addresses: [`10.0.0.${i + 1}`],
    serviceAccounts: [account],
  }));
  const catalog = buildCatalog({
    resources,
    hosts,
    reservations: [],
    discovered: [],
    nowMs: 0,
  });
  if (!catalog.ok) throw new Error(JSON.stringify(catalog.error));
  const { services, clusters, workloads } = compile({
    epoch: 1,
    version: 1,
    resources,
    ...catalog.value,
    mesh: { trustDomain: "mesh", rootNamespace: "istio-system", outboundPolicy: "allow_any" },
    host: { name: "vm-2", addresses: ["10.0.0.2"] },
    slots: new SlotAllocator(16, 500).draft(),
    ports: new PortAllocator().draft(),
  }).snapshot;
  const isShops = (index: number): boolean => services[index]?.host.endsWith(".shop.mesh") === true;
  const reached = JSON.stringify(services.filter((_, i) => isShops(i))).matchAll(
    /"cluster":(\d+)/g,
  );
  // Passthrough clusters are numbered last, so a further cluster of the shop moves them.
  const unnumbered = (value: unknown): unknown =>
    JSON.parse(
      JSON.stringify(value, (key, inner) => (["bare", "slots"].includes(key) ? 0 : inner)),
    );
  return {
    workloads,
    services: unnumbered(services.filter((_, i) => !isShops(i))),
    clusters: unnumbered(clusters.filter(({ service }) => !isShops(service))),
    leavesShop: [...reached].some(([, index]) => !isShops(clusters[Number(index)]?.service ?? -1)),
  };
}

test("nothing that a writer may apply changes how another namespace's host calls or serves others", () => {
  const before = bankSnapshot();
  for (const [kind, spec] of CASES.filter(([, , path]) => path === undefined))
    expect([spec, bankSnapshot(resource(kind, spec))]).toEqual([spec, before]);
  for (const spec of [vs("pay.bank", "web"), vs("web", "pay.bank.mesh")])
    expect(bankSnapshot(resource("VirtualService", spec))).not.toEqual(before);
});

describe("a writer cannot steer a provider's requests", () => {
  const provider = (
    service: string,
    form = "opentelemetry",
    more = ", http: {path: /a, headers: [{name: x-key, value: abc}]}",
  ) =>
    resource(
      "MeshConfig",
      `{extensionProviders: [{name: a, ${form}: {service: ${service}, port: 80 ${more}}}]}`,
      "istio-system/mesh",
    );
  const entry = (hosts: string, more: string, name = "shop/otel") =>
    resource(
      "ServiceEntry",
      `{hosts: [${hosts}], ports: [{number: 80, name: http}], resolution: STATIC, ${more}}`,
      name,
    );
  const [SELECTS, LISTS] = [
    "workloadSelector: {labels: {a: b}}",
    "endpoints: [{address: 10.9.0.1}]",
  ];
  const refused = (after: ResourceDocument, given: ResourceDocument[], before?: ResourceDocument) =>
    check?.([{ before, after, subject: after }], [...MESH, ...given]).map(({ path }) => path);
  const web = MESH.find(
    ({ kind, metadata }) => kind === "Workload" && metadata.namespace === "shop",
  ) as ResourceDocument;
  const relabelled = { ...web, metadata: { ...web.metadata, labels: { a: "b" } } };

  test.each([
    ["an entry that selects workloads", "otel.example", [entry("otel.example", SELECTS)]],
    [
      "such an entry for another namespace's service",
      "pay.bank.mesh",
      [entry("pay.bank.mesh", SELECTS)],
    ],
    ["such an entry for a wildcard", "otel.corp.example", [entry('"*.corp.example"', SELECTS)]],
    ["a discovered service's short name", "found.shop", []],
    ["a name of Consul", "found.service.consul", []],
  ])("by %s", (_, service, entries) => {
    const given = [provider(service), ...entries];
    expect(refused(relabelled, entries, web)).toEqual([]);
    expect(refused(relabelled, given, web)).toEqual(["metadata.namespace"]);
    expect(refused(resource("AuthorizationPolicy", "{}"), given)).toEqual(["metadata.namespace"]);
    const edits = given.map((one) => ({ before: undefined, after: one, subject: one }));
    expect(escalationCheck(new Set(["shop"]))(edits, MESH)[0]?.reason).toContain("secret headers");
  });

  test("but may write beside an entry that selects none of its workloads", () => {
    for (const one of [entry("otel.example", LISTS), entry("otel.example", SELECTS, "bank/otel")])
      expect(refused(relabelled, [provider("otel.example"), one], web)).toEqual([]);
  });

  test("by a Sidecar that chooses another namespace's entry", () => {
    const sidecar = resource("Sidecar", "{egress: [{hosts: [bank/*]}]}");
    const given = [provider("otel.example"), entry("otel.example", LISTS, "istio-system/otel")];
    expect(refused(sidecar, given)).toEqual([]);
    expect(refused(sidecar, [...given, entry("otel.example", LISTS, "bank/otel")])).toEqual([
      "spec.egress",
    ]);
  });

  test.each(["*.local", "*.cluster.local"])("by a private DestinationRule for %s", (host) => {
    const rule = resource("DestinationRule", `{host: "${host}", exportTo: [.]}`);
    expect(refused(rule, [provider("pay.bank.mesh")])).toEqual(["spec.host"]);
  });

  test("by its namespace's wildcard, if that covers an entry's Kubernetes name", () => {
    const routes = resource("VirtualService", vs("*.shop.mesh", "web"));
    const given = [entry("otel.shop.svc.cluster.local", LISTS, "istio-system/otel")];
    expect(refused(routes, given)).toEqual(["spec.hosts[0]"]);
  });

  test("by a private DestinationRule, which would replace the admin's TLS", () => {
    const rule = (host: string) => resource("DestinationRule", `{host: "${host}", exportTo: [.]}`);
    const external = entry("otel.example", LISTS, "istio-system/otel");
    const authorizer = provider("otel.example", "envoyExtAuthzHttp", ", failOpen: true");
    for (const config of [provider("otel.example"), authorizer]) {
      for (const host of ["otel.example", "*.example", "*"])
        expect(refused(rule(host), [config, external])).toEqual(["spec.host"]);
      expect(refused(rule("pay.bank.mesh"), [config, external])).toEqual([]);
    }
  });
});

test("a writer cannot write in the namespace of a provider that receives secret headers", () => {
  const config = (service: string, more: string) =>
    resource(
      "MeshConfig",
      `{extensionProviders: [{name: a, envoyExtAuthzHttp: {service: ${service}, port: 80 ${more}}}]}`,
      "istio-system/mesh",
    );
  const secret = ", includeAdditionalHeadersInCheck: {x-key: abc}";
  const one = resource("AuthorizationPolicy", "{}");
  const refused = (given: ResourceDocument) =>
    check?.([{ before: undefined, after: one, subject: one }], [...MESH, given]).map(
      ({ path }) => path,
    );
  for (const service of ["web.shop.mesh", "shop/web", "web.shop.svc.cluster.local"])
    expect(refused(config(service, secret))).toEqual(["metadata.namespace"]);
  expect([refused(config("web.shop.mesh", "")), refused(config("pay.bank.mesh", secret))]).toEqual([
    [],
    [],
  ]);
  const added = config("web.shop.mesh", secret);
  const edits = [{ before: undefined, after: added, subject: added }];
  expect(escalationCheck(new Set(["shop"]))(edits, [...MESH, one])[0]?.reason).toContain(
    "secret headers",
  );
});

describe("a writer's edit of a Workload", () => {
  const service = (name: string) => `{name: ${name}, ports: [{port: 80}]}`;
  const pathsFor = (oldSpec: string, newSpec: string) => {
    const after = resource("Workload", newSpec);
    const edit = { before: resource("Workload", oldSpec), after, subject: after };
    return check?.([edit], MESH).map(({ path }) => path);
  };

  test.each([
    [
      "reorder its services",
      `, services: [${service("a")}, ${service("b")}]`,
      `, services: [${service("b")}, ${service("a")}]`,
    ],
    ["remove its probe", `, ${SERVICES}, probe: {httpGet: {port: 8080}}`, `, ${SERVICES}`],
    ["tune one without services", "", ", weight: 2"],
  ])("may %s", (_, before, after) => {
    expect(pathsFor(`{${WEB}${before}}`, `{${WEB}${after}}`)).toEqual([]);
  });

  test("is denied for a gateway, with the field's name", () => {
    expect(pathsFor(EDGE, EDGE)).toEqual(["spec.process.agent"]);
  });
});
