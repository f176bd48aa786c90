// Imports common recipes for rate limits and access control into a mesh that has resources already.

import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import fc from "fast-check";
import { parse } from "yaml";
import { refOf } from "#agent/api/resource.ts";
import { validated } from "#cli/import/envoy/draft.ts";
import { Untranslatable } from "#cli/import/envoy/patch.ts";
import { expandRegex } from "#cli/import/envoy/regex.ts";
import { includes } from "#cli/import/envoy/requests.ts";
import { translateEnvoyFilters } from "#cli/import/envoy/translate.ts";
import { changesTraffic } from "#cli/import/losses.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { isFullTier } from "#test/support/base/full-tier.ts";
import { httpFilter, patchOf, perRoute } from "#test/support/plugins/envoy-filter-cases.ts";
import { ReportingMesh } from "#test/support/server/reporting-mesh.ts";

const OWN = "apiVersion: ironmesh.dev/v1";
const ISTIO = "apiVersion: networking.istio.io/v1alpha3";
const site = (name: string) => `
  {${OWN}, kind: Workload, metadata: {name: ${name}, namespace: ${name}, labels: {istio: ${name}, app: ${name}}}, spec: {hosts: [${name}], serviceAccount: ${name}, process: {agent: true}}},
  {${ISTIO}, kind: Gateway, metadata: {name: ${name}}, spec: {selector: {istio: ${name}}, servers: [{hosts: ["*"], port: {name: http, number: 80, protocol: HTTP}}]}},
  {${ISTIO}, kind: VirtualService, metadata: {name: ${name}}, spec: {hosts: [${name}.test], gateways: [${name}], http: [
    {name: api, match: [{name: v1, uri: {prefix: /v1}}, {uri: {prefix: /api}}], route: [{destination: {host: rpc}}]}]}}`;
const MESH = (
  parse(`[${site("edge")}, ${site("inner")},
  {${OWN}, kind: Workload, metadata: {name: web, labels: {app: web, version: v1}}, spec: {hosts: [a], serviceAccount: web, process: {user: web}, services: [
    {name: web, ports: [{name: http, port: 8000, targetPort: 80}]}, {name: rpc, ports: [{name: grpc, port: 9000}]}]}},
  {${OWN}, kind: MeshConfig, metadata: {name: mesh, namespace: istio-system}, spec: {extensionProviders: [{name: opa, envoyExtAuthzGrpc: {service: rpc.default.mesh, port: 9000, failOpen: true}}]}},
  {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: opa, namespace: inner}, spec: {selector: {matchLabels: {app: inner}}, action: CUSTOM, provider: {name: opa}, rules: [{to: [{operation: {paths: [/a*]}}]}]}}]`) as object[]
).map(validated);

const envoyFilter = (metadata: string, spec: string) =>
  `---\n{${ISTIO}, kind: EnvoyFilter, metadata: {${metadata}}, spec: {${spec}}}\n`;
const selecting =
  (name: string, namespace: string, label: string) =>
  (...patches: string[]) =>
    envoyFilter(
      `name: ${name}, namespace: ${namespace}`,
      `workloadSelector: {labels: {${label}}}, configPatches: [${patches}]`,
    );
const edge = selecting("a", "edge", "istio: edge");
const inner = selecting("a", "inner", "istio: inner");
const web = selecting("a", "default", "app: web");
const everywhere = selecting("b", "istio-system", "");

const INBOUND = "context: SIDECAR_INBOUND";
const added = (type: string, config: string, match = "") =>
  patchOf("HTTP_FILTER INSERT_FIRST", httpFilter(type, config), match);
const route = (vhost: string, fields: string, context = "ANY") =>
  patchOf(
    "HTTP_ROUTE MERGE",
    `{${fields}}`,
    `context: ${context}, routeConfiguration: {vhost: {${vhost}}}`,
  );
const grpc = (cluster = "outbound|9000||rpc.default.svc.cluster.local") =>
  `grpc_service: {envoy_grpc: {cluster_name: "${cluster}"}}`;
