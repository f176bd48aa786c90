// Tests every route of a real server with every role, and the limits on a writer's requests.
import { afterAll, beforeAll, expect, test } from "bun:test";
import type {
  ApplyResponse,
  ListResponse,
  LoginResponse,
  OperatorResponse,
} from "#agent/api/operator/operator-api.ts";
import { fullTierTest } from "#test/support/base/full-tier.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

/**
 * The role that each route needs. `host`: the route accepts a host's certificate or a join token,
 * and no operator's token.
 */
const ROUTES: { readonly [route: string]: "read" | "write" | "tap" | "admin" | "host" | "open" } = {
  "POST /v1/login": "read",
  "GET /v1/resources": "read",
  "POST /v1/validate": "read",
  "POST /v1/explain": "read",
  "GET /v1/decisions/:id": "read",
  "GET /v1/openapi.json": "read",
  "GET /v1/status": "read",
  "GET /v1/silences": "read",
  "POST /v1/silences": "write",
  "DELETE /v1/silences": "write",
  "GET /v1/gateways": "read",
  "GET /v1/members": "read",
  "GET /v1/graph": "read",
  "GET /v1/endpoints": "read",
  "GET /v1/policy/suggestion": "read",
  "GET /v1/breakdown": "read",
  "GET /v1/agent-shares": "read",
  "GET /v1/clusters": "read",
  "GET /v1/federation": "read",
  "POST /v1/federation/refresh": "admin",
  "POST /v1/clusters/:name/check": "admin",
  "PUT /v1/clusters/:name/credentials": "admin",
  "DELETE /v1/clusters/:name/credentials": "admin",
  "GET /v1/quotas": "read",
  "GET /v1/stages": "read",
  "GET /v1/rollouts": "read",
  "GET /v1/grants": "read",
  "GET /v1/revocations": "read",
  "GET /v1/revocations/hosts": "read",
  "GET /v1/tokens": "read",
  "GET /v1/join-rules": "read",
  "GET /v1/machines": "read",
  "GET /v1/hosts": "read",
  "GET /v1/secrets": "read",
  "GET /v1/operators": "read",
  "GET /v1/audit": "read",
  "GET /v1/adoption/proposal": "read",
  "GET /v1/adoption/steps": "read",
  "POST /v1/adoption/steps": "admin",
  "POST /v1/adoption/steps/:id": "admin",
  "POST /v1/adoption/reports": "host",
  "PUT /v1/observation": "host",
  "GET /v1/audit/checkpoints": "read",
  "GET /v1/audit/records": "read",
  "GET /v1/oidc": "read",
  "GET /v1/pipelines": "read",
  "GET /v1/prometheus/targets": "read",
  "POST /v1/logout": "read",
  "POST /v1/taps": "tap",
  "POST /v1/taps/calls": "tap",
  "POST /v1/apply": "write",
  "POST /v1/changes/:id/undo": "write",
  "DELETE /v1/resources/:apiVersion/:kind/:namespace/:name": "write",
  "POST /v1/stages/:id": "write",
  "POST /v1/rollouts/:namespace/:name": "write",
  "DELETE /v1/hosts/:name": "admin",
  "POST /v1/hosts/:name/grants": "admin",
  "GET /v1/hosts/:name/last-endpoints": "write",
  "GET /v1/hosts/:name/drain": "write",
  "POST /v1/hosts/:name/drain": "write",
  "POST /v1/hosts/:name/undrain": "write",
  "POST /v1/hosts/:name/settings": "admin",
  "DELETE /v1/overdue-hosts": "admin",
  "DELETE /v1/host-addresses/:address": "admin",
  "POST /v1/tokens": "admin",
  "DELETE /v1/tokens/:id": "admin",
  "PUT /v1/join-rules/:name": "admin",
  "DELETE /v1/join-rules/:name": "admin",
  "POST /v1/machines/:id/reset": "admin",
  "POST /v1/machines/:id/block": "admin",
  "PUT /v1/secrets/:name": "admin",
  "POST /v1/secrets/:name/order": "admin",
  "DELETE /v1/secrets/:name": "admin",
  "POST /v1/operators": "admin",
  "POST /v1/operators/:name/extend": "admin",
  "PUT /v1/operators/:name/roles": "admin",
  "DELETE /v1/operators/:name": "admin",
  "GET /v1/upgrades": "admin",
  "POST /v1/upgrades": "admin",
  "GET /v1/servers": "read",
  "POST /v1/upgrades/traffic": "admin",
  "PUT /v1/pipelines/:name": "admin",
  "DELETE /v1/pipelines/:name": "admin",
  "POST /v1/pipeline-login": "open",
  "PUT /v1/oidc": "admin",
  "DELETE /v1/oidc": "admin",
  "PUT /v1/oidc/bindings": "admin",
  "GET /v1/oidc/sessions": "admin",
  "DELETE /v1/oidc/sessions/:operator": "admin",
  "GET /v1/ca/rotation": "admin",
  "POST /v1/ca/rotation": "admin",
  "POST /v1/roots": "open",
  "POST /v1/oidc/start": "open",
  "POST /v1/oidc/finish": "open",
  "POST /v1/join": "host",
  "POST /v1/join/challenge": "open",
  "POST /v1/join/evidence": "host",
  "POST /v1/join/ticket": "host",
  "GET /v1/self": "host",
  "GET /v1/membership": "host",
  "GET /v1/self/leave-check": "host",
  "DELETE /v1/self": "host",
  "POST /v1/certificates": "host",
  "POST /v1/addresses": "host",
  "POST /v1/readiness": "host",
  "POST /v1/issuer-keys": "host",
  "POST /v1/oidc-sessions": "host",
  "POST /v1/oidc-revocations": "host",
  "POST /v1/spiffe/keys": "host",
  "POST /v1/spiffe/jwt-svids": "host",
  "POST /v1/spiffe/rotate": "admin",
  "POST /v1/plugin-module": "host",
};

