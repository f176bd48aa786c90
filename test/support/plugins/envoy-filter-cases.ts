// EnvoyFilters with requests and their results. The fast tier runs the translations in the agent
// (cli/import/envoy/tests), and the full tier runs the originals in Envoy (test/differential).
import { keySetOf, Signer } from "#test/support/security/tokens.ts";

export const typeUrl = (type: string): string =>
  `"@type": type.googleapis.com/envoy.extensions.filters.${type}`;

export const httpFilter = (type: string, config: string): string =>
  `{name: envoy.filters.http.${type.split(".")[0]}, typed_config: {${typeUrl(`http.${type}`)}, ${config}}}`;

export const perRoute = (type: string, config: string): string =>
  `typed_per_filter_config: {envoy.filters.http.${type.split(".")[0]}: {${typeUrl(`http.${type}`)}, ${config}}}`;

/** `how` is applyTo and the operation. */
export const patchOf = (how: string, value: string, match = "context: SIDECAR_INBOUND"): string =>
  `{applyTo: ${how.split(" ")[0]}, match: {${match}}, patch: {operation: ${how.split(" ")[1]}, value: ${value}}}`;

export const managerPatch = (config: string, match?: string): string =>
  patchOf(
    "NETWORK_FILTER MERGE",
    `{typed_config: {${typeUrl("network.http_connection_manager.v3.HttpConnectionManager")}, ${config}}}`,
    match,
  );

/** One EnvoyFilter for each patch. */
export const envoyFilters = (...patches: string[]): string =>
  patches
    .map(
      (patch, i) =>
        `---\n{apiVersion: networking.istio.io/v1alpha3, kind: EnvoyFilter, metadata: {name: f${i}}, spec: {workloadSelector: {labels: {app: server}}, configPatches: [${patch}]}}\n`,
    )
    .join("");

interface FilterCase {
  readonly name: string;
  readonly filters: readonly string[];
  /** Fields for the virtual host `special.test`. */
  readonly special?: string;
  /** `METHOD PATH; HEADER; ...` in order, each with the result of `summarize`. */
  readonly calls: readonly (readonly [request: string, result: string])[];
}

export function requestText(cell: string): string {
  const [line, ...fields] = cell.split("; ");
  const body = "x".repeat(Number(/content-length: (\d+)/.exec(cell)?.[1] ?? 0));
  const host = cell.includes("host: ") ? [] : ["host: server"];
  return [`${line} HTTP/1.1`, ...host, ...fields, "connection: close", "", body].join("\r\n");
}

/** The status and the headers under test. */
export const summarize = (response: string): string =>
  [
    response.slice(9, 12),
    ...(response.match(/^(?:x-test-\w+|content-encoding): [^\r]*/gm) ?? []).sort(),
  ].join("; ");

/** The app returns the header `x-test-user`. Under /check, it is an authorizer that wants `x-key: k`. */
export function appResponse(request: string): string {
  const verdict = request.includes("x-key: k")
    ? ["200 OK", "x-test-user: ada"]
    : ["401 Unauthorized", "x-test-why: key", "x-test-hidden: 1"];
  const head = request.includes(" /check/")
    ? verdict
    : ["200 OK", ...(request.match(/^x-test-user: [^\r]*/gm) ?? [])];
  const type = request.includes(".css") ? "text/css" : "text/plain";
  return `HTTP/1.1 ${[...head, `content-type: ${type}`, "connection: close", "content-length: 200", "", "a".repeat(200)].join("\r\n")}`;
}

const SPECIAL = "host: special.test";
const ENFORCED = ["enabled", "enforced"]
  .map((name) => `filter_${name}: {runtime_key: k, default_value: {numerator: 100}}`)
  .join();
const bucket = (tokens: number) => `token_bucket: {max_tokens: ${tokens}, fill_interval: 3600s}`;
const LOCAL = "local_ratelimit.v3.LocalRateLimit";

const signer = await Signer.make("ES256", "key");
const bearer = async (iss: string) =>
  `authorization: Bearer ${await signer.sign({ iss, sub: "ada" })}`;
const provider = (issuer: string) =>
  `${issuer}: {issuer: ${issuer}, local_jwks: {inline_string: '${keySetOf(signer)}'}, claim_to_headers: [{header_name: x-test-user, claim_name: sub}]}`;

