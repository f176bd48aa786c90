// The features of a route that the generator combines, each with the calls that exercise it.
import { type AppResponse, type Field, type Message, OK } from "./call.ts";
import type { Choices } from "./choices.ts";
import type { Json } from "./envoy-config.ts";

/** Parts of a call that make a feature take effect. Most calls use them. */
export interface Hint {
  /** The call must be plain HTTP/1.1. */
  readonly isHttp1?: true;
  readonly path?: string;
  readonly query?: string;
  readonly method?: string;
  readonly host?: string;
  readonly fields?: readonly Field[];
  readonly responses?: readonly AppResponse[];
}

export interface Feature {
  readonly match?: Json;
  /** A second entry of the rule's `match`. */
  readonly otherMatch?: Json;
  readonly rule?: Json;
  /** Fields of the rule's first destination. */
  readonly destination?: Json;
  readonly trafficPolicy?: Json;
  readonly normalization?: string;
  hint?(): Hint;
}

export const PATHS = [
  "/",
  "/a",
  "/a/",
  "/ab",
  "/a/b",
  "/a/b/c",
  "/A/b",
  "/b/a",
  "/a.b",
  "/a/x%20y",
  "/a//b",
  "/x/../a/b",
  "/a/./b",
  "/%61/b",
  "/a%2Fb",
  "/a;v=1/b",
  "/a/%c3%a9",
];
export const QUERIES = [
  "",
  "",
  "",
  "?",
  "?q=ann",
  "?q=bob&q=ann",
  "?q",
  "?q=",
  "?x=1&q=a%6En",
  "?q=a+n",
  "?Q=ann",
  "?q=ann;x=1",
  "?r=/a/b",
  "?%71=ann",
];
const VALUES = ["ann", "Ann", "anna", "bob", "", "ann,bob", "ann, bob"];
const ORIGINS = ["https://a.example", "https://A.example", "https://b.example", "null"];
const GRPC_ERRORS = `CANCELLED UNKNOWN INVALID_ARGUMENT DEADLINE_EXCEEDED NOT_FOUND ALREADY_EXISTS
  PERMISSION_DENIED RESOURCE_EXHAUSTED FAILED_PRECONDITION ABORTED OUT_OF_RANGE UNIMPLEMENTED INTERNAL
  UNAVAILABLE DATA_LOSS UNAUTHENTICATED`.split(/\s+/);
const RETRY_ON = [
  "5xx",
  "gateway-error",
  "reset",
  "connect-failure",
  "retriable-4xx",
  "refused-stream",
  "reset-before-request",
  "503",
  "429",
  "envoy-ratelimited",
  "unavailable",
  "internal",
  "cancelled",
  "deadline-exceeded",
  "resource-exhausted",
];
const REGEX_REWRITES: readonly (readonly [match: string, rewrite: string])[] = [
  ["(.*)", "/v1\\1"],
  ["^/a/(.*)$", "/\\1"],
  ["a", "x"],
  ["a*", "/"],
  ["/([^/]*)", "/\\1\\1"],
  ["^/a(/|$)(.*)", "/\\2"],
  ["b|", "/x"],
  ["$", "/end"],
  ["^", "/start"],
  ["(?i)/A", "\\0\\0"],
  ["^/a/b$", "/c?x=1"],
  ["(x)?/b", "/\\1y"],
  ["\\b", "_"],
  [".*", "/all"],
];
const FORMATS = [
  "%REQ(x-user)%",
  "%REQ(:path)%",
  "%REQ(:authority)%",
  "%REQ(:method)%",
  "%REQ(x-none?x-user):2%",
  "%PROTOCOL%",
  "%QUERY_PARAM(q)%",
  "%DOWNSTREAM_LOCAL_PORT%",
  "100%%",
];

const stringMatch = (c: Choices): Json =>
  c.of<Json>(
    { exact: "ann" },
    { prefix: "an" },
    { regex: "a.n" },
    { regex: "(?i)ann.*" },
    { regex: ".*" },
    { exact: "" },
    {},
  );
const userFields = (c: Choices): Hint => ({
  fields: c.some(...VALUES).map((value) => ["x-user", value]),
});
const withStatus = (status: number, ...fields: Field[]): Message => ({
  ...OK,
  start: String(status),
  fields,
});
const operations = (c: Choices, value = "route"): Json => ({
  set: c.maybe(
    { [c.of("x-one", "X-Two", "x-user", "cache-control")]: c.of(value, value, "") },
    0.7,
  ),
  add: c.maybe({
    [c.of("x-one", "x-two", "cache-control", "set-cookie", "cookie", "accept", "link")]: value,
  }),
  remove: c.some("x-one", "X-Two", "link", "x-none"),
});
const EDITED: readonly Field[] = [
  ["x-one", "1"],
  ["x-two", "2"],
  ["x-two", "3"],
  ["cache-control", "private"],
  ["cookie", "a=1"],
  ["accept", "text/html"],
  ["link", "</a.css>"],
];
const UPGRADE: readonly Field[] = [
  ["connection", "upgrade"],
  ["upgrade", "websocket"],
];
const editedResponses = (c: Choices): Hint => {
  const interim = c.maybe({ ...withStatus(103, ...c.some(...EDITED)), body: "" }, 0.3);
  return {
    responses: [
      { ...withStatus(c.of(200, 404, 500), ...c.some(...EDITED)), ...(interim && { interim }) },
    ],
  };
};

