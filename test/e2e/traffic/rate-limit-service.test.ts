// A real agent and the real Envoy check the same requests with envoyproxy/ratelimit and Redis. Each
// has its own domain with the same limits.

import { afterAll, beforeAll, expect } from "bun:test";
import { type ChildProcess, execFileSync } from "node:child_process";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import {
  envoyRlsCluster,
  envoyRlsFilter,
  RLS_HEALTH_URL,
  RLS_PORT,
  rlsCommands,
} from "#test/support/policy/rate-limit-service.ts";

const can = await canRun("a rate limit service");
const test = testIf(can);
const [OURS, ENVOY] = ["http://web", `http://${ADDRESS.c}:8590`];
const TYPES = "type.googleapis.com/envoy.extensions.filters";
let mesh: Mesh;
let service: ChildProcess | undefined;

/** Long windows, because the counters restart at a window's end. */
const per = (requests: number, unit = "year", name?: string) => ({
  rate_limit: { unit, requests_per_unit: requests, name },
});
const LIMITS = [
  { key: "user", ...per(2, "month", "users") },
  { key: "user", value: "free", rate_limit: { unlimited: true } },
  { key: "user", value: "banned", ...per(0) },
  { key: "user", value: "trial", shadow_mode: true, ...per(1) },
  { key: "path", value: "/status/200?a", descriptors: [{ key: "remote_address", ...per(3) }] },
  {
    key: "generic_key",
    value: "all",
    descriptors: [{ key: "method", value: "PUT", ...per(1, "week") }],
  },
];

const resources = (provider = "timeout: 5s", more = "") => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: rls }
spec: { hosts: [rls.test], resolution: STATIC, ports: [{ number: ${RLS_PORT}, name: grpc, protocol: GRPC }], endpoints: [{ address: ${ADDRESS.c} }] }
---
apiVersion: ironmesh.dev/v1
kind: MeshConfig
metadata: { name: mesh, namespace: istio-system }
spec: { extensionProviders: [{ name: rls, envoyRateLimit: { service: rls.test, port: ${RLS_PORT}, ${provider} } }] }
---
apiVersion: ironmesh.dev/v1
kind: RateLimit
metadata: { name: external }
spec:
  external:
    provider: { name: rls }
    domain: ours
    responseHeaders: true
    ${more}
    descriptors:
      - entries: [{ key: user, header: X-User }]
      - entries: [{ key: path, header: ":path" }, { key: remote_address, address: true }]
      - entries: [{ key: generic_key, value: all }, { key: method, header: ":method" }]
