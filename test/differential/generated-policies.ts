// Generates AuthorizationPolicies that combine two attributes, RequestAuthentications, and calls
// for them. The calls are those of ordinary clients. test/decisions has the unusual spellings.
import { tokenOf } from "#test/support/policy/decision-host.ts";
import { bare, type Call, type Field, OK, type Scenario } from "./call.ts";
import { Choices, pairOf } from "./choices.ts";
import type { Json } from "./envoy-config.ts";
import { CALLS_PER_SCENARIO } from "./generated-routes.ts";

/** Where an attribute stands in a rule, and its values. `field` is a key if `place` is `when`. */
type Attribute = readonly [
  place: "source" | "operation" | "when",
  field: string,
  values: readonly string[],
];

const ISSUER = "https://id.example/main";
const PRINCIPALS = [
  "cluster.local/ns/ns1/sa/a",
  "mesh/ns/ns2/sa/b",
  "*/sa/a",
  "mesh/ns/ns1/*",
  "*",
  "*/ns/ns2/sa/a",
];
const NAMESPACES = ["ns1", "ns2", "ns*", "*2", "*", "default"];
const ADDRESSES = ["10.0.0.9", "10.0.0.0/24", "10.0.1.0/24", "10.0.0.8/31", "0.0.0.0/0"];
const USERS = [
  `${ISSUER}/ann`,
  `${ISSUER}/*`,
  "*/bob",
  "*",
  "*nn",
  "other/ann",
  "https://id*",
  "oth*",
  `${ISSUER}/b*`,
];
/** Has no exact number or boolean: see "Authorization" in docs/reference/differences-from-istio.md. */
const TEXTS = ["blue", "bl*", "*ed", "*", "7*", "*true", "read"];

const ATTRIBUTES: readonly Attribute[] = [
  ["source", "principals", PRINCIPALS],
  ["source", "namespaces", NAMESPACES],
  ["source", "trustDomains", ["mesh", "other.example", "*.example", "*"]],
  ["source", "requestPrincipals", USERS],
  ["source", "ipBlocks", ADDRESSES],
  ["source", "remoteIpBlocks", ADDRESSES],
  ["operation", "hosts", ["server", "server:*", "*.example", "SERVER", "*", "a.*"]],
  ["operation", "ports", ["8080", "9090", "7070"]],
  ["operation", "methods", ["GET", "POST", "P*", "*"]],
  [
    "operation",
    "paths",
    ["/a", "/a/*", "/a*", "*/b", "*", "/", "/a/{*}", "/a/{**}", "/{*}/b", "/{**}/c"],
  ],
  ["when", "request.headers[x-user]", TEXTS],
  ["when", "source.ip", ADDRESSES],
  ["when", "source.namespace", NAMESPACES],
  ["when", "source.principal", PRINCIPALS],
  ["when", "source.serviceAccount", ["ns1/a", "ns2/b", "client"]],
  ["when", "destination.ip", ["10.0.0.2", "10.0.1.0/24"]],
  ["when", "destination.port", ["8080", "7070"]],
  ["when", "request.auth.principal", USERS],
  ["when", "request.auth.audiences", ["shop", "api", "a*", "*"]],
  ["when", "request.auth.presenter", ["web", "*"]],
  ["when", "request.auth.claims[team]", TEXTS],
  ["when", "request.auth.claims[scope]", TEXTS],
  ["when", "request.auth.claims[org][team]", TEXTS],
];

function ruleOf(c: Choices, attributes: readonly Attribute[]): Json {
  const chosen = attributes.map(([place, field, values]) => ({
    place,
    field,
    values: c.some(...values),
    isNot: c.chance(0.3),
  }));
  const entries = (place: string): Json[] | undefined => {
    const fields = chosen
      .filter((one) => one.place === place)
      .map(({ field, values, isNot }) => ({
        [isNot ? `not${field[0]?.toUpperCase()}${field.slice(1)}` : field]: values,
      }));
    if (fields.length === 0) return undefined;
    return (c.chance(0.3) ? fields : [Object.assign({}, ...fields)]).map((one) => ({
      [place]: one,
    }));
  };
  const when = chosen
    .filter(({ place }) => place === "when")
    .map(({ field, values, isNot }) => ({ key: field, [isNot ? "notValues" : "values"]: values }));
  return {
    from: entries("source"),
    to: entries("operation"),
    when: when.length === 0 ? undefined : when,
  };
}

