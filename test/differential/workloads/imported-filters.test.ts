// Each recipe of the EnvoyFilter import treats requests as its original does under istiod and Envoy.
import { expect, test } from "bun:test";
import { parse } from "yaml";
import { type Outcome, type Scenario, valuesOf } from "#test/differential/call.ts";
import { documentOf, loopbackService, writeDocuments } from "#test/differential/documents.ts";
import { useIstio } from "#test/differential/istio.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { onLoopback, untilStarted } from "#test/support/istio/machine.ts";
import { httpFilter } from "#test/support/plugins/envoy-filter-cases.ts";
import { RLS_HEALTH_URL, RLS_PORT, rlsCommands } from "#test/support/policy/rate-limit-service.ts";
import { keySetOf, Signer } from "#test/support/security/tokens.ts";
import { callOf, insertion } from "./generated.ts";
import { compareWorkloads, GATE } from "./proxies.ts";

const istio = useIstio();

const signer = await Signer.make("ES256", "key");
const bearer = async (iss: string) =>
  `authorization: Bearer ${await signer.sign({ iss, sub: "ada" })}`;
const ENFORCED = ["enabled", "enforced"]
  .map((name) => `filter_${name}: {runtime_key: k, default_value: {numerator: 100}}`)
  .join();
const clusterOf = (port: number, service = "gate") => `"outbound|${port}||${service}.test"`;
const post = (bytes: number) => `POST /; body: ${"x".repeat(bytes)}`;
const LONG_TEXT = {
  start: "200",
  fields: [["content-type", "text/plain"] as const],
  body: "a".repeat(2_000),
};
/** Each proxy has its own domain, and thereby its own counters in the service. */
const DOMAINS = { envoy: "for-envoy", agent: "for-agent" };

interface Recipe {
  readonly filter: string;
  /** Fields that are merged into the workload's virtual host. */
  readonly virtualHost?: string;
  /** Each request with its result. A second result is the agent's, if the import reports that loss. */
  readonly calls: readonly (readonly [request: string, result: string, ofAgent?: string])[];
}

const RECIPES: Readonly<Record<string, Recipe>> = {
  "local rate limit": {
    filter: httpFilter(
      "local_ratelimit.v3.LocalRateLimit",
      `stat_prefix: s, ${ENFORCED}, token_bucket: {max_tokens: 2, tokens_per_fill: 2, fill_interval: 3600s},
      response_headers_to_add: [{header: {key: x-limited, value: "true"}}]`,
    ),
    calls: [
      ["GET /a", "200, app"],
      ["GET /b", "200, app"],
      ["GET /a", "429, x-limited: true"],
    ],
  },
  "global rate limit": {
    filter: httpFilter(
      "ratelimit.v3.RateLimit",
      `domain: ${DOMAINS.envoy}, timeout: 30s, failure_mode_deny: true, rate_limit_service:
      {transport_api_version: V3, grpc_service: {envoy_grpc: {cluster_name: ${clusterOf(81, "limits")}, authority: limits.test}}}`,
    ),
    virtualHost:
      "rate_limits: [{actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}]",
    calls: [
      ["GET /; x-plan: free", "200, app"],
      ["GET /; x-plan: free", "429"],
      ["GET /; x-plan: paid", "200, app"],
      ["GET /", "200, app"],
    ],
  },
  "ext_authz over HTTP": {
    filter: httpFilter(
      "ext_authz.v3.ExtAuthz",
      `allowed_headers: {patterns: [{exact: x-ext-authz}]}, http_service: {
      server_uri: {uri: "http://gate.test", cluster: ${clusterOf(GATE.http)}, timeout: 30s}, authorization_response: {
        allowed_upstream_headers: {patterns: [{exact: x-ext-authz-check-result}]},
        allowed_client_headers: {patterns: [{exact: x-ext-authz-check-result}]}}}`,
    ),
    calls: [
      ["GET /; x-ext-authz: allow", "200, app, x-ext-authz-check-result: allowed"],
      ["GET /; x-ext-authz: deny", "403, x-ext-authz-check-result: denied"],
    ],
  },
  "ext_authz over gRPC": {
    filter: httpFilter(
      "ext_authz.v3.ExtAuthz",
      `transport_api_version: V3, grpc_service: {timeout: 30s, envoy_grpc: {cluster_name: ${clusterOf(GATE.grpc)}, authority: gate.test}}`,
    ),
    calls: [
      ["GET /; x-ext-authz: allow", "200, app, x-ext-authz-check-result: allowed"],
      ["GET /; x-ext-authz: deny", "403, x-ext-authz-check-result: denied"],
    ],
  },
  "ext_authz without its provider": {
    filter: httpFilter(
      "ext_authz.v3.ExtAuthz",
      `status_on_error: {code: 503}, transport_api_version: V3,
      grpc_service: {timeout: 30s, envoy_grpc: {cluster_name: ${clusterOf(GATE.closed)}, authority: gate.test}}`,
    ),
    calls: [["GET /; x-ext-authz: allow", "503"]],
  },
  JWT: {
    filter: httpFilter(
      "jwt_authn.v3.JwtAuthentication",
      `providers: {users: {issuer: users, local_jwks: {inline_string: '${keySetOf(signer)}'}, claim_to_headers: [{header_name: x-user, claim_name: sub}]}},
      rules: [{match: {path: /health}}, {match: {prefix: /}, requires: {provider_name: users}}]`,
    ),
    calls: [
      ["GET /health", "200, app"],
      [`GET /; ${await bearer("users")}`, "200, app, x-user: ada"],
      [`GET /; ${await bearer("others")}`, "401"],
      ["GET /", "401", "403"],
    ],
  },
  compressor: {
    filter: httpFilter(
      "compressor.v3.Compressor",
      `compressor_library: {name: gzip, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip}}`,
    ),
    calls: [
      ["GET /; accept-encoding: gzip", "200, content-encoding: gzip, app"],
      ["GET /; accept-encoding: br", "200, app"],
      ["GET /", "200, app"],
    ],
  },
  buffer: {
    filter: httpFilter("buffer.v3.Buffer", "max_request_bytes: 100"),
    calls: [
      [post(100), "200, app"],
      [post(101), "413"],
    ],
  },
};