`;

function envoyConfig(): string {
  const header = (key: string, name: string) => ({
    request_headers: { descriptor_key: key, header_name: name },
  });
  const actions = [
    [header("user", "x-user")],
    [header("path", ":path"), { remote_address: {} }],
    [{ generic_key: { descriptor_value: "all" } }, header("method", ":method")],
  ];
  // Envoy limits only routes to a cluster, so a second listener is the app.
  const listener = (port: number, action: object, ...filters: object[]) => {
    const routes = [{ match: { prefix: "/" }, ...action }];
    const http = {
      "@type": `${TYPES}.network.http_connection_manager.v3.HttpConnectionManager`,
      stat_prefix: "http",
      use_remote_address: true,
      route_config: { virtual_hosts: [{ name: "all", domains: ["*"], routes }] },
      http_filters: [
        ...filters,
        { name: "router", typed_config: { "@type": `${TYPES}.http.router.v3.Router` } },
      ],
    };
    const address = { socket_address: { address: ADDRESS.c, port_value: port } };
    return { address, filter_chains: [{ filters: [{ name: "http", typed_config: http }] }] };
  };
  const filter = envoyRlsFilter("envoy", actions, {
    enable_x_ratelimit_headers: "DRAFT_VERSION_03",
  });
  const app = listener(8591, { direct_response: { status: 200 } });
  const endpoints = [{ lb_endpoints: [{ endpoint: { address: app.address } }] }];
  return JSON.stringify({
    static_resources: {
      listeners: [app, listener(8590, { route: { cluster: "app" } }, filter)],
      clusters: [
        envoyRlsCluster(ADDRESS.c),
        { name: "app", load_assignment: { cluster_name: "app", endpoints } },
      ],
    },
  });
}

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  const { hosts } = mesh;
  const domains = ["ours", "envoy"].map((domain) => ({ domain, descriptors: LIMITS }));
  const envoy = execFileSync("bash", ["test/peers/envoy"], { encoding: "utf8" }).trim();
  [, service] = [
    ...rlsCommands(`${hosts.directory}/rls`, domains, ["LIMIT_RESPONSE_HEADERS_ENABLED=true"]),
    [envoy, "--config-yaml", envoyConfig(), "--concurrency", "1", "--disable-hot-restart"],
  ].map((command, i) => hosts.spawn("c", command, { uid: 0, log: `peer-${i}` }));
  for (const url of [RLS_HEALTH_URL, ENVOY])
    await eventually(
      url,
      async () => (await hosts.run("c", ["curl", "-f", url], { uid: 0 })).code === 0,
    );
  await mesh.apply(resources());
});
afterAll(() => mesh?.down());

const as = (...users: string[]): string[] => users.flatMap((user) => ["-H", `x-user: ${user}`]);
const ours = (...args: string[]) => mesh.curl("-i", ...args, `${OURS}/status/200`);

/** Expects the same status and rate limit headers from both proxies, and returns the status. */
async function both(args: readonly string[], query = ""): Promise<string> {
  const [own, peer] = await Promise.all(
    [OURS, ENVOY].map(async (base) => {
      const { code, body } = await mesh.curl("-i", ...args, `${base}/status/200${query}`);
      const fields = (
        body.toLowerCase().match(/^(?:\S*ratelimit\S*|grpc-status|retry-after): .*/gm) ?? []
      ).sort();
      const reset = Number(/x-ratelimit-reset: (\d+)/.exec(body)?.[1] ?? 0);
      return { code, reset, fields: fields.map((one) => one.replace(/reset: \d+/, "reset")) };
    }),
  );
  expect({ args, ...own, reset: 0 }).toEqual({ args, ...peer, reset: 0 });
  expect(Math.abs(Number(own?.reset) - Number(peer?.reset))).toBeLessThan(60);
  return own?.code ?? "";
}

const GRPC = ["--http2-prior-knowledge", "-H", "content-type: application/grpc", "-d", ""];

test("statuses and headers equal Envoy's", async () => {
  for (const [args, query, codes] of [
    [[], "", "200 200 200"],
    [as("ann"), "", "200 200 429 429"],
    [as("free"), "", "200 200 200"],
    [as("banned"), "", "429"],
    [as("trial"), "", "200 200"],
    [as("a, b"), "", "200 200 429"],
    [["-H", "x-user;"], "", "200 200"],
    [as("zoë"), "", "200 200 429"],
    [as("bob"), "?a", "200 200 429"],
    [as("cy"), "?a", "429"],
    [["-X", "PUT", "-d", "x".repeat(50_000)], "", "200 429"],
    [["--http2-prior-knowledge", ...as("dee")], "", "200 200 429"],
    [[...GRPC, ...as("banned")], "", "200"],
  ] as const)
    for (const code of codes.split(" ")) expect(await both(args, query)).toBe(code);
});

test("a client cannot leave its limit with a further header line", async () => {
  for (const users of [
    ["free", "banned"],
    ["banned", "free"],
  ])
    expect((await ours(...as(...users))).code).toBe("429");
});

test("concurrent requests are each counted once, and `explain` names the RateLimit", async () => {
  const responses = await Promise.all(Array.from({ length: 10 }, () => ours(...as("eve"))));
  const denied = responses.filter(({ code }) => code === "429");
  expect(denied).toHaveLength(8);
  const [, id = ""] = /x-ironmesh-decision: (\S+)/.exec(denied[0]?.body ?? "") ?? [];
  expect((await mesh.operate("explain", id)).stdout).toContain("RateLimit default/external");
});

test("a dry run admits and counts the excess", async () => {
  await mesh.apply(resources(undefined, "dryRun: true"));
  expect((await ours(...as("banned"))).code).toBe("200");
  expect(await mesh.metric("b", "ironmesh_rate_limit_dry_run_total", "default/external")).toBe(1);
});

test("a frozen service times out, and a dead one gives 500 as in Envoy", async () => {
  service?.kill("SIGSTOP");
  await mesh.apply(resources("timeout: 20ms, failOpen: true"));
  expect((await ours(...as("banned"))).code).toBe("200");
  service?.kill("SIGKILL");
  await mesh.apply(resources());
  expect(await both([])).toBe("500");
});