let mesh: ReportingMesh;
let reader: string;
let writer: string;
const as = <T>(operator: string, method: string, path: string, body?: unknown) =>
  apiRequest<T>(mesh.registry, method, path, body, { operator });
const make = async (name: string, more: object): Promise<string> =>
  (await mesh.request<OperatorResponse>("POST", "/v1/operators", { name, ...more })).body.token;
const policy = (name: string, namespace?: string) => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name, namespace },
  spec: {},
});
const pathOf = (namespace: string, name: string): string =>
  `/v1/resources/security.istio.io%2Fv1/AuthorizationPolicy/${namespace}/${name}`;

beforeAll(async () => {
  mesh = await ReportingMesh.start();
  reader = await make("reader", { roles: ["read"] });
  writer = await make("writer", { roles: ["write:shop"] });
});
afterAll(() => mesh.close());

test("each route admits its role and no lower one; a route that names no role admits no reader or writer", async () => {
  const routes = mesh.registry.routes.filter((route) => route.includes(" /v1/"));
  expect(routes).toEqual(expect.arrayContaining(Object.keys(ROUTES)));
  for (const route of routes) {
    const [method = "", pattern = ""] = route.split(" ");
    const path = pattern.replace(/:\w+/g, "nothing");
    const body = method === "GET" || method === "DELETE" ? undefined : {};
    const statuses: number[] = [];
    for (const token of ["unknown", reader, writer, mesh.operatorToken])
      statuses.push((await as(token, method, path, body)).status);
    const need = ROUTES[route];
    if (need === undefined || need === "host") {
      expect([route, statuses.slice(0, 3).filter((status) => status < 400)]).toEqual([route, []]);
      continue;
    }
    const admitted = statuses.map((status) => status !== 401 && status !== 403);
    expect([route, ...admitted]).toEqual([
      route,
      need === "open",
      need === "open" || need === "read",
      need !== "admin" && need !== "tap",
      true,
    ]);
  }
});

test("one document outside the writer's namespace denies the whole apply", async () => {
  const documents = [policy("mine", "shop"), policy("defaulted")];
  const refused = await as(writer, "POST", "/v1/apply", { documents });
  expect(refused).toMatchObject({
    status: 403,
    body: { error: { problems: [{ document: "AuthorizationPolicy default/defaulted" }] } },
  });
  expect((await mesh.request<ListResponse>("GET", "/v1/resources")).body.resources).toEqual([]);
  const tried = await as<ApplyResponse>(writer, "POST", "/v1/apply?dryRun=1", { documents });
  expect(tried.body.warnings.map(({ reason }) => reason)).toContain(
    "is default, which needs the role write:default or admin",
  );
});