function scenarioOf(name: string, { filter, virtualHost, calls }: Recipe): Scenario {
  const configPatches = [insertion("INSERT_BEFORE", "router", parse(filter))];
  if (virtualHost !== undefined) {
    const patch = { operation: "MERGE", value: parse(`{${virtualHost}}`) };
    configPatches.push({ applyTo: "VIRTUAL_HOST", match: { context: "SIDECAR_INBOUND" }, patch });
  }
  const spec = { workloadSelector: { labels: { app: "server" } }, configPatches };
  const limits = loopbackService("limits", [[81, "GRPC", RLS_PORT]]);
  return {
    yaml: writeDocuments([limits, documentOf("EnvoyFilter", "recipe", spec)]),
    calls: calls.map(([cell]) => ({ ...callOf(name, "ns1/a", cell), responses: [LONG_TEXT] })),
  };
}

const HEADERS = ["content-encoding", "x-limited", "x-ext-authz-check-result", "x-user"];

/** The status and the response's headers under test, and then the same for the app's request. */
function summarize({ response, requests }: Outcome): string {
  const linesOf = (message: Outcome["response"]) =>
    HEADERS.flatMap((name) => valuesOf(message, name).map((value) => `${name}: ${value}`));
  const atApp = requests.flatMap((request) => ["app", ...linesOf(request)]);
  return [response.start, ...linesOf(response), ...atApp].join(", ");
}

async function importFilters(yaml: string): Promise<string> {
  const stdin = yaml.replace(DOMAINS.envoy, DOMAINS.agent);
  const { out } = await meshctl(["resource", "import", "envoyfilter", "-"], { stdin });
  expect(out).not.toMatch(/^kind: EnvoyFilter$/m);
  return out;
}

test("each imported recipe treats requests as its EnvoyFilter does under Istio", async () => {
  const machine = onLoopback();
  await using _ = { [Symbol.asyncDispose]: machine.down };
  const descriptors = [
    { key: "plan", value: "free", rate_limit: { unit: "day", requests_per_unit: 1 } },
  ];
  const domains = Object.values(DOMAINS).map((domain) => ({ domain, descriptors }));
  const [, service] = rlsCommands(machine.directory, domains).map((command) =>
    machine.spawn(command, "limits"),
  );
  const isReady = async () => (await fetch(RLS_HEALTH_URL)).ok;
  await untilStarted(service ?? expect.unreachable(), `${machine.directory}/limits.log`, isReady);

  const recipes = Object.entries(RECIPES);
  const scenarios = recipes.map(([name, recipe]) => scenarioOf(name, recipe));
  const comparisons = await compareWorkloads(istio, scenarios, importFilters);
  expect(
    comparisons.map(({ call, envoy, ours }) => [call.name, summarize(envoy), summarize(ours)]),
  ).toEqual(
    recipes.flatMap(([name, { calls }]) =>
      calls.map(([, result, ofAgent = result]) => [name, result, ofAgent]),
    ),
  );
});
