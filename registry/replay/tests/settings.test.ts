// Edits one field of a working mesh, and checks the evidence that a real config server requires.
import { afterAll, beforeAll, expect, test } from "bun:test";
import { parse } from "yaml";
import { type Kind, typeOf } from "#agent/api/kinds.ts";
import type { CallGroup } from "#agent/api/messages/call-record.ts";
import type { ApplyResponse } from "#agent/api/operator/operator-api.ts";
import { ANNOUNCED } from "#agent/policy/fail-closed/enforced-fields.ts";
import { predictionLines } from "#cli/output/prediction-text.ts";
import { mutate } from "#test/bench/health/mutation.ts";
import { expectPlainWords } from "#test/support/replay/plain-words.ts";
import { from, getting, recordOf } from "#test/support/replay/records.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const DAY_MS = 86_400_000;
const served = (name: string, port: number, protocol: string) =>
  `services: [{name: ${name}, ports: [{port: ${port}, targetPort: ${8_000 + port}, protocol: ${protocol}}]}]`;
const WEB = "selector: {matchLabels: {app: web}}";
const ROLE = ", probe: {httpGet: {path: /primary, port: 1}}";
/** `KIND NAME LABELS`, and the spec. */
const MESH: Record<string, string> = {
  "Workload web app:web,version:v1": `hosts: [a], serviceAccount: web, process: {uid: 1001}, ${served("web", 80, "HTTP")},
    probe: {httpGet: {path: /ready, port: 8080}}`,
  "Workload web-v2 app:web,version:v2": `hosts: [b], serviceAccount: web, process: {uid: 1001}, ${served("web", 80, "HTTP")}`,
  "Workload cart app:cart": `hosts: [b], serviceAccount: cart, process: {uid: 1002}, ${served("cart", 81, "HTTP")}`,
  "Workload db app:db": `hosts: [a], serviceAccount: db, process: {uid: 1003}, ${served("db", 82, "TCP")}`,
  "Workload shop app:shop": "hosts: [b], serviceAccount: shop, process: {uid: 1004}",
  "Workload nightly app:nightly": "hosts: [b], serviceAccount: nightly, process: {uid: 1005}",
  "VirtualService web": `hosts: [web], http: [{name: old, match: [{uri: {exact: /old}}], redirect: {uri: /new}},
    {name: report, match: [{uri: {prefix: /report}}], timeout: 60s, route: [{destination: {host: web}}]},
    {name: main, timeout: 5s, route: [{destination: {host: web}}], corsPolicy: {allowOrigins: [{exact: "https://a"}]}}]`,
  "DestinationRule web": "host: web, subsets: [{name: v2, labels: {version: v2}}]",
  "DestinationRule db": "host: db, trafficPolicy: {connectionPool: {tcp: {maxConnections: 50}}}",
  "ServiceEntry out": `hosts: [out.default.mesh], resolution: STATIC, endpoints: [{address: 192.0.2.1}],
    ports: [{number: 83, name: http, protocol: HTTP}]`,
  "HealthCheck out": "serviceEntry: out, probe: {httpGet: {port: 83}}",
  "Workload pg app:pg": `hosts: [a, b], serviceAccount: web, process: {uid: 1007}, services: [
    {name: primary, ports: [{port: 84, protocol: TCP}]${ROLE}},
    {name: replicas, ports: [{port: 84, protocol: TCP}], probe: {httpGet: {path: /standby, port: 1}}}]`,
  "VirtualService primary": "hosts: [primary], tcp: [{route: [{destination: {host: primary}}]}]",
  "ServiceEntry pair": `hosts: [pair.default.mesh], resolution: STATIC, addresses: [192.0.2.9],
    endpoints: [{address: 192.0.2.2}, {address: 192.0.2.3}], ports: [{number: 85, name: tcp, protocol: TCP}]`,
  "HealthCheck pair": `serviceEntry: pair${ROLE}`,
  "RateLimit web": `${WEB}, limits: [{name: all, requests: 500}]`,
};

