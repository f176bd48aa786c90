// Generates sets of PeerAuthentications, of CUSTOM policies and of plug-ins for one workload.
// The same index gives the same scenario, apart from its ports, keys and times.
import { bare, type Call, messageOfCell, OK, type Scenario } from "#test/differential/call.ts";
import { Choices } from "#test/differential/choices.ts";
import { documentOf, ROOT_NAMESPACE, writeDocuments } from "#test/differential/documents.ts";
import { type Json, luaFilter } from "#test/differential/envoy-config.ts";
import { CALLS_PER_SCENARIO } from "#test/differential/generated-routes.ts";
import { tokenOf } from "#test/support/policy/decision-host.ts";
import { GATE, HTTP_PORT, PORTS, TCP_PORT } from "./proxies.ts";

/** `cell` is `TCP`, or a request as in the tables. A client's sidecar would add `x-forwarded-proto`. */
export function callOf(name: string, source: string, cell: string): Call {
  const common = { name, caller: `${source} from 127.0.0.9`, service: "server", responses: [OK] };
  if (cell === "TCP")
    return { ...common, port: TCP_PORT.targetPort, protocol: "TCP", request: bare("") };
  return {
    ...common,
    port: HTTP_PORT.targetPort,
    protocol: "HTTP/1.1",
    request: messageOfCell(`${cell}; host: server; x-forwarded-proto: http`),
  };
}

const namespaceOf = (c: Choices): string =>
  c.of("default", "default", "default", ROOT_NAMESPACE, ROOT_NAMESPACE, "other");
const selectorOf = (c: Choices): Json | undefined =>
  c.maybe({
    matchLabels: c.of<Json>(
      { app: "server" },
      { version: "v1" },
      { app: "server", version: "v1" },
      { app: "server", version: "v2" },
    ),
  });

export function generatePeerAuthentications(index: number): Scenario {
  const c = new Choices(index + 1);
  const mtls = (): Json => ({
    mode: c.of("STRICT", "STRICT", "PERMISSIVE", "DISABLE", "UNSET", undefined),
  });
  const documents = ["a", "b", "c", "d", "e"].slice(c.of(0, 0, 2)).map((name) => {
    const selector = selectorOf(c);
    const ports = c.some(HTTP_PORT.port, ...PORTS.map(({ targetPort }) => targetPort));
    const portLevelMtls =
      selector && c.maybe(Object.fromEntries(ports.map((port) => [port, mtls()])), 0.7);
    const spec = { selector, mtls: c.maybe(mtls(), 0.8), portLevelMtls };
    return documentOf("PeerAuthentication", `${namespaceOf(c)}/${name}`, spec, c.of(0, 1, 2));
  });
  return {
    yaml: writeDocuments(documents),
    calls: ["plaintext", "ns1/a"].flatMap((source) =>
      ["GET /", "TCP"].map((cell) =>
        callOf(`generated PeerAuthentications ${index}`, source, cell),
      ),
    ),
  };
}

const RESULT = "x-ext-authz-check-result";
const OVERRIDE = "x-ext-authz-additional-header-override";

export const meshConfigOf = (...extensionProviders: Json[]): Json =>
  documentOf("MeshConfig", `${ROOT_NAMESPACE}/mesh`, { extensionProviders });
export const GRPC_PROVIDER = {
  name: "gate",
  envoyExtAuthzGrpc: { service: "gate.test", port: GATE.grpc },
};
export const customPolicy = (provider: string, rule: Json = {}): Json =>
  documentOf("AuthorizationPolicy", provider, {
    action: "CUSTOM",
    provider: { name: provider },
    rules: [rule],
  });

function providerOf(c: Choices): Json {
  const common = (port: number): Json => ({
    service: c.of("gate.test", "default/gate.test"),
    port: c.chance(0.15) ? GATE.closed : port,
    failOpen: c.maybe(true, 0.3),
    statusOnError: c.maybe("503"),
    includeRequestBodyInCheck: c.maybe(
      { maxRequestBytes: 8, allowPartialMessage: c.chance(0.5) },
      0.3,
    ),
  });
  if (c.chance(0.4)) return { name: "gate", envoyExtAuthzGrpc: common(GATE.grpc) };
  const headers = () => c.maybe(c.some(RESULT, OVERRIDE, "x-ext-authz-check-*", "*-result"), 0.7);
  const envoyExtAuthzHttp = {
    ...common(GATE.http),
    pathPrefix: c.maybe("/check"),
    includeRequestHeadersInCheck: c.maybe(c.some("x-ext-authz", "X-Ext-*", "*-authz"), 0.9),
    includeAdditionalHeadersInCheck: c.maybe({ [c.of(OVERRIDE, "x-ext-authz")]: "allow" }, 0.3),
    headersToUpstreamOnAllow: headers(),
    headersToDownstreamOnAllow: headers(),
    headersToDownstreamOnDeny: headers(),
  };
  return { name: "gate", envoyExtAuthzHttp };
}

const RULES: readonly Json[] = [
  {},
  { to: [{ operation: { paths: ["/a*"] } }] },
  { to: [{ operation: { notPaths: ["/b"], methods: ["GET"] } }] },
  { to: [{ operation: { ports: [`${HTTP_PORT.targetPort}`] } }] },
  { to: [{ operation: { ports: [`${HTTP_PORT.targetPort}`], methods: ["POST"] } }] },
  { from: [{ source: { notIpBlocks: ["127.0.0.9"] } }] },
  { when: [{ key: "request.headers[x-user]", notValues: ["ann"] }] },
];