export const FEATURES: readonly ((c: Choices) => Feature)[] = [
  (c) => ({
    match: { uri: { prefix: c.of("/a", "/a/", "/", "/a/b") } },
    hint: () => ({ path: c.of("/a", "/a/", "/a/b", "/a/b/c") }),
  }),
  (c) => ({
    match: { uri: { exact: c.of("/a", "/a/b") } },
    hint: () => ({ path: c.of("/a", "/a/b") }),
  }),
  (c) => ({
    match: { uri: { regex: c.of("/a.*", "/[ab]/[ab]", ".*", "/a/?") } },
    hint: () => ({ path: c.of("/a", "/a/b") }),
  }),
  (c) => ({ match: { ignoreUriCase: true }, hint: () => ({ path: c.of("/A", "/A/B", "/a/B/c") }) }),
  (c) => ({
    match: { uri: { prefix: "/a" }, method: c.maybe({ exact: "GET" }) },
    otherMatch: {
      uri: c.of<Json>({ prefix: "/b" }, { prefix: "/" }, { exact: "/b/a" }, { regex: "/./." }),
    },
    hint: () => ({ path: c.of("/a/b", "/a/b/c", "/b/a") }),
  }),
  (c) => ({ match: { headers: { "x-user": stringMatch(c) } }, hint: () => userFields(c) }),
  (c) => ({ match: { withoutHeaders: { "x-user": stringMatch(c) } }, hint: () => userFields(c) }),
  (c) => ({
    match: { headers: { cookie: { regex: "^(.*?; ?)?user=ann(;.*)?$" } } },
    hint: () => ({
      fields: c.some("user=ann", "a=1; user=ann", "b=2").map((one) => ["cookie", one]),
    }),
  }),
  (c) => ({
    match: { queryParams: { q: stringMatch(c) } },
    hint: () => ({ query: c.of(...QUERIES.slice(4)) }),
  }),
  (c) => ({
    match: { method: c.of<Json>({ exact: "GET" }, { regex: "GET|POST" }, { prefix: "P" }) },
  }),
  (c) => ({
    match: {
      authority: c.of<Json>(
        { exact: "reviews.default" },
        { prefix: "reviews.default" },
        { regex: ".*:9080" },
      ),
    },
    hint: () => ({ host: c.of("reviews.default", "reviews.default:9080", "Reviews.Default") }),
  }),
  (c) => ({
    match: c.of<Json>(
      { port: 9080 },
      { scheme: { exact: "http" } },
      { sourceLabels: { app: "page" } },
      { sourceNamespace: "default" },
    ),
  }),
  (c) => ({ rule: { rewrite: { uri: c.of("/", "/new", "/new/", "/n?x=1") } } }),
  (c) => {
    const [match, rewrite] = c.of(...REGEX_REWRITES);
    return { rule: { rewrite: { uriRegexRewrite: { match, rewrite } } } };
  },
  (c) => ({
    rule: { rewrite: { authority: c.of("other.example", "other.example:81", "reviews.default") } },
  }),
  (c) => ({
    rule: {
      redirect: {
        ...c.of<Json>(
          { uri: c.of("/b", "/b?own=1", "/") },
          { prefixRewrite: c.of("/new", "/") },
          { scheme: "https" },
        ),
        ...c.of<Json>(
          {},
          { authority: c.of("other.example", "other.example:81") },
          { port: 8080 },
          { derivePort: "FROM_REQUEST_PORT" },
        ),
        redirectCode: c.maybe(c.of(302, 303, 307, 308)),
      },
    },
  }),
  (c) => ({
    rule: { directResponse: { status: c.of(200, 404, 503), body: c.maybe({ string: "text" }) } },
  }),
  (c) => ({
    rule: { headers: { request: operations(c) } },
    hint: () => ({ fields: c.some(...EDITED) }),
  }),
  (c) => ({ rule: { headers: { response: operations(c) } }, hint: () => editedResponses(c) }),
  (c) => ({
    destination: { headers: { request: operations(c, "own") } },
    hint: () => ({ fields: c.some(...EDITED) }),
  }),
  (c) => ({
    destination: { headers: { response: operations(c, "own") } },
    hint: () => editedResponses(c),
  }),
  (c) => ({
    rule: { headers: { [c.of("request", "response")]: { set: { "x-made": c.of(...FORMATS) } } } },
    hint: () => userFields(c),
  }),
  (c) => ({
    destination: c.of<Json>(
      { weight: 100 },
      { destination: { subset: "v2" } },
      { destination: { subset: "gone" } },
    ),
  }),
  (c) => ({
    rule: {
      retries: {
        attempts: c.of(1, 2, 3),
        retryOn: c.maybe(c.some(...RETRY_ON).join(), 0.9),
        perTryTimeout: c.maybe("1m", 0.2),
        backoff: "1ms",
      },
    },
    hint: () => ({ responses: [failure(c), c.of(failure(c), OK), c.of(failure(c), OK)] }),
  }),
  () => ({ rule: { timeout: "2m" } }),
  (c) => ({
    rule: {
      fault: {
        abort: {
          ...c.of<Json>(
            { httpStatus: c.of(200, 400, 401, 404, 429, 500, 503) },
            { grpcStatus: c.of(...GRPC_ERRORS) },
          ),
          percentage: { value: c.of(0, 100, 100) },
        },
      },
    },
  }),
  () => ({ rule: { fault: { delay: { fixedDelay: "1ms", percentage: { value: 100 } } } } }),
  (c) => ({
    rule: {
      corsPolicy: {
        allowOrigins: [
          c.of<Json>(
            { exact: "https://a.example" },
            { exact: "*" },
            { prefix: "https://a" },
            { regex: ".*" },
          ),
        ],
        allowMethods: c.maybe(c.of(["GET", "PUT"], ["*"])),
        allowHeaders: c.maybe(c.of(["x-one"], ["*"])),
        exposeHeaders: c.maybe(["x-two"]),
        maxAge: c.maybe("1h"),
        allowCredentials: c.maybe(c.chance(0.7)),
        unmatchedPreflights: c.maybe("IGNORE", 0.3),
      },
    },
    hint: () => ({
      method: c.of("OPTIONS", "GET"),
      fields: [
        ["origin", c.of(...ORIGINS)],
        ...c.some<Field>(
          ["access-control-request-method", "PUT"],
          ["access-control-request-headers", "x-one"],
        ),
      ],
      responses: [
        withStatus(
          200,
          ...c.some<Field>(
            ["access-control-allow-origin", "*"],
            ["access-control-expose-headers", "x-app"],
            ["vary", "accept"],
          ),
        ),
      ],
    }),
  }),
  () => ({ rule: { mirror: { host: "ratings" } } }),
  (c) => ({
    trafficPolicy: {
      loadBalancer: {
        consistentHash: c.of<Json>(
          { httpHeaderName: "x-user" },
          {
            httpCookie: {
              name: "sticky",
              ttl: c.maybe(c.of("0s", "1h"), 0.8),
              path: c.maybe("/a"),
            },
          },
        ),
      },
    },
    hint: () => ({ fields: [["cookie", c.of("sticky=ann", "a=1", "sticky=")]] }),
  }),
  (c) => ({ normalization: c.of("NONE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES") }),
  (c) => ({
    hint: () => ({
      fields: c.some<Field>(
        ["x-forwarded-for", "203.0.113.7"],
        ["x-forwarded-proto", "https"],
        ["x-request-id", "own"],
        ["x-envoy-original-path", "/own"],
        ["user-agent", "test"],
      ),
    }),
  }),
  (c) => ({
    hint: () => ({
      fields: c.some<Field>(
        ["x-envoy-retry-on", "5xx"],
        ["x-envoy-max-retries", "5"],
        ["x-envoy-upstream-rq-timeout-ms", "90000"],
        ["grpc-timeout", c.of("90000m", "900000m")],
        ["x_under_score", "1"],
      ),
      responses: [failure(c), OK],
    }),
  }),
  (c) => ({
    hint: () => ({
      isHttp1: true,
      fields: c.some<Field>(
        ["connection", "x-one"],
        ["x-one", "1"],
        ["keep-alive", "timeout=5"],
        ["proxy-connection", "keep-alive"],
        ["te", "trailers"],
      ),
    }),
  }),
  (c) => ({
    hint: () => ({
      isHttp1: true,
      method: "GET",
      fields: UPGRADE,
      responses: [
        c.of({ ...withStatus(101, ...UPGRADE, ...c.some(...EDITED)), body: "" }, withStatus(403)),
      ],
    }),
  }),
];

export const failure = (c: Choices): AppResponse =>
  c.of<AppResponse>(
    "reset",
    withStatus(c.of(409, 429, 500, 502, 503, 504)),
    withStatus(c.of(429, 503), ["x-envoy-ratelimited", "true"]),
    {
      ...withStatus(
        200,
        ["content-type", "application/grpc"],
        ["grpc-status", c.of("1", "4", "8", "13", "14")],
      ),
      body: "",
    },
  );