const jwtRuleOf = (c: Choices, issuer: string): Json => ({
  issuer,
  jwks: "KEYS",
  audiences: c.maybe(["shop"], 0.2),
  forwardOriginalToken: c.maybe(true, 0.3),
  outputPayloadToHeader: c.maybe("x-payload", 0.2),
  outputClaimToHeaders: c.maybe(
    [{ header: "x-claim", claim: c.of("team", "org.team", "sub", "aud", "org") }],
    0.4,
  ),
  ...c.of<Json>(
    {},
    {},
    {},
    { fromHeaders: [{ name: "x-token", prefix: c.maybe("Token ") }] },
    { fromParams: ["token"] },
    { fromCookies: ["session"] },
  ),
});

function tokenFor(c: Choices): Promise<string> {
  const team = (): unknown =>
    c.of<unknown>("blue", "red", ["red", "blue"], [], 7, true, "", "blue red", undefined);
  const claims = {
    iss: c.of(ISSUER, ISSUER, ISSUER, "other"),
    sub: c.maybe(c.of("ann", "bob"), 0.9),
    aud: c.of<unknown>("shop", "shop", ["api", "shop"], "api", undefined),
    azp: c.maybe("web"),
    exp: c.chance(0.05) ? -600 : 3_600,
    team: team(),
    org: c.maybe({ team: team() }),
    scope: c.of<unknown>("read write", "read", ["read"], undefined),
  };
  return tokenOf({ signer: c.chance(0.05) ? "stranger" : "issuer", claims });
}

/** Puts the token where the rule expects it. */
function placed(token: string, rule: Json): { readonly query?: string; readonly field?: Field } {
  if (rule["fromParams"]) return { query: `?a=1&token=${token}&b=2` };
  if (rule["fromCookies"]) return { field: ["cookie", `a=1; session=${token}`] };
  const { name = "authorization", prefix = "" } = rule["fromHeaders"]?.[0] ?? { prefix: "Bearer " };
  return { field: [name, prefix + token] };
}

async function callOf(c: Choices, jwtRules: readonly Json[], name: string): Promise<Call> {
  const source = c.of(
    "ns1/a",
    "ns1/b",
    "ns2/a",
    "ns2/b",
    "default/client",
    "other.example/ns1/a",
    "plaintext",
  );
  const common = {
    name,
    caller: `${source} from ${c.of("10.0.0.9", "10.0.0.10", "10.0.1.9")}`,
    service: "server",
    responses: [OK],
  };
  if (c.chance(0.15)) return { ...common, port: 7070, protocol: "TCP", request: bare("") };
  const { query = c.of("", "", "?x=/b"), field } = c.chance(0.7)
    ? placed(await tokenFor(c), c.of(...jwtRules))
    : {};
  const fields = [
    ["host", c.of("server", "server:8080", "Server", "a.example")] as const,
    c.maybe<Field>(["x-user", c.of("blue", "Blue", "red", "7", "")]),
    c.maybe<Field>(
      c.of<Field>(["x-envoy-expected-rq-timeout-ms", "1000"], ["x-forwarded-proto", "https"]),
      0.05,
    ),
    field,
  ].filter((one) => one !== undefined);
  const start = `${c.of("GET", "GET", "POST", "DELETE")} ${c.of("/", "/a", "/a/", "/ab", "/a/b", "/a/b/c", "/b/b")}${query}`;
  return {
    ...common,
    port: c.of(8080, 8080, 9090),
    protocol: "HTTP/1.1",
    request: { start, fields, body: "" },
  };
}

/** The same index gives the same scenario, apart from its keys and times. */
export async function generatePolicies(index: number): Promise<Scenario> {
  const c = new Choices(-index - 1);
  const resource = (kind: string, name: string, spec: Json): string =>
    JSON.stringify({
      apiVersion: "security.istio.io/v1",
      kind,
      metadata: { name, namespace: c.of("default", "default", "istio-system") },
      spec,
    });
  const jwtRules = [ISSUER, "other"].slice(0, c.of(1, 2)).map((issuer) => jwtRuleOf(c, issuer));
  const policy = (name: string, attributes: readonly Attribute[]): string =>
    resource("AuthorizationPolicy", name, {
      action: c.of("ALLOW", "DENY"),
      rules: [ruleOf(c, attributes)],
    });
  const documents = [
    policy("pair", pairOf(ATTRIBUTES, index)),
    c.maybe(policy("third", [c.of(...ATTRIBUTES)]), 0.3),
    c.maybe(
      resource("RequestAuthentication", "users", { jwtRules }).replaceAll(
        '"KEYS"',
        "KEYS OF issuer",
      ),
      0.9,
    ),
  ];
  const calls: Call[] = [];
  for (let i = 0; i < CALLS_PER_SCENARIO; i++)
    calls.push(await callOf(c, jwtRules, `generated policies ${index}, call ${i}`));
  return { yaml: documents.filter(Boolean).join("\n---\n"), calls };
}