export function generateCustomPolicies(index: number): Scenario {
  const c = new Choices(index + 1);
  const policies = ["CUSTOM", "CUSTOM", c.of("CUSTOM", "ALLOW", "DENY", "AUDIT")].map(
    (action, i) => {
      const provider = action === "CUSTOM" ? { name: "gate" } : undefined;
      const spec = { action, provider, selector: selectorOf(c), rules: c.some(...RULES) };
      return documentOf("AuthorizationPolicy", `${namespaceOf(c)}/policy-${i}`, spec);
    },
  );
  const calls = Array.from({ length: CALLS_PER_SCENARIO }, (_, i) => {
    const parts = [
      c.of(
        "GET /a",
        "GET /a/b?c=d",
        "GET /b",
        "GET /x/../a",
        "POST /a; body: text",
        "POST /b; body: a longer text",
      ),
      c.maybe(`x-ext-authz: ${c.of("allow", "allow", "deny")}`, 0.7),
      ...["x-user: ann", `${RESULT}: own`, `${OVERRIDE}: own`, "authorization: own"].map((field) =>
        c.maybe(field, 0.25),
      ),
    ];
    const cell = i === 0 ? "TCP" : parts.filter(Boolean).join("; ");
    return callOf(
      `generated CUSTOM policies ${index}, call ${i}`,
      c.of("ns1/a", "ns1/b", "plaintext"),
      cell,
    );
  });
  return { yaml: writeDocuments([meshConfigOf(providerOf(c)), ...policies]), calls };
}

/** Records whether the authorizer and the JWT filter have run. A denial's response shows the plug-ins before it. */
const markingScript = (name: string): string => `
  function envoy_on_request(handle)
    local headers = handle:headers()
    headers:add("x-order", "${name} " .. (headers:get("${RESULT}") or "-") .. " " .. (headers:get("x-claim") or "-"))
    handle:streamInfo():dynamicMetadata():set("ran", "${name}", "yes")
  end
  function envoy_on_response(handle)
    local ran = handle:streamInfo():dynamicMetadata():get("ran") or {}
    handle:headers():add("x-order", "${name} " .. (ran["${name}"] or "no"))
  end`;

/** An EnvoyFilter's patch. `neighbour` is the end of an HTTP filter's name. */
export function insertion(operation: string, neighbour: string | undefined, value: Json): Json {
  const subFilter = neighbour && { name: `envoy.filters.http.${neighbour}` };
  const filter = { name: "envoy.filters.network.http_connection_manager", subFilter };
  const match = { context: "SIDECAR_INBOUND", listener: { filterChain: { filter } } };
  return { applyTo: "HTTP_FILTER", match, patch: { operation, value } };
}

function pluginOf(c: Choices, name: string, neighbours: readonly string[]): Json {
  const path = `${c.of("default", ROOT_NAMESPACE)}/${name}`;
  const priority = c.maybe(c.of(-1, 1, 2), 0.4);
  if (c.chance(0.5)) {
    const spec = {
      priority,
      phase: c.of("AUTHN", "AUTHZ", "STATS", undefined),
      lua: { inlineCode: markingScript(name) },
    };
    return documentOf("TrafficExtension", path, spec, c.of(0, 1));
  }
  const neighbour = c.maybe(c.of(...neighbours), 0.8);
  const other = neighbour === undefined ? "INSERT_FIRST" : "INSERT_AFTER";
  const operation = neighbour === "router" || c.chance(0.5) ? "INSERT_BEFORE" : other;
  const patch = insertion(operation, neighbour, { ...luaFilter(markingScript(name)), name });
  return documentOf("EnvoyFilter", path, { priority, configPatches: [patch] }, c.of(0, 1));
}

export async function generateFilterOrders(index: number): Promise<Scenario> {
  const c = new Choices(index + 1);
  const hasAuthorizer = c.chance(0.5);
  const neighbours = ["jwt_authn", "fault", "cors", "router", hasAuthorizer ? "ext_authz" : "rbac"];
  const outputClaimToHeaders = [{ header: "x-claim", claim: "sub" }];
  const yaml = writeDocuments([
    ...(hasAuthorizer ? [meshConfigOf(GRPC_PROVIDER), customPolicy("gate")] : []),
    documentOf("RequestAuthentication", "users", {
      jwtRules: [{ issuer: "login", jwks: "KEYS", outputClaimToHeaders }],
    }),
    documentOf("AuthorizationPolicy", "paths", {
      rules: [{ to: [{ operation: { paths: ["/a"] } }] }],
    }),
    ...["a", "b", "c", "d", "e", "f"].map((name) => pluginOf(c, name, neighbours)),
  ]).replace('"KEYS"', "KEYS OF issuer");
  const token = await tokenOf({
    signer: "issuer",
    claims: { iss: "login", sub: "ann", exp: 3_600 },
  });
  const cells = [
    `GET /a; authorization: Bearer ${token}`,
    "GET /a; x-ext-authz: deny",
    "GET /a; authorization: Bearer invalid",
    "GET /b",
  ];
  return {
    yaml,
    calls: cells.map((cell) => callOf(`generated filter orders ${index}`, "ns1/a", cell)),
  };
}