const LOCAL = "local_ratelimit.v3.LocalRateLimit";
const BUCKET = "token_bucket: {max_tokens: 4, fill_interval: 60s}";
const GLOBAL = added("ratelimit.v3.RateLimit", `domain: shop, rate_limit_service: {${grpc()}}`);
const BY_ADDRESS = "rate_limits: [{actions: [{remote_address: {}}]}]";
const ALL_HOSTS = patchOf("VIRTUAL_HOST MERGE", `{${BY_ADDRESS}}`, "");
const BY_HEADER = ALL_HOSTS.replace(
  "remote_address: {}",
  "request_headers: {header_name: x-envoy-external-address, descriptor_key: ip}",
);
const AUTHZ = "ext_authz.v3.ExtAuthz";
const EXEMPT = perRoute(`${AUTHZ}PerRoute`, "disabled: true");
const changed = (operation: string, config: string) =>
  patchOf(
    `HTTP_FILTER ${operation}`,
    httpFilter(AUTHZ, config),
    "listener: {filterChain: {filter: {subFilter: {name: envoy.filters.http.ext_authz}}}}",
  );
const policy = (operation: string) =>
  `MeshConfig: {}, AuthorizationPolicy: {rules: [{to: [{operation: {${operation}}}]}]}`;

/** Each has its input, and the specs of all results in their order. */
const RECIPES: Record<string, readonly [text: string, specs: string]> = {
  "a rate limit whose parts select a gateway by different labels": [
    edge(GLOBAL) + selecting("b", "edge", "app: edge")(ALL_HOSTS),
    "MeshConfig: {extensionProviders: [{name: opa}, {name: edge-a}]}, RateLimit: {external: {descriptors: [{entries: [{address: true}]}]}}",
  ],
  "a rate limit for a named match of one gateway": [
    edge(GLOBAL, route("route: {name: api.v1}", `route: {${BY_ADDRESS}}`)),
    'MeshConfig: {}, RateLimit: {external: {descriptors: [{to: [{operation: {hosts: [edge.test, "edge.test:*"], paths: [/v1*]}}]}]}}',
  ],
  "a route that ignores the limits of its virtual host": [
    edge(
      GLOBAL,
      ALL_HOSTS,
      route(
        "domainName: a.test",
        perRoute("ratelimit.v3.RateLimitPerRoute", "vh_rate_limits: IGNORE"),
      ),
    ),
    'MeshConfig: {}, RateLimit: {external: {descriptors: [{to: [{operation: {notHosts: [a.test, "a.test:*"]}}]}]}}',
  ],
  "a gateway's rate limit by the header with the client's address": [
    edge(GLOBAL, BY_HEADER),
    "MeshConfig: {}, RateLimit: {external: {descriptors: [{entries: [{key: ip, address: true}]}]}}",
  ],
  "a rate limit for a namespace's gateways": [
    selecting("a", "edge", "")(added(LOCAL, BUCKET, "context: GATEWAY")),
    "RateLimit: {selector: {matchLabels: {istio: edge}}}",
  ],
  "a repeated key": [
    edge(added(LOCAL, "token_bucket: {maxTokens: 1, maxTokens: 2, fill_interval: 1s}")),
    "RateLimit: {limits: [{burst: 2}]}",
  ],
  "a listener's name": [
    edge(added(AUTHZ, grpc(), "listener: {name: 0.0.0.0_8443}")),
    policy('ports: ["8443", "443"]'),
  ],
  "an inbound filter chain's name": [
    web(added(AUTHZ, grpc(), "listener: {name: virtualInbound, filterChain: {name: 0.0.0.0_80}}")),
    policy('ports: ["80"]'),
  ],
  "an untyped exemption": [
    edge(
      added(AUTHZ, grpc()),
      route("name: a.test", "per_filter_config: {envoy.ext_authz: {disabled: true}}"),
    ),
    policy('notHosts: [a.test, "a.test:*"]'),
  ],
  "a route's own body for the check": [
    edge(
      added(AUTHZ, grpc()),
      route(
        "",
        perRoute(`${AUTHZ}PerRoute`, "check_settings: {with_request_body: {max_request_bytes: 9}}"),
      ),
    ),
    "MeshConfig: {extensionProviders: [{}, {envoyExtAuthzGrpc: {includeRequestBodyInCheck: {maxRequestBytes: 9}}}]}, AuthorizationPolicy: {}",
  ],
};