test("a writer applies and deletes in the namespace; unchanged documents of others need no role", async () => {
  await mesh.apply([policy("theirs", "bank")]);
  const documents = [policy("mine", "shop"), policy("theirs", "bank")];
  expect((await as(writer, "POST", "/v1/apply?force=1", { documents })).status).toBe(403);
  expect((await as(writer, "POST", "/v1/apply", { documents })).status).toBe(200);
  expect((await as(writer, "DELETE", pathOf("bank", "theirs"))).status).toBe(403);
  expect((await as(writer, "DELETE", pathOf("shop", "mine"))).status).toBe(200);
});

test("a writer controls only the Rollouts of its namespace", async () => {
  const rollout = (namespace: string) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "Rollout",
    metadata: { name: "next", namespace },
    spec: { from: { host: `old.${namespace}.mesh` }, to: { host: `new.${namespace}.mesh` } },
  });
  await mesh.apply([rollout("shop"), rollout("bank")]);
  const abort = { action: "abort" };
  expect((await as(writer, "POST", "/v1/rollouts/bank/next", abort)).status).toBe(403);
  expect((await as(writer, "POST", "/v1/rollouts/shop/next", abort)).status).toBe(200);
});

test("an admin takes a gateway's host from a writer's route only by force", async () => {
  const made = (kind: string, namespace: string, spec: object) => ({
    documents: [
      { apiVersion: "networking.istio.io/v1", kind, metadata: { name: "door", namespace }, spec },
    ],
  });
  const port = { number: 80, name: "http", protocol: "HTTP" };
  const gateway = (host: string) => made("Gateway", "edge", { servers: [{ port, hosts: [host] }] });
  const route = made("VirtualService", "shop", {
    hosts: ["a.example.com"],
    gateways: ["edge/door"],
    http: [{ route: [{ destination: { host: "web.shop.mesh" } }] }],
  });
  await mesh.request("POST", "/v1/apply", gateway("shop/a.example.com"));
  expect((await as(writer, "POST", "/v1/apply", route)).status).toBe(200);
  const opened = gateway("a.example.com");
  const refusal = {
    status: 409,
    body: { error: { problems: [{ document: "VirtualService shop/door" }] } },
  };
  expect(await mesh.request("POST", "/v1/apply", opened)).toMatchObject(refusal);
  const path = "/v1/resources/networking.istio.io%2Fv1/Gateway/edge/door";
  expect(await mesh.request("DELETE", path)).toMatchObject(refusal);
  expect((await mesh.request("POST", "/v1/apply?force=1", opened)).status).toBe(200);
  await mesh.request("POST", "/v1/apply", gateway("shop/a.example.com"));
  expect((await as(writer, "DELETE", `${path}?force=1`)).status).toBe(403);
  expect((await mesh.request("DELETE", `${path}?force=1`)).status).toBe(200);
});

test("changed roles apply at once, and a replaced token keeps its roles", async () => {
  const rolesOf = async (token: string) =>
    (await as<LoginResponse>(token, "POST", "/v1/login", {})).body.roles;
  const ann = await make("ann", { roles: ["admin"] });
  expect(await rolesOf(ann)).toEqual(["admin"]);
  await mesh.request("PUT", "/v1/operators/ann/roles", { roles: ["read", "write:b", "write:a"] });
  expect(await rolesOf(ann)).toEqual(["write:a", "write:b"]);
  expect(await rolesOf(await make("ann", { replaces: true }))).toEqual(["write:a", "write:b"]);
  for (const roles of [
    [],
    ["write:istio-system"],
    ["write:ironmesh-system"],
    ["write:*"],
    ["root"],
  ])
    expect((await mesh.request("PUT", "/v1/operators/ann/roles", { roles })).status).toBe(400);
});

test("a writer that floods the audit is rate limited, and other operators are not", async () => {
  const flooder = await make("flooder", { roles: ["write:flood"] });
  const statuses: number[] = [];
  for (let round = 0; round < 12 && !statuses.includes(429); round++) {
    const documents = Array.from({ length: 500 }, (_, i) => ({
      ...policy(`p${i}`, "flood"),
      spec: { selector: { matchLabels: { round: `r${round}` } } },
    }));
    statuses.push((await as(flooder, "POST", "/v1/apply", { documents })).status);
  }
  expect([statuses[0], statuses.at(-1)]).toEqual([200, 429]);
  expect((await as(writer, "POST", "/v1/apply", { documents: [] })).status).toBe(200);
});