const documentOf = (title: string, spec: string) => {
  const [kind, name = "", labels = ""] = title.split(" ");
  return {
    ...typeOf(kind as Kind),
    metadata: { name, namespace: "default", labels: parse(`{${labels.replaceAll(":", ": ")}}`) },
    spec: parse(`{${spec}}`),
  };
};

const outbound = (client: string, service: string, port: number) =>
  from(client, {
    side: "outbound",
    protocol: ["db", "primary", "pair"].includes(service) ? "tcp" : "http",
    workload: `default/${client}`,
    service: `${service}.default.mesh`,
    port,
  });
const edit = ({ connection, calls }: CallGroup, parts: object, request = {}): CallGroup => ({
  connection,
  calls: calls.map((call) => ({ ...call, ...parts, request: { ...call.request, ...request } })),
});
const pool = { count: 3, perSecond: 0, idleMs: 0 };
const ON_B = recordOf(
  getting(outbound("shop", "web", 80), "/", "/old"),
  edit(getting(outbound("shop", "web", 80), "/cors"), {}, { nameBits: -1 }),
  edit(getting(outbound("nightly", "web", 80), "/report"), { perSecond: 0, idleMs: DAY_MS }),
  getting(outbound("shop", "out", 83), "/"),
  { connection: outbound("shop", "db", 82), calls: [pool] },
  { connection: outbound("shop", "primary", 84), calls: [pool] },
  // The client dialled the entry's address before that had a service.
  {
    connection: { ...outbound("shop", "pair", 85), service: undefined, destination: "192.0.2.9" },
    calls: [pool],
  },
);

let mesh: ReportingMesh;
beforeAll(async () => {
  mesh = await ReportingMesh.start();
  const hello = { capabilities: ANNOUNCED };
  await mesh.joinAs("a", "10.0.0.1", hello, "web", "db");
  await mesh.joinAs("b", "10.0.0.2", hello, "web", "cart", "shop", "nightly");
  await mesh.joinAs("d", "10.0.0.4", hello, "db");
  await mesh.apply(Object.entries(MESH).map(([title, spec]) => documentOf(title, spec)));
  for (const [host, role] of [
    ["a", "primary"],
    ["b", "replicas"],
  ] as const)
    await mesh.requestAs(host, "POST", "/v1/readiness", {
      addresses: [host === "a" ? "10.0.0.1" : "10.0.0.2"],
      ready: [`default/pg/${role}`],
      unready: [],
    });
  const inbound = from("shop", { workload: "default/web", service: "web.default.mesh" });
  const toPrimary = from("shop", {
    protocol: "tcp",
    workload: "default/pg",
    service: "primary.default.mesh",
    port: 84,
  });
  mesh.callRecords.set(
    "a",
    recordOf(getting(inbound, "/"), { connection: toPrimary, calls: [pool] }),
  );
  mesh.callRecords.set("b", ON_B);
});
afterAll(() => mesh.close());

async function plan(...documents: object[]) {
  const reply = await mesh.request<ApplyResponse>("POST", "/v1/apply?dryRun=1", { documents });
  expect(reply.status, JSON.stringify(reply.body)).toBe(200);
  const { prediction, unverifiable = [] } = reply.body;
  for (const line of [...(prediction ? predictionLines(prediction) : []), ...unverifiable])
    expectPlainWords(line);
  return reply.body;
}

/** Replaces a text in the title or the spec of the first resource whose title begins with `name`. */
function edited(name: string, old: string, now: string) {
  const [title = "", spec = ""] =
    Object.entries(MESH).find(([known]) => `${known} `.startsWith(`${name} `)) ?? [];
  expect(`${title}${spec}`).toContain(old);
  return documentOf(title.replace(old, now), spec.replace(old, now));
}

const MAIN = "{name: main, timeout: 5s, route: [{destination: {host: web}}]";
const POOL = "trafficPolicy: {connectionPool: {tcp: {";

