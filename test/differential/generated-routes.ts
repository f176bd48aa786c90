// Generates VirtualServices that combine two features and a random third, and calls for them.
import { type Call, type Field, type Message, OK, type Scenario } from "./call.ts";
import { Choices, pairOf } from "./choices.ts";
import type { Json } from "./envoy-config.ts";
import { FEATURES, type Feature, failure, type Hint, PATHS, QUERIES } from "./route-features.ts";

export const CALLS_PER_SCENARIO = 10;

const isRecord = (value: unknown): value is Json =>
  typeof value === "object" && value !== null && !Array.isArray(value);
const EXCLUSIVE = new Set(["uri", "method", "authority", "x-user", "q"]);
function merged(...parts: readonly (Json | undefined)[]): Json {
  const result: Record<string, unknown> = {};
  for (const [key, value] of parts.flatMap((part) => Object.entries(part ?? {}))) {
    const old = result[key];
    const isNested =
      isRecord(old) && isRecord(value) && !EXCLUSIVE.has(key) && !/^(abort|redirect)$/.test(key);
    result[key] = isNested ? merged(old, value) : value;
  }
  return result;
}

/** Removes the combinations that Istio's validation rejects. */
function ruleOf(features: readonly Feature[]): Json {
  const all = (key: keyof Feature): Json => merged(...features.map((one) => one[key] as Json));
  const matches = [all("match"), all("otherMatch")].filter((one) => Object.keys(one).length > 0);
  const match = matches.length === 0 ? undefined : matches;
  const { redirect, directResponse, headers, corsPolicy, rewrite, ...rest } = all("rule");
  if (redirect) return { match, redirect, headers, corsPolicy };
  if (directResponse) return { match, directResponse, headers, corsPolicy };
  const first = merged({ destination: { host: "reviews" } }, all("destination"));
  const route = first["weight"]
    ? [first, { destination: { host: "ratings" }, weight: 0 }]
    : [first];
  return {
    match,
    route,
    headers,
    corsPolicy,
    rewrite: rewrite?.uriRegexRewrite ? { ...rewrite, uri: undefined } : rewrite,
    ...rest,
  };
}

const GRPC_MESSAGE = "\0\0\0\0\x02ok";
const GRPC_OK: Message = {
  start: "200",
  fields: [
    ["content-type", "application/grpc"],
    ["trailer grpc-status", "0"],
  ],
  body: GRPC_MESSAGE,
};

/** Empty for a call that is neither gRPC nor gRPC-Web. */
function grpcFields(c: Choices, port: number): Field[] {
  if (port === 9090)
    return [
      ["content-type", "application/grpc"],
      ["te", "trailers"],
    ];
  return port === 9091 || c.chance(0.1) ? [["content-type", "application/grpc-web+proto"]] : [];
}

function callOf(c: Choices, features: readonly Feature[], name: string): Call {
  const hints = features.flatMap((one) => (c.chance(0.8) ? (one.hint?.() ?? []) : []));
  const hint: Hint = Object.assign({}, ...hints);
  const port = hint.isHttp1 ? 9080 : c.of(9080, 9080, 9080, 9080, 80, 9090, 9091);
  const grpc = hint.isHttp1 ? [] : grpcFields(c, port);
  const method =
    grpc.length > 0 ? "POST" : (hint.method ?? c.of("GET", "GET", "GET", "POST", "HEAD", "DELETE"));
  const host =
    hint.host ??
    c.of("reviews.default", "reviews.default.svc.cluster.local", `reviews.default:${port}`);
  return {
    name,
    caller: c.of("page", "page", "page", "batch"),
    service: "reviews",
    port,
    protocol: port === 9090 || (!hint.isHttp1 && c.chance(0.25)) ? "HTTP/2" : "HTTP/1.1",
    request: {
      start: `${method} ${hint.path ?? c.of(...PATHS)}${hint.query ?? c.of(...QUERIES)}`,
      fields: [["host", host], ...grpc, ...hints.flatMap((one) => one.fields ?? [])],
      body: method === "POST" ? GRPC_MESSAGE : "",
    },
    responses: (hint.responses ?? [c.chance(0.1) ? failure(c) : OK, OK]).map((one) =>
      one === OK && port >= 9090 ? GRPC_OK : one,
    ),
  };
}

/** The same index gives the same scenario. */
export function generateRoutes(index: number): Scenario {
  const c = new Choices(index + 1);
  const features = [...new Set([...pairOf(FEATURES, index), c.of(...FEATURES)])].map((make) =>
    make(c),
  );
  const { trafficPolicy, normalization } = Object.assign({}, ...features) as Feature;
  const resource = (
    apiVersion: string,
    kind: string,
    spec: Json,
    name = "generated",
    namespace = "default",
  ): string => JSON.stringify({ apiVersion, kind, metadata: { name, namespace }, spec });
  const http = [ruleOf(features), ...(c.chance(0.8) ? [{ directResponse: { status: 418 } }] : [])];
  const documents = [
    resource("networking.istio.io/v1", "VirtualService", { hosts: ["reviews"], http }),
    trafficPolicy &&
      resource("networking.istio.io/v1", "DestinationRule", { host: "reviews", trafficPolicy }),
    normalization &&
      resource(
        "ironmesh.dev/v1",
        "MeshConfig",
        { pathNormalization: { normalization } },
        "mesh",
        "istio-system",
      ),
  ];
  return {
    yaml: documents.filter(Boolean).join("\n---\n"),
    calls: Array.from({ length: CALLS_PER_SCENARIO }, (_, i) =>
      callOf(c, features, `generated routes ${index}, call ${i}`),
    ),
  };
}