export const FILTER_CASES: readonly FilterCase[] = [
  {
    name: "a local rate limit with a virtual host's own buckets",
    filters: [
      httpFilter(
        LOCAL,
        `stat_prefix: s, ${ENFORCED}, ${bucket(1)}, response_headers_to_add: [{header: {key: x-test-limited, value: "true"}}]`,
      ),
    ],
    special: `rate_limits: [{actions: [{request_headers: {header_name: x-plan, descriptor_key: plan}}]}],
      ${perRoute(LOCAL, `stat_prefix: s, ${ENFORCED}, ${bucket(3)}, descriptors: [{entries: [{key: plan, value: free}], ${bucket(1)}}]`)}`,
    calls: [
      ["GET /", "200"],
      ["GET /", "429; x-test-limited: true"],
      [`GET /; ${SPECIAL}; x-plan: free`, "200"],
      [`GET /; ${SPECIAL}:80; x-plan: free`, "429"],
      [`GET /; ${SPECIAL}; x-plan: paid`, "200"],
      [`GET /; ${SPECIAL}`, "200"],
      [`GET /; ${SPECIAL}`, "429"],
    ],
  },
  {
    name: "descriptors with a regular expression and an optional header",
    filters: [httpFilter(LOCAL, "stat_prefix: s")],
    special: `rate_limits: [{actions: [{header_value_match: {descriptor_value: api, headers: [{name: ":path", string_match: {safe_regex: {regex: "/p/[1-9]{1,2}"}}}]}},
      {request_headers: {header_name: x-plan, descriptor_key: plan, skip_if_absent: true}}]}],
      ${perRoute(
        LOCAL,
        `stat_prefix: s, ${ENFORCED}, ${bucket(9)}, descriptors: [{entries: [{key: header_match, value: api}], ${bucket(1)}}],
      response_headers_to_add: [{header: {key: x-test-left, value: "%DYNAMIC_METADATA(envoy.filters.http.local_ratelimit:remaining)%"}}, {header: {key: x-test-used, value: "100%%"}}]`,
      )}`,
    calls: [
      [`GET /p/1; ${SPECIAL}`, "200"],
      [`GET /p/99; ${SPECIAL}`, "429; x-test-used: 100%"],
      [`GET /p/10; ${SPECIAL}`, "200"],
      [`GET /p/1; ${SPECIAL}; x-plan: paid`, "200"],
    ],
  },
  {
    name: "a local rate limit that is not enabled",
    filters: [httpFilter(LOCAL, `stat_prefix: s, ${bucket(1)}`)],
    calls: [
      ["GET /", "200"],
      ["GET /", "200"],
    ],
  },
  {
    name: "a script that supplies the key for ext_authz",
    filters: [
      httpFilter(
        "lua.v3.Lua",
        `default_source_code: {inline_string: 'function envoy_on_request(h)
        h:headers():replace("x-key", h:headers():get("x-session") or "none") h:headers():remove("x-test-user") end'}`,
      ),
      httpFilter(
        "ext_authz.v3.ExtAuthz",
        `allowed_headers: {patterns: [{exact: x-key}]},
      http_service: {server_uri: {uri: unused, cluster: app, timeout: 60s}, path_prefix: /check, authorization_response: {
        allowed_upstream_headers: {patterns: [{prefix: x-test-}]}, allowed_client_headers: {patterns: [{exact: x-test-why}]}}}`,
      ),
    ],
    calls: [
      ["GET /; x-key: k", "401; x-test-why: key"],
      ["GET /; x-session: k; x-test-user: eve", "200; x-test-user: ada"],
    ],
  },
  {
    name: "ext_authz with an exempt host",
    filters: [
      httpFilter(
        "ext_authz.v3.ExtAuthz",
        `allowed_headers: {patterns: [{exact: x-key}]},
      http_service: {server_uri: {uri: unused, cluster: app, timeout: 60s}, path_prefix: /check, authorization_response: {
        allowed_upstream_headers: {patterns: [{prefix: x-test-}]}, allowed_client_headers: {patterns: [{exact: x-test-why}]}}}`,
      ),
    ],
    special: perRoute("ext_authz.v3.ExtAuthzPerRoute", "disabled: true"),
    calls: [
      ["GET /", "401; x-test-why: key"],
      ["GET /; x-key: k; x-test-user: eve", "200; x-test-user: ada"],
      [`GET /; ${SPECIAL}`, "200"],
    ],
  },
  {
    name: "JWT rules, of which the first match applies",
    filters: [
      httpFilter(
        "jwt_authn.v3.JwtAuthentication",
        `providers: {${provider("staff")}, ${provider("users")}}, rules: [
      {match: {path: /admin/health}}, {match: {prefix: /admin}, requires: {provider_name: staff}}, {match: {prefix: /}, requires: {provider_name: users}}]`,
      ),
    ],
    // The import reports that a missing token gets 403, where Envoy responds with 401.
    calls: [
      ["GET /admin/health?a", "200"],
      ["GET /", "403 or in Envoy 401"],
      ["GET /; authorization: Bearer a.b.c", "401"],
      [`GET /; ${await bearer("users")}`, "200; x-test-user: ada"],
      [`GET /admin; ${await bearer("users")}`, "403 or in Envoy 401"],
      [`GET /admin; ${await bearer("staff")}`, "200; x-test-user: ada"],
    ],
  },
  {
    name: "a script's call to a cluster with an IP address",
    filters: [
      httpFilter(
        "lua.v3.Lua",
        `default_source_code: {inline_string: "function envoy_on_request(h)
      local reply = h:httpCall('app', {[':method'] = 'GET', [':path'] = '/check/', [':authority'] = 'any'}, '', 60000)
      h:headers():add('x-test-user', reply[':status']) end"}`,
      ),
    ],
    calls: [["GET /", "200; x-test-user: 401"]],
  },
  {
    name: "a buffer limit that a virtual host raises",
    filters: [httpFilter("buffer.v3.Buffer", "max_request_bytes: 10")],
    special: perRoute("buffer.v3.BufferPerRoute", "buffer: {max_request_bytes: 20}"),
    calls: [
      ["POST /; content-length: 10", "200"],
      ["POST /; content-length: 11", "413"],
      [`POST /; ${SPECIAL}; content-length: 20`, "200"],
      [`POST /; ${SPECIAL}; content-length: 21`, "413"],
    ],
  },
  {
    name: "a compressor for one content type",
    filters: [
      httpFilter(
        "compressor.v3.Compressor",
        `response_direction_config: {common_config: {content_type: [text/css]}},
      compressor_library: {name: gzip, typed_config: {"@type": type.googleapis.com/envoy.extensions.compression.gzip.compressor.v3.Gzip}}`,
      ),
    ],
    calls: [
      ["GET /a.css; accept-encoding: br, gzip", "200; content-encoding: gzip"],
      ["GET /a.css; accept-encoding: br", "200"],
      ["GET /; accept-encoding: gzip", "200"],
    ],
  },
];