test.each([
  ["Workload web", "app:web", "app:web,team:blue"],
  ["VirtualService web", "http: [", "http: [{match: [{uri: {prefix: /a}}], redirect: {uri: /}}, "],
  ["VirtualService web", "name: main", "name: renamed"],
  ["VirtualService web", "5s", "6s"],
  ["VirtualService web", "timeout: 60s, ", ""],
  ["DestinationRule web", "subsets: [", "subsets: [{name: v1, labels: {version: v1}}, "],
  ["DestinationRule db", "50", "60"],
  ["DestinationRule db", "Pool: {", "Pool: {http: {http2MaxRequests: 1}, "],
  ["RateLimit web", "500", "600"],
  [
    "RateLimit web",
    "limits: [",
    "limits: [{name: a, to: [{operation: {paths: [/a]}}], requests: 1}, ",
  ],
  ["Workload cart", "8081", "8085"],
  ["HealthCheck out", "probe: {", "probe: {periodSeconds: 1, "],
])("no recorded call changes with %s: %p to %p", async (name, old, now) => {
  const { prediction, isStaged, unverifiable } = await plan(edited(name, old, now));
  expect([prediction?.changed, isStaged, unverifiable]).toEqual([[], false, []]);
});

test("a new service with its policy is stored at once, and without a confirmation", async () => {
  const documents = [
    documentOf(
      "Workload blog app:blog",
      `hosts: [a], serviceAccount: web, process: {uid: 1006}, ${served("blog", 83, "HTTP")}`,
    ),
    documentOf("AuthorizationPolicy blog", "selector: {matchLabels: {app: blog}}"),
  ];
  const { status, body } = await mesh.request<ApplyResponse>("POST", "/v1/apply", { documents });
  expect([status, body.staged]).toEqual([200, undefined]);
});

test.each([
  ["VirtualService web", "5s", "4s", "calls: timeout of route default/web:main"],
  ["VirtualService web", "timeout: 5s", "timeout: 5s, rewrite: {uri: /a}", "calls: rewrite of"],
  ["VirtualService web", "timeout: 5s", "timeout: 5s, retries: {attempts: 5}", "none: retries of"],
  ["VirtualService web", MAIN, MAIN.replace("web}", "web, subset: v2}"), "none: endpoints of"],
  ["VirtualService web", "Origins: [", 'Origins: [{exact: "https://b"}, ', "calls: CORS of"],
  ["DestinationRule db", "50", "40", "calls: connection limit of calls to db.default.mesh"],
  ["RateLimit web", "500", "400", "calls: rate of rate limit default/web:all"],
  ["Workload web", "/ready", "/redy", "probe: probe of workload default/web"],
  ["Workload pg", "/primary, port: 1}", "/primary, port: 1}, periodSeconds: 1", "probe: probe of"],
  [
    "Workload db",
    "[a]",
    "[a, d]",
    "none: endpoints of calls to db.default.mesh (adds default/db on d)",
  ],
  ["ServiceEntry pair", "2.3}", "2.4}", "calls: endpoints of calls to pair.default.mesh"],
  ["HealthCheck out", "83", "84", "none: endpoints of calls to out.default.mesh (selects them by"],
  ["Workload shop", "1004", "1044", "calls: process selector of workload default/shop"],
  ["Workload db", "8082", "8084", "calls: target port of calls to db.default.mesh"],
])("the stages get the evidence for %s: %p to %p", async (name, old, now, text) => {
  const { prediction, isStaged, unverifiable } = await plan(edited(name, old, now));
  const lines = prediction?.changed.map(({ evidence, title }) => `${evidence}: ${title}`);
  expect(lines?.[0]).toStartWith(text);
  expect([isStaged, unverifiable]).toEqual([true, []]);
});