async function importInto(stored: typeof MESH, text: string) {
  const { documents, losses } = await translateEnvoyFilters(
    [{ location: "", text }],
    async () => [],
    { stored },
  );
  const results = documents.map(validated);
  const applied = [
    ...new Map([...stored, ...results].map((resource) => [refOf(resource), resource])).values(),
  ];
  return { results, applied, losses };
}

for (const [name, [text, specs]] of Object.entries(RECIPES))
  test(`the import translates ${name}, and a second import changes nothing`, async () => {
    const { results, applied, losses } = await importInto(MESH, text);
    expect(losses.filter(changesTraffic)).toEqual([]);
    expect(results.map(({ kind, spec }) => ({ [kind]: spec }))).toMatchObject(parse(`[${specs}]`));
    expect(await importInto(applied, text)).toEqual({ results: [], applied, losses });
  });

test.each([
  ["opens agents do not write x-envoy-external-address", web(GLOBAL, BY_HEADER)],
  [
    "opens is lowered to 1 MiB",
    edge(added(AUTHZ, `${grpc()}, with_request_body: {max_request_bytes: 2000000}`)),
  ],
  ["refuses the exemption is lost", edge(route("name: a.test", EXEMPT))],
  ["refuses the exemption is lost", everywhere(route("name: a.test", EXEMPT, "SIDECAR_INBOUND"))],
  ["opens the exemption also covers", inner(added(AUTHZ, grpc()), route('name: "*:80"', EXEMPT))],
  ["opens in Istio, no inbound", web(added(AUTHZ, grpc(), INBOUND), route("name: a.test", EXEMPT))],
  [
    "opens is the same field",
    edge(added(LOCAL, "token_bucket: {maxTokens: 1, max_tokens: 2, fill_interval: 1s}")),
  ],
  ["opens left out: HTTP_FILTER MERGE", edge(changed("MERGE", "failure_mode_allow: true"))],
  ["opens no translated filter", edge(GLOBAL) + inner(ALL_HOSTS)],
  [
    "opens left out: the input has no `rate_limits`",
    edge(GLOBAL) + selecting("b", "edge", "app: other")(ALL_HOSTS),
  ],
  [
    "opens no translated filter",
    everywhere(added(LOCAL, BUCKET, INBOUND)) + web(route("", perRoute(LOCAL, BUCKET))),
  ],
  ["opens left out: it limits outgoing", web(added(LOCAL, BUCKET, "context: SIDECAR_OUTBOUND"))],
  ["opens it applies to all gateways", everywhere(added(LOCAL, BUCKET, "context: GATEWAY"))],
  [
    "todo it selects no declared Workload",
    selecting("a", "edge", "app: other")(added(LOCAL, BUCKET, INBOUND)),
  ],
])("an import into a mesh reports: %s (%#)", async (expected, text) => {
  const { losses } = await importInto(MESH, text);
  expect(losses.map(({ effect, reason }) => `${effect} ${reason}`).join("\n")).toContain(expected);
});

test.each([
  ["9000||rpc.default", false],
  ["9001||rpc.default", true],
  ["9000||rpc.other", true],
  ["8000||web.default", true],
])("the gRPC port %s is still to be declared: %p", async (cluster, isMissing) => {
  const text = edge(added(AUTHZ, grpc(`outbound|${cluster}.svc.cluster.local`)));
  const { losses } = await importInto(MESH, text);
  expect(losses.some(({ reason }) => reason.startsWith("it calls"))).toBe(isMissing);
});