test("a reader that repeats an expensive validation is rate limited, and other operators are not", async () => {
  const greedy = await make("greedy", { roles: ["read"] });
  const spec = {
    hosts: Array.from({ length: 1_000 }, (_, i) => `a${i}.example`),
    ports: Array.from({ length: 200 }, (_, i) => ({ number: i + 1, name: `p${i}` })),
  };
  const metadata = { name: "wide", namespace: "shop" };
  const documents = [
    { apiVersion: "networking.istio.io/v1", kind: "ServiceEntry", metadata, spec },
  ];
  const statuses: number[] = [];
  while (statuses.length < 40 && !statuses.includes(429))
    statuses.push((await as(greedy, "POST", "/v1/validate", { documents })).status);
  expect([statuses[0], statuses.at(-1)]).toEqual([200, 429]);
  for (let i = 0; i < 40; i++)
    expect((await as(writer, "POST", "/v1/validate", { documents: [] })).status).toBe(200);
});

fullTierTest()("a writer cannot take more than half of an agent's shared counters", async () => {
  const many = <T>(length: number, one: (i: number) => T): T[] =>
    Array.from({ length }, (_, i) => one(i));
  const made = (kind: string, spec: object, apiVersion = "networking.istio.io/v1") => ({
    apiVersion,
    kind,
    spec,
    metadata: { name: "db", namespace: "shop" },
  });
  const host = "db.example.com";
  const process = { user: "db" };
  await mesh.apply([
    made("Workload", { hosts: ["vm-1"], serviceAccount: "db", process }, "ironmesh.dev/v1"),
    made("ServiceEntry", {
      hosts: [host],
      resolution: "STATIC",
      ports: [{ number: 80, name: "http", protocol: "HTTP" }],
      endpoints: many(250, (i) => ({ address: `10.0.0.${i + 1}` })),
    }),
  ]);
  // Each outlier policy has counters of its own for each endpoint.
  const documentsOf = (count: number) => [
    made("DestinationRule", {
      host,
      exportTo: ["."],
      subsets: many(count, (i) => ({
        name: `s${i}`,
        trafficPolicy: { outlierDetection: { consecutive5xxErrors: i + 1 } },
      })),
    }),
    made("VirtualService", {
      hosts: [host],
      exportTo: ["."],
      http: many(count, (i) => ({
        match: [{ uri: { exact: `/${i}` } }],
        route: [{ destination: { host, subset: `s${i}` } }],
      })),
    }),
  ];
  // One request with all of them would exceed the work limit first.
  await mesh.apply(documentsOf(400));
  const refused = await as(writer, "POST", "/v1/apply", { documents: documentsOf(420) });
  expect(refused.status).toBe(400);
  expect(JSON.stringify(refused.body)).toContain("half of an agent's shared counters");
  expect((await as(writer, "POST", "/v1/apply", { documents: documentsOf(2) })).status).toBe(200);
});

test("no response reveals to a reader or writer whether a guessed provider header is right", async () => {
  const backend = { service: "missing.default.mesh", port: 80 };
  const configOf = (value: string) => ({
    apiVersion: "ironmesh.dev/v1",
    kind: "MeshConfig",
    metadata: { name: "mesh", namespace: "istio-system" },
    spec: {
      extensionProviders: [
        { name: "a", opentelemetry: { ...backend, http: { headers: [{ name: "key", value }] } } },
        {
          name: "b",
          envoyExtAuthzHttp: { ...backend, includeAdditionalHeadersInCheck: { value } },
        },
      ],
    },
  });
  await mesh.apply([configOf("right")]);
  const responseTo = async (operator: string, path: string, guess: string) => {
    const documents = [configOf(guess)];
    const { status, body } = await as<ApplyResponse>(operator, "POST", path, { documents });
    return { status, body };
  };
  for (const operator of [reader, writer])
    for (const path of ["/v1/apply?dryRun=1", "/v1/apply", "/v1/validate"])
      expect(await responseTo(operator, path, "right")).toEqual(
        await responseTo(operator, path, "wrong"),
      );
  expect((await responseTo(writer, "/v1/apply", "right")).status).toBe(403);
  expect((await responseTo(mesh.operatorToken, "/v1/apply", "right")).body.results).toMatchObject([
    { change: "unchanged" },
  ]);
});