test.each([
  ["VirtualService web", "60s", "6s", "the last came from default/nightly"],
  ["Workload nightly", "1005", "1055", "the last came from default/nightly"],
  ["VirtualService web", "/new", "/nwe", "the content of its own response"],
  ["VirtualService web", "https://a", "https://b", "only a browser notices"],
  ["VirtualService web", MAIN, MAIN.replace("web}", "cart}"), "they may reach default/cart"],
  ["Workload cart", "name: cart, ports: [{port: 81", "name: web, ports: [{port: 80", "another app"],
  ["DestinationRule db", "trafficPolicy: {", "trafficPolicy: {proxyProtocol: {}, ", "first bytes"],
  ["DestinationRule db", POOL, `${POOL}idleTimeout: 1m, `, "long after the stages"],
  ["HealthCheck out", "probe:", "failTrafficOnPanic: true, probe:", "the right role"],
  [
    "Workload pg",
    "/primary",
    "/replica",
    "primary.default.mesh (selects them by another probe): a probe",
  ],
  ["Workload pg", ROLE, "", "primary.default.mesh (selects them by another probe): a probe"],
  ["Workload pg", "[a, b]", "[a]", "(removes default/pg on b): a probe"],
  ["VirtualService primary", "{host: primary}", "{host: replicas}", "the right role"],
  ["HealthCheck pair", "/primary", "/replica", "the right role"],
])("only a confirmation stores %s: %p to %p", async (name, old, now, reason) => {
  const documents = [edited(name, old, now)];
  expect((await plan(...documents)).unverifiable).toEqual([expect.stringContaining(reason)]);
  const { status, body } = await mesh.request("POST", "/v1/apply", { documents });
  expect([status, JSON.stringify(body)]).toEqual([409, expect.stringContaining(reason)]);
});

test("another normalization of paths needs calls, but no confirmation", async () => {
  const config = documentOf("MeshConfig mesh", "pathNormalization: {normalization: NONE}");
  mesh.callRecords.set("b", recordOf(getting(outbound("shop", "web", 80), "/")));
  const { isStaged, unverifiable } = await plan({
    ...config,
    metadata: { name: "mesh", namespace: "istio-system" },
  });
  mesh.callRecords.set("b", ON_B);
  expect([isStaged, unverifiable]).toEqual([true, []]);
});

test("a client's first plug-in needs calls, and makes no other route's settings new", async () => {
  const lua = `selector: {matchLabels: {app: shop}}, lua: {inlineCode: "function envoy_on_request(h) end"}`;
  const { prediction, isStaged, unverifiable } = await plan(documentOf("TrafficExtension a", lua));
  expect([isStaged, unverifiable]).toEqual([true, []]);
  expect(prediction?.changed.map(({ title }) => title).sort()).toEqual([
    "plug-ins of workload default/shop",
    "routing of calls from default/shop to web.default.mesh",
  ]);
});

test("calls to a workload's other hosts are the evidence if it leaves one", async () => {
  const { prediction } = await plan(edited("Workload web", "hosts: [a]", "hosts: [c]"));
  const access = prediction?.changed.find(({ title }) => title.startsWith("authorization"));
  expect(access?.edges).toMatchObject([{ reporter: "destination", workload: "default/web" }]);
});

test("a prediction has the share of the changed calls, and none of the new values", async () => {
  const headers = "timeout: 5s, headers: {request: {set: {x-key: hunter2}}}";
  const { prediction } = await plan(edited("VirtualService web", "timeout: 5s", headers));
  expect(JSON.stringify(prediction)).not.toContain("hunter2");
  expect(prediction?.changed[0]?.edges).toEqual([
    { reporter: "source", workload: "default/shop", service: "web.default.mesh", share: 0.666667 },
  ]);
});

test.each([
  [
    "DestinationRule db",
    "50",
    "40, connectTimeout: 3s",
    ["b"],
    { connectionsMax: 40, connectTimeoutMs: 3_000 },
  ],
  ["DestinationRule db", "50}}", "40}}, tls: {mode: SIMPLE}", undefined, { connectionsMax: 40 }],
  ["VirtualService web", "5s", "4s", undefined, { timeoutMs: 4_000 }],
])(
  "a test connection verifies only a pool's bounds: %s, %p to %p",
  async (name, old, now, poolHosts, bounds) => {
    const { prediction } = await plan(edited(name, old, now));
    const settings = prediction?.changed.find(({ evidence }) => evidence === "calls");
    expect([settings?.poolHosts, settings?.bounds]).toEqual([poolHosts, bounds]);
  },
);