test("the import names the TCP ports that its policy would close", async () => {
  const cache = `{${OWN}, kind: Workload, metadata: {name: cache, labels: {app: web}}, spec: {hosts: [a], serviceAccount: web, process: {user: redis}, services: [{name: cache, ports: [{port: 6379, protocol: TCP}]}]}}`;
  const { losses } = await importInto(
    [...MESH, validated(parse(cache))],
    web(added(AUTHZ, grpc(), INBOUND)),
  );
  expect(losses.filter(changesTraffic)).toMatchObject([
    { effect: "refuses", hint: "list 6379 as `notPorts` in each rule" },
  ]);
});

test("the import reports an earlier result that it no longer writes", async () => {
  const { applied } = await importInto(MESH, edge(added(LOCAL, BUCKET)));
  const { losses } = await importInto(applied, edge(added(AUTHZ, grpc())));
  expect(losses.map(({ entry }) => entry)).toContain("RateLimit edge/a-imported");
});

test("the import reports the fields that a replaced result loses", async () => {
  const limit = (more: string) => edge(added(LOCAL, `${BUCKET}, ${more}`));
  const { applied } = await importInto(MESH, limit("enable_x_ratelimit_headers: DRAFT_VERSION_03"));
  expect((await importInto(applied, limit(""))).losses.filter(changesTraffic)).toMatchObject([
    { effect: "differs", path: "spec.limits[0].responseHeaders" },
  ]);
});

test("the patterns of a regular expression match the same texts as it does", () => {
  const atoms = [
    "a",
    "b?",
    "[a-c]",
    "[ab]{1,2}",
    "(a|bc)",
    "(?:c.*)?",
    "(b|$)",
    ".*",
    "|",
    "^",
    "$",
    "a+",
    ".",
  ];
  const texts = ["", "a", "b", "c", "aa", "ab", "ac", "bc", "ca", "abc", "bca"];
  fc.assert(
    fc.property(fc.array(fc.constantFrom(...atoms), { maxLength: 4 }), (parts) => {
      const regex = parts.join("");
      try {
        const patterns = expandRegex(regex);
        expect(texts.filter((text) => patterns.some((pattern) => includes(pattern, text)))).toEqual(
          texts.filter((text) => new RegExp(`^(?:${regex})$`).test(text)),
        );
      } catch (error) {
        if (!(error instanceof Untranslatable)) throw error;
      }
    }),
    { numRuns: 1_000 },
  );
});

if (isFullTier)
  test("the config server accepts an import with --server and --namespace", async () => {
    const directory = mkdtempSync(join(tmpdir(), "import-"));
    const mesh = await ReportingMesh.start();
    try {
      const run = async (words: string, stdin = "") => {
        const env = { IRONMESH_CONFIG: join(directory, "contexts.json") };
        const { out, err, exitCode } = await meshctl(words.split(" "), { env, stdin });
        expect(exitCode, err).toBe(0);
        return out;
      };
      const { url, caSha256, operatorTokenFile } = mesh.registry;
      await run(`auth login ${url} --ca-sha256 ${caSha256} --token-file ${operatorTokenFile}`);
      await mesh.apply(MESH);
      const text = edge(
        GLOBAL,
        ALL_HOSTS,
        added("lua.v3.Lua", "inlineCode: function envoy_on_request() end"),
      ).replace(", namespace: edge", "");
      const command = "resource import envoyfilter --server -n edge -";
      const result = await run(command, text);
      expect(result.match(/(?<=^kind: ).*/gm)?.sort()).toEqual([
        "EnvoyFilter",
        "MeshConfig",
        "RateLimit",
      ]);
      await run("apply -f -", result);
      expect(await run(command, text)).not.toContain("kind:");
    } finally {
      await mesh.close();
      rmSync(directory, { recursive: true });
    }
  });