test.each([
  [
    "DestinationRule db",
    "trafficPolicy: {",
    "trafficPolicy: {loadBalancer: {simple: RANDOM}, ",
    "load balancing of calls to db.default.mesh",
  ],
  ["ServiceEntry pair", "protocol: TCP", "protocol: TLS", "TLS of calls to pair.default.mesh"],
  ["Workload db", "protocol: TCP", "protocol: TLS", "TLS of calls to db.default.mesh"],
])(
  "a call without a route or a recorded service has a name: %s, %p to %p",
  async (name, old, now, title) => {
    const { prediction } = await plan(edited(name, old, now));
    expect(prediction?.changed.map((settings) => settings.title)).toContain(title);
  },
);

test("no message has a missing value or a compiled field's name, whichever field changes", async () => {
  const stored = Object.entries(MESH).map(([title, spec]) => documentOf(title, spec));
  let lineCount = 0;
  for (let seed = 0; seed < 60; seed++) {
    const documents = [mutate(stored, seed).changed];
    const { body } = await mesh.request<ApplyResponse>("POST", "/v1/apply?dryRun=1", { documents });
    const lines = [
      ...(body.prediction ? predictionLines(body.prediction) : []),
      ...(body.unverifiable ?? []),
    ];
    for (const line of lines) expectPlainWords(line);
    lineCount += lines.length;
  }
  expect(lineCount).toBeGreaterThan(30);
}, 60_000);

const BYPASS = { protocol: "tcp", isTls: false, isBypass: true } as const;
const TO_DB = {
  ...BYPASS,
  side: "inbound",
  workload: "default/db",
  port: 8082,
  source: "10.0.0.7",
} as const;
const older = (destination: string, port: number) =>
  ({
    ...outbound("shop", "db", port),
    ...BYPASS,
    service: undefined,
    serverName: undefined,
    destination,
  }) as const;
const CLOSED = documentOf("Sidecar closed", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}");
const entry = (fields: string) =>
  documentOf("ServiceEntry consul", `hosts: [consul.example.com], ${fields}`);
const BY_ADDRESS = entry(
  "addresses: [192.0.2.50], resolution: NONE, ports: [{number: 8500, name: tcp, protocol: TCP}]",
);
const BY_NAME = entry("resolution: DNS, ports: [{number: 8500, name: tls, protocol: TLS}]");
const TO_CONSUL = older("192.0.2.50", 8500);
const RESET = /^refuses plaintext clients -> db:8082, .*resets an open connection from 10.0.0.7/;

test.each<[string, CallGroup["connection"], object[], RegExp]>([
  ["STRICT", TO_DB, [documentOf("PeerAuthentication db", "mtls: {mode: STRICT}")], RESET],
  ["a policy that admits it", TO_DB, [documentOf("AuthorizationPolicy db", "rules: [{}]")], RESET],
  [
    "PERMISSIVE",
    TO_DB,
    [documentOf("PeerAuthentication db", "mtls: {mode: PERMISSIVE}")],
    /^no recorded/,
  ],
  ["REGISTRY_ONLY", TO_CONSUL, [CLOSED], /^refuses shop -> external:8500, .*REGISTRY_ONLY/],
  ["its declaration", TO_CONSUL, [BY_NAME], /^no recorded/],
  ["REGISTRY_ONLY with its address", TO_CONSUL, [CLOSED, BY_ADDRESS], /^no recorded/],
  [
    "REGISTRY_ONLY with a name",
    TO_CONSUL,
    [CLOSED, BY_NAME],
    /^cannot predict .*stages cannot test it$/s,
  ],
  ["REGISTRY_ONLY, at an endpoint", older("10.0.0.1", 8082), [CLOSED], /^no recorded/],
])(
  "a connection that bypasses the agent is replayed against %s",
  async (_, connection, documents, text) => {
    const earlier = new Map(mesh.callRecords);
    for (const host of earlier.keys()) mesh.callRecords.set(host, recordOf());
    mesh.callRecords.set(
      connection.side === "inbound" ? "a" : "b",
      recordOf({ connection, calls: [pool] }),
    );
    const { prediction, unverifiable = [] } = await plan(...documents).finally(() => {
      for (const [host, record] of earlier) mesh.callRecords.set(host, record);
    });
    expect(
      [...(prediction ? predictionLines(prediction) : []), ...unverifiable].join("\n"),
    ).toMatch(text);
  },
);
